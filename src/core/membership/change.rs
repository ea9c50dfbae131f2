//! Changes the membership for operators: adds, promotes, removes and replaces nodes, and transfers the leadership. Only the
//! leader does this, one change at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::{ChangeMembers, Instant as _, RaftMetrics, ServerState};
use tokio::time::{sleep, timeout};

use super::incarnation::{next_incarnation, with_retired};
use super::local_node::LocalNode;
use super::peer_client::PeerCallError;
use crate::raft::group::RaftGroup;
use crate::raft::status::MemberStatus;
use crate::raft_types::{Member, TypeConfig};
use crate::settings::eligibility::Obstacle;
use crate::settings::setting::Setting;
use sidelock_wire::v1::NodeSettings;

/// Time to commit one change of the membership.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for a new node to catch up before it votes.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(40);
/// A node with fewer missing entries counts as caught up. It receives them while the change commits.
pub(super) const CATCH_UP_LAG_MAX: u64 = 1_000;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A node is alive if it has answered a heartbeat or an append within this time.
const ALIVE_WINDOW: Duration = Duration::from_secs(3);
/// How long a new leader waits for first answers of the nodes that a change needs.
const ALIVE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a change waits for the end of an election.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);
/// With the slowest disks, an election takes two fsyncs, and one before them.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(8);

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
    PeerCall(#[from] PeerCallError),
    /// The change may have been made. It is safe to repeat it.
    #[error("the outcome is unknown: {0}")]
    UnknownOutcome(String),
}

#[derive(Clone)]
pub struct MembershipManager {
    pub(super) group: RaftGroup,
    pub(super) local_node: LocalNode,
}

impl MembershipManager {
    /// `None` if the node belongs to no cluster.
    pub fn new(local_node: &LocalNode) -> Option<Self> {
        Some(Self {
            group: local_node.group()?,
            local_node: local_node.clone(),
        })
    }

    /// Adds a new node that has asked to join. It becomes a learner.
    pub async fn add(&self, node_id: u16) -> Result<(), MembershipError> {
        let _guard = self.local_node.membership_lock().lock().await;
        self.require_leadership().await?;
        let existing = self.incarnations(node_id);
        let request = self.take_join_request(node_id);
        match (existing.last(), request) {
            (Some(existing), Some(new)) if new.disk_id != existing.member.disk_id => {
                Err(MembershipError::Rejected(format!(
                    "node {node_id} is in the cluster with another disk: use `cluster replace {node_id}`"
                )))
            }
            (Some(_), _) => Ok(()),
            (None, None) => Err(no_join_request(node_id, "start it with --join")),
            (None, Some(new)) => self.add_learner(new).await.map(|_id| ()),
        }
    }

    /// Makes a learner a voter when it has caught up.
    pub async fn promote(&self, node_id: u16) -> Result<(), MembershipError> {
        let _guard = self.local_node.membership_lock().lock().await;
        self.require_leadership().await?;
        let status = self.find_member(node_id)?;
        if status.is_voter {
            return Ok(());
        }
        self.wait_until_caught_up(status.raft_id).await?;
        let mut voters = self.voters();
        voters.insert(status.raft_id);
        self.check_quorum(&voters).await?;
        self.commit_change(
            ChangeMembers::AddVoterIds(BTreeSet::from([status.raft_id])),
            true,
        )
        .await
    }

    /// Removes a node from the cluster. A leader that is to be removed first transfers its leadership. Then the caller gets
    /// `NotLeader`, and the new leader has to remove it.
    pub async fn remove(&self, node_id: u16) -> Result<(), MembershipError> {
        let _guard = self.local_node.membership_lock().lock().await;
        self.require_leadership().await?;
        let status = self.find_member(node_id)?;
        if !status.is_voter {
            return self.commit_removal(&status, None).await;
        }
        let mut rest = self.voters();
        rest.remove(&status.raft_id);
        if rest.is_empty() {
            return Err(MembershipError::Rejected(
                "the last voter of a cluster cannot be removed".into(),
            ));
        }
        self.check_quorum(&rest).await?;
        if status.raft_id == self.group.raft_id() {
            self.transfer_to(None).await?;
            self.require_leadership().await?;
            return Err(self.not_leader());
        }
        self.commit_removal(&status, Some(rest)).await
    }

