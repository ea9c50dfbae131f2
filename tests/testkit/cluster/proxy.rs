//! A TCP proxy that can interrupt its connections, or slow them down.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::ports::until_free;
use super::wait::in_time;

/// Forwards connections. After [`Self::cut`] it closes all of them, and refuses new ones until [`Self::restore`].
pub struct Proxy {
    pub address: SocketAddr,
    state: watch::Sender<State>,
    /// Whether a client has connected since the start or the last cut.
    was_called: watch::Sender<bool>,
    forwarded: Arc<AtomicU64>,
    tasks: JoinSet<()>,
}

#[derive(Clone, Copy)]
struct State {
    whole: bool,
    /// The number of cuts. A connection also notices a cut that is already over.
    cuts: u64,
    bytes_per_second: Option<u32>,
    holds_replies: bool,
}

impl Proxy {
    pub async fn to(target: SocketAddr) -> Self {
        Self::at("127.0.0.1:0", target).await
    }

    pub async fn at(address: &str, target: SocketAddr) -> Self {
        until_free(address.parse().expect("IP:PORT")).await;
        let listener = TcpListener::bind(address).await.expect("a free port");
        let address = listener.local_addr().expect("a bound listener");
        let (sender, state) = watch::channel(State {
            whole: true,
            cuts: 0,
            bytes_per_second: None,
            holds_replies: false,
        });
        let forwarded = Arc::<AtomicU64>::default();
        let counter = Arc::clone(&forwarded);
        let was_called = watch::Sender::new(false);
        let calls = was_called.clone();
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((near, _)) = listener.accept().await {
                calls.send_replace(true);
                connections.spawn(forward(near, target, state.clone(), Arc::clone(&counter)));
            }
        });
        Self {
            address,
            state: sender,
            was_called,
            forwarded,
            tasks,
        }
    }

    /// Closes all connections and the port.
    pub async fn stop(&mut self) {
        self.tasks.shutdown().await;
        until_free(self.address).await;
    }

    /// Waits until a client connects after the start or the last cut, which shows that it has noticed the loss.
    pub async fn until_called(&self) {
        let mut was_called = self.was_called.subscribe();
        in_time(was_called.wait_for(|it| *it))
            .await
            .expect("the proxy has a sender");
    }

    pub fn cut(&self) {
        self.was_called.send_replace(false);
        self.state.send_modify(|state| {
            state.whole = false;
            state.cuts += 1;
        });
    }

    /// Limits what each connection passes to the target.
    pub fn limit_rate(&self, bytes_per_second: Option<u32>) {
        self.state
            .send_modify(|state| state.bytes_per_second = bytes_per_second);
    }

    /// The bytes that have gone to the target.
    pub fn forwarded_bytes(&self) -> u64 {
        self.forwarded.load(Ordering::Relaxed)
    }

    /// Until [`Self::restore`], the target gets all requests, but their replies do not come back.
    pub fn hold_replies(&self) {
        self.state.send_modify(|state| state.holds_replies = true);
    }

    pub fn restore(&self) {
        self.state
            .send_modify(|state| (state.whole, state.holds_replies) = (true, false));
    }
}

async fn forward(
    mut near: TcpStream,
    target: SocketAddr,
    mut state: watch::Receiver<State>,
    forwarded: Arc<AtomicU64>,
) {
    let State { whole, cuts, .. } = *state.borrow_and_update();
    if !whole {
        return; // dropping the socket closes the connection
    }
    let Ok(mut far) = TcpStream::connect(target).await else {
        return;
    };
    let ((near_in, near_out), (far_in, far_out)) = (near.split(), far.split());
    let limit = state.clone();
    let pause = |bytes: usize| {
        forwarded.fetch_add(bytes as u64, Ordering::Relaxed);
        Some(Duration::from_secs(bytes as u64) / limit.borrow().bytes_per_second?)
    };
    let replies = Some(state.clone());
    let both = async {
        tokio::try_join!(
            copy(near_in, far_out, pause, None),
            copy(far_in, near_out, |_| None, replies)
        )
    };
    tokio::select! {
        _ended = both => {}
        _cut = state.wait_for(|now| now.cuts != cuts) => {}
    }
}

/// `pause` returns the time that a number of bytes takes. `replies` is set for the direction that can be held.
async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    pause: impl Fn(usize) -> Option<Duration>,
    mut replies: Option<watch::Receiver<State>>,
) -> std::io::Result<()> {
    let mut buffer = vec![0; 8 << 10];
    while let bytes @ 1.. = from.read(&mut buffer).await? {
        if let Some(state) = &mut replies {
            state.wait_for(|it| !it.holds_replies).await.ok();
        }
        to.write_all(&buffer[..bytes]).await?;
        if let Some(pause) = pause(bytes) {
            tokio::time::sleep(pause).await;
        }
    }
    to.shutdown().await
}
