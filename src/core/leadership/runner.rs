//! Feeds the leadership policy, and carries out its decisions. Runs on Raft's thread, so nothing here may block or read the
//! table.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{Fuse, FusedFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use openraft::async_runtime::WatchReceiver as _;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::delays::LIMPING_MIN;
use super::handle::PolicyHandle;
use super::policy::{
    Decision, LeadershipPolicy, Measurement, Observation, PolicyConfig, TransferReason,
};
use super::report::MemberReport;
use crate::membership::change::MembershipManager;
use crate::membership::steps::UnfinishedChange;
use crate::raft::group::RaftGroup;
use crate::raft_codec::{log_id_from_proto, log_id_to_proto};
use crate::raft_types::{LogId, Member, node_id_of};
use crate::settings::known::KnownSettings;
use crate::storage::data_dir::Storage;
use crate::timings::{POLL_INTERVAL, timer_now};
use sidelock_table::duration::millis_u32;
use sidelock_wire::v1;

/// Longer than the pause between the renewals of a session.
const DISK_IDLE: Duration = Duration::from_secs(5);

/// The Raft id of a member and the start of the call, and the reply unless the call has failed.
type PollReply = ((u64, Instant), Option<v1::HealthReply>);

/// Simulations replace it.
pub trait PollNetwork {
    /// Returns `None` if the call fails.
    fn poll(
        &self,
        id: u64,
        member: &Member,
    ) -> impl Future<Output = Option<v1::HealthReply>> + Send;

    /// `IP:PORT` of the members that answer this node, by their `HOST:PORT`.
    fn socket_addresses(&self) -> BTreeMap<String, String>;
}

pub struct PolicyRunner {
    group: RaftGroup,
    storage: Storage,
    settings: KnownSettings,
    policy: PolicyHandle,
    membership: MembershipManager,
    disk_busy_at: Instant,
}

impl PolicyRunner {
    /// Must be called before the group runs. The node stands for election after [`LeadershipPolicy::record_copy_check`].
    pub fn new(
        group: RaftGroup,
        storage: Storage,
        settings: KnownSettings,
        prefers_leading: bool,
    ) -> Self {
        let config = PolicyConfig {
            own_id: group.raft_id(),
            timings: group.timings(),
            prefers_leading,
            controls_access: settings.controls_access(),
        };
        let policy = PolicyHandle::new(LeadershipPolicy::new(config, timer_now()));
        let runner = Self {
            membership: MembershipManager::new(group.clone(), policy.clone()),
            group,
            storage,
            settings,
            policy,
            disk_busy_at: timer_now(),
        };
        runner.step(timer_now(), None);
        runner
    }

    pub fn membership(&self) -> &MembershipManager {
        &self.membership
    }

