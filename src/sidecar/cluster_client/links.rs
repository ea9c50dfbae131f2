//! The open connections to nodes, and whether they still carry anything.
//!
//! A sidecar pings a node only when a frame is overdue: a reply, or the heartbeat that a waiting sidecar asks the leader for.
//! The ping tells a slow cluster from a broken way. Idle links are left to the rare probes of TCP and HTTP/2, because each
//! sidecar has a link to each node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::frame::StreamExpectation;
use super::ping_delay::PingDelay;
use sidelock_platform::clock::{BootClock, Clock, Instant};
use sidelock_wire::v1::tunnel_client::TunnelClient;
use sidelock_wire::{HEARTBEAT_INTERVAL, v1};

/// A sidecar that waits for a reply sends a ping after this time without any frame.
const SILENCE_BEFORE_PING: Duration = Duration::from_millis(300);
/// A link is stalled if a ping takes longer. That is enough for TCP to repeat a lost packet twice.
const STALL_TIMEOUT: Duration = Duration::from_millis(700);
/// A link ends if the node does not answer a ping within this time. With a second, all sidecars would leave a saturated node and
/// load it further with their handshakes. The kernel notices a broken way after a second, except behind a proxy. There, a
/// session of 10 s would not outlast a longer time.
pub(super) const PING_TIMEOUT: Duration = Duration::from_secs(4);
/// A sidecar that waits for an event sends a ping after this time without any frame.
const HEARTBEAT_TIMEOUT: Duration = HEARTBEAT_INTERVAL.saturating_add(Duration::from_millis(100));
/// Pause after a ping that was answered, unless a frame is sent. A leader of an earlier release sends no heartbeats, and so gets
/// a ping in place of each.
const PAUSE_AFTER_PING: Duration = HEARTBEAT_TIMEOUT.saturating_sub(SILENCE_BEFORE_PING);

/// A connection on which a node has answered.
#[derive(Debug)]
pub struct Link {
    pub channel: Channel,
    pub raft_id: u64,
    /// HOST:PORT of the node.
    pub address: Arc<str>,
    /// HOST:PORT of the node that carries the connection, if it is a tunnel.
    pub carrier: Option<Arc<str>>,
    pub traffic: Arc<Traffic>,
    is_stalled: AtomicBool,
    /// See [`Self::suspect`].
    is_suspect: AtomicBool,
}

/// What happens on the stream of a link.
#[derive(Debug, Default)]
pub struct Traffic {
    /// A frame was sent, or the link is suspect.
    check_due: Notify,
    frames_received: AtomicU64,
    /// In milliseconds since boot.
    received_at: AtomicU64,
    /// The last frame came from the sidecar, and no ping was answered since.
    is_unanswered: AtomicBool,
}

/// The links by the index of their node.
#[derive(Debug, Default)]
pub struct Links {
    open: watch::Sender<BTreeMap<usize, Arc<Link>>>,
    connect_now: Notify,
    ping_delay: Mutex<PingDelay>,
}

impl Traffic {
    pub fn record_sent(&self) {
        self.is_unanswered.store(true, Ordering::Relaxed);
        self.check_due.notify_one();
    }

    pub fn record_received(&self) {
        self.is_unanswered.store(false, Ordering::Relaxed);
        self.frames_received.fetch_add(1, Ordering::Relaxed);
        let now = BootClock.now().as_millis();
        self.received_at.store(now, Ordering::Relaxed);
    }

    pub fn received_count(&self) -> u64 {
        self.frames_received.load(Ordering::Relaxed)
    }

    /// Returns when a heartbeat is overdue.
    async fn miss_heartbeat(&self) {
        loop {
            let received_at = self.received_at.load(Ordering::Relaxed);
            let silence = BootClock.now().as_millis().saturating_sub(received_at);
            let left = HEARTBEAT_TIMEOUT.saturating_sub(Duration::from_millis(silence));
            if left.is_zero() {
                return;
            }
            sleep(left).await;
        }
    }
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

    /// Whether the node answers.
    pub async fn ping(&self) -> bool {
        let mut client = TunnelClient::new(self.channel.clone());
        client.ping(v1::PingRequest {}).await.is_ok()
    }
}

impl Links {
    pub fn insert(&self, node: usize, link: Arc<Link>) {
        self.open.send_modify(|open| drop(open.insert(node, link)));
    }

    pub fn remove(&self, node: usize) {
        self.ping_delay().record_link_end(BootClock.now());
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

    pub(super) fn ping_delay(&self) -> MutexGuard<'_, PingDelay> {
        self.ping_delay.lock()
    }

