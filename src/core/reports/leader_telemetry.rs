//! Metrics, contention statistics and trace spans of the leader. All nodes apply the same entries, so only the leader
//! reports them.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::attempt_log::AttemptLog;
use super::history_export::{ExportedEvent, HistoryExport};
use super::observed_waits::{AppliedEntry, DueReport, ObservedWaits};
use sidelock_platform::clock::{Instant, SharedClock};
use sidelock_table::Table;
use sidelock_table::claim::{EndCause, Mode};
use sidelock_table::command::Operation;
use sidelock_table::effect::Effect;
use sidelock_table::id::{ClaimRef, Revision, SessionId};
use sidelock_table::reply::{OperationReply, Refusal, SequencedReply};
use sidelock_table::state::lock_table::{ClaimStage, HistoryEvent, HistoryRecord};
use sidelock_table::team::Team;
use sidelock_table::views::contention::FailedAttempts;
use sidelock_table::views::locks::{HistoryPage, HistoryQuery, HistoryView};
use sidelock_telemetry::contention::ContentionTracker;
use sidelock_telemetry::metrics::core_metrics::{CoreMetrics, CountedEvent};
use sidelock_telemetry::spans::traces::{self, SpanHandle};

/// Traced operations whose spans are kept until they are applied. The waits of further operations have no spans.
const TRACED_OPERATIONS_MAX: usize = 65_536;

/// Clones share the state.
#[derive(Clone)]
pub struct LeaderTelemetry(Arc<LeaderTelemetryInner>);

struct LeaderTelemetryInner {
    metrics: Arc<CoreMetrics>,
    /// Set if the environment enables it.
    export: Option<HistoryExport>,
    clock: SharedClock,
    serving: AtomicBool,
    state: Mutex<LeaderTelemetryState>,
    attempts: Mutex<AttemptLog>,
}

#[derive(Default)]
struct LeaderTelemetryState {
    waits: ObservedWaits,
    /// Spans of operations that are not applied yet. The span of a wait is below that of its operation.
    operation_spans: BTreeMap<ClaimRef, SpanHandle>,
    /// When each recalled delegation was recalled.
    recalled_since: BTreeMap<ClaimRef, Instant>,
    /// History up to this revision is recorded.
    recorded_revision: Revision,
    /// Arrival of the first release in each entry in flight, oldest entry first.
    oldest_arrivals: VecDeque<Instant>,
}

impl LeaderTelemetry {
    pub fn new(
        metrics: Arc<CoreMetrics>,
        export: Option<HistoryExport>,
        clock: SharedClock,
    ) -> Self {
        Self(Arc::new(LeaderTelemetryInner {
            metrics,
            export,
            clock,
            serving: AtomicBool::new(false),
            state: Mutex::default(),
            attempts: Mutex::default(),
        }))
    }

    pub fn metrics(&self) -> &CoreMetrics {
        &self.0.metrics
    }

    /// The current time, for measuring durations.
    pub fn now(&self) -> Instant {
        self.0.clock.now()
    }

    /// The time of day, for history.
    pub fn unix_ms(&self) -> u64 {
        self.0.clock.unix_ms()
    }

    /// A sidecar reports contention that the table does not record.
    pub fn record_attempts(
        &self,
        session: SessionId,
        (identity, team): (&Arc<str>, Team),
        attempts: FailedAttempts,
    ) {
        let (lock, count) = (&attempts.lock.name, attempts.refused_tries);
        if !attempts.info.is_candidate() {
            self.with_contention(|tracker| {
                tracker.record_refused_tries(self.now(), (&team, lock), count)
            });
        }
        self.0
            .attempts
            .lock()
            .add(self.unix_ms(), session, (identity, team), attempts);
    }

    /// What [`Self::record_attempts`] has kept.
    pub fn attempts_after(&self, query: &HistoryQuery) -> HistoryPage {
        self.0.attempts.lock().page(query)
    }

    /// Passes the contention statistics of the cluster to `f`.
    pub fn with_contention<R>(&self, f: impl FnOnce(&mut ContentionTracker) -> R) -> R {
        f(&mut self.state().waits.contention)
    }

