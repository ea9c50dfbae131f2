//! A TCP proxy that can interrupt its connections.

use std::net::SocketAddr;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::wait::in_time;

/// Forwards connections. After [`Self::cut`] it closes all of them, and refuses new ones until [`Self::restore`].
pub struct Proxy {
    pub address: SocketAddr,
    state: watch::Sender<State>,
    /// Whether a client has connected since the start or the last cut.
    was_called: watch::Sender<bool>,
    tasks: JoinSet<()>,
}

#[derive(Clone, Copy)]
struct State {
    whole: bool,
    /// The number of cuts. A connection also notices a cut that is already over.
    cuts: u64,
}

impl Proxy {
    pub async fn to(target: SocketAddr) -> Self {
        Self::at("127.0.0.1:0", target).await
    }

    pub async fn at(address: &str, target: SocketAddr) -> Self {
        let listener = TcpListener::bind(address).await.expect("a free port");
        let address = listener.local_addr().expect("a bound listener");
        let (sender, state) = watch::channel(State {
            whole: true,
            cuts: 0,
        });
        let was_called = watch::Sender::new(false);
        let calls = was_called.clone();
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((near, _)) = listener.accept().await {
                calls.send_replace(true);
                connections.spawn(forward(near, target, state.clone()));
            }
        });
        Self {
            address,
            state: sender,
            was_called,
            tasks,
        }
    }

    /// Closes all connections and the port.
    pub async fn stop(&mut self) {
        self.tasks.shutdown().await;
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

    pub fn restore(&self) {
        self.state.send_modify(|state| state.whole = true);
    }
}

async fn forward(mut near: TcpStream, target: SocketAddr, mut state: watch::Receiver<State>) {
    let State { whole, cuts } = *state.borrow_and_update();
    if !whole {
        return; // dropping the socket closes the connection
    }
    let Ok(mut far) = TcpStream::connect(target).await else {
        return;
    };
    tokio::select! {
        copied = tokio::io::copy_bidirectional(&mut near, &mut far) => {
            copied.map(|_| ()).unwrap_or_default();
        }
        _cut = state.wait_for(|now| now.cuts != cuts) => {}
    }
}
