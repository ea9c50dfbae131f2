//! The events of a step of the lock manager, for metrics and traces. No decision depends on it.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use super::claims::claim::Claim;
use super::claims::endings::EndTerms;
use super::service::{ClaimError, ClaimReason, ClaimState, QueueEntry, TraceContext};
use sidelock_table::claim::{ClaimInfo, ClaimSummary, LockRequest, Mode};
use sidelock_table::id::{ClaimId, LockName, OwnerId, Token};
use sidelock_table::views::contention::FailedAttempts;

/// One event.
#[derive(Debug, Clone, PartialEq)]
pub enum TelemetryEvent {
    /// A claim has to wait for this lock.
    ClaimQueued(LockName),
    /// A claim has waited and was not granted.
    WaitAbandoned(Box<EndedWait>),
    /// A try was refused, or a wait that the cluster may not know has ended without a grant.
    AttemptFailed(Box<FailedAttempts>),
    /// A claim was granted after it had waited.
    GrantedAfterWait(Box<EndedWait>),
    /// A claim with a sampled trace was granted.
    TracedHoldStarted(Box<TracedHold>),
    /// A claim has ended.
    ClaimEnded {
        /// The first lock of the claim.
        lock: LockName,
        /// The other locks of the claim.
        other_locks: Vec<LockName>,
        /// The final state.
        state: ClaimState,
        /// The reason.
        reason: Option<ClaimReason>,
        /// How long it held, if it held.
        held: Option<Duration>,
        /// The claim, if its trace is sampled.
        traced_claim: Option<ClaimId>,
    },
    /// The cluster has recalled a delegation.
    DelegationRecalled {
        /// The lock.
        lock: LockName,
        /// The claim that waits for it.
        requested_by: Option<ClaimSummary>,
        /// Holders whose trace is sampled.
        traced_holders: Vec<ClaimId>,
    },
    /// The cluster has answered a request for a claim after this time.
    ClusterReplied(Duration),
    /// The session's safe deadline has passed.
    JeopardyEntered,
    /// A grant under a delegation has reached no app.
    LocalGrantUndelivered,
    /// A claim waits at this sidecar, because the queue of its lock is overloaded.
    WaiterDeferred,
}

