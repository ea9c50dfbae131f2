//! Timers for the other waits of the table: the grace of a closure, the time for which a hash slot is closed, and the time that
//! validators have for their consent. Each counts from a revision, so it goes on after a change of the leader.

use std::sync::Arc;
use std::time::Duration;

use super::deadlines::{Deadlines, RETRY_INTERVAL};
use super::revision_ages::RevisionAges;
use sidelock_platform::clock::Instant;
use sidelock_table::Table;
use sidelock_table::command::{Command, FleetCommand};
use sidelock_table::effect::Effect;
use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::fleet::placement::SlotState;
use sidelock_table::id::{ClaimRef, Revision};

/// A slot cannot open again while its locks are reviewed, which takes some milliseconds.
const SLOT_RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum LimitedWait {
    Closure(Arc<str>),
    ClosingSlot(HashSlot),
    Consent(ClaimRef),
}

/// The value of a deadline is the revision at which the wait began.
#[derive(Debug, Default)]
pub struct WaitLimits(Deadlines<LimitedWait, Revision>);

impl WaitLimits {
    /// Recomputes the deadlines of each kind whose effect `has_occurred`.
    pub fn update(
        &mut self,
        now: Instant,
        table: &Table,
        applied: &RevisionAges,
        has_occurred: impl Fn(&Effect) -> bool,
    ) {
        let mut waits = Vec::new();
        if has_occurred(&Effect::ClosuresChanged) {
            self.0.retain(|it| !matches!(it, LimitedWait::Closure(_)));
            for (prefix, it) in table.closures() {
                if it.reopens || it.revokes && !it.is_revoking {
                    waits.push((LimitedWait::Closure(prefix.clone()), it.since, it.grace_ms));
                }
            }
        }
        if has_occurred(&Effect::SlotsChanged) {
            self.0
                .retain(|it| !matches!(it, LimitedWait::ClosingSlot(_)));
            for (number, slot) in table.placement().closing_slots() {
                if let SlotState::Closing {
                    since,
                    max_closed_ms,
                    ..
                } = slot.state
                {
                    waits.push((LimitedWait::ClosingSlot(number), since, max_closed_ms));
                }
            }
        }
        if has_occurred(&Effect::ConsentsChanged) {
            self.0.retain(|it| !matches!(it, LimitedWait::Consent(_)));
            for it in table.pending_consents() {
                waits.push((LimitedWait::Consent(it.claim), it.since, it.rule.within_ms));
            }
        }
        for (wait, since, limit_ms) in waits {
            let limit = Duration::from_millis(limit_ms.into());
            let left = limit.saturating_sub(applied.min_age(now, since));
            self.0.insert(wait, now + left, since);
        }
    }

    /// Adds the commands that end the waits whose time is over.
    pub fn collect_due(&mut self, now: Instant, commands: &mut Vec<Command>) {
        while self.0.has_due(now) {
            self.0.postpone_first(now, |wait, _, since| {
                let (command, retry_interval) = wait.clone().ending(*since);
                commands.push(command);
                retry_interval
            });
        }
    }
}

impl LimitedWait {
    fn ending(self, since: Revision) -> (Command, Duration) {
        match self {
            Self::Closure(prefix) => (Command::EndClosureGrace { prefix, since }, RETRY_INTERVAL),
            Self::Consent(claim) => (Command::EndConsent { claim }, RETRY_INTERVAL),
            Self::ClosingSlot(slot) => {
                let reopen = FleetCommand::Reopen { slot, since };
                (Command::Fleet(Box::new(reopen)), SLOT_RETRY_INTERVAL)
            }
        }
    }
}
