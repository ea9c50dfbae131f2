//! Which node leads, as far as this node knows.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::{Instant as _, ServerState};
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use super::apply_runtime::OffloadedStateMachine;
use super::candidacy::ServingPermit;
use crate::raft_types::{Member, TypeConfig};

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Leadership {
    /// Raft id and addresses of the leader, if one is known.
    pub leader: Option<(u64, Member)>,
    /// The current term.
    pub term: u64,
    /// This node leads with a permit, has applied an entry of its term, and a quorum has answered it within its lease.
    pub serving: bool,
    /// For at least this time, this node has seen no sign of a quorum.
    pub quorum_silence: Duration,
    /// All members, voters or not.
    pub members: MemberList,
}

/// Raft id and gRPC address (`HOST:PORT`) of each member.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MemberList {
    /// Index of the log entry that set the membership; `None` before the cluster has formed.
    pub log_index: Option<u64>,
    pub nodes: Vec<(u64, String)>,
    /// Raft ids of the members that do not vote.
    pub learners: Vec<u64>,
}

/// A node whose disk fails aborts its tasks, but still answers operators. It must not go on naming a leader.
struct ResetOnDrop<'a>(&'a watch::Sender<Leadership>);

impl Drop for ResetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.send_replace(Leadership::default());
    }
}

/// Publishes the leadership whenever it changes, until the Raft group stops.
///
/// openraft's metrics keep naming a leader that has died until there is a new one. After a restart, they name the leader
/// of before. So this also asks openraft when it last had contact to a leader: at every change, and regularly.
pub(super) async fn publish_leadership(
    raft: openraft::Raft<TypeConfig, OffloadedStateMachine>,
    sender: watch::Sender<Leadership>,
    mut permit: watch::Receiver<ServingPermit>,
    lease: Duration,
) {
    let _reset = ResetOnDrop(&sender);
    let mut metrics = raft.metrics();
    let mut server = raft.server_metrics();
    let mut probe = tokio::time::interval(lease / 2);
    probe.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let last_vote_change = async || {
        raft.with_raft_state(|state| state.vote_last_modified())
            .await
    };
    // At first, this is the moment when the vote was read from the disk. There was no contact to a leader yet.
    let Ok(loaded) = last_vote_change().await else {
        return;
    };
    let mut last_contact = loaded;
    loop {
        let contact_age = last_contact
            .filter(|_| last_contact != loaded)
            .map(|at| at.elapsed());
        let server_now = server.borrow_watched().clone();
        let mut now =
            leadership_from_metrics(&server_now, &metrics.borrow_watched(), lease, contact_age);
        now.serving &= permit.borrow_and_update().covers(now.term);
        let is_new_leader = server_now.state == ServerState::Leader && !now.serving;
        publish_change(&sender, now);
        tokio::select! {
            changed = server.changed() => if changed.is_err() {
                break;
            },
            // The whole metrics change with every entry. Only a leader that has not applied an entry of its term yet
            // follows them. It must not ask openraft each time: every question makes openraft report its metrics again,
            // so a leader without a quorum would never stop asking.
            changed = metrics.changed(), if is_new_leader => match changed {
                Ok(()) => continue,
                Err(_) => break,
            },
            Ok(()) = permit.changed() => {}
            _ = probe.tick() => {}
        }
        match last_vote_change().await {
            Ok(at) => last_contact = at,
            Err(_) => break,
        }
    }
}

fn publish_change(sender: &watch::Sender<Leadership>, now: Leadership) {
    sender.send_if_modified(|known| {
        let changed = *known != now;
        if changed {
            let leader = now.leader.as_ref().map_or(0, |(id, _)| *id);
            tracing::info!(
                leader,
                term = now.term,
                serving = now.serving,
                "leadership changed"
            );
            *known = now;
        }
        changed
    });
}

/// `contact_age` is the time since the last message of another leader, or since this node was elected.
fn leadership_from_metrics(
    server: &openraft::metrics::RaftServerMetrics<TypeConfig>,
    metrics: &openraft::RaftMetrics<TypeConfig>,
    lease: Duration,
    contact_age: Option<Duration>,
) -> Leadership {
    let term = server.vote.leader_id.term;
    let membership = server.membership_config.membership();
    let leads = server.state == ServerState::Leader && metrics.running_state.is_ok();
    // Only then does the table contain everything that earlier terms have committed.
    let has_applied_own_term =
        metrics.last_applied.as_ref().map(|id| id.leader_id.term) == Some(term);
    // A node that is the only voter is its own quorum, and no other node ever acknowledges anything.
    let quorum_age = if leads && membership.voter_ids().all(|id| id == server.id) {
        Some(Duration::ZERO)
    } else {
        metrics.last_quorum_acked.as_ref().map(|at| at.elapsed())
    };
    let is_within_lease = |age: Duration| age < lease;
    // A leader that no quorum has answered within its lease may have been replaced.
    let has_leader = match quorum_age {
        Some(age) if leads => is_within_lease(age),
        Some(_) | None => contact_age.is_some_and(|age| age <= 2 * lease),
    };
    let leader = server.current_leader.filter(|_| has_leader).and_then(|id| {
        let member = membership.get_node(&id)?;
        Some((id, member.clone()))
    });
    let nodes = membership
        .nodes()
        .map(|(id, member)| (*id, member.grpc_address.clone()));
    let log_id = server.membership_config.log_id().as_ref();
    Leadership {
        leader,
        term,
        members: MemberList {
            log_index: log_id.map(|id| id.index),
            nodes: nodes.collect(),
            learners: membership.learner_ids().collect(),
        },
        serving: leads && has_applied_own_term && quorum_age.is_some_and(is_within_lease),
        quorum_silence: if has_leader { Duration::ZERO } else { lease },
    }
}
