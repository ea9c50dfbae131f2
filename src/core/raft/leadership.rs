//! Which node leads, as far as this node knows.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::async_runtime::watch::RecvError;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Instant as _, RaftState, ServerState};
use tokio::sync::{oneshot, watch};
use tokio::time::{MissedTickBehavior, timeout};

use super::apply_runtime::OffloadedStateMachine;
use crate::raft_types::{Member, TypeConfig};
use crate::timings::{RaftTimings, STORE_TIMEOUT};
use sidelock_leader::Role;
use sidelock_mutants::{self as mutants, Mutant};

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Leadership {
    /// Raft id and addresses of the leader, if one is known.
    pub leader: Option<(u64, Member)>,
    /// The current term.
    pub term: u64,
    /// This node has won the election of this term. It may have lost its quorum since.
    pub is_elected: bool,
    /// This node leads with a permit, has applied an entry of its term, and a quorum has answered it lately.
    pub serving: bool,
    /// Only set while this node serves.
    pub slowness: Option<Slowness>,
    /// For at least this time, this node has seen no sign of a quorum.
    pub quorum_silence: Duration,
    /// All members, voters or not.
    pub members: MemberList,
}

impl Leadership {
    pub fn role(&self) -> Role {
        let is_slow = self.slowness.is_some_and(Slowness::delays_commits);
        Role {
            serving_term: self.serving.then_some(self.term),
            slow_commit_timeout: is_slow.then_some(STORE_TIMEOUT),
        }
    }
}

/// What is slow in a cluster that has a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Slowness {
    /// The quorum needs the slow disk of the node with this Raft id.
    Disk(u64),
    /// Any other cause, such as load or lost packets.
    Commits,
    /// Commits are quick, but the next quorum may need the slow disk of the node with this Raft id.
    SpareDisk(u64),
}

impl Slowness {
    pub fn delays_commits(self) -> bool {
        !matches!(self, Self::SpareDisk(_))
    }
}

/// When a leader may serve. Without the permit it only replicates its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ServingPermit {
    #[default]
    Always,
    InTerm(u64),
    Never,
}

impl ServingPermit {
    pub fn covers(self, term: u64) -> bool {
        self == Self::Always || self == Self::InTerm(term)
    }
}

/// What other parts of the node contribute to [`Leadership`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ServingState {
    pub permit: ServingPermit,
    pub slowness: Option<Slowness>,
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
    mut state: watch::Receiver<ServingState>,
    timings: RaftTimings,
) {
    let lease = timings.lease();
    let _reset = ResetOnDrop(&sender);
    let mut metrics = raft.metrics();
    let mut server = raft.server_metrics();
    let mut probe = tokio::time::interval(lease / 2);
    probe.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let last_vote_change = || read_state(&raft, |state| state.vote_last_modified());
    // At first, this is the moment when the vote was read from the disk. There was no contact to a leader yet.
    let Some(loaded) = last_vote_change().await else {
        return;
    };
    let mut last_contact = loaded;
    loop {
        let server_now = server.borrow_watched().clone();
        let contact_age = last_contact
            .filter(|_| last_contact != loaded)
            .max(server_now.last_leader_contact.map(|at| *at))
            .map(|at| at.elapsed());
        let mut now =
            leadership_from_metrics(&server_now, &metrics.borrow_watched(), timings, contact_age);
        let ServingState { permit, slowness } = *state.borrow_and_update();
        now.serving &= permit.covers(now.term);
        now.slowness = slowness.filter(|_| now.serving);
        let is_new_leader = server_now.state == ServerState::Leader && !now.serving;
        let has_leader = now.leader.is_some();
        publish_change(&sender, now);
        tokio::select! {
            changed = wait_for_change(&mut server, server_now, has_leader) => if changed.is_err() {
                break;
            },
            // The whole metrics change with every entry. Only a leader that has not applied an entry of its term yet
            // follows them. It must not ask openraft each time: every question makes openraft report its metrics again,
            // so a leader without a quorum would never stop asking.
            changed = metrics.changed(), if is_new_leader => match changed {
                Ok(()) => continue,
                Err(_) => break,
            },
            Ok(()) = state.changed() => {}
            _ = probe.tick() => {}
        }
        match timeout(lease / 2, last_vote_change()).await {
            Ok(Some(at)) => last_contact = at,
            Ok(None) => break,
            // openraft waits for the fsync of a vote.
            Err(_elapsed) => {}
        }
    }
}

/// Waits until the server metrics differ from `known`. A follower's time of contact changes with every append, so it counts only
/// while no leader is known.
async fn wait_for_change(
    server: &mut WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    mut known: RaftServerMetrics<TypeConfig>,
    has_leader: bool,
) -> Result<(), RecvError> {
    loop {
        server.changed().await?;
        let now = server.borrow_watched();
        known.last_leader_contact = now.last_leader_contact;
        if !has_leader || *now != known {
            return Ok(());
        }
    }
}

/// Like openraft's `with_raft_state`, which logs an error if its caller stops waiting. `None` if the group has stopped.
async fn read_state<T: Send + 'static>(
    raft: &openraft::Raft<TypeConfig, OffloadedStateMachine>,
    read: impl FnOnce(&RaftState<TypeConfig>) -> T + Send + 'static,
) -> Option<T> {
    let (sender, receiver) = oneshot::channel();
    let request = raft.external_request(|state| drop(sender.send(read(state))));
    request.await.ok()?;
    receiver.await.ok()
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
                slow = now.slowness.is_some_and(Slowness::delays_commits),
                "leadership changed"
            );
            *known = now;
        }
        changed
    });
}

/// `contact_age` is the time since the last message of another leader, or since this node was elected.
fn leadership_from_metrics(
    server: &RaftServerMetrics<TypeConfig>,
    metrics: &openraft::RaftMetrics<TypeConfig>,
    timings: RaftTimings,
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
    let (lease, doubt_max) = (timings.lease(), doubt_max(timings));
    let is_recent = |age: Duration| age < doubt_max;
    let has_leader = match quorum_age {
        Some(age) if leads => is_recent(age),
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
        is_elected: leads,
        members: MemberList {
            log_index: log_id.map(|id| id.index),
            nodes: nodes.collect(),
            learners: membership.non_write_voter_ids().collect(),
        },
        serving: leads && has_applied_own_term && quorum_age.is_some_and(is_recent),
        slowness: None,
        quorum_silence: match (has_leader, leads && quorum_age.is_some()) {
            (true, _) => Duration::ZERO,
            (false, true) => doubt_max,
            (false, false) => lease,
        },
    }
}

fn doubt_max(timings: RaftTimings) -> Duration {
    if mutants::is_active(Mutant::DoubtDetaches) {
        return timings.lease();
    }
    timings.quorum_timeout()
}
