//! A cluster of one node, sidecars, and a proxy between them that can interrupt the connection.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use sidelock_core::node::{Config as NodeConfig, CoreNode};
use sidelock_platform::clock::{BootClock, SharedClock};
use sidelock_sidecar::runtime::driver::{Config, Driver};
use sidelock_sidecar::service::{
    ClaimAnswer, ClaimError, ClaimEventKind, ClaimRequest, ClaimView, Sidecar, TraceContext,
};
use sidelock_table::claim::{LockRequest, Mode};
use sidelock_table::id::{ClaimId, LockName};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The longest time that a test waits for anything. Even on a busy machine, most waits take a hundredth of it.
const PATIENCE: Duration = Duration::from_secs(20);

/// A cluster of one node.
pub struct ProxiedNode {
    pub node: CoreNode,
    _data: tempfile::TempDir,
}

impl ProxiedNode {
    pub async fn start() -> Self {
        let data = tempfile::tempdir().expect("a directory");
        let config = NodeConfig::single_node(data.path().to_owned());
        let node = CoreNode::start(config, clock()).await.expect("a node");
        Self { node, _data: data }
    }

    /// A sidecar that connects directly.
    pub fn sidecar(&self, name: &str) -> Arc<Driver> {
        let address = self.node.grpc_addr().to_string();
        Driver::start(Config::new(vec![address], name.to_owned()), clock())
    }

    /// A sidecar that connects through a proxy. `ttl` is the TTL of its session.
    pub async fn sidecar_behind_proxy(&self, ttl: Duration) -> (Arc<Driver>, Proxy) {
        self.proxied_sidecar(ttl, Duration::from_millis(500)).await
    }

    /// The same, but its requests outlast the pause before a reconnection, which grows to a second after many cuts.
    pub async fn patient_sidecar_behind_proxy(&self, ttl: Duration) -> (Arc<Driver>, Proxy) {
        self.proxied_sidecar(ttl, PATIENCE).await
    }

    async fn proxied_sidecar(
        &self,
        ttl: Duration,
        no_quorum_after: Duration,
    ) -> (Arc<Driver>, Proxy) {
        let proxy = Proxy::to(self.node.grpc_addr()).await;
        let mut config = Config::new(vec![proxy.address.to_string()], "proxied".to_owned());
        config.lock_manager.session_ttl = ttl;
        config.lock_manager.no_quorum_after = no_quorum_after;
        (Driver::start(config, clock()), proxy)
    }
}

/// Waits until a new cluster has the newest table version.
pub async fn until_finalized(node: &CoreNode) {
    let url = format!("http://{}/v1/cluster", node.http_addr());
    let is_finalized = async || {
        let answer = super::http::client().get(&url).send().await.ok()?;
        let status: serde_json::Value = answer.json().await.ok()?;
        (status["table_version"] == sidelock_table::version::NEWEST).then_some(())
    };
    super::test_cluster::until("the newest table version", is_finalized, String::new).await;
}

pub fn clock() -> SharedClock {
    Arc::new(BootClock)
}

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
    async fn to(target: SocketAddr) -> Self {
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

pub fn id(text: &str) -> ClaimId {
    ClaimId::parse(text).expect("a valid id in a test")
}

pub fn name(text: &str) -> LockName {
    LockName::parse(text).expect("a valid name in a test")
}

/// A claim for one exclusive lock that does not wait.
pub fn exclusive(lock: &str) -> ClaimRequest {
    ClaimRequest {
        locks: vec![LockRequest {
            name: name(lock),
            mode: Mode::Exclusive,
        }],
        ttl: Duration::from_secs(30),
        ..ClaimRequest::default()
    }
}

pub fn waiting(lock: &str) -> ClaimRequest {
    ClaimRequest {
        wait: Duration::from_secs(15),
        ..exclusive(lock)
    }
}

/// Claims a lock and waits for the response.
pub async fn claim(
    driver: &Driver,
    claim: &str,
    request: ClaimRequest,
) -> Result<ClaimAnswer, ClaimError> {
    in_time(driver.claim(id(claim), request, TraceContext::default())).await
}

/// Claims a lock, which must be granted.
pub async fn claim_granted(driver: &Driver, name: &str, request: ClaimRequest) -> ClaimView {
    match claim(driver, name, request).await {
        Ok(ClaimAnswer::Granted(view)) => view,
        other => panic!("{name} should be granted, not {other:?}"),
    }
}

pub async fn in_time<T>(future: impl Future<Output = T>) -> T {
    let result = tokio::time::timeout(PATIENCE, future).await;
    result.expect("the result should come in time")
}

/// Waits for an event of this kind. Returns the kinds of all events up to it.
pub async fn until(driver: &Driver, claim: &str, kind: ClaimEventKind) -> Vec<ClaimEventKind> {
    let mut seen = Vec::new();
    let mut after = Some(0);
    loop {
        let events = in_time(driver.claim_events(&id(claim), after)).await;
        let events = events.expect("the claim is known");
        assert!(!events.is_empty(), "the claim ended after {seen:?}");
        for event in events {
            after = Some(event.revision);
            seen.push(event.kind);
            if event.kind == kind {
                return seen;
            }
        }
    }
}

/// Waits until this many claims wait for a lock.
pub async fn until_waiters(driver: &Driver, lock: &str, waiters: u32) {
    use sidelock_sidecar::service::Consistency;
    let mut after = None;
    loop {
        let wait = Duration::from_secs(10);
        let read = in_time(driver.lock(&name(lock), Consistency::Linearizable, after, wait)).await;
        let view = read.expect("the cluster is available").value;
        if view.waiter_count == waiters {
            return;
        }
        after = Some(view.revision);
    }
}
