//! Turns the lock manager's telemetry events into metrics, contention statistics and traces.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::service::{ClaimReason, ClaimState, QueueEntry, Sampling};
use crate::telemetry_event::{EndedWait, TelemetryEvent, TracedHold};
use sidelock_config::limits::ATTEMPTS_REPORTED_MAX;
use sidelock_platform::clock::Instant;
use sidelock_queries::NamePrefix;
use sidelock_table::command::PolicySet;
use sidelock_table::id::{ClaimId, LockName};
use sidelock_table::team::Team;
use sidelock_table::views::contention::FailedAttempts;
use sidelock_telemetry::contention::{ContentionTracker, FinishedWait};
use sidelock_telemetry::metrics::class_metrics::ClassEvent;
use sidelock_telemetry::metrics::sidecar_metrics::SidecarMetrics;
use sidelock_telemetry::metrics::wait_budgets::WaitBudgets;
use sidelock_telemetry::names;
use sidelock_telemetry::spans::long_waits::{self, LONG_WAIT};
use sidelock_telemetry::spans::traces::{self, SpanHandle};

/// Metrics and what is needed to update them.
pub(crate) struct SidecarTelemetry {
    pub(crate) metrics: Arc<SidecarMetrics>,
    identity: Arc<str>,
    name_prefix: NamePrefix,
    state: Mutex<TelemetryState>,
}

#[derive(Default)]
struct TelemetryState {
    contention: ContentionTracker,
    /// What the leader is still to learn, by series, with the time of the last attempt.
    attempts: BTreeMap<u64, (FailedAttempts, Instant)>,
    wait_budgets: WaitBudgets,
    /// Open spans of claims that hold.
    hold_spans: HashMap<ClaimId, SpanHandle>,
}

impl TelemetryState {
    fn record_attempt(&mut self, now: Instant, mut attempt: FailedAttempts) {
        if !attempt.info.is_candidate() {
            self.contention.record_refused_tries(
                now,
                (&Team::default(), &attempt.lock.name),
                attempt.refused_tries,
            );
        }
        if let Some((earlier, at)) = self.attempts.remove(&attempt.series) {
            attempt.refused_tries = attempt.refused_tries.saturating_add(earlier.refused_tries);
            attempt.duration = earlier.duration + now.since(at);
        }
        if self.attempts.len() < ATTEMPTS_REPORTED_MAX {
            self.attempts.insert(attempt.series, (attempt, now));
        }
    }
}

impl SidecarTelemetry {
    pub(crate) fn new(
        metrics: Arc<SidecarMetrics>,
        identity: Arc<str>,
        name_prefix: NamePrefix,
    ) -> Self {
        Self {
            metrics,
            identity,
            name_prefix,
            state: Mutex::default(),
        }
    }

    /// Records the events of a step.
    pub(crate) fn record_events(&self, now: Instant, events: Vec<TelemetryEvent>) {
        if events.is_empty() {
            return;
        }
        let mut tracked = self.state.lock();
        for event in events {
            self.record_event(&mut tracked, now, event);
        }
    }

    /// Gives access to the contention statistics.
    pub(crate) fn contention<R>(&self, look: impl FnOnce(&mut ContentionTracker) -> R) -> R {
        look(&mut self.state.lock().contention)
    }

    /// The failed attempts since the last call, with the cluster's names of their locks.
    pub(crate) fn take_attempts(&self, now: Instant) -> Vec<FailedAttempts> {
        let attempts = std::mem::take(&mut self.state.lock().attempts);
        let reports = attempts.into_values().filter_map(|(mut attempts, at)| {
            attempts.lock.name = self.name_prefix.add(&attempts.lock.name).ok()?;
            attempts.ended_ago = now.since(at);
            Some(attempts)
        });
        reports.collect()
    }

