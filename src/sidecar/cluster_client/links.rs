//! The open connections to nodes, and whether they still carry anything.
//!
//! HTTP/2's own pings notice a dead connection only after 2.5 s, and more of them would be expensive for idle sidecars. So a
//! sidecar that waits for the leader also asks whether the leader is still there. That tells a slow cluster from a broken way.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tonic::Code;
use tonic::transport::Channel;

use sidelock_wire::v1;
use sidelock_wire::v1::tunnel_client::TunnelClient;

/// A sidecar that waits for a reply sends a ping after this time without any frame.
const SILENCE_BEFORE_PING: Duration = Duration::from_millis(300);
/// A link is stalled if a ping takes longer. That is enough for TCP to repeat a lost packet twice.
const STALL_TIMEOUT: Duration = Duration::from_millis(700);
/// Pause after a ping that was answered: the cluster is slow, and all sidecars wait for it.
const PAUSE_AFTER_PING: Duration = Duration::from_millis(700);

/// A connection on which a node has answered.
#[derive(Debug)]
pub struct Link {
    pub channel: Channel,
    pub raft_id: u64,
    /// HOST:PORT of the node.
    pub address: Arc<str>,
    /// HOST:PORT of the node that carries the connection, if it is a tunnel.
    pub carrier: Option<Arc<str>>,
    /// The node is of a release without tunnels.
    pub lacks_tunnels: AtomicBool,
    /// Ends the link's stream.
    pub closing: CancellationToken,
    is_stalled: AtomicBool,
}

/// What happens on the stream of a link.
#[derive(Debug, Default)]
pub struct Traffic {
    pub frame_sent: Notify,
    pub frames_received: AtomicU64,
}

/// The links by the index of their node.
#[derive(Debug, Default)]
pub struct Links {
    open: watch::Sender<BTreeMap<usize, Arc<Link>>>,
    connect_now: Notify,
}

impl Link {
    pub fn new(
        channel: Channel,
        raft_id: u64,
        address: Arc<str>,
        carrier: Option<Arc<str>>,
    ) -> Self {
        Self {
            channel,
            raft_id,
            address,
            carrier,
            lacks_tunnels: AtomicBool::new(false),
            closing: CancellationToken::new(),
            is_stalled: AtomicBool::new(false),
        }
    }

    /// Whether a ping is overdue.
    pub fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    /// Whether the node answers. Nodes of earlier releases answer that they do not know the method.
    pub async fn ping(&self) -> bool {
        let mut client = TunnelClient::new(self.channel.clone());
        match client.ping(v1::PingRequest {}).await {
            Ok(_) => true,
            Err(status) => status.code() == Code::Unimplemented,
        }
    }
}

impl Links {
    pub fn insert(&self, node: usize, link: Arc<Link>) {
        self.open.send_modify(|open| drop(open.insert(node, link)));
    }

    pub fn remove(&self, node: usize) {
        self.open.send_modify(|open| drop(open.remove(&node)));
    }

    /// The links that go through no other node.
    pub fn direct(&self) -> Vec<Arc<Link>> {
        let open = self.open.borrow();
        let direct = open.values().filter(|link| link.carrier.is_none());
        direct.cloned().collect()
    }

    pub fn direct_to(&self, raft_id: u64) -> Vec<Arc<Link>> {
        let mut links = self.direct();
        links.retain(|link| link.raft_id == raft_id);
        links
    }

    pub fn tunnel(&self) -> Option<Arc<Link>> {
        let open = self.open.borrow();
        open.values().find(|link| link.carrier.is_some()).cloned()
    }

    /// Wakes the callers of [`Self::wait_for`].
    pub fn notify_change(&self) {
        self.open.send_modify(|_| {});
    }

    /// Calls `look` after each change of the links or of the leader, until it returns a value.
    pub async fn wait_for<T>(&self, mut look: impl FnMut() -> Option<T>) -> T {
        let mut changes = self.open.subscribe();
        loop {
            if let Some(found) = look() {
                return found;
            }
            changes.changed().await.ok(); // `self` has the sender
        }
    }

    /// Ends all pauses before a connection attempt.
    pub fn connect_now(&self) {
        self.connect_now.notify_waiters();
    }

    /// Sleeps, but not beyond a call of [`Self::connect_now`].
    pub async fn pause_before_connect(&self, pause: Duration) {
        tokio::select! {
            () = sleep(pause) => {}
            () = self.connect_now.notified() => {}
        }
    }

    /// Keeps [`Link::is_stalled`] up to date. Never ends.
    pub async fn detect_stalls(
        &self,
        link: &Link,
        traffic: &Traffic,
        awaits_reply: impl Fn() -> bool,
    ) {
        let received = || traffic.frames_received.load(Ordering::Relaxed);
        loop {
            let before = received();
            sleep(SILENCE_BEFORE_PING).await;
            if !awaits_reply() {
                traffic.frame_sent.notified().await;
            } else if received() == before {
                self.check_for_stall(link, || received() == before).await;
                sleep(PAUSE_AFTER_PING).await;
            }
        }
    }

    /// Returns when the ping has ended.
    async fn check_for_stall(&self, link: &Link, is_silent: impl Fn() -> bool) {
        let mut ping = std::pin::pin!(link.ping());
        if tokio::time::timeout(STALL_TIMEOUT, &mut ping).await.is_ok() || !is_silent() {
            return;
        }
        self.set_stalled(link, true);
        ping.await;
        self.set_stalled(link, false);
    }

    fn set_stalled(&self, link: &Link, is_stalled: bool) {
        link.is_stalled.store(is_stalled, Ordering::Relaxed);
        self.notify_change();
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio::time::timeout;
    use tonic::transport::Endpoint;

    use super::*;

    #[tokio::test]
    async fn a_link_stalls_if_a_reply_is_due_and_a_ping_gets_no_answer() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        let link = Link::new(endpoint.connect_lazy(), 1, address.into(), None);
        let (links, traffic) = (Links::default(), Traffic::default());
        let stalled = links.wait_for(|| link.is_stalled().then_some(()));
        tokio::select! {
            () = links.detect_stalls(&link, &traffic, || true) => unreachable!(),
            stalled = timeout(20 * STALL_TIMEOUT, stalled) => stalled.unwrap(),
        }
    }
}