    /// This node starts or stops serving. Its data about waiting claims is outdated then.
    pub fn set_serving(&self, serving: bool) {
        if self.0.serving.load(Ordering::Relaxed) == serving {
            return;
        }
        // Both change under the lock, so an entry that is applied meanwhile is recorded completely or not at all.
        let mut state = self.state();
        self.0.serving.store(serving, Ordering::Relaxed);
        let old = (
            state.waits.restart(),
            std::mem::take(&mut state.operation_spans),
        );
        state.recalled_since.clear();
        state
            .waits
            .contention
            .set_complete_since(serving.then(|| self.now()));
        // Freeing many waits takes long, and Raft's thread may need this lock.
        drop(state);
        drop(old);
    }

    /// Remembers the span of a queued operation.
    pub fn track_operation(&self, claim: ClaimRef, span: &SpanHandle) {
        if span.is_recording() {
            let mut state = self.state();
            if state.operation_spans.len() < TRACED_OPERATIONS_MAX {
                state.operation_spans.insert(claim, span.clone());
            }
        }
    }

    pub fn forget_operation(&self, claim: ClaimRef) {
        if traces::is_enabled() {
            self.state().operation_spans.remove(&claim);
        }
    }

    /// An entry is being proposed. `oldest_arrival` is the arrival of its first release.
    pub fn record_proposal(&self, oldest_arrival: Instant) {
        self.state().oldest_arrivals.push_back(oldest_arrival);
    }

    /// The oldest entry in flight was applied, or has failed.
    pub fn record_proposal_end(&self) {
        self.state().oldest_arrivals.pop_front();
    }

    pub fn abandon_proposals(&self) {
        self.state().oldest_arrivals.clear();
    }

    /// An operation of a sidecar has got its reply.
    pub fn record_reply(&self, kind: &'static str, claim: ClaimRef, reply: &SequencedReply) {
        self.forget_operation(claim);
        let SequencedReply::Applied(reply) = reply else {
            return;
        };
        self.0.metrics.record_operation(kind);
        if let OperationReply::Refused(refusal) = reply {
            self.record_refusal(refusal);
        }
    }

    /// A request for a claim of any kind was refused at once.
    pub fn record_refusal(&self, refusal: &Refusal) {
        self.0.metrics.record_refusal(refusal_code(refusal));
    }

    /// An entry was applied. Called under the table's lock. Returns the reports for the sidecars of waiters.
    pub fn record_applied(&self, entry: AppliedEntry, effects: &[Effect]) -> Vec<DueReport> {
        let (mut state, table) = (self.state(), entry.table);
        let recorded = std::mem::replace(&mut state.recorded_revision, table.counters().revision);
        if !self.0.serving.load(Ordering::Relaxed) {
            return Vec::new();
        }
        state.waits.scan_earlier_waits(entry);
        for effect in effects {
            self.record_effect(&mut state, entry, effect);
        }
        let records = records_after(entry, recorded);
        for (_, record) in &records {
            state.waits.remember_hold(entry, record);
        }
        for (revision, record) in &records {
            if let Some(export) = &self.0.export {
                let view = HistoryView::new(*revision, HistoryRecord::clone(record));
                export.add(ExportedEvent::new(view, state.span_id(record.claim)));
            }
            self.record_history(&mut state, entry, record);
        }
        for effect in effects {
            if let Effect::Delegated(turn) = effect {
                state.waits.start_turn(entry, turn);
            }
        }
        // An entry with more records than the history keeps hides the ends of some recalls.
        if state.recalled_since.len() > 2 * table.sizes().delegations {
            state
                .recalled_since
                .retain(|claim, _| table.is_delegated(*claim));
        }
        state.waits.take_reports(entry)
    }

    /// Age of the oldest recall that its sidecar has not acknowledged. An acknowledged recall does not count: the app may
    /// hold the lock as long as it likes.
    pub fn oldest_recall_age(&self, table: &Table) -> Duration {
        let now = self.now();
        let mut state = self.state();
        let is_unacknowledged = |claim: &ClaimRef| {
            let session = table.session(claim.session);
            session.is_some_and(|session| session.recalls_unacked_since.is_some())
        };
        let recalled_since = &mut state.recalled_since;
        recalled_since.retain(|claim, _| table.is_recalled(*claim));
        let unacknowledged = recalled_since
            .iter()
            .filter(|(claim, _)| is_unacknowledged(claim));
        let oldest = unacknowledged.map(|(_, since)| since).min();
        oldest.map_or(Duration::ZERO, |since| now.since(*since))
    }

