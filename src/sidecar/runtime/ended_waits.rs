//! Completes the span `lock.long_wait` and the example in the contention report. When an app hangs up, the leader's report on its
//! wait comes after the wait has ended.

use std::collections::VecDeque;
use std::time::Duration;

use crate::telemetry_event::EndedWait;
use sidelock_platform::clock::Instant;
use sidelock_table::id::{ClaimId, LockName};
use sidelock_table::views::contention::ReportedHold;
use sidelock_telemetry::blame::{Hold, earlier_by};
use sidelock_telemetry::contention::{BlamedClaim, ContentionTracker, FinishedWait};
use sidelock_telemetry::names;
use sidelock_telemetry::spans::long_waits;
use sidelock_telemetry::spans::traces::SpanHandle;

const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// About 3 KiB each. Older waits keep the blocker that the sidecar knows.
const UNREPORTED_MAX: usize = 64;

/// Oldest first.
#[derive(Default)]
pub(super) struct UnreportedWaits(VecDeque<UnreportedWait>);

struct UnreportedWait {
    lock: LockName,
    sample: FinishedWait,
    blocker: Option<Hold>,
    span: SpanHandle,
}

/// [`UnreportedWaits::finish`] ends the span.
pub(super) fn start_long_wait_span(now: Instant, wait: &EndedWait) -> Option<SpanHandle> {
    let (trace_id, parent) = (&wait.trace.trace_id, wait.trace.traceparent.as_deref());
    let span = long_waits::start_span(now, wait.waited, trace_id, parent)?;
    span.set_attribute(names::LOCK_NAME, wait.lock.to_string());
    span.set_attribute(names::LOCK_CLAIM_ID, wait.claim_id.to_string());
    span.set_attribute(names::LOCK_OWNER, wait.owner.to_string());
    span.set_attribute(names::LOCK_OUTCOME, wait.outcome);
    span.set_integer(names::LOCK_QUEUE_POSITION, wait.queue_entry.claims_ahead);
    Some(span)
}

impl UnreportedWaits {
    /// Ends the span now, unless the leader's report is still to come.
    pub(super) fn finish(
        &mut self,
        wait: &EndedWait,
        lock: LockName,
        sample: FinishedWait,
        span: SpanHandle,
    ) {
        let blocker = wait.queue_entry.blame.as_ref().map(|it| it.hold.clone());
        let ended = UnreportedWait {
            lock,
            sample,
            blocker,
            span,
        };
        if wait.queue_entry.is_reported || wait.is_local {
            return ended.end_span();
        }
        self.0.push_back(ended);
        self.end_oldest(self.0.len().saturating_sub(UNREPORTED_MAX));
    }

    pub(super) fn complete(
        &mut self,
        now: Instant,
        id: &ClaimId,
        blocker: Option<Box<ReportedHold>>,
        contention: &mut ContentionTracker,
    ) {
        let index = self
            .0
            .iter()
            .position(|it| *it.sample.claim_id == *id.as_str());
        let Some(mut wait) = index.and_then(|index| self.0.remove(index)) else {
            return;
        };
        if let Some((_, hold)) = blocker.map(|it| Hold::from_report(now, *it)) {
            let blocked_by = Some(BlamedClaim::new(&hold, wait.part_of(&hold)));
            contention.correct_wait(
                &wait.lock,
                &wait.sample,
                &FinishedWait {
                    blocked_by,
                    ..wait.sample.clone()
                },
            );
            wait.blocker = Some(hold);
        }
        wait.end_span();
    }

    pub(super) fn end_overdue(&mut self, now: Instant) {
        self.end_oldest(
            self.0
                .partition_point(|it| it.sample.ended_at + REPORT_TIMEOUT <= now),
        );
    }

    fn end_oldest(&mut self, count: usize) {
        self.0.drain(..count).for_each(UnreportedWait::end_span);
    }
}

impl UnreportedWait {
    fn part_of(&self, hold: &Hold) -> Duration {
        hold.overlap(
            earlier_by(self.sample.ended_at, self.sample.waited),
            self.sample.ended_at,
        )
    }

    fn end_span(self) {
        if let Some(hold) = &self.blocker {
            self.span.set_blocker(&hold.claim, Some(self.part_of(hold)));
        }
        self.span.end_after(self.sample.waited);
    }
}
