//! The tiers of history records. They are kept apart, so that uneventful claims cannot push an incident out of the history.
//!
//! The tiers and their limits are part of the table's rules: a change needs a new table version.

use crate::claim::EndCause;

/// A wait or a hold is long from this length on.
pub const LONG_MS: u64 = 1_000;

/// Each class of locks has one ring of records for each tier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum HistoryTier {
    /// Short waits, short holds and their releases. The start of any claim is here too, because its end has the durations.
    #[default]
    Routine,
    /// Events that some services have all day: long holds for which nobody waits, and durable leases that run out.
    Notable,
    /// Long waits, long holds with waiters, losses, breaks and deadlocks.
    Incident,
}

impl HistoryTier {
    pub const ALL: [Self; 3] = [Self::Routine, Self::Notable, Self::Incident];

    /// The bytes up to which a ring of this tier outlasts the newer records of its class. The arguments are the bytes that the team and
    /// the class have now. A larger reserve would shorten the time for which a reader can pause without missing a record.
    pub(crate) fn reserve(self, team_bytes: u64, class_bytes: u64) -> u64 {
        let most = (team_bytes / 5).min(class_bytes / 2);
        match self {
            Self::Routine => 0,
            Self::Notable => most / 2,
            Self::Incident => most,
        }
    }

    /// The tier of a hold that has ended.
    pub fn of_hold(cause: EndCause, waited_ms: u64, held_ms: u64) -> Self {
        let is_lost = cause.is_death() || matches!(cause, EndCause::Broken | EndCause::MaxHold);
        if is_lost || waited_ms >= LONG_MS {
            Self::Incident
        } else if held_ms >= LONG_MS {
            Self::Notable
        } else {
            Self::Routine
        }
    }
}