    fn record_effect(
        &self,
        state: &mut LeaderTelemetryState,
        entry: AppliedEntry,
        effect: &Effect,
    ) {
        let metrics = &self.0.metrics;
        match effect {
            Effect::SessionEnded { session, cause } => {
                if *cause == EndCause::SessionExpired {
                    metrics.count_event(CountedEvent::SessionExpired);
                    tracing::debug!(%session, "session expired");
                }
            }
            Effect::Recalled { claim, .. } => {
                let recalled_since = state.recalled_since.entry(*claim);
                recalled_since.or_insert_with(|| {
                    metrics.count_event(CountedEvent::Recall);
                    entry.now
                });
            }
            Effect::Abandoned { arrival: None, .. } => {
                metrics.count_event(CountedEvent::UndeliveredGrant)
            }
            Effect::OrderInverted(_) => metrics.count_event(CountedEvent::OrderInversion),
            Effect::Refused { refusal, .. } => metrics.record_refusal(refusal_code(refusal)),
            Effect::DurableChanged(claim) => {
                if let Some(claim) = entry.table.claim(*claim)
                    && matches!(claim.stage, ClaimStage::Holding { .. })
                {
                    state.waits.mark_changed(&claim.locks);
                }
            }
            Effect::Granted(_)
            | Effect::Delegated(_)
            | Effect::ResolveRequested { .. }
            | Effect::ClaimEnded { .. }
            | Effect::BreakRequested { .. }
            | Effect::UnmeasuredHold { .. }
            | Effect::Abandoned { .. }
            | Effect::PoliciesChanged
            | Effect::ClosuresChanged
            | Effect::ConsentsChanged
            | Effect::SlotsChanged
            | Effect::ClosingSlotChanged(_)
            | Effect::FleetChanged
            | Effect::LeaveRequested { .. }
            | Effect::StartSessionTimer { .. }
            | Effect::StartDelayTimer { .. }
            | Effect::LockChanged { .. } => {}
        }
    }

    fn record_history(
        &self,
        state: &mut LeaderTelemetryState,
        entry: AppliedEntry,
        record: &HistoryRecord,
    ) {
        let Some(lock) = record.locks.first().map(|lock| &lock.name) else {
            return;
        };
        match &record.event {
            // A claim that does not want to wait is queued only until a sidecar has reported whether it uses the lock.
            HistoryEvent::Queued if entry.table.is_try(record.claim) => {}
            HistoryEvent::Queued => {
                state
                    .waits
                    .start(entry, record, state.operation_spans.get(&record.claim))
            }
            HistoryEvent::Granted { .. } => {
                self.0.metrics.count_event(CountedEvent::Grant);
                state.waits.mark_changed(&record.locks);
                self.finish_wait(state, entry, record);
            }
            HistoryEvent::LeftQueue { cause, .. } => {
                if *cause == EndCause::Deadlock {
                    self.0.metrics.count_event(CountedEvent::Deadlock);
                }
                state.waits.finish(entry, record);
            }
            HistoryEvent::Ended {
                waited_ms, held_ms, ..
            } => {
                state.recalled_since.remove(&record.claim);
                let held = Duration::from_millis(held_ms.unwrap_or_default());
                state.waits.contention.record_hold(entry.now, lock, held);
                state.waits.correct(record, *waited_ms);
                state.waits.mark_changed(&record.locks);
            }
            HistoryEvent::Deadlocked { .. } => {
                self.0.metrics.count_event(CountedEvent::Deadlock);
            }
            HistoryEvent::BreakRequested { .. } => {}
        }
    }

