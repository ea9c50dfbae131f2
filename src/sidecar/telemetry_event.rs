//! The events of a step of the lock manager, for metrics and traces. No decision depends on it.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use super::claims::claim::Claim;
use super::claims::endings::EndTerms;
use super::service::{ClaimError, ClaimReason, ClaimState, ClaimView, QueueEntry, TraceContext};
use sidelock_table::claim::{ClaimInfo, ClaimSummary, LockRequest, Mode};
use sidelock_table::id::{ClaimId, LockName, OwnerId, Token};
use sidelock_table::views::contention::{FailedAttempts, ReportedHold};

/// A repeated request about one of so many last losses of durable claims does not count again.
const COUNTED_LOSSES_MAX: usize = 1_024;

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
    /// The leader names the blocker of a claim that had stopped waiting already.
    WaitReportedLate(ClaimId, Option<Box<ReportedHold>>),
    /// An app has lost its hold on these locks.
    HoldLost(Vec<LockName>),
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
    /// Whether the wait has ended outside the cluster's queue, so that the leader has not counted it.
    pub is_local: bool,
}

impl EndedWait {
    /// The lock at this position among the claim's locks.
    pub fn lock_at(&self, index: usize) -> &LockName {
        let other = index.checked_sub(1).and_then(|it| self.other_locks.get(it));
        other.unwrap_or(&self.lock)
    }

    fn new(
        claim: &Claim,
        lock: &LockRequest,
        queue_entry: &Arc<QueueEntry>,
        outcome: &'static str,
        is_local: bool,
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
            is_local,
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
pub struct TelemetryLog {
    events: Option<Vec<TelemetryEvent>>,
    /// Hashes of claim ids, newest first.
    counted_losses: VecDeque<u64>,
}

impl TelemetryLog {
    /// Collects events from now on. The caller must take them after each step.
    pub fn enable(&mut self) {
        self.events.get_or_insert_default();
    }

    /// The events since the last call.
    pub fn take(&mut self) -> Vec<TelemetryEvent> {
        self.events.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Records an event, which is built only if telemetry is on.
    pub fn record(&mut self, event: impl FnOnce() -> TelemetryEvent) {
        if let Some(events) = &mut self.events {
            events.push(event());
        }
    }

    /// A claim was granted.
    pub fn record_grant(&mut self, claim: &Claim, token: Option<Token>) {
        let (Some(events), Some(lock)) = (&mut self.events, claim.request.locks.first()) else {
            return;
        };
        if let Some(queue_entry) = &claim.queue_entry
            && !claim.request.is_candidate()
        {
            let wait = EndedWait::new(
                claim,
                lock,
                queue_entry,
                "granted",
                claim.placement.granted_locally(),
            );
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

    /// A claim has ended without a grant. See [`EndedWait::is_local`].
    pub fn record_abandoned_wait(&mut self, claim: &Claim, how: &EndTerms, is_local: bool) {
        let (Some(queue_entry), Some(lock)) = (&claim.queue_entry, claim.request.locks.first())
        else {
            return;
        };
        if !claim.request.is_candidate() {
            let outcome = how.reason.map_or(how.state.as_str(), ClaimReason::as_str);
            let wait = || EndedWait::new(claim, lock, queue_entry, outcome, is_local);
            self.record(|| TelemetryEvent::WaitAbandoned(Box::new(wait())));
        }
        self.record_end(claim, (how.state, how.reason), None);
    }

    /// A hold has ended. It counts as its app has seen it, whatever the cluster records.
    pub fn record_hold_end(
        &mut self,
        claim: &Claim,
        how: &EndTerms,
        held: Duration,
        is_session_safe: bool,
    ) {
        let is_unsafe = claim.is_lost_for_app || !(is_session_safe || claim.is_durable());
        // Apps stop shortly before the end of the maximum hold time.
        let is_at_limit =
            is_session_safe && claim.request.hold_max.is_some_and(|max| held >= max / 2);
        let (state, reason) = match how.state {
            ClaimState::Released | ClaimState::Expired if is_unsafe => match is_at_limit {
                true => (ClaimState::Revoked, Some(ClaimReason::MaxHold)),
                false => (ClaimState::Lost, Some(ClaimReason::DeadlinePassed)),
            },
            state => (state, how.reason),
        };
        self.record_end(claim, (state, reason), Some(held));
        // No later command of a Redis client shows whether it has meant its key to expire.
        let may_be_meant_to_expire = claim.lease.at_cluster().is_some_and(|it| !it.is_key);
        match state {
            // A cancelled grant has reached no app.
            ClaimState::Released | ClaimState::Cancelled => {}
            ClaimState::Expired if may_be_meant_to_expire => {}
            _ if may_be_meant_to_expire => {
                self.record_durable_loss(&claim.id, &claim.request.locks)
            }
            _ => self.record(|| hold_lost(&claim.request.locks)),
        }
    }

    /// An app renews or releases a claim. If that is a durable one which has expired, the app has not meant it to.
    pub fn record_use(&mut self, view: &ClaimView) {
        if view.is_durable && view.state == ClaimState::Expired {
            self.record_durable_loss(&view.claim_id, &view.locks);
        }
    }

    fn record_durable_loss(&mut self, id: &ClaimId, locks: &[LockRequest]) {
        let id = hash(id.as_str());
        if !self.counted_losses.contains(&id) {
            self.counted_losses.truncate(COUNTED_LOSSES_MAX - 1);
            self.counted_losses.push_front(id);
            self.record(|| hold_lost(locks));
        }
    }

    fn record_end(
        &mut self,
        claim: &Claim,
        (state, reason): (ClaimState, Option<ClaimReason>),
        held: Option<Duration>,
    ) {
        let Some(lock) = claim.request.locks.first() else {
            return;
        };
        let is_traced = claim.trace.traceparent.is_some() && held.is_some();
        self.record(|| TelemetryEvent::ClaimEnded {
            lock: lock.name.clone(),
            other_locks: other_locks(claim),
            state,
            reason,
            held,
            traced_claim: is_traced.then(|| claim.shown_id().clone()),
        });
    }
}

fn hold_lost(locks: &[LockRequest]) -> TelemetryEvent {
    TelemetryEvent::HoldLost(locks.iter().map(|it| it.name.clone()).collect())
}

fn other_locks(claim: &Claim) -> Vec<LockName> {
    let others = claim.request.locks.iter().skip(1);
    others.map(|lock| lock.name.clone()).collect()
}