    /// Replaces the disk of a node by a new one that has asked to join.
    pub async fn replace(&self, node_id: u16) -> Result<(), MembershipError> {
        let _guard = self.local_node.membership_lock().lock().await;
        self.require_leadership().await?;
        let mut incarnations = self.incarnations(node_id);
        let Some(newest) = incarnations.pop() else {
            return Err(MembershipError::NotFound(format!(
                "node {node_id} is not in the cluster: use `cluster add {node_id}`"
            )));
        };
        let request = self.take_join_request(node_id);
        let (old, new) = match (incarnations.pop(), request) {
            // An earlier replacement was interrupted. The new disk is already a learner.
            (Some(old), _) => (old, newest.raft_id),
            (None, Some(new)) if new.disk_id != newest.member.disk_id => {
                let id = self.add_learner(new).await?;
                (newest, id)
            }
            (None, Some(_) | None) => {
                return Err(no_join_request(
                    node_id,
                    "start it with an empty data directory",
                ));
            }
        };
        if !old.is_voter {
            return self.commit_removal(&old, None).await;
        }
        self.wait_until_caught_up(new).await?;
        let mut voters = self.voters();
        voters.remove(&old.raft_id);
        voters.insert(new);
        self.check_quorum(&voters).await?;
        self.commit_removal(&old, Some(voters)).await
    }

    /// Changes the addresses of a member. The caller has checked that the member answers there.
    pub async fn relocate(&self, id: u64, grpc: &str, http: &str) -> Result<(), MembershipError> {
        let _guard = self.local_node.membership_lock().lock().await;
        self.require_leadership().await?;
        let mut members = MemberStatus::list(&self.group).into_iter();
        let known = members.find(|node| node.raft_id == id);
        let known = known
            .ok_or_else(|| MembershipError::NotFound(format!("no member has the Raft id {id}")))?;
        let moved = Member {
            grpc_address: grpc.to_owned(),
            http_address: http.to_owned(),
            ..known.member.clone()
        };
        if moved == known.member {
            return Ok(());
        }
        tracing::info!(
            node = moved.node_id,
            from = known.member.grpc_address,
            to = grpc,
            "member address changed"
        );
        let change = ChangeMembers::SetNodes(BTreeMap::from([(id, moved)]));
        self.commit_change(change, true).await
    }

    /// Transfers the leadership to a node, or to the voter with the most entries if `node_id` is `None`.
    pub async fn transfer_leadership(&self, node_id: Option<u16>) -> Result<(), MembershipError> {
        let _guard = self.local_node.membership_lock().lock().await;
        self.require_leadership().await?;
        self.transfer_to(node_id).await
    }

    async fn transfer_to(&self, node_id: Option<u16>) -> Result<(), MembershipError> {
        let target = match node_id {
            Some(node_id) => self.find_member(node_id)?,
            None => self.best_successor().await?,
        };
        if !target.is_voter {
            return Err(MembershipError::Rejected(format!(
                "node {} is no voter: promote it first",
                target.member.node_id
            )));
        }
        if target.raft_id == self.group.raft_id() {
            return Ok(());
        }
        let is_alive = self
            .wait_for_alive(|alive| alive.contains(&target.raft_id))
            .await;
        if !is_alive {
            let node_id = target.member.node_id;
            return Err(MembershipError::Rejected(format!(
                "node {node_id} does not answer"
            )));
        }
        self.check_may_lead(&target).await?;
        let mut leadership = self.group.leadership();
        let started = self
            .group
            .raft()
            .trigger()
            .transfer_leader(target.raft_id)
            .await;
        started.map_err(|fatal| MembershipError::UnknownOutcome(fatal.to_string()))?;
        let transferred = leadership.wait_for(|now| {
            let leader = now.leader.as_ref().map(|(id, _)| *id);
            leader.is_some_and(|leader| leader != self.group.raft_id())
        });
        match timeout(TRANSFER_TIMEOUT, transferred).await {
            Ok(Ok(now)) => match &now.leader {
                Some((id, _)) if node_id.is_some() && *id != target.raft_id => {
                    Err(MembershipError::Rejected(format!(
                        "another node than {} has become the leader",
                        target.member.node_id
                    )))
                }
                _ => Ok(()),
            },
            Ok(Err(_closed)) => Err(MembershipError::UnknownOutcome(
                "the Raft group stopped".into(),
            )),
            Err(_elapsed) => Err(MembershipError::UnknownOutcome(
                "no other node leads yet".into(),
            )),
        }
    }

    /// The running voter with the most entries, of those whose settings let them lead.
    async fn best_successor(&self) -> Result<MemberStatus, MembershipError> {
        let mut voters = MemberStatus::list(&self.group);
        voters.retain(|node| node.is_voter && node.raft_id != self.group.raft_id());
        let settings = self.local_node.settings();
        let may_lead = |node: &MemberStatus| settings.obstacle_of_voter(node.raft_id).is_none();
        let best = |alive: &BTreeSet<u64>| {
            let running = voters.iter().filter(|node| alive.contains(&node.raft_id));
            running.max_by_key(|node| (may_lead(node), node.match_index))
        };
        self.wait_for_alive(|alive| best(alive).is_some_and(may_lead))
            .await;
        let best = best(&self.alive_nodes()).cloned();
        best.ok_or_else(|| MembershipError::Rejected("no other voter is running".into()))
    }