    /// Records a wait that ended with a grant.
    fn finish_wait(
        &self,
        state: &mut LeaderTelemetryState,
        entry: AppliedEntry,
        record: &HistoryRecord,
    ) {
        let Some((since, exemplar)) = state.waits.finish(entry, record) else {
            return;
        };
        // The sidecar has measured the hand-over.
        if entry.is_served_in_turn(record) {
            let waited = Duration::from_millis(record.details.waited_ms.into());
            return self.0.metrics.record_wait(waited, &exemplar);
        }
        self.0
            .metrics
            .record_wait(entry.now.since(since), &exemplar);
        // The lock became free when the release arrived, but not before the claim was queued.
        let free_since = state
            .oldest_arrivals
            .front()
            .map_or(since, |it| since.max(*it));
        let handover_time = entry.now.since(free_since);
        self.0.metrics.record_handover(handover_time, &exemplar);
        if let [lock] = &*record.locks
            && lock.mode == Mode::Exclusive
            && !record.claim.is_durable()
        {
            let contention = &mut state.waits.contention;
            contention.record_handover(entry.now, &lock.name, handover_time);
        }
    }

    /// Held only for a few lines, never across an await.
    fn state(&self) -> MutexGuard<'_, LeaderTelemetryState> {
        self.0.state.lock()
    }
}

impl LeaderTelemetryState {
    /// The span of a claim's wait or operation, if its trace is sampled.
    fn span_id(&self, claim: ClaimRef) -> Option<[u8; 8]> {
        let wait = self.waits.span_id(claim);
        wait.or_else(|| self.operation_spans.get(&claim)?.span_id())
    }
}

/// The newer records of the history, oldest first, with the durations that only this node has measured.
fn records_after(
    entry: AppliedEntry<'_>,
    after: Revision,
) -> Vec<(Revision, Cow<'_, HistoryRecord>)> {
    let newer = entry
        .table
        .history()
        .take_while(|(revision, _)| *revision > after);
    let mut records = Vec::from_iter(newer.map(|(revision, record)| {
        if !matches!(record.event, HistoryEvent::Ended { held_ms: None, .. }) {
            return (revision, Cow::Borrowed(record));
        }
        let mut view = HistoryView::new(revision, record.clone());
        entry.times.fill_durations(entry.now, &mut view);
        (revision, Cow::Owned(view.record))
    }));
    records.reverse();
    records
}

/// Whether the operation ends a claim that its sidecar knows to hold.
pub fn may_free_lock(operation: &Operation) -> bool {
    match operation {
        Operation::Release(release) => release.cause != EndCause::Cancelled,
        other => matches!(
            other,
            Operation::ReturnDelegation(_) | Operation::CloseSession
        ),
    }
}

/// The name of an operation in metrics and traces.
pub fn operation_kind(operation: &Operation) -> &'static str {
    match operation {
        Operation::Acquire(_) | Operation::AcquireReserved { .. } => "acquire",
        Operation::Delegate { .. } => "delegate",
        Operation::ReturnDelegation(_) => "return",
        Operation::ReportInUse { .. } => "in-use",
        Operation::RefillTokens { .. } => "refill",
        Operation::ReassignWaiter { .. } => "rename",
        Operation::Release(_)
        | Operation::Withdraw { .. }
        | Operation::KeepMinHold(_)
        | Operation::ReportTurn(_) => "release",
        Operation::SetValue { .. } => "set-value",
        Operation::CloseSession => "close",
        Operation::Denied(_) => "denied",
    }
}

fn refusal_code(refusal: &Refusal) -> &'static str {
    match refusal {
        Refusal::Held { .. } => "lock-held",
        Refusal::LockDelay { .. } => "lock-delay",
        Refusal::Deadlock(_) => "deadlock",
        Refusal::SemaphoreLimit { .. } => "semaphore-limit",
        Refusal::QueueFull { .. }
        | Refusal::TooManyClaims { .. }
        | Refusal::TooManyConsents { .. } => "quota-exceeded",
        Refusal::TableFull { .. } => "table-full",
        Refusal::LockOrder { .. } => "lock-order",
        Refusal::Closed { .. } | Refusal::Moved { .. } => "closed",
        Refusal::ConsentDenied { .. } => "consent-denied",
        Refusal::ConsentTimeout => "consent-timeout",
        Refusal::Invalid(_) => "invalid-request",
        Refusal::Denied { .. } => "forbidden",
    }
}
