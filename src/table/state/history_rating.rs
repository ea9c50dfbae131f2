//! Finds the tier of a new history record. This is part of the table's rules: a change needs a new table version.

use super::history_tier::{HistoryTier, LONG_MS};
use super::lock_table::{ClaimStage, HistoryEvent, Table};
use super::record_details::RecordTime;
use crate::claim::EndCause;
use crate::id::{ClaimRef, Revision};

impl HistoryTier {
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
        let granted_at = match claim.stage {
            ClaimStage::Holding { granted_at, .. } => Some(granted_at),
            ClaimStage::Waiting { .. } => None,
        };
        let (waited_ms, held_ms) = match durations_ms {
            Some(durations) => durations,
            None if claim_ref.is_durable() => self.estimate_durations(now, claim_ref, granted_at),
            None => (0, 0),
        };
        if granted_at.is_none() {
            return match cause == EndCause::Deadlock || waited_ms >= LONG_MS {
                true => HistoryTier::Incident,
                false => HistoryTier::Routine,
            };
        }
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

    /// The wait and the hold of a durable claim, by the times of its records. Each counts as long if its first record is gone.
    fn estimate_durations(
        &self,
        now: RecordTime,
        claim: ClaimRef,
        granted_at: Option<Revision>,
    ) -> (u64, u64) {
        let time_of = |at: Revision| Some(self.history.get(&at)?.details.time);
        let length = |start: Option<RecordTime>, end: Option<RecordTime>| match start.zip(end) {
            Some((RecordTime::At(start), RecordTime::At(end))) => end.saturating_sub(start),
            Some(_) => 0,
            None => LONG_MS,
        };
        // The first record follows the request.
        let first = Revision(claim.durable_revision().0 + 1);
        match granted_at {
            None => (length(time_of(first), Some(now)), 0),
            Some(at) if at == first => (0, length(time_of(at), Some(now))),
            Some(at) => (
                length(time_of(first), time_of(at)),
                length(time_of(at), Some(now)),
            ),
        }
    }
}
