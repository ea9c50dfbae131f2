//! The state of the log and of the members, as openraft's metrics report them.

use std::collections::BTreeSet;

use openraft::async_runtime::WatchReceiver as _;

use super::group::RaftGroup;
use crate::raft_types::{LogId, Member};

/// Indexes of the log on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogProgress {
    pub term: u64,
    /// The last entry in the log.
    pub last_index: u64,
    /// The last entry that is known to be committed in the cluster.
    pub committed: u64,
    /// The last entry that this node has applied.
    pub applied: u64,
    /// The last entry that a snapshot covers.
    pub snapshot: u64,
    /// The last entry that was removed from the log.
    pub purged: u64,
}

impl LogProgress {
    pub fn of(group: &RaftGroup) -> Self {
        let metrics = group.raft().metrics();
        let metrics = metrics.borrow_watched();
        let index = |id: &Option<LogId>| id.as_ref().map_or(0, |id| id.index);
        Self {
            term: metrics.current_term,
            last_index: metrics.last_log_index.unwrap_or(0),
            committed: index(&metrics.cluster_committed),
            applied: index(&metrics.last_applied),
            snapshot: index(&metrics.snapshot),
            purged: index(&metrics.purged),
        }
    }

    /// Number of committed entries that this node has not applied yet.
    pub fn apply_lag(self) -> u64 {
        self.committed.saturating_sub(self.applied)
    }
}

/// One member of the cluster as this node knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    pub raft_id: u64,
    pub member: Member,
    /// A member that is no voter is a learner.
    pub is_voter: bool,
    /// The last entry that the member is known to have; `None` unless this node leads.
    pub match_index: Option<u64>,
}

impl MemberStatus {
    /// All members, by Raft id.
    pub fn list(group: &RaftGroup) -> Vec<Self> {
        let metrics = group.raft().metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let match_index = |id: &u64| {
            let replication = metrics.replication.as_ref()?;
            replication.get(id)?.as_ref().map(|log| log.index)
        };
        let nodes = membership.nodes();
        nodes
            .map(|(id, member)| Self {
                raft_id: *id,
                member: member.clone(),
                is_voter: voters.contains(id),
                match_index: match_index(id),
            })
            .collect()
    }
}
