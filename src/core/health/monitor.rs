//! Lets each voter measure its disk and its calls to the other voters. A leader compares the results: it hands over if
//! another voter would be clearly better, and reports to sidecars when the cluster is slow.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use openraft::async_runtime::WatchReceiver as _;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::comparison::{HealthReport, LIMPING_MIN, VoterHealth};
use super::delays::{Delay, FAILED, LinkDelay, SAMPLE_INTERVAL, SustainedDelay, WINDOW};
use crate::raft::failover_network::FailoverNetwork;
use crate::raft::group::RaftGroup;
use crate::raft::leadership::Slowness;
use crate::raft_runtime::timer_now;
use crate::raft_types::{StoredMembership, split_raft_id};
use crate::storage::data_dir::Storage;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_table::duration::millis_u32;
use sidelock_wire::v1;

/// After a handover, a node takes the leadership back for this time only from a leader that does not work at all.
const HANDOVER_PAUSE: Duration = Duration::from_secs(30);
/// A request can wait for two commits. If each takes longer than this, it comes near the 3 s that sidecars wait by default.
const SLOW_COMMIT: Duration = Duration::from_secs(1);
/// A commit can wait for two fsyncs.
const SLOW_DISK: Duration = Duration::from_millis(500);
/// The cluster counts as slow for this time after the last sign, because every change is sent to all sidecars.
const SLOW_FOR: Duration = Duration::from_secs(10);

/// Longer than the pause between the renewals of a session.
const DISK_IDLE: Duration = Duration::from_secs(5);

/// The last comparison of the voters on this node. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct LatestHealth(Arc<Mutex<VoterHealth>>);

impl LatestHealth {
    pub fn get(&self) -> MutexGuard<'_, VoterHealth> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
struct Peer {
    link: LinkDelay,
    /// When the call that is under way began.
    called_at: Option<Instant>,
    report: Option<(Instant, HealthReport)>,
}

struct HealthMonitor<'a> {
    group: &'a RaftGroup,
    storage: &'a Storage,
    disk: SustainedDelay,
    disk_busy_at: Instant,
    peers: BTreeMap<u64, Peer>,
    /// The term in which this node serves, and since when it does.
    serving_since: Option<(u64, Instant)>,
    handed_over_at: Option<Instant>,
    slowness: Option<(Instant, Slowness)>,
    /// When a voter with a slow disk was last seen, and its Raft id.
    slow_voter: Option<(Instant, u64)>,
}

/// Never returns.
pub async fn watch_voters(
    group: &RaftGroup,
    storage: &Storage,
    network: &(impl FailoverNetwork + Sync),
    latest: &LatestHealth,
) {
    let mut monitor = HealthMonitor {
        group,
        storage,
        disk: SustainedDelay::default(),
        disk_busy_at: timer_now(),
        peers: BTreeMap::new(),
        serving_since: None,
        handed_over_at: None,
        slowness: None,
        slow_voter: None,
    };
    let mut calls = FuturesUnordered::new();
    let mut ticks = interval(SAMPLE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            Some((id, reply)) = calls.next() => monitor.record_reply(id, reply),
            _ = ticks.tick() => {
                let members = group.raft().server_metrics().borrow_watched().membership_config.clone();
                let health = monitor.sample(&members);
                for id in monitor.start_calls() {
                    let member = members.membership().get_node(&id).cloned();
                    calls.push(async move {
                        let call = async { network.health(id, &member?).await };
                        (id, timeout(WINDOW, call).await.ok().flatten())
                    });
                }
                monitor.report_slowness(&health);
                monitor.hand_over_if_limping(&health, &members).await;
                *latest.get() = health;
            }
        }
    }
}