    /// Asks the node anew, because it may have restarted with other settings since its last report.
    async fn check_may_lead(&self, node: &MemberStatus) -> Result<(), MembershipError> {
        let settings = self.local_node.settings();
        if settings.controls_access()
            && let Some(reply) = self.local_node.identify_member(node).await
        {
            settings.record_answer(node.raft_id, reply.settings);
        }
        match settings.obstacle_of_voter(node.raft_id) {
            Some(obstacle) => Err(MembershipError::Rejected(format!(
                "node {} cannot lead: {obstacle}",
                node.member.node_id
            ))),
            None => Ok(()),
        }
    }

    /// A member gets the whole table, and serves cached reads by its own rules. Other settings may differ: they change
    /// only with a restart, for which a rollout first needs the new node.
    fn check_applicant(
        &self,
        node_id: u16,
        settings: &NodeSettings,
    ) -> Result<(), MembershipError> {
        match self.local_node.settings().obstacle_for(settings) {
            Some(Obstacle::Differs(settings)) if !settings.contains(&Setting::Rules) => Ok(()),
            Some(obstacle) => Err(MembershipError::Rejected(format!(
                "node {node_id} cannot join: {obstacle}"
            ))),
            None => Ok(()),
        }
    }

    fn take_join_request(&self, node_id: u16) -> Option<Member> {
        self.local_node.recent_join_requests().remove(&node_id)
    }

    /// Makes the disk part of this cluster with a new Raft id, and then a learner. Returns the Raft id.
    async fn add_learner(&self, new: Member) -> Result<u64, MembershipError> {
        let node_id = new.node_id;
        let members = MemberStatus::list(&self.group).into_iter();
        let members: Vec<Member> = members.map(|node| node.member).collect();
        let next = next_incarnation(&members, node_id).ok_or_else(|| {
            MembershipError::Rejected(format!(
                "node {node_id} has had 65535 disks: use another node id"
            ))
        })?;
        // A disk that got an incarnation earlier, but never became a member, keeps it if possible.
        let incarnation = match new.incarnation {
            0 => next,
            given if given >= next => given,
            _ => {
                return Err(MembershipError::Rejected(format!(
                    "node {node_id} has got a newer disk than this one: empty its data directory"
                )));
            }
        };
        let member = Member {
            incarnation,
            retired: BTreeMap::new(),
            ..new
        };
        let raft_id = member.raft_id();
        let client = self.local_node.peer_client();
        let report = client.identify(&member.grpc_address).await?;
        if let Some(settings) = &report.settings {
            self.check_applicant(node_id, settings)?;
        }
        let table = self.group.applied_table();
        let needed = table.read(|table, _| table.counters().table_version);
        if report.table_version < needed {
            return Err(MembershipError::Rejected(format!(
                "node {node_id} cannot apply table version {needed}, which this cluster has: start it with the version of Sidelock that the others have"
            )));
        }
        client
            .admit(&member.grpc_address, self.group.cluster_id(), &member)
            .await?;
        tracing::info!(node_id, raft_id, disk = %member.disk_id, "node admitted");
        let add = ChangeMembers::AddNodes(BTreeMap::from([(raft_id, member)]));
        self.commit_change(add, true).await?;
        Ok(raft_id)
    }

    /// Removes a node. If it votes, `voters` are the remaining voters. One of the remaining members remembers the removed
    /// node, so that its Raft id is never used again.
    async fn commit_removal(
        &self,
        removed: &MemberStatus,
        voters: Option<BTreeSet<u64>>,
    ) -> Result<(), MembershipError> {
        let mut members = MemberStatus::list(&self.group).into_iter();
        let remaining = members
            .find(|node| node.is_voter && node.raft_id != removed.raft_id)
            .ok_or_else(|| MembershipError::Rejected("no voter would remain".into()))?;
        let member = with_retired(&remaining.member, &removed.member);
        let remember = ChangeMembers::SetNodes(BTreeMap::from([(remaining.raft_id, member)]));
        let remove = match voters {
            Some(voters) => ChangeMembers::ReplaceAllVoters(voters),
            None => ChangeMembers::RemoveNodes(BTreeSet::from([removed.raft_id])),
        };
        let change = ChangeMembers::Batch(vec![remember, remove]);
        self.commit_change(change, false).await
    }