    /// The policies of the cluster have changed.
    pub(crate) fn set_policies(&self, policies: &PolicySet) {
        let counters = self.metrics.wait_budget_exceeded();
        self.state.lock().wait_budgets.replace(policies, counters);
        let prefixes = policies.keys().map(|prefix| &**prefix);
        self.metrics
            .classes()
            .prefer(self.name_prefix.own(), prefixes);
    }

    fn record_by_class(
        &self,
        now: Instant,
        first: &LockName,
        others: &[LockName],
        event: ClassEvent,
    ) {
        let names = std::iter::once(first).chain(others).map(LockName::as_str);
        let locks = names.map(|name| (self.name_prefix.before(name), name));
        self.metrics.classes().record(now, locks, event);
    }

    /// Returns whether the wait exceeds a budget.
    fn check_wait_budget(&self, budgets: &WaitBudgets, wait: &EndedWait, waited: Duration) -> bool {
        if budgets.is_empty() {
            return false;
        }
        let names = std::iter::once(&wait.lock).chain(&wait.other_locks);
        let names: Vec<LockName> = names.flat_map(|name| self.name_prefix.add(name)).collect();
        budgets.record_wait(names.iter().map(LockName::as_str), waited)
    }

    fn record_event(&self, tracked: &mut TelemetryState, now: Instant, event: TelemetryEvent) {
        match event {
            TelemetryEvent::ClaimQueued(lock) => tracked.contention.record_queued(now, &lock),
            TelemetryEvent::AttemptFailed(attempt) => {
                if attempt.refused_tries > 0 && !attempt.info.is_candidate() {
                    self.record_by_class(now, &attempt.lock.name, &[], ClassEvent::TryRefused);
                }
                tracked.record_attempt(now, *attempt);
            }
            TelemetryEvent::WaitAbandoned(wait) => {
                if wait.outcome == ClaimReason::WaitTimeout.as_str() {
                    self.record_by_class(now, &wait.lock, &wait.other_locks, ClassEvent::TimedOut);
                }
                let since = wait.queue_entry.queued_at;
                let is_over_budget =
                    self.check_wait_budget(&tracked.wait_budgets, &wait, now.since(since));
                export_if_long(now, &wait, is_over_budget);
                tracked
                    .contention
                    .record_dequeued(now, &wait.lock, since, None);
            }
            TelemetryEvent::GrantedAfterWait(waited) => self.record_wait(tracked, now, &waited),
            TelemetryEvent::TracedHoldStarted(held) => {
                let span = start_hold_span(&held);
                tracked.hold_spans.insert(held.claim_id, span);
            }
            TelemetryEvent::ClaimEnded {
                lock,
                other_locks,
                state,
                reason,
                held,
                traced_claim: traced,
            } => {
                self.metrics.record_end(state.as_str(), held);
                if let Some(held) = held {
                    tracked.contention.record_hold(now, &lock, held);
                    // A cancelled grant has reached no app.
                    let is_lost = !matches!(state, ClaimState::Released | ClaimState::Cancelled);
                    let event = ClassEvent::HoldEnded { held, is_lost };
                    self.record_by_class(now, &lock, &other_locks, event);
                }
                if let Some(span) = traced.and_then(|id| tracked.hold_spans.remove(&id)) {
                    let held = held.unwrap_or_default();
                    span.set_attribute(names::LOCK_HOLD_DURATION, held.as_secs_f64());
                    span.set_attribute(names::LOCK_END_STATE, state.as_str());
                    if let Some(reason) = reason {
                        span.set_attribute(names::LOCK_END_REASON, reason.as_str());
                    }
                }
            }
            TelemetryEvent::DelegationRecalled {
                lock,
                requested_by,
                traced_holders,
            } => {
                self.metrics.record_recall();
                tracked.contention.record_recall(now, &lock);
                for span in traced_holders
                    .iter()
                    .filter_map(|id| tracked.hold_spans.get(id))
                {
                    span.set_attribute(names::LOCK_RECALL, true);
                    let requested_by = requested_by.as_ref();
                    span.add_link(requested_by.and_then(|claim| {
                        traces::acquire_span(&claim.info.trace_id, claim.info.claim_id.as_str())
                    }));
                }
            }
            TelemetryEvent::ClusterReplied(took) => self.metrics.record_core_answer(took),
            TelemetryEvent::LocalGrantUndelivered => self.metrics.record_undelivered_grant(),
            TelemetryEvent::WaiterDeferred => self.metrics.record_deferred_waiter(),
            TelemetryEvent::JeopardyEntered => self.metrics.record_jeopardy(),
        }
    }

