//! Rates history records, so that uneventful claims cannot push an incident out of the history.
//!
//! The limit below is part of the table's rules: a change needs a new table version.

use super::lock_table::{ClaimStage, HistoryEvent, Table};
use super::record_details::RecordTime;
use crate::claim::EndCause;
use crate::id::{ClaimRef, Revision};

/// A wait or a hold is long from this length on.
pub const LONG_MS: u64 = 1_000;

/// Each class of locks has one ring of records for each tier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum HistoryTier {
    /// Short waits, short holds and their releases. The start of any claim is here too, because its end has the durations.
    #[default]
    Routine,
    /// Events that some services have all day: long holds for which nobody waits, durable leases that run out, and waits of
    /// unknown length.
    Notable,
    /// Long waits, long holds with waiters, losses, breaks and deadlocks.
    Incident,
}

impl HistoryTier {
    pub const ALL: [Self; 3] = [Self::Routine, Self::Notable, Self::Incident];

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

    /// The tier of the start of a wait, and of the grant that ends it. No later record has the wait of a durable claim.
    pub(crate) fn of_waiting(claim: ClaimRef) -> Self {
        match claim.is_durable() {
            true => Self::Notable,
            false => Self::Routine,
        }
    }

    /// The tier that follows from the event alone.
    pub(crate) fn of_event(event: &HistoryEvent) -> Self {
        match event {
            HistoryEvent::Ended {
                cause,
                waited_ms,
                held_ms,
                ..
            } => Self::of_hold(*cause, waited_ms.unwrap_or(0), held_ms.unwrap_or(0)),
            HistoryEvent::BreakRequested { .. } => Self::Incident,
            _ if event.cycle().is_some() => Self::Incident,
            _ => Self::Routine,
        }
    }
}

impl Table {
    /// The tier of the record for a live claim that ends at `now`. `durations_ms` are its wait and its hold, if a sidecar has measured them.
    pub(crate) fn tier_of_end(
        &self,
        now: RecordTime,
        claim_ref: ClaimRef,
        cause: EndCause,
        durations_ms: Option<(u64, u64)>,
    ) -> HistoryTier {
        let claim = &self.claims[&claim_ref];
        let ClaimStage::Holding { granted_at, .. } = claim.stage else {
            return match durations_ms {
                _ if cause == EndCause::Deadlock => HistoryTier::Incident,
                Some((LONG_MS.., _)) => HistoryTier::Incident,
                Some(_) => HistoryTier::Routine,
                None => HistoryTier::Notable,
            };
        };
        let (waited_ms, held_ms) = match durations_ms {
            Some(durations) => durations,
            None if claim_ref.is_durable() => (0, self.estimate_held_ms(now, granted_at)),
            None => (0, 0),
        };
        let has_waiters = || {
            let mut locks = claim.locks.iter().filter_map(|it| self.lock(&it.name));
            locks.any(|it| !it.queue.is_empty())
        };
        let has_run_out =
            claim_ref.is_durable() && matches!(cause, EndCause::LeaseExpired | EndCause::MaxHold);
        match HistoryTier::of_hold(cause, waited_ms, held_ms) {
            HistoryTier::Incident if has_run_out && !has_waiters() => HistoryTier::Notable,
            HistoryTier::Notable if has_waiters() => HistoryTier::Incident,
            tier => tier,
        }
    }

    /// The length of a hold that no sidecar has measured, by the time of its grant. The hold counts as long if that record is gone.
    fn estimate_held_ms(&self, now: RecordTime, granted_at: Revision) -> u64 {
        let Some(grant) = self.history.get(&granted_at) else {
            return LONG_MS;
        };
        let times = now.unix_ms().zip(grant.details.time.unix_ms());
        times.map_or(0, |(now, start)| now.saturating_sub(start))
    }
}