    /// Waits until a node has nearly the whole log.
    async fn wait_until_caught_up(&self, id: u64) -> Result<(), MembershipError> {
        let wait = async {
            loop {
                let metrics = self.metrics();
                let last = metrics.last_log_index.unwrap_or(0);
                let replication = metrics.replication.as_ref();
                let Some(replication) = replication else {
                    return Err(self.not_leader());
                };
                let match_index = replication.get(&id).and_then(|log| log.as_ref());
                if match_index.is_some_and(|log| log.index + CATCH_UP_LAG_MAX >= last) {
                    return Ok(());
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(CATCH_UP_TIMEOUT, wait)
            .await
            .unwrap_or_else(|_elapsed| {
                Err(MembershipError::Rejected(
                    "the new node has not caught up yet: try again".into(),
                ))
            })
    }

    /// Commits a change. The same call continues a change that was interrupted.
    async fn commit_change(
        &self,
        change: ChangeMembers<u64, Member>,
        retain: bool,
    ) -> Result<(), MembershipError> {
        let write = self.group.raft().change_membership(change, retain);
        match timeout(CHANGE_TIMEOUT, write).await {
            Ok(Ok(response)) => {
                tracing::info!(membership = ?response.membership, "membership changed");
                Ok(())
            }
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                Err(self.not_leader())
            }
            Ok(Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)))) => {
                Err(MembershipError::UnknownOutcome("the leader changed".into()))
            }
            Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error)))) => {
                Err(MembershipError::Rejected(error.to_string()))
            }
            Ok(Err(RaftError::APIError(ClientWriteError::PreconditionFailed(error)))) => {
                Err(MembershipError::Rejected(error.to_string()))
            }
            Ok(Err(RaftError::Fatal(fatal))) => {
                Err(MembershipError::UnknownOutcome(fatal.to_string()))
            }
            Err(_elapsed) => Err(MembershipError::UnknownOutcome(
                "no quorum has confirmed it yet".into(),
            )),
        }
    }

    /// Refuses a change if no majority of the future voters is alive, because it could not be undone.
    async fn check_quorum(&self, voters: &BTreeSet<u64>) -> Result<(), MembershipError> {
        let alive_voters = |alive: &BTreeSet<u64>| voters.intersection(alive).count();
        if self
            .wait_for_alive(|alive| alive_voters(alive) * 2 > voters.len())
            .await
        {
            return Ok(());
        }
        Err(MembershipError::Rejected(format!(
            "the cluster would lose its quorum: of the {} voters after the change, only {} answer",
            voters.len(),
            alive_voters(&self.alive_nodes())
        )))
    }

    /// Returns whether enough nodes are alive. It waits for some heartbeats, because a new leader has no answers yet.
    async fn wait_for_alive(&self, enough: impl Fn(&BTreeSet<u64>) -> bool) -> bool {
        let wait = async {
            while !enough(&self.alive_nodes()) {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(ALIVE_TIMEOUT, wait).await.is_ok()
    }

    /// This node, and all nodes that have answered it recently.
    fn alive_nodes(&self) -> BTreeSet<u64> {
        let metrics = self.metrics();
        let answers = metrics.heartbeat.iter().flatten();
        let recent =
            answers.filter(|(_, at)| at.as_ref().is_some_and(|at| at.elapsed() < ALIVE_WINDOW));
        recent
            .map(|(id, _)| *id)
            .chain([self.group.raft_id()])
            .collect()
    }

    /// Fails unless this node leads. If no leader is known, it first waits for the end of the election.
    pub(super) async fn require_leadership(&self) -> Result<(), MembershipError> {
        let mut leadership = self.group.leadership();
        let known = leadership.wait_for(|now| {
            now.leader
                .as_ref()
                .is_some_and(|(id, _)| *id != self.group.raft_id())
                || self.metrics().state == ServerState::Leader
        });
        if timeout(ELECTION_TIMEOUT, known).await.is_err() {
            tracing::debug!("no leader is known");
        }
        if self.metrics().state == ServerState::Leader {
            Ok(())
        } else {
            Err(self.not_leader())
        }
    }

    pub(super) fn not_leader(&self) -> MembershipError {
        let leader = self.group.leadership().borrow().leader.clone();
        let other = leader.filter(|(id, _)| *id != self.group.raft_id());
        MembershipError::NotLeader(other.map(|(_, member)| Box::new(member)))
    }

    /// The members with this node id, oldest first. There are two while the node is being replaced.
    fn incarnations(&self, node_id: u16) -> Vec<MemberStatus> {
        let mut members = MemberStatus::list(&self.group);
        members.retain(|node| node.member.node_id == node_id);
        members
    }

    fn find_member(&self, node_id: u16) -> Result<MemberStatus, MembershipError> {
        let newest = self.incarnations(node_id).pop();
        newest.ok_or_else(|| {
            MembershipError::NotFound(format!("node {node_id} is not in the cluster"))
        })
    }

    fn voters(&self) -> BTreeSet<u64> {
        self.group.raft().voter_ids().collect()
    }

    fn metrics(&self) -> RaftMetrics<TypeConfig> {
        self.group.raft().metrics().borrow_watched().clone()
    }
}

fn no_join_request(node_id: u16, advice: &str) -> MembershipError {
    MembershipError::NotFound(format!("no new node {node_id} has asked to join: {advice}"))
}
