//! Changes the membership for operators, and transfers the leadership. Only the leader does this, one change at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::timeout;

use super::steps::{Step, UnfinishedChange};
use crate::leadership::handle::PolicyHandle;
use crate::leadership::policy::LeadershipPolicy;
use crate::raft::group::RaftGroup;
use crate::raft_types::{Member, Membership, is_quorum, node_id_of};
use crate::timings::STORE_TIMEOUT;
use sidelock_mutants::{self as mutants, Mutant};

/// Time to commit one change of the membership, which has up to two entries.
const CHANGE_TIMEOUT: Duration = STORE_TIMEOUT.saturating_mul(2);
/// Time for a new node to catch up before it votes.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(40);

/// Why the membership did not change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    /// Contains the leader, if another node is known to lead.
    #[error("this node is not the leader")]
    NotLeader(Option<Box<Member>>),
    /// There is no such node, or it has not asked to join.
    #[error("{0}")]
    NotFound(String),
    /// The change is wrong, or impossible at the moment. Nothing was changed.
    #[error("{0}")]
    Rejected(String),
    /// A node that has to take part did not answer.
    #[error("{0}")]
    PeerCall(String),
    /// The change may have been made. It is safe to repeat it.
    #[error("the outcome is unknown: {0}")]
    UnknownOutcome(String),
}

type ChangeResult<T = ()> = Result<T, MembershipError>;

/// Clones share the order of the changes.
#[derive(Clone)]
pub struct MembershipManager {
    group: RaftGroup,
    policy: PolicyHandle,
    turn: Arc<Mutex<()>>,
}

/// The right to make the next change, with the membership that it starts from.
pub(super) struct Turn<'a> {
    pub membership: Membership,
    _guard: MutexGuard<'a, ()>,
}

impl Turn<'_> {
    /// The members with this node id, oldest first. There are several while the node is being replaced.
    pub fn disks_of(&self, node_id: u16) -> impl Iterator<Item = &Member> {
        let members = self.membership.nodes().map(|(_, member)| member);
        members.filter(move |member| member.node_id == node_id)
    }

    /// The Raft id of a node's newest disk.
    fn find(&self, node_id: u16) -> ChangeResult<u64> {
        let newest = self.disks_of(node_id).last().map(Member::raft_id);
        let missing = || MembershipError::NotFound(format!("node {node_id} is not in the cluster"));
        newest.ok_or_else(missing)
    }

    fn is_voter(&self, id: u64) -> bool {
        self.membership.voter_ids().any(|voter| voter == id)
    }
}

impl MembershipManager {
    pub(crate) fn new(group: RaftGroup, policy: PolicyHandle) -> Self {
        let turn = Arc::default();
        Self {
            group,
            policy,
            turn,
        }
    }

    pub fn group(&self) -> &RaftGroup {
        &self.group
    }

    pub fn policy(&self) -> &PolicyHandle {
        &self.policy
    }

    /// Makes a disk a learner. It must belong to this cluster already. If its node has an earlier disk, the leader replaces
    /// that one by itself.
    pub async fn add_learner(&self, member: Member) -> ChangeResult {
        self.commit_learner(&self.take_turn().await?, member).await
    }

    pub(super) async fn commit_learner(&self, _turn: &Turn<'_>, member: Member) -> ChangeResult {
        let add = BTreeMap::from([(member.raft_id(), member)]);
        self.commit(ChangeMembers::AddNodes(add)).await
    }

    /// Makes a learner a voter when it has caught up.
    pub async fn promote(&self, node_id: u16) -> ChangeResult {
        let mut turn = self.take_turn().await?;
        if turn.disks_of(node_id).count() > 1 {
            drop(turn);
            self.finish_replacement(node_id).await?;
            turn = self.take_turn().await?;
        }
        let id = turn.find(node_id)?;
        if turn.is_voter(id) {
            return Ok(());
        }
        if !self.wait_until_caught_up(id).await? {
            return Err(rejected("the new node has not caught up yet: try again"));
        }
        let step = Step::promotion(&turn.membership, id);
        self.take_step(&turn.membership, &step).await
    }

    /// Removes a node with all its disks. A leader that is to be removed first transfers its leadership. Then the caller gets
    /// `NotLeader`, and the new leader has to remove it.
    pub async fn remove(&self, node_id: u16) -> ChangeResult {
        let turn = self.take_turn().await?;
        turn.find(node_id)?;
        let disks = turn.disks_of(node_id).map(Member::raft_id).collect();
        let step = Step::removal(&turn.membership, disks);
        if step.removed.contains(&self.group.raft_id()) && !step.voters.is_empty() {
            self.check_quorum(&turn.membership, &step).await?;
            self.transfer_to(None).await?;
            return Err(self.not_leader());
        }
        self.take_step(&turn.membership, &step).await
    }