impl HealthMonitor<'_> {
    fn record_reply(&mut self, id: u64, reply: Option<v1::HealthReply>) {
        let Some(peer) = self.peers.get_mut(&id) else {
            return;
        };
        let took = peer.called_at.take().map(|at| at.elapsed());
        peer.link.record_call(took.filter(|_| reply.is_some()));
        if let Some(reply) = reply {
            peer.report = Some((timer_now(), report_from_proto(&reply)));
        }
    }

    /// The peers to which no call is under way. They count as called from now on.
    fn start_calls(&mut self) -> Vec<u64> {
        let idle = self
            .peers
            .iter_mut()
            .filter(|(_, it)| it.called_at.is_none());
        let called = idle.map(|(id, peer)| {
            peer.called_at = Some(timer_now());
            *id
        });
        called.collect()
    }

    fn sample(&mut self, members: &StoredMembership) -> VoterHealth {
        let own_id = self.group.raft_id();
        let voters: BTreeSet<u64> = members.membership().voter_ids().collect();
        let is_peer = |id: &u64| *id != own_id && voters.contains(id) && voters.contains(&own_id);
        self.peers.retain(|id, _| is_peer(id));
        let broken = self.group.broken_calls().take();
        for id in voters.iter().copied().filter(is_peer) {
            let peer = self.peers.entry(id).or_default();
            let unanswered_for = peer.called_at.map(|at| at.elapsed());
            peer.link
                .sample(unanswered_for.unwrap_or_default(), broken.contains(&id));
        }
        let disk = self.storage.disk_delay();
        self.disk.record(disk.recent.max(disk.pending));
        if !disk.pending.is_zero() {
            self.disk_busy_at = timer_now();
        }
        // An idle node would not notice that its disk has recovered. On a busy one, a probe would delay the next entry.
        if disk.recent >= LIMPING_MIN && self.disk_busy_at.elapsed() >= DISK_IDLE {
            self.storage.probe_disk();
        }
        let links = self.peers.iter();
        let own = HealthReport {
            disk: self.disk.estimate(),
            links: links.map(|(id, it)| (*id, it.link.estimate())).collect(),
            can_lead: self.group.stands_for_election(),
            has_handed_over: self
                .handed_over_at
                .is_some_and(|at| at.elapsed() < HANDOVER_PAUSE),
        };
        self.group.set_health_reply(report_to_proto(&own));
        let reports = self.peers.iter().filter_map(|(id, peer)| {
            let (at, report) = peer.report.as_ref()?;
            (at.elapsed() < WINDOW).then(|| (*id, report.clone()))
        });
        let reports = reports.chain([(own_id, own)]).collect();
        VoterHealth { voters, reports }
    }

    /// Followers keep track too, so that they know it as soon as they lead.
    fn report_slowness(&mut self, health: &VoterHealth) {
        if mutants::is_active(Mutant::SlowClusterUnreported) {
            return;
        }
        let disk = health.slowest_needed_disk(self.group.raft_id());
        let disk = disk.filter(|(delay, _)| *delay >= SLOW_DISK);
        let disk = disk.map(|(_, id)| Slowness::Disk(id));
        // Without a quorum that answers, a commit is not slow but impossible.
        let answers = |peer: &&Peer| peer.link.excess.latest() < SLOW_COMMIT / 2;
        let has_quorum = self.peers.values().filter(answers).count() >= health.voters.len() / 2;
        let is_slow = self.group.commit_wait() >= SLOW_COMMIT && has_quorum;
        self.slowness.take_if(|(at, _)| at.elapsed() >= SLOW_FOR);
        if let Some(seen) = disk.or(is_slow.then_some(Slowness::Commits)) {
            let known = self.slowness.map(|(_, known)| known);
            let cause = known.filter(|it| *it != Slowness::Commits).unwrap_or(seen);
            self.slowness = Some((timer_now(), cause));
        }
        self.slow_voter.take_if(|(at, _)| at.elapsed() >= SLOW_FOR);
        if let Some(id) = health
            .voters
            .iter()
            .find(|id| health.disk(**id).low >= SLOW_DISK)
        {
            let id = self.slow_voter.map_or(*id, |(_, known)| known);
            self.slow_voter = Some((timer_now(), id));
        }
        let spare = self.slow_voter.map(|(_, id)| Slowness::SpareDisk(id));
        self.group
            .set_slowness(self.slowness.map(|(_, it)| it).or(spare));
    }

    async fn hand_over_if_limping(&mut self, health: &VoterHealth, members: &StoredMembership) {
        let (own_id, leadership) = (self.group.raft_id(), self.group.leadership());
        let term = Some(leadership.borrow())
            .filter(|it| it.serving)
            .map(|it| it.term);
        self.serving_since
            .take_if(|(known, _)| Some(*known) != term);
        let Some(term) = term else {
            return;
        };
        let (_, since) = self.serving_since.get_or_insert((term, timer_now()));
        // Older samples can be of the time in which this node was down.
        if since.elapsed() < WINDOW || members.membership().get_joint_config().len() > 1 {
            return;
        }
        let Some(successor) = health.successor(own_id, FAILED) else {
            return;
        };
        tracing::warn!(
            node = split_raft_id(successor).map_or(0, |(node_id, _)| node_id),
            delay_ms = millis_u32(health.delay_as_leader(own_id)),
            disk_ms = millis_u32(health.disk(own_id).low),
            "handing the leadership to a node with a faster disk or network"
        );
        (self.serving_since, self.handed_over_at) = (None, Some(timer_now()));
        self.group.hand_over(successor).await;
    }
}

fn report_to_proto(report: &HealthReport) -> v1::HealthReply {
    let links = report.links.iter().map(|(to, delay)| v1::LinkHealth {
        to: *to,
        delay: Some(delay_to_proto(*delay)),
    });
    v1::HealthReply {
        disk: Some(delay_to_proto(report.disk)),
        links: links.collect(),
        can_lead: report.can_lead,
        has_handed_over: report.has_handed_over,
    }
}

fn report_from_proto(reply: &v1::HealthReply) -> HealthReport {
    HealthReport {
        disk: delay_from_proto(reply.disk),
        links: reply
            .links
            .iter()
            .map(|it| (it.to, delay_from_proto(it.delay)))
            .collect(),
        can_lead: reply.can_lead,
        has_handed_over: reply.has_handed_over,
    }
}

fn delay_to_proto(delay: Delay) -> v1::MeasuredDelay {
    v1::MeasuredDelay {
        low_ms: millis_u32(delay.low),
        high_ms: millis_u32(delay.high),
    }
}

fn delay_from_proto(delay: Option<v1::MeasuredDelay>) -> Delay {
    let delay = delay.unwrap_or_default();
    Delay {
        low: Duration::from_millis(delay.low_ms.into()),
        high: Duration::from_millis(delay.high_ms.into()),
    }
}