impl TelemetryEvent {
    /// A try has found its lock in use. `holder` is anything that changes when the holder does.
    pub fn refused_try(lock: LockRequest, mut info: ClaimInfo, holder: impl Hash) -> Self {
        // Each try of a series may have another id, and that of a durable claim is a secret.
        let id = ClaimId::parse("try").expect("a valid id");
        if info.owner == OwnerId::of(&info.claim_id) {
            info.owner = OwnerId::of(&id);
        }
        info.claim_id = id;
        // An implicit owner can be new for each try.
        let owner = (!info.owner.is_implicit()).then(|| info.owner.as_str());
        let app = info
            .app
            .as_ref()
            .map(|app| (&app.service, app.pid, &app.thread));
        let series = hash((lock.name.as_str(), owner, app, holder));
        Self::AttemptFailed(Box::new(FailedAttempts {
            series,
            lock,
            info,
            refused_tries: 1,
            duration: Duration::ZERO,
            ended_ago: Duration::ZERO,
        }))
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A wait that has ended, with or without a grant.
#[derive(Debug, Clone, PartialEq)]
pub struct EndedWait {
    /// The first lock of the claim.
    pub lock: LockName,
    /// The other locks of the claim.
    pub other_locks: Vec<LockName>,
    /// The claim.
    pub claim_id: ClaimId,
    /// The owner.
    pub owner: OwnerId,
    /// How long it waited.
    pub waited: Duration,
    /// How long the lock was free and wanted before, if this sidecar saw it.
    pub handover_time: Option<Duration>,
    /// The reason why it waited.
    pub queue_entry: Arc<QueueEntry>,
    /// `granted`, or why the claim has ended.
    pub outcome: &'static str,
    pub trace: TraceContext,
}

impl EndedWait {
    fn new(
        claim: &Claim,
        lock: &LockRequest,
        queue_entry: &Arc<QueueEntry>,
        outcome: &'static str,
    ) -> Self {
        Self {
            lock: lock.name.clone(),
            other_locks: other_locks(claim),
            claim_id: claim.shown_id().clone(),
            owner: claim.shown_owner(),
            waited: claim.waited.unwrap_or_default(),
            handover_time: claim.handover_time,
            queue_entry: Arc::clone(queue_entry),
            outcome,
            trace: claim.trace.clone(),
        }
    }
}

/// See [`TelemetryEvent::TracedHoldStarted`].
#[derive(Debug, Clone, PartialEq)]
pub struct TracedHold {
    /// The first lock of the claim.
    pub lock: LockName,
    /// The mode.
    pub mode: Mode,
    /// The token.
    pub token: Token,
    /// The claim.
    pub claim_id: ClaimId,
    /// The trace.
    pub trace: TraceContext,
}

/// Collects the events of a step, if telemetry is on.
#[derive(Debug, Default)]
pub struct TelemetryLog(Option<Vec<TelemetryEvent>>);

impl TelemetryLog {
    /// Collects events from now on. The caller must take them after each step.
    pub fn enable(&mut self) {
        self.0.get_or_insert_default();
    }

    /// The events since the last call.
    pub fn take(&mut self) -> Vec<TelemetryEvent> {
        self.0.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Records an event, which is built only if telemetry is on.
    pub fn record(&mut self, event: impl FnOnce() -> TelemetryEvent) {
        if let Some(events) = &mut self.0 {
            events.push(event());
        }
    }

    /// A claim was granted.
    pub fn record_grant(&mut self, claim: &Claim, token: Option<Token>) {
        let (Some(events), Some(lock)) = (&mut self.0, claim.request.locks.first()) else {
            return;
        };
        if let Some(queue_entry) = &claim.queue_entry
            && !claim.request.is_candidate()
        {
            let wait = EndedWait::new(claim, lock, queue_entry, "granted");
            events.push(TelemetryEvent::GrantedAfterWait(Box::new(wait)));
        }
        if let Some(token) = token.filter(|_| claim.trace.traceparent.is_some()) {
            events.push(TelemetryEvent::TracedHoldStarted(Box::new(TracedHold {
                lock: lock.name.clone(),
                mode: lock.mode,
                token,
                claim_id: claim.shown_id().clone(),
                trace: claim.trace.clone(),
            })));
        }
    }

    /// A claim was refused. That is contention if its lock was in use.
    pub fn record_refusal(&mut self, claim: &Claim, error: &ClaimError) {
        let (name, holder) = match error {
            ClaimError::Held(held) => (&held.lock, held.holder.as_ref()),
            ClaimError::LockDelay { lock, .. } => (lock, None),
            _ => return,
        };
        let holder = holder.map(|holder| holder.info.claim_id.as_str());
        if let Some(lock) = claim.request.locks.iter().find(|lock| lock.name == *name) {
            self.record(|| TelemetryEvent::refused_try(lock.clone(), claim.info(), holder));
        }
    }

    /// A claim on a lock of this sidecar has ended without a grant.
    pub fn record_local_wait_end(&mut self, claim: &Claim, waited: Duration) {
        let (Some(_), Some(lock)) = (&claim.queue_entry, claim.request.locks.first()) else {
            return;
        };
        self.record(|| {
            TelemetryEvent::AttemptFailed(Box::new(FailedAttempts {
                lock: lock.clone(),
                info: claim.info(),
                series: hash((claim.id.as_str(), claim.requested_at)),
                refused_tries: 0,
                duration: waited,
                ended_ago: Duration::ZERO,
            }))
        });
    }

    /// A claim has ended after it held for this time, if it held.
    pub fn record_end(&mut self, claim: &Claim, how: &EndTerms, held: Option<Duration>) {
        // An id that a DELETE has used up before any PUT has no locks.
        let (Some(events), Some(lock)) = (&mut self.0, claim.request.locks.first()) else {
            return;
        };
        match &claim.queue_entry {
            Some(queue_entry) if held.is_none() && !claim.request.is_candidate() => {
                let outcome = how.reason.map_or(how.state.as_str(), ClaimReason::as_str);
                let wait = EndedWait::new(claim, lock, queue_entry, outcome);
                events.push(TelemetryEvent::WaitAbandoned(Box::new(wait)));
            }
            // The claim neither waited nor held.
            None if held.is_none() => return,
            _ => {}
        }
        let is_traced = claim.trace.traceparent.is_some() && held.is_some();
        events.push(TelemetryEvent::ClaimEnded {
            lock: lock.name.clone(),
            other_locks: other_locks(claim),
            state: how.state,
            reason: how.reason,
            held,
            traced_claim: is_traced.then(|| claim.shown_id().clone()),
        });
    }
}

fn other_locks(claim: &Claim) -> Vec<LockName> {
    let others = claim.request.locks.iter().skip(1);
    others.map(|lock| lock.name.clone()).collect()
}
