//! Limits the work of a command. Work is counted in steps, not in time, so that every replica stops at the same point.

use crate::claim::CLAIM_LOCKS_MAX;

/// After this many steps, a command defers the work that can wait. One step is a look-up or a change of one lock of
/// one claim and takes less than a microsecond. The command still finishes the action that it has begun, which can
/// need as many steps again.
pub const COMMAND_STEPS_MAX: usize = 8_192;

/// Renewals with a new value in one [`crate::command::Command::RenewLeases`]. Each changes all locks of its claim,
/// and cannot be deferred.
pub const VALUE_RENEWALS_MAX: usize = COMMAND_STEPS_MAX / CLAIM_LOCKS_MAX;

/// After this many steps of one log entry, every further command of the entry defers its work early. Thousands of
/// expensive commands in one entry would stop the cluster for seconds.
const ENTRY_STEPS_MAX: usize = 16 * COMMAND_STEPS_MAX;
/// Every command has at least this many steps. A typical command needs ten.
const COMMAND_STEPS_MIN: usize = 128;

/// The steps of all commands of the current log entry.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct EntryBudget {
    log_index: u64,
    used: usize,
    /// The steps of the last command.
    last_used: usize,
    /// The locks that expiries of sessions have freed.
    pub(crate) unlocks: usize,
}

impl EntryBudget {
    pub(crate) fn next_command_budget(&mut self, log_index: u64) -> WorkBudget {
        if self.log_index != log_index {
            *self = Self {
                log_index,
                ..Self::default()
            };
        }
        let left = ENTRY_STEPS_MAX.saturating_sub(self.used);
        WorkBudget::with_limit(left.clamp(COMMAND_STEPS_MIN, COMMAND_STEPS_MAX))
    }

    pub(crate) fn record(&mut self, steps: WorkBudget) {
        self.used += steps.used;
        self.last_used = steps.used;
    }

    pub(crate) fn last_used(&self) -> usize {
        self.last_used
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct WorkBudget {
    used: usize,
    limit: usize,
}

impl WorkBudget {
    pub(crate) fn with_limit(limit: usize) -> Self {
        Self { used: 0, limit }
    }

    /// Counts steps that are done in any case. Returns whether the command may do more.
    pub(crate) fn spend(&mut self, steps: usize) -> bool {
        self.used += steps;
        self.has_remaining()
    }

    pub(crate) fn has_remaining(&self) -> bool {
        self.used < self.limit
    }

    pub(crate) fn remaining(&self) -> usize {
        self.limit.saturating_sub(self.used)
    }

    pub(crate) fn used(&self) -> usize {
        self.used
    }
}
