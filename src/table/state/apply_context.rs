//! The state of the command that is being applied: its effects, its budget and its pending work.

use super::lock_table::OwnerKey;
use super::record_details::RecordTime;
use crate::collections::lock_queue::QueuePosition;
use crate::collections::small_set::SmallSet;
use crate::collections::work_budget::WorkBudget;
use crate::effect::Effect;
use crate::id::{ClaimRef, LockName, Revision};

pub(crate) struct ApplyContext {
    /// The log index of the command's entry.
    pub(crate) log_index: u64,
    /// When the leader proposed the entry. Only for history.
    pub(crate) time: RecordTime,
    pub(crate) effects: Vec<Effect>,
    /// Queues to serve, each from a position on, because a part of their lock became free.
    pub(crate) scheduled_queues: SmallSet<(LockName, QueuePosition)>,
    /// Locks whose visible state changed.
    pub(crate) changed_locks: SmallSet<LockName>,
    /// Locks with tries that may be decided now.
    pub(crate) tries_to_check: SmallSet<LockName>,
    /// Locks whose delegations must be recalled although the locks have not changed.
    pub(crate) locks_to_recall: SmallSet<LockName>,
    /// Owners that may be part of a new deadlock.
    pub(crate) deadlock_suspects: SmallSet<OwnerKey>,
    /// Holders of closed locks that this command has asked to leave.
    pub(crate) asked_holders: SmallSet<ClaimRef>,
    /// Whether earlier commands have asked all holders of closed locks to leave.
    pub(crate) holders_are_asked: bool,
    /// Whether the claims of this command were found to fit the quota together.
    pub(crate) is_quota_checked: bool,
    pub(crate) budget: WorkBudget,
    /// The index of the lock that blocked the last checked claim, in the list of that claim's locks.
    pub(crate) last_blocking_index: usize,
    /// Queues that were deferred before this revision are served too.
    pub(crate) resume_before: Option<Revision>,
}

impl ApplyContext {
    pub(crate) fn new(log_index: u64, budget: WorkBudget) -> Self {
        Self {
            log_index,
            time: RecordTime::Unlogged,
            effects: Vec::new(),
            scheduled_queues: SmallSet::default(),
            changed_locks: SmallSet::default(),
            tries_to_check: SmallSet::default(),
            locks_to_recall: SmallSet::default(),
            deadlock_suspects: SmallSet::default(),
            asked_holders: SmallSet::default(),
            holders_are_asked: false,
            is_quota_checked: false,
            budget,
            last_blocking_index: 0,
            resume_before: None,
        }
    }

    /// Schedules the queue of a lock from a position on.
    pub(crate) fn schedule_queue(&mut self, name: &LockName, from: QueuePosition) {
        if from < QueuePosition::LAST {
            self.scheduled_queues.insert((name.clone(), from));
        }
    }

    pub(crate) fn next_scheduled_queue(&mut self) -> Option<(LockName, QueuePosition)> {
        let (name, from) = self.scheduled_queues.pop_first()?;
        while self
            .scheduled_queues
            .iter()
            .next()
            .is_some_and(|(next, _)| *next == name)
        {
            self.scheduled_queues.pop_first(); // the same queue from a later position
        }
        Some((name, from))
    }
}
