//! Metrics, contention statistics and trace spans of the leader. All nodes apply the same entries, so only the leader
//! reports them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::attempt_log::AttemptLog;
use super::history_export::{ExportedEvent, HistoryExport};
use sidelock_platform::clock::{Instant, SharedClock};
use sidelock_table::Table;
use sidelock_table::claim::{ClaimSummary, EndCause};
use sidelock_table::command::Operation;
use sidelock_table::effect::Effect;
use sidelock_table::id::{ClaimId, ClaimRef, LockName, Revision, SessionId};
use sidelock_table::reply::{OperationReply, Refusal, SequencedReply};
use sidelock_table::state::lock_table::{ClaimStage, HistoryEvent, HistoryRecord};
use sidelock_table::state::record_details::saturate;
use sidelock_table::team::Team;
use sidelock_table::views::contention::FailedAttempts;
use sidelock_table::views::locks::{HistoryPage, HistoryQuery, HistoryView};
use sidelock_telemetry::contention::{ContentionTracker, FinishedWait};
use sidelock_telemetry::metrics::core_metrics::{CoreMetrics, CountedEvent};
use sidelock_telemetry::names;
use sidelock_telemetry::spans::traces::{self, SpanHandle};

/// Traced operations whose spans are kept until they are applied. The waits of further operations have no spans.
const TRACED_OPERATIONS_MAX: usize = 65_536;
/// Claims of an earlier leader's queues that one entry adds.
const EARLIER_WAITS_PER_ENTRY: usize = 1_024;
/// Holders whose waits are corrected when they end. Beyond this number, the earlier ones keep what the leader has measured.
const MEASURED_WAITS_MAX: usize = 65_536;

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
    contention: ContentionTracker,
    /// Claims in wait queues, except the standbys of elections.
    waits: BTreeMap<ClaimRef, ObservedWait>,
    /// The waits of claims that hold, as measured here. The end of a claim brings the duration that its app was given. By
    /// id, because a claim gets a new seq when its delegation is returned.
    measured_waits: BTreeMap<(SessionId, ClaimId), FinishedWait>,
    /// Spans of operations that are not applied yet. The span of a wait is below that of its operation.
    operation_spans: BTreeMap<ClaimRef, SpanHandle>,
    /// When each recalled delegation was recalled.
    recalled_since: BTreeMap<ClaimRef, Instant>,
    /// History up to this revision is recorded.
    recorded_revision: Revision,
    /// Arrival of the first release in the proposed entry.
    oldest_arrival: Option<Instant>,
    earlier_waits: WaitScan,
}

/// Progress of the search for claims that were queued under an earlier leader.
#[derive(Default, Clone, Copy)]
enum WaitScan {
    #[default]
    NotStarted,
    UpTo(ClaimRef),
    Complete,
}