    /// Waits until the newest disk of a node has caught up, and has taken the place of the earlier ones.
    pub async fn finish_replacement(&self, node_id: u16) -> ChangeResult {
        let id = self.take_turn().await?.find(node_id)?;
        if !self.wait_until_caught_up(id).await? {
            return Err(MembershipError::UnknownOutcome(
                "the new disk has not caught up yet; it replaces the old one when it has".into(),
            ));
        }
        let turn = self.take_turn().await?;
        let old = turn.disks_of(node_id).map(Member::raft_id);
        let old: BTreeSet<u64> = old.filter(|it| *it < id).collect();
        if old.is_empty() {
            return Ok(());
        }
        let step = UnfinishedChange::Replacement { old, new: id }.last_step(&turn.membership);
        self.take_step(&turn.membership, &step).await
    }

    /// Finishes the change that has begun, unless an operator's request is at work.
    pub(crate) async fn finish_in_background(&self) {
        let finish = async {
            let _guard = self.turn.try_lock().ok()?;
            let membership = self.membership().await.ok()?;
            let change = UnfinishedChange::of(&membership)?;
            let step = change.last_step(&membership);
            Some(self.take_step(&membership, &step).await)
        };
        if let Some(Err(error)) = finish.await {
            tracing::debug!(%error, "membership change not finished yet");
        }
    }

    /// Changes the addresses of a member. The caller has checked that the member answers there.
    pub async fn relocate(&self, id: u64, grpc: &str, http: &str) -> ChangeResult {
        let turn = self.take_turn().await?;
        let missing = || MembershipError::NotFound(format!("no member has the Raft id {id}"));
        let known = turn.membership.get_node(&id).ok_or_else(missing)?;
        let moved = Member {
            grpc_address: grpc.to_owned(),
            http_address: http.to_owned(),
            ..known.clone()
        };
        if moved == *known {
            return Ok(());
        }
        tracing::info!(
            node = moved.node_id,
            from = known.grpc_address,
            to = grpc,
            "member address changed"
        );
        let change = ChangeMembers::SetNodes(BTreeMap::from([(id, moved)]));
        self.commit(change).await
    }

    /// Transfers the leadership to a node, or to the best successor. Does not wait for other changes: the next leader finishes
    /// those that have begun.
    pub async fn transfer_leadership(&self, node_id: Option<u16>) -> ChangeResult {
        self.require_leadership().await?;
        let Some(node_id) = node_id else {
            return self.transfer_to(None).await;
        };
        let membership = self.membership().await?;
        let is_wanted = |id: &u64| node_id_of(*id) == node_id;
        match membership.voter_ids().filter(is_wanted).last() {
            Some(id) if id == self.group.raft_id() => Ok(()),
            Some(id) => self.transfer_to(Some(id)).await,
            None if membership.non_write_voter_ids().any(|id| is_wanted(&id)) => Err(rejected(
                format!("node {node_id} is no voter: promote it first"),
            )),
            None => Err(MembershipError::NotFound(format!(
                "node {node_id} is not in the cluster"
            ))),
        }
    }

    async fn transfer_to(&self, wanted: Option<u64>) -> ChangeResult {
        let (own_id, target) = (self.group.raft_id(), self.find_successor(wanted).await?);
        let node_id = node_id_of(target);
        if let Some(obstacle) = self.policy.read(|it| it.obstacle_of(target).cloned()) {
            return Err(rejected(format!("node {node_id} cannot lead: {obstacle}")));
        }
        let mut leadership = self.group.leadership();
        let started = self.group.raft().trigger().transfer_leader(target).await;
        started.map_err(unknown_outcome)?;
        let transferred =
            leadership.wait_for(|now| now.leader.as_ref().is_some_and(|(id, _)| *id != own_id));
        let now = timeout(self.group.timings().transfer_timeout(), transferred).await;
        let now = now.map_err(|_elapsed| unknown_outcome("no other node leads yet"))?;
        let now = now.map_err(|_closed| unknown_outcome("the Raft group stopped"))?;
        match now.leader.as_ref().zip(wanted) {
            Some(((id, _), wanted)) if *id != wanted => Err(rejected(format!(
                "another node than {node_id} has become the leader"
            ))),
            _ => Ok(()),
        }
    }

    /// Asks the members anew, because they may have stopped, or restarted with other settings.
    async fn find_successor(&self, wanted: Option<u64>) -> ChangeResult<u64> {
        let (limit, asked_at) = (self.call_timeout(), self.policy.ask_members());
        let find = |policy: &LeadershipPolicy| match wanted {
            Some(id) => policy.has_answered(id, asked_at).then_some((id, true)),
            None => policy.best_successor(asked_at),
        };
        let is_alone = |it: &LeadershipPolicy| it.observation().lags.len() == 1;
        let is_final = |it: &_| find(it).is_some_and(|(_, is_final)| is_final) || is_alone(it);
        self.policy.wait(limit, is_final).await;
        let found = self.policy.read(find).map(|(id, _)| id);
        found.ok_or_else(|| match wanted {
            Some(id) => rejected(format!("node {} does not answer", node_id_of(id))),
            None => rejected("no other voter is running"),
        })
    }