    /// Never returns.
    pub async fn run(mut self, network: &(impl PollNetwork + Sync)) {
        let (membership, mut leadership) = (self.membership.clone(), self.group.leadership());
        let poll_timeout = self.group.timings().poll_timeout();
        let mut calls = FuturesUnordered::new();
        let mut change = std::pin::pin!(Fuse::terminated());
        let mut may_start_change = true;
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let mut reply = None;
            tokio::select! {
                biased;
                Some(ended) = calls.next() => reply = Some(ended),
                Ok(()) = leadership.changed() => {}
                () = self.policy.step_due() => {}
                () = &mut change => {}
                _ = ticks.tick() => {
                    self.measure();
                    may_start_change = true;
                }
            }
            let now = timer_now();
            let decision = self.step(now, reply);
            self.publish_report(network);
            for (id, member) in self.members(&decision.calls) {
                calls.push(async move {
                    let call = async { network.poll(id, &member?).await };
                    ((id, now), timeout(poll_timeout, call).await.ok().flatten())
                });
            }
            if let Some((successor, reason)) = decision.transfer {
                self.transfer(successor, reason).await;
            }
            if decision.finishes_change && may_start_change && change.is_terminated() {
                may_start_change = false;
                change.set(membership.finish_in_background().fuse());
            }
        }
    }

    /// Carries out the parts of the decision that are states.
    fn step(&self, now: Instant, reply: Option<PollReply>) -> Decision {
        // Operators' requests must not see an answer without what follows from its settings.
        let decision = self.policy.run(|policy| {
            if let Some(reply) = reply {
                self.record_reply(policy, now, reply);
            }
            policy.step(now, self.observe())
        });
        let switches = self.group.raft().runtime_config();
        if switches.is_elect_enabled() != decision.stands_for_election {
            switches.elect(decision.stands_for_election);
        }
        self.group.set_serving_state(decision.serving);
        if self.group.traffic().set_silent(decision.is_silent) && decision.is_silent {
            tracing::warn!("leader has no quorum; sending no heartbeats until a quorum answers");
        }
        decision
    }

    fn observe(&self) -> Observation {
        let leadership = self.group.leadership().borrow().clone();
        let metrics = self.group.raft().metrics().borrow_watched().clone();
        let membership = metrics.membership_config.membership();
        let lag = |id: &u64| {
            let matched = (*metrics.replication.as_ref()?.get(id)?)?;
            streamed_lag(
                matched,
                metrics.purged,
                metrics.current_term,
                metrics.last_log_index?,
            )
        };
        Observation {
            term: leadership.term,
            leader: leadership.leader.map(|(id, _)| id),
            is_elected: leadership.is_elected,
            is_serving: leadership.serving,
            lags: membership.nodes().map(|(id, _)| (*id, lag(id))).collect(),
            voter_sets: membership.get_joint_config().clone(),
            unfinished_change: UnfinishedChange::of(membership),
            obstacles: self.settings.review(self.group.raft_id(), membership),
            has_diverged: self.group.has_diverged(),
        }
    }

    fn measure(&mut self) {
        let disk = self.storage.disk_delay();
        if !disk.pending.is_zero() {
            self.disk_busy_at = timer_now();
        }
        // An idle node would not notice that its disk has recovered. On a busy one, a probe would delay the next entry.
        if disk.recent >= LIMPING_MIN && self.disk_busy_at.elapsed() >= DISK_IDLE {
            self.storage.probe_disk();
        }
        self.settings.reload_own();
        let measured = Measurement {
            disk_delay: disk.recent.max(disk.pending),
            is_disk_hung: self.storage.check_not_hung().is_err(),
            commit_wait: self.group.commit_wait(),
            broken_calls: self.group.traffic().take_broken_calls(),
        };
        self.policy
            .run(|it| it.record_measurement(timer_now(), &measured));
    }

    fn record_reply(&self, policy: &mut LeadershipPolicy, now: Instant, (call, reply): PollReply) {
        let (id, report) = (call.0, reply.as_ref().map(MemberReport::from_proto));
        let state = reply.and_then(|it| it.state);
        if let Some(commit) = state.as_ref().and_then(|it| it.last_commit.as_ref()) {
            self.group.compare_commit(id, log_id_from_proto(commit));
        }
        if policy.record_reply(now, call, report) {
            self.settings.record_reply(id, state);
        }
    }

    fn publish_report(&self, network: &impl PollNetwork) {
        let state = v1::MemberState {
            last_commit: self.group.commit_to_compare().as_ref().map(log_id_to_proto),
            socket_addresses: network.socket_addresses(),
            ..self.settings.report()
        };
        let reply = self.policy.read(|it| it.own_report().to_proto(state));
        self.group.set_health_reply(reply);
    }

    fn members(&self, ids: &[u64]) -> Vec<(u64, Option<Member>)> {
        let metrics = self.group.raft().server_metrics();
        let members = &metrics.borrow_watched().membership_config;
        let ids = ids.iter();
        ids.map(|id| (*id, members.get_node(id).cloned())).collect()
    }

    /// If the successor does not take over, a usual election follows.
    async fn transfer(&self, successor: u64, reason: TransferReason) {
        let node = node_id_of(successor);
        match reason {
            TransferReason::Settings => {
                tracing::info!(node, "handing the leadership to a node that may lead");
            }
            TransferReason::Preference => {
                tracing::info!(node, "handing the leadership to a preferred node");
            }
            TransferReason::Limping(delay, disk) => {
                tracing::warn!(
                    node,
                    delay_ms = millis_u32(delay),
                    disk_ms = millis_u32(disk),
                    "handing the leadership to a node with a faster disk or network"
                );
                self.group.count_handover();
            }
        }
        let trigger = self.group.raft().trigger();
        // An error means that the group has stopped.
        trigger.transfer_leader(successor).await.ok();
    }
}

/// How many entries a member lacks, if the leader can send them in one round trip. Until the member has an entry of the leader's
/// term, the leader may still be searching for the end of its log. Purged entries need a snapshot.
fn streamed_lag(matched: LogId, purged: Option<LogId>, term: u64, last_index: u64) -> Option<u64> {
    let is_streamed = matched.leader_id.term == term && Some(matched) >= purged;
    is_streamed.then(|| last_index.saturating_sub(matched.index))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_lag_counts_only_if_the_entries_can_be_streamed() {
        let id = |term, index| {
            log_id_from_proto(&v1::LogId {
                term,
                index,
                ..v1::LogId::default()
            })
        };
        assert_eq!(streamed_lag(id(1, 45), None, 2, 68), None);
        assert_eq!(streamed_lag(id(2, 53), Some(id(2, 57)), 2, 68), None);
        assert_eq!(streamed_lag(id(2, 57), Some(id(2, 57)), 2, 68), Some(11));
    }
}