struct ObservedWait {
    since: Instant,
    lock: LockName,
    blocked_by: Option<Arc<str>>,
    span: SpanHandle,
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
        f(&mut self.state().contention)
    }

    /// This node starts or stops serving. Its data about waiting claims is outdated then.
    pub fn set_serving(&self, serving: bool) {
        if self.0.serving.load(Ordering::Relaxed) == serving {
            return;
        }
        // Both change under the lock, so an entry that is applied meanwhile is recorded completely or not at all.
        let mut state = self.state();
        self.0.serving.store(serving, Ordering::Relaxed);
        let mut old = std::mem::take(&mut *state);
        let old_waiters = old.contention.take_waiters();
        (state.contention, state.recorded_revision) = (old.contention, old.recorded_revision);
        // Freeing many waits takes long, and Raft's thread may need this lock.
        drop(state);
        drop(old_waiters);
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
    pub fn record_proposal(&self, oldest_arrival: Option<Instant>) {
        self.state().oldest_arrival = oldest_arrival;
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

    /// An entry was applied. Called under the table's lock. `fill_durations` adds what this node has measured to a record.
    pub fn record_applied(
        &self,
        table: &Table,
        effects: &[Effect],
        fill_durations: impl Fn(&mut HistoryView),
    ) {
        let mut state = self.state();
        let newest = table.counters().revision;
        let recorded = std::mem::replace(&mut state.recorded_revision, newest);
        if !self.0.serving.load(Ordering::Relaxed) {
            return;
        }
        let now = self.now();
        state.scan_earlier_waits(now, table);
        for effect in effects {
            self.record_effect(&mut state, now, effect);
        }
        let new_records = table
            .history()
            .take_while(|(revision, _)| *revision > recorded);
        let new_records: Vec<_> = new_records.collect();
        for (revision, record) in new_records.into_iter().rev() {
            let is_unmeasured = matches!(record.event, HistoryEvent::Ended { held_ms: None, .. });
            let measured = is_unmeasured.then(|| {
                let mut view = HistoryView::new(revision, record.clone());
                fill_durations(&mut view);
                view.record
            });
            let record = measured.as_ref().unwrap_or(record);
            if let Some(export) = &self.0.export {
                let view = HistoryView::new(revision, record.clone());
                export.add(ExportedEvent::new(view, state.span_id(record.claim)));
            }
            self.record_history(&mut state, now, table, record);
        }
        state.forget_missed_ends(now, table);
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

    fn record_effect(&self, state: &mut LeaderTelemetryState, now: Instant, effect: &Effect) {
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
                    now
                });
            }
            Effect::Abandoned { arrival: None, .. } => {
                metrics.count_event(CountedEvent::UndeliveredGrant)
            }
            Effect::OrderInverted(_) => metrics.count_event(CountedEvent::OrderInversion),
            Effect::Refused { refusal, .. } => metrics.record_refusal(refusal_code(refusal)),
            Effect::Granted(_)
            | Effect::Delegated(_)
            | Effect::ResolveRequested { .. }
            | Effect::ClaimEnded { .. }
            | Effect::BreakRequested { .. }
            | Effect::UnmeasuredHold { .. }
            | Effect::Abandoned { .. }
            | Effect::DurableChanged(_)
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
        now: Instant,
        table: &Table,
        record: &HistoryRecord,
    ) {
        let Some(lock) = record.locks.first().map(|lock| &lock.name) else {
            return;
        };
        match &record.event {
            // A claim that does not want to wait is queued only until a sidecar has reported whether it uses the lock.
            HistoryEvent::Queued if table.is_try(record.claim) => {}
            HistoryEvent::Queued if record.info.is_candidate() => {}
            HistoryEvent::Queued => state.start_wait(now, table, record, lock),
            HistoryEvent::Granted { .. } => {
                self.0.metrics.count_event(CountedEvent::Grant);
                self.finish_wait(state, now, record);
                // Only the grant of a claim that has waited at its sidecar has this duration.
                if record.details.waited_ms > 0 && !record.info.is_candidate() {
                    let sample = finished_wait(record, reported_wait(record), None, now);
                    state.contention.record_wait(now, lock, sample);
                }
            }
            HistoryEvent::LeftQueue { cause, .. } => {
                if *cause == EndCause::Deadlock {
                    self.0.metrics.count_event(CountedEvent::Deadlock);
                }
                state.abandon_wait(now, record.claim);
            }
            HistoryEvent::Ended {
                waited_ms, held_ms, ..
            } => {
                state.recalled_since.remove(&record.claim);
                let held = Duration::from_millis(held_ms.unwrap_or_default());
                state.contention.record_hold(now, lock, held);
                let id = (record.claim.session, record.info.claim_id.clone());
                if let Some(measured) = state.measured_waits.remove(&id)
                    && let Some(waited_ms) = waited_ms.filter(|ms| *ms > 0)
                {
                    let waited = Duration::from_millis(saturate(waited_ms).into());
                    state.contention.correct_wait(lock, &measured, waited);
                }
            }
            HistoryEvent::Deadlocked { .. } => {
                self.0.metrics.count_event(CountedEvent::Deadlock);
            }
            HistoryEvent::BreakRequested { .. } => {}
        }
    }

    /// Records a wait that ended with a grant.
    fn finish_wait(&self, state: &mut LeaderTelemetryState, now: Instant, record: &HistoryRecord) {
        let Some(wait) = state.waits.remove(&record.claim) else {
            return;
        };
        let waited = now.since(wait.since);
        // Not the id of the record: a sidecar of an earlier release sends that of a trace that is not sampled.
        let exemplar = wait.span.trace_id().unwrap_or_default();
        self.0.metrics.record_wait(waited, &exemplar);
        // The lock became free when the release arrived, but not before the claim was queued.
        let free_since = state.oldest_arrival.unwrap_or(wait.since).max(wait.since);
        let handover = now.since(free_since);
        self.0.metrics.record_handover(handover, &exemplar);
        wait.span.set_attribute(names::LOCK_OUTCOME, "granted");
        let sample = finished_wait(record, waited, wait.blocked_by, now);
        if state.measured_waits.len() >= MEASURED_WAITS_MAX {
            // Otherwise claims whose end was missed would keep their places for good.
            state.measured_waits.clear();
        }
        let id = (record.claim.session, record.info.claim_id.clone());
        state.measured_waits.insert(id, sample.clone());
        let contention = &mut state.contention;
        contention.record_dequeued(now, &wait.lock, wait.since, Some(sample));
    }

    /// Held only for a few lines, never across an await.
    fn state(&self) -> MutexGuard<'_, LeaderTelemetryState> {
        self.0.state.lock()
    }
}

impl LeaderTelemetryState {
    /// The span of a claim's wait or operation, if its trace is sampled.
    fn span_id(&self, claim: ClaimRef) -> Option<[u8; 8]> {
        let wait = self.waits.get(&claim).and_then(|wait| wait.span.span_id());
        wait.or_else(|| self.operation_spans.get(&claim)?.span_id())
    }

    fn start_wait(&mut self, now: Instant, table: &Table, record: &HistoryRecord, lock: &LockName) {
        let since = Instant::from_boot(now.since_boot().saturating_sub(reported_wait(record)));
        self.contention
            .record_waiting_since(now, (&record.team, lock), since);
        let blocker = blocking_holder(table, record);
        let wait = ObservedWait {
            since,
            lock: lock.clone(),
            span: self.wait_span(table, record, blocker.as_ref()),
            blocked_by: blocker.map(|claim| claim.info.claim_id.as_str().into()),
        };
        // The search for earlier waits may have found this claim too.
        if let Some(twin) = self.waits.insert(record.claim, wait) {
            self.contention
                .record_dequeued(now, &twin.lock, twin.since, None);
        }
    }