    /// Returns whether a node has got nearly the whole log in time.
    async fn wait_until_caught_up(&self, id: u64) -> ChangeResult<bool> {
        let is_over = |it: &LeadershipPolicy| it.is_caught_up(id) || !it.observation().is_elected;
        self.policy.ask_members();
        let is_over = self.policy.wait(CATCH_UP_TIMEOUT, is_over).await;
        self.require_leadership().await?;
        Ok(is_over)
    }

    async fn take_step(&self, membership: &Membership, step: &Step) -> ChangeResult {
        let change = step.to_change(membership);
        let change =
            change.ok_or_else(|| rejected("the last voter of a cluster cannot be removed"))?;
        self.check_quorum(membership, step).await?;
        self.commit(change).await
    }

    /// Refuses a change if no majority of the future voters answers, because it could not be undone. Only answers to new calls
    /// count: an operator may have stopped a node a moment ago.
    async fn check_quorum(&self, membership: &Membership, step: &Step) -> ChangeResult {
        if membership.get_joint_config().contains(&step.voters) {
            return Ok(()); // each commit needs this majority already
        }
        let (asked_at, voters) = (self.policy.ask_members(), &step.voters);
        let answers = |it: &LeadershipPolicy, id: &u64| it.has_answered(*id, asked_at);
        let is_enough = |it: &_| is_quorum(std::slice::from_ref(voters), |id| answers(it, id));
        if self.policy.wait(self.call_timeout(), is_enough).await {
            return Ok(());
        }
        let count = |it: &_| voters.iter().filter(|id| answers(it, id)).count();
        Err(rejected(format!(
            "the cluster would lose its quorum: of the {} voters after the change, only {} answer",
            voters.len(),
            self.policy.read(count)
        )))
    }

    async fn commit(&self, change: ChangeMembers<u64, Member>) -> ChangeResult {
        let write = self.group.raft().change_membership(change, false);
        let Ok(written) = timeout(CHANGE_TIMEOUT, write).await else {
            return Err(unknown_outcome(
                "no quorum has confirmed it yet; the cluster finishes it if one does",
            ));
        };
        let response = written.map_err(|error| match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(_)) => self.not_leader(),
            RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => {
                unknown_outcome("the leader changed")
            }
            RaftError::APIError(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_),
            )) => rejected(
                "an earlier change still waits for a quorum: start the nodes that are down",
            ),
            RaftError::APIError(error) => rejected(error),
            RaftError::Fatal(fatal) => unknown_outcome(fatal),
        })?;
        tracing::info!(membership = ?response.membership, "membership changed");
        Ok(())
    }

    /// Waits for earlier changes, and ends a joint membership that one of them has left.
    pub(super) async fn take_turn(&self) -> ChangeResult<Turn<'_>> {
        let _guard = self.turn.lock().await;
        self.require_leadership().await?;
        // openraft changes the membership only after an entry of this term is committed.
        let mut leadership = self.group.leadership();
        let is_settled = leadership.wait_for(|now| now.serving || !now.is_elected);
        drop(timeout(STORE_TIMEOUT, is_settled).await);
        let mut membership = self.membership().await?;
        if let Some(joint @ UnfinishedChange::Joint { .. }) = UnfinishedChange::of(&membership)
            && !mutants::is_active(Mutant::ChangeNotFinished)
        {
            self.take_step(&membership, &joint.last_step(&membership))
                .await?;
            membership = self.membership().await?;
        }
        Ok(Turn { membership, _guard })
    }

    /// Fails unless this node leads. If no leader is known, it first waits for the end of the election.
    async fn require_leadership(&self) -> ChangeResult {
        let mut leadership = self.group.leadership();
        let known = leadership.wait_for(|now| now.leader.is_some() || now.is_elected);
        drop(timeout(self.group.timings().read_timeout(), known).await);
        let is_elected = leadership.borrow().is_elected;
        is_elected.then_some(()).ok_or_else(|| self.not_leader())
    }

    pub(super) fn not_leader(&self) -> MembershipError {
        let leader = self.group.leadership().borrow().leader.clone();
        let other = leader.filter(|(id, _)| *id != self.group.raft_id());
        MembershipError::NotLeader(other.map(|(_, member)| Box::new(member)))
    }

    async fn membership(&self) -> ChangeResult<Membership> {
        let state = self.group.vote_and_membership().await;
        Ok(state.map_err(|_stopped| self.not_leader())?.1)
    }

    fn call_timeout(&self) -> Duration {
        self.group.timings().call_timeout()
    }
}

pub(super) fn rejected(reason: impl ToString) -> MembershipError {
    MembershipError::Rejected(reason.to_string())
}

pub(super) fn unknown_outcome(reason: impl ToString) -> MembershipError {
    MembershipError::UnknownOutcome(reason.to_string())
}
