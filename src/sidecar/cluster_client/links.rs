//! The open connections to nodes, and whether they still carry anything.
//!
//! TCP and HTTP/2 notice a dead connection only after 2.5 s, or 5.5 s behind a proxy, which is too late for a claim. So a
//! sidecar that waits for the leader also asks whether the leader is still there. That tells a slow cluster from a broken way.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tonic::Code;
use tonic::transport::Channel;

use super::frame::StreamExpectation;
use sidelock_wire::v1;
use sidelock_wire::v1::tunnel_client::TunnelClient;

/// A sidecar that waits for a reply sends a ping after this time without any frame.
const SILENCE_BEFORE_PING: Duration = Duration::from_millis(300);
/// A link is stalled if a ping takes longer. That is enough for TCP to repeat a lost packet twice.
const STALL_TIMEOUT: Duration = Duration::from_millis(700);
/// Pause after a ping that was answered, unless a frame is sent. A sidecar that waits for long pings about as often as HTTP/2
/// does for an idle one.
const PAUSE_AFTER_PING: Duration = Duration::from_secs(1);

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
    pub traffic: Arc<Traffic>,
    is_stalled: AtomicBool,
    /// See [`Self::suspect`].
    is_suspect: AtomicBool,
}

/// What happens on the stream of a link.
#[derive(Debug, Default)]
pub struct Traffic {
    /// A frame was sent, or the link is suspect.
    pub check_due: Notify,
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
        traffic: Arc<Traffic>,
    ) -> Self {
        Self {
            channel,
            raft_id,
            address,
            carrier,
            lacks_tunnels: AtomicBool::new(false),
            traffic,
            is_suspect: AtomicBool::new(false),
            is_stalled: AtomicBool::new(false),
        }
    }

    /// Whether a ping is overdue.
    pub fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Relaxed)
    }

    /// The sidecar needs this link although the lock manager does not use it. If the cluster still owes an answer in a moment,
    /// the link gets a ping.
    pub fn suspect(&self) {
        self.is_suspect.store(true, Ordering::Relaxed);
        self.traffic.check_due.notify_one();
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

    /// Keeps [`Link::is_stalled`] up to date. Returns when the link to a leader is stalled and another one has taken its place.
    /// The link must end then, so that the reads on it are sent again.
    pub async fn detect_stalls(&self, link: &Link, expectation: impl Fn() -> StreamExpectation) {
        let traffic = &link.traffic;
        let received = || traffic.frames_received.load(Ordering::Relaxed);
        loop {
            let (before, was_leader) = (received(), expectation().is_leader);
            sleep(SILENCE_BEFORE_PING).await;
            let now = expectation();
            let is_suspect = link.is_suspect.swap(false, Ordering::Relaxed);
            let is_watched = match (was_leader, now.is_leader) {
                (_, true) => now.awaits_answer || now.awaits_event,
                (true, false) => true,
                (false, false) => is_suspect && now.awaits_answer,
            };
            if !is_watched {
                traffic.check_due.notified().await;
            } else if received() == before {
                let is_replaced = || {
                    let has_led = was_leader || now.is_leader;
                    (has_led && link.is_stalled() && expectation().has_other_leader).then_some(())
                };
                tokio::select! {
                    () = self.check_for_stall(link, || received() == before) => {}
                    () = self.wait_for(is_replaced) => return,
                }
                timeout(PAUSE_AFTER_PING, traffic.check_due.notified())
                    .await
                    .ok();
            }
        }
    }

    /// Returns when the ping has ended.
    async fn check_for_stall(&self, link: &Link, is_silent: impl Fn() -> bool) {
        let mut ping = std::pin::pin!(link.ping());
        if timeout(STALL_TIMEOUT, &mut ping).await.is_ok() || !is_silent() {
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
    use tonic::transport::Endpoint;

    use super::*;

    #[tokio::test]
    async fn a_silent_link_to_the_leader_stalls_and_ends_when_it_is_replaced() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        let channel = endpoint.connect_lazy();
        let link = Link::new(channel, 1, address.into(), None, Arc::default());
        let links = Links::default();
        let expectation = || StreamExpectation {
            is_leader: !link.is_stalled(),
            has_other_leader: link.is_stalled(),
            awaits_answer: false,
            awaits_event: true,
        };
        let replaced = links.detect_stalls(&link, expectation);
        timeout(20 * STALL_TIMEOUT, replaced).await.unwrap();
    }
}