    /// Records a wait that ended without a grant.
    fn abandon_wait(&mut self, now: Instant, claim: ClaimRef) {
        if let Some(wait) = self.waits.remove(&claim) {
            wait.span.set_attribute(names::LOCK_OUTCOME, "left");
            self.contention
                .record_dequeued(now, &wait.lock, wait.since, None);
        }
    }

    /// An entry with more records than the history keeps hides the ends of some waits and recalls. A search starts only when it
    /// will remove half of a map, so its cost for each claim is constant.
    fn forget_missed_ends(&mut self, now: Instant, table: &Table) {
        let sizes = table.sizes();
        if self.waits.len() > 2 * sizes.waiting {
            let has_ended = |claim: &ClaimRef, _: &mut ObservedWait| {
                let stage = table.claim(*claim).map(|it| &it.stage);
                !matches!(stage, Some(ClaimStage::Waiting { .. }))
            };
            for (_, wait) in self.waits.extract_if(.., has_ended) {
                self.contention
                    .record_dequeued(now, &wait.lock, wait.since, None);
            }
        }
        if self.recalled_since.len() > 2 * sizes.delegations {
            self.recalled_since
                .retain(|claim, _| table.is_delegated(*claim));
        }
    }

    /// Finds claims that were queued under an earlier leader. Their waits count from now. Of very many, each entry adds only
    /// some.
    fn scan_earlier_waits(&mut self, now: Instant, table: &Table) {
        let last = match self.earlier_waits {
            WaitScan::NotStarted => None,
            WaitScan::UpTo(claim) => Some(claim),
            WaitScan::Complete => return,
        };
        self.earlier_waits = WaitScan::Complete;
        for (count, (claim, info)) in table.waiting_claims_after(last).enumerate() {
            if count >= EARLIER_WAITS_PER_ENTRY {
                return;
            }
            let Some(lock) = info.locks.first().map(|lock| &lock.name) else {
                continue;
            };
            if count + 1 == EARLIER_WAITS_PER_ENTRY {
                self.earlier_waits = WaitScan::UpTo(claim);
            }
            if self.waits.contains_key(&claim) || table.is_try(claim) || info.info.is_candidate() {
                continue;
            }
            self.contention
                .record_waiting_since(now, (&info.team, lock), now);
            let wait = ObservedWait {
                since: now,
                lock: lock.clone(),
                blocked_by: None,
                span: SpanHandle::default(),
            };
            self.waits.insert(claim, wait);
        }
    }

    /// Starts a span for a wait, below the span of its operation, with a link to the claim that blocks it.
    fn wait_span(
        &self,
        table: &Table,
        record: &HistoryRecord,
        blocker: Option<&ClaimSummary>,
    ) -> SpanHandle {
        let Some(operation) = self.operation_spans.get(&record.claim) else {
            return SpanHandle::default();
        };
        let span = operation.child("lock.wait", None);
        span.set_attribute(names::LOCK_CLAIM_ID, record.info.claim_id.to_string());
        if let Some(lock) = record.locks.first() {
            span.set_attribute(names::LOCK_NAME, lock.name.to_string());
            let stage = table.claim(record.claim).map(|claim| &claim.stage);
            if let Some(ClaimStage::Waiting { position, .. }) = stage
                && let Some(lock) = table.lock(&lock.name)
            {
                let claims_ahead = lock.queue.count_before(*position);
                span.set_integer(names::LOCK_QUEUE_POSITION, claims_ahead);
            }
        }
        if let Some(claim) = blocker {
            span.set_blocker(claim);
        }
        span
    }
}

/// One of the claims that hold the locks of a waiting claim.
fn blocking_holder(table: &Table, record: &HistoryRecord) -> Option<ClaimSummary> {
    let names = record.locks.iter().map(|lock| &lock.name);
    let mut locks = names.filter_map(|name| table.lock(name));
    let holder = locks.find_map(|lock| {
        lock.holders
            .claims()
            .find(|holder| **holder != record.claim)
    })?;
    table.claim(*holder)?;
    Some(table.claim_summary(*holder))
}

fn reported_wait(record: &HistoryRecord) -> Duration {
    Duration::from_millis(record.details.waited_ms.into())
}

fn finished_wait(
    record: &HistoryRecord,
    waited: Duration,
    blocked_by: Option<Arc<str>>,
    ended_at: Instant,
) -> FinishedWait {
    FinishedWait {
        claim_id: record.info.claim_id.as_str().into(),
        owner: record.info.owner.as_str().into(),
        identity: Arc::clone(&record.identity),
        team: record.team.clone(),
        waited,
        blocked_by,
        trace_id: Arc::clone(&record.info.trace_id),
        ended_at,
    }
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
        Operation::Release(_) | Operation::Withdraw { .. } | Operation::KeepMinHold(_) => "release",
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