    fn record_wait(&self, tracked: &mut TelemetryState, now: Instant, waited: &EndedWait) {
        let is_over_budget = self.check_wait_budget(&tracked.wait_budgets, waited, waited.waited);
        let exported = export_if_long(now, waited, is_over_budget);
        let has_trace = exported.is_some() || waited.trace.sampling == Sampling::Sampled;
        let trace_id = exported.unwrap_or_else(|| waited.trace.linkable_id());
        let exemplar = if has_trace { &*trace_id } else { "" };
        self.metrics.record_wait(waited.waited, exemplar);
        let event = ClassEvent::GrantedAfter(waited.waited);
        self.record_by_class(now, &waited.lock, &waited.other_locks, event);
        if let Some(took) = waited.handover_time {
            self.metrics.record_handover(took, exemplar);
        }
        let sample = FinishedWait {
            team: Team::default(),
            claim_id: waited.claim_id.as_str().into(),
            owner: waited.owner.as_str().into(),
            identity: Arc::clone(&self.identity),
            waited: waited.waited,
            blocked_by: blocking_claim_id(&waited.queue_entry),
            trace_id,
            ended_at: now,
        };
        let since = waited.queue_entry.queued_at;
        tracked
            .contention
            .record_dequeued(now, &waited.lock, since, Some(sample));
    }
}

/// Returns the trace id if the wait gets a span.
fn export_if_long(now: Instant, wait: &EndedWait, is_over_budget: bool) -> Option<Arc<str>> {
    if wait.waited < LONG_WAIT && !is_over_budget {
        return None;
    }
    let (trace_id, parent) = (&wait.trace.trace_id, wait.trace.traceparent.as_deref());
    let span = long_waits::start_span(now, wait.waited, trace_id, parent)?;
    span.set_attribute(names::LOCK_NAME, wait.lock.to_string());
    span.set_attribute(names::LOCK_CLAIM_ID, wait.claim_id.to_string());
    span.set_attribute(names::LOCK_OWNER, wait.owner.to_string());
    span.set_attribute(names::LOCK_OUTCOME, wait.outcome);
    span.set_integer(names::LOCK_QUEUE_POSITION, wait.queue_entry.claims_ahead);
    if let Some(blocker) = &wait.queue_entry.blocked_by {
        span.set_blocker(blocker);
    }
    span.trace_id().map(Arc::from)
}

fn blocking_claim_id(queue_entry: &QueueEntry) -> Option<Arc<str>> {
    let claim = queue_entry.blocked_by.as_ref()?;
    Some(claim.info.claim_id.as_str().into())
}

/// The span of a claim that holds. Its id is computed from the claim, so that waiting claims can link to it.
fn start_hold_span(held: &TracedHold) -> SpanHandle {
    let id = traces::hold_span(&held.trace.trace_id, held.claim_id.as_str());
    let id = id.map(|context| context.span_id());
    let span = SpanHandle::remote_child("lock.hold", held.trace.traceparent.as_deref(), id);
    span.set_attribute(names::LOCK_NAME, held.lock.to_string());
    span.set_attribute(names::LOCK_MODE, held.mode.as_str());
    span.set_attribute(names::LOCK_CLAIM_ID, held.claim_id.to_string());
    span.set_integer(names::LOCK_TOKEN, held.token.get());
    span
}
