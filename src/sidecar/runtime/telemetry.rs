//! Turns the lock manager's telemetry events into metrics, contention statistics and traces.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::ended_waits::{UnreportedWaits, start_long_wait_span};
use crate::service::{ClaimReason, Sampling};
use crate::telemetry_event::{EndedWait, TelemetryEvent, TracedHold};
use sidelock_config::limits::ATTEMPTS_REPORTED_MAX;
use sidelock_platform::clock::Instant;
use sidelock_queries::NamePrefix;
use sidelock_table::command::PolicySet;
use sidelock_table::id::{ClaimId, LockName};
use sidelock_table::team::Team;
use sidelock_table::views::contention::{FailedAttempts, LocalWaits};
use sidelock_telemetry::contention::{BlamedClaim, ContentionTracker, FinishedWait};
use sidelock_telemetry::metrics::class_metrics::ClassEvent;
use sidelock_telemetry::metrics::sidecar_metrics::SidecarMetrics;
use sidelock_telemetry::metrics::wait_budgets::WaitBudgets;
use sidelock_telemetry::names;
use sidelock_telemetry::spans::long_waits::LONG_WAIT;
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
    /// The same for waits outside the cluster's queue: the longest for each lock, and the number and sum of the others.
    local_waits: BTreeMap<LockName, (FinishedWait, u64, Duration)>,
    unreported: UnreportedWaits,
    wait_budgets: WaitBudgets,
    /// Open spans of claims that hold.
    hold_spans: HashMap<ClaimId, SpanHandle>,
}

impl TelemetryState {
    fn record_local_wait(&mut self, lock: &LockName, mut wait: FinishedWait) {
        if let Some((longest, count, sum)) = self.local_waits.get_mut(lock) {
            if wait.waited > longest.waited {
                std::mem::swap(longest, &mut wait);
            }
            *count += 1;
            *sum += wait.waited;
        } else if self.local_waits.len() < ATTEMPTS_REPORTED_MAX {
            self.local_waits
                .insert(lock.clone(), (wait, 0, Duration::ZERO));
        }
    }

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
        now: Instant,
        metrics: Arc<SidecarMetrics>,
        identity: Arc<str>,
        name_prefix: NamePrefix,
    ) -> Self {
        let mut state = TelemetryState::default();
        state.contention.set_complete_since(Some(now));
        Self {
            metrics,
            identity,
            name_prefix,
            state: Mutex::new(state),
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

    /// As [`Self::take_attempts`].
    pub(crate) fn take_local_waits(&self, now: Instant) -> Vec<LocalWaits> {
        let waits = std::mem::take(&mut self.state.lock().local_waits).into_iter();
        let reports = waits.filter_map(|(lock, (longest, other_waits, other_wait_time))| {
            Some(LocalWaits {
                lock: self.name_prefix.add(&lock).ok()?,
                longest: longest.into_view(now),
                other_waits,
                other_wait_time,
            })
        });
        reports.collect()
    }

    pub(crate) fn end_overdue_spans(&self, now: Instant) {
        self.state.lock().unreported.end_overdue(now);
    }

    /// The policies of the cluster have changed.
    pub(crate) fn set_policies(&self, policies: &PolicySet) {
        let counters = self.metrics.wait_budget_exceeded();
        self.state.lock().wait_budgets.replace(policies, counters);
        let prefixes = policies.keys().map(|prefix| &**prefix);
        self.metrics
            .classes()
            .set_policies(self.name_prefix.own(), prefixes);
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
    fn check_wait_budget(&self, budgets: &WaitBudgets, wait: &EndedWait) -> bool {
        if budgets.is_empty() {
            return false;
        }
        let names = std::iter::once(&wait.lock).chain(&wait.other_locks);
        let names: Vec<LockName> = names.flat_map(|name| self.name_prefix.add(name)).collect();
        budgets.record_wait(names.iter().map(LockName::as_str), wait.waited)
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
                self.record_wait(tracked, now, &wait);
            }
            TelemetryEvent::GrantedAfterWait(waited) => {
                self.record_granted_wait(tracked, now, &waited)
            }
            TelemetryEvent::WaitReportedLate(id, blocker) => {
                tracked
                    .unreported
                    .complete(now, &id, blocker, &mut tracked.contention)
            }
            TelemetryEvent::HoldLost(locks) => {
                if let [first, others @ ..] = locks.as_slice() {
                    self.record_by_class(now, first, others, ClassEvent::Lost);
                }
            }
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
                    self.record_by_class(now, &lock, &other_locks, ClassEvent::HoldEnded(held));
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
                    span.add_link(
                        requested_by
                            .and_then(|claim| traces::wait_span(&claim.info.trace_id, claim.claim)),
                    );
                }
            }
            TelemetryEvent::ClusterReplied(took) => self.metrics.record_core_answer(took),
            TelemetryEvent::LocalGrantUndelivered => self.metrics.record_undelivered_grant(),
            TelemetryEvent::WaiterDeferred => self.metrics.record_deferred_waiter(),
            TelemetryEvent::JeopardyEntered => self.metrics.record_jeopardy(),
        }
    }

    fn record_granted_wait(&self, tracked: &mut TelemetryState, now: Instant, wait: &EndedWait) {
        let exemplar = self.record_wait(tracked, now, wait).unwrap_or_default();
        self.metrics.record_wait(wait.waited, &exemplar);
        let event = ClassEvent::GrantedAfter(wait.waited);
        self.record_by_class(now, &wait.lock, &wait.other_locks, event);
        if let Some(took) = wait.handover_time {
            self.metrics.record_handover(took, &exemplar);
        }
    }

    /// Counts a wait, however it has ended. Returns its trace id if a span has it.
    fn record_wait(
        &self,
        tracked: &mut TelemetryState,
        now: Instant,
        wait: &EndedWait,
    ) -> Option<Arc<str>> {
        let is_long =
            self.check_wait_budget(&tracked.wait_budgets, wait) || wait.waited >= LONG_WAIT;
        let span = is_long.then(|| start_long_wait_span(now, wait));
        let span = span.flatten().unwrap_or_default();
        let exported = span.trace_id().map(Arc::from);
        let has_trace = exported.is_some() || wait.trace.sampling == Sampling::Sampled;
        let trace_id = exported.unwrap_or_else(|| wait.trace.linkable_id());
        let blame = wait.queue_entry.blame.as_deref();
        let sample = FinishedWait {
            team: Team::default(),
            claim_id: wait.claim_id.as_str().into(),
            owner: wait.owner.as_str().into(),
            identity: Arc::clone(&self.identity),
            waited: wait.waited,
            blocked_by: blame.map(|it| BlamedClaim::new(&it.hold, it.blocked_for)),
            trace_id: Arc::clone(&trace_id),
            ended_at: now,
        };
        let counted = wait.queue_entry.counted_lock;
        let lock = wait.lock_at(blame.map_or(counted, |it| it.lock_index));
        if wait.is_local {
            tracked.record_local_wait(lock, sample.clone());
        }
        tracked
            .contention
            .record_dequeued(wait.lock_at(counted), wait.queue_entry.queued_at);
        tracked.contention.record_wait(now, lock, sample.clone());
        tracked.unreported.finish(wait, lock.clone(), sample, span);
        has_trace.then_some(trace_id)
    }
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