    /// Returns when the nodes have had the time to serve all their sidecars. See [`PingDelay`].
    pub async fn await_ping_delay(&self) {
        loop {
            let left = self.ping_delay().time_left(BootClock.now());
            if left.is_zero() {
                return;
            }
            sleep(left).await;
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

    /// Keeps [`Link::is_stalled`] up to date. Returns when the link must end, so that the reads on it are sent again: it does not
    /// answer at all, or it is stalled and another link can take its place as the way to the leader, or for its unanswered reads.
    pub async fn detect_stalls(&self, link: &Link, expectation: impl Fn() -> StreamExpectation) {
        let traffic = &link.traffic;
        loop {
            let (before, was_leader) = (traffic.received_count(), expectation().is_leader);
            sleep(SILENCE_BEFORE_PING).await;
            let mut overdue_at = BootClock.now();
            self.await_ping_delay().await;
            let now = expectation();
            let is_suspect = link.is_suspect.swap(false, Ordering::Relaxed);
            let is_unanswered = traffic.is_unanswered.load(Ordering::Relaxed);
            let awaits_frame = match (was_leader, now.is_leader) {
                (_, true) => now.awaits_answer || now.awaits_event && is_unanswered,
                (true, false) => true,
                (false, false) => {
                    is_suspect && now.awaits_answer || now.awaits_event && is_unanswered
                }
            };
            if !awaits_frame {
                tokio::select! {
                    () = traffic.check_due.notified() => continue,
                    () = traffic.miss_heartbeat(), if now.is_leader && now.awaits_event => {}
                }
                if !self.ping_delay().time_left(BootClock.now()).is_zero() {
                    continue;
                }
                overdue_at = BootClock.now();
            } else if traffic.received_count() != before {
                continue;
            }
            if !self.stays_silent(traffic, overdue_at).await {
                continue;
            }
            let is_replaced = || {
                let has_substitute = || match was_leader || now.is_leader {
                    true => expectation().has_other_leader,
                    false => is_unanswered && self.direct().iter().any(|it| !it.is_stalled()),
                };
                (link.is_stalled() && has_substitute()).then_some(())
            };
            tokio::select! {
                is_alive = self.check_for_stall(link) => if !is_alive { return },
                () = self.wait_for(is_replaced) => return,
            }
            timeout(PAUSE_AFTER_PING, traffic.check_due.notified())
                .await
                .ok();
        }
    }

    /// Waits for [`PingDelay::queue_time`]. False if a frame has come meanwhile.
    async fn stays_silent(&self, traffic: &Traffic, overdue_at: Instant) -> bool {
        let before = traffic.received_count();
        let until = overdue_at + self.ping_delay().queue_time();
        sleep(until.since(BootClock.now())).await;
        traffic.received_count() == before
    }

    /// Pings the node. False if neither its answer nor a frame has come within [`PING_TIMEOUT`].
    async fn check_for_stall(&self, link: &Link) -> bool {
        let before = link.traffic.received_count();
        let is_silent = || link.traffic.received_count() == before;
        link.traffic.is_unanswered.store(false, Ordering::Relaxed);
        let mut ping = std::pin::pin!(link.ping());
        if timeout(STALL_TIMEOUT, &mut ping).await.is_ok() || !is_silent() {
            return true;
        }
        self.set_stalled(link, true);
        let has_answered = timeout(PING_TIMEOUT - STALL_TIMEOUT, ping).await.is_ok();
        let is_alive = has_answered || !is_silent();
        self.set_stalled(link, !is_alive);
        is_alive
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

    /// Returns the time until the link has ended.
    async fn replace_silent_link(sidecar_count: u32, awaits_answer: bool) -> Duration {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
        let channel = endpoint.connect_lazy();
        let link = Link::new(channel, 1, address.into(), None, Arc::default());
        let (links, began) = (Links::default(), BootClock.now());
        links.ping_delay().record_frame(began, sidecar_count, false);
        let expectation = || StreamExpectation {
            is_leader: !link.is_stalled(),
            has_other_leader: link.is_stalled(),
            awaits_answer,
            awaits_event: !awaits_answer,
        };
        let replaced = links.detect_stalls(&link, expectation);
        timeout(20 * STALL_TIMEOUT, replaced).await.unwrap();
        BootClock.now().since(began)
    }

    #[tokio::test]
    async fn a_silent_link_to_the_leader_stalls_and_ends_when_it_is_replaced() {
        assert!(replace_silent_link(1, false).await >= STALL_TIMEOUT);
    }

    #[tokio::test]
    async fn a_leader_of_many_sidecars_gets_a_second_more_for_a_reply_or_a_heartbeat() {
        for awaits_answer in [true, false] {
            let took = replace_silent_link(10_000, awaits_answer).await;
            assert!(took >= STALL_TIMEOUT + Duration::from_secs(1), "{took:?}");
        }
    }
}
