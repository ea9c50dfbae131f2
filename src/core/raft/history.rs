//! Notices that a cluster has lost committed entries: rule C18 of `docs/internals/protocol.md`.
//!
//! Raft assumes that no disk goes back to an earlier state. If one does, a majority can lack an entry, and commit another in
//! its place. Each committed entry that a node or a sidecar remembers can show that.

use openraft::RaftMetrics;
use openraft::raft::AppendEntriesRequest;

use crate::raft_types::{LogId, TypeConfig};
use sidelock_mutants::{self as mutants, Mutant};

/// What operators and apps are told.
pub const ROLLBACK_ADVICE: &str = "the cluster has lost changes that it had acknowledged, probably because a node runs from an older image of its disk: restore the cluster from a backup of the node with the most applied entries";

/// The committed part of this node's log.
pub struct CommittedLog<F> {
    last: Option<LogId>,
    /// Returns the entry at an index, unless it was purged.
    entry_at: F,
}

pub(super) fn committed_log(
    metrics: &RaftMetrics<TypeConfig>,
) -> CommittedLog<impl Fn(u64) -> Option<LogId>> {
    CommittedLog {
        last: metrics.local_committed,
        entry_at: |index| metrics.log_id_list.get(index),
    }
}

impl<F: Fn(u64) -> Option<LogId>> CommittedLog<F> {
    /// Whether no log can have both these entries and `other`. Terms never decrease along a log.
    pub fn contradicts(&self, other: LogId) -> bool {
        let Some(last) = self.last else {
            return false;
        };
        if mutants::is_active(Mutant::RollbackIgnored) {
            return false;
        }
        if other.index > last.index {
            return other.leader_id < last.leader_id;
        }
        match (self.entry_at)(other.index) {
            Some(own) => own != other,
            None => other.leader_id > last.leader_id,
        }
    }

    /// This log's entry at the index of `other`, or its last one if it has none there. The member that has committed `other`
    /// sees the contradiction in this entry. It could mistake our last entry for that of a later leader.
    pub fn counterpart_of(&self, other: LogId) -> Option<LogId> {
        let last = self.last?;
        (self.entry_at)(other.index.min(last.index)).or(Some(last))
    }

    /// Whether the entry is part of this log, as far as a purged log can tell.
    pub fn includes(&self, other: LogId) -> bool {
        let is_reached = self.last.is_some_and(|last| other.index <= last.index);
        is_reached && !self.contradicts(other) || mutants::is_active(Mutant::RollbackIgnored)
    }
}

/// Whether another member's committed entry cannot be part of this node's history. A term can be used twice after a rollback,
/// but its leader has written all its entries.
pub(super) fn contradicts_commit(metrics: &RaftMetrics<TypeConfig>, other: LogId) -> bool {
    let is_own_term = metrics.state.is_leader() && other.leader_id.term == metrics.current_term;
    let is_unwritten = is_own_term && Some(other.index) > metrics.last_log_index;
    let is_contradiction = is_unwritten || committed_log(metrics).contradicts(other);
    is_contradiction && !mutants::is_active(Mutant::RollbackIgnored)
}

/// An entry that the sender has in the place of a committed one of this node. Only the leader of an earlier term may.
pub(super) fn find_contradiction(
    metrics: &RaftMetrics<TypeConfig>,
    append: &AppendEntriesRequest<TypeConfig>,
) -> Option<LogId> {
    if append.vote.leader_id.term < metrics.current_term {
        return None;
    }
    let (log, entries) = (committed_log(metrics), append.entries.iter());
    let ids = append.prev_log_id.into_iter();
    let mut ids = ids.chain(entries.map(|entry| entry.log_id));
    ids.find(|id| log.contradicts(*id))
}

#[cfg(test)]
mod tests {
    use openraft::vote::leader_id_std::CommittedLeaderId;

    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(term), index)
    }

    /// Term 2 has the entries 10 to 19, and term 4 those up to 29. Earlier ones are purged.
    fn log() -> CommittedLog<impl Fn(u64) -> Option<LogId>> {
        CommittedLog {
            last: Some(id(4, 29)),
            entry_at: |index| (index >= 10).then(|| id(index / 10 * 2, index)),
        }
    }

    #[test]
    fn earlier_and_later_entries_of_the_same_log_are_no_contradiction() {
        for other in [id(1, 5), id(2, 19), id(4, 29), id(4, 90), id(7, 30)] {
            assert!(!log().contradicts(other), "{other}");
            assert_eq!(log().includes(other), other.index <= 29, "{other}");
        }
    }

    #[test]
    fn the_other_history_sees_the_contradiction_too() {
        for last in [id(3, 22), id(3, 40), id(5, 12), id(5, 29), id(5, 3)] {
            let other = CommittedLog {
                last: Some(last),
                entry_at: |index| Some(id(last.leader_id.term, index)),
            };
            assert!(log().contradicts(last), "{last}");
            let counterpart = log().counterpart_of(last).unwrap();
            assert!(other.contradicts(counterpart), "{last}");
        }
    }

    #[test]
    fn entries_of_another_history_are_a_contradiction() {
        for other in [id(2, 20), id(2, 78), id(3, 19), id(5, 29), id(5, 3)] {
            assert!(log().contradicts(other), "{other}");
            assert!(!log().includes(other), "{other}");
        }
    }
}
