//! One claim: its request, its phase, and what its next timeout is.

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;

use super::parts::bindings::Bindings;
use super::parts::callers::Callers;
use super::parts::delivery::Delivery;
use super::parts::lease::ClaimLease;
use super::parts::placement::{Place, Placement};
use super::parts::withdrawal::Withdrawal;
use crate::ids::{ClaimKey, LocalLockId};
use crate::service::{
    ClaimEventKind, ClaimReason, ClaimRequest, ClaimState, LeaveNotice, QueueEntry, TraceContext,
};
use sidelock_platform::clock::Instant;
use sidelock_queries::NamePrefix;
use sidelock_table::claim::{ClaimInfo, ClaimSummary, Mode};
use sidelock_table::command::{Acquire, RetainedClaim};
use sidelock_table::duration::millis;
use sidelock_table::id::{ClaimId, OwnerId, Seq, Token};

/// A stream that resumes can get this many past events of a claim. If it missed more, it reads the present state.
pub const EVENTS_MAX: usize = 16;

/// A claim. Fields that only one phase has are in [`ClaimPhase`].
#[derive(Debug)]
pub struct Claim {
    /// The app's id.
    pub id: ClaimId,
    /// The first request, with which repeated requests are compared.
    pub request: Box<ClaimRequest>,
    pub lease: ClaimLease,
    /// The lease of the app. A renewal can change it.
    pub ttl: Duration,
    /// Whether the claim keeps waiting without a connection.
    pub queue: bool,
    /// When the claim was requested.
    pub requested_at: Instant,
    /// How long the claim has waited, once it waits no more.
    pub waited: Option<Duration>,
    /// A claim with `queue` ends at this time, unless an app reads, renews or watches it before.
    pub attended_until: Instant,
    /// While the sidecar stops, a claim that holds ends at this time, unless its app asks for it before.
    pub drain_deadline: Option<Instant>,
    /// Trace of the request.
    pub trace: TraceContext,
    /// The reason why the claim had to wait, if it had to.
    pub queue_entry: Option<Arc<QueueEntry>>,
    /// How long the lock was free and wanted before this claim got it. Known only for local grants.
    pub handover_time: Option<Duration>,
    pub placement: Placement,
    pub(super) withdrawal: Withdrawal,
    /// The claim of an enclosing block that held the same exclusive lock when this claim was requested.
    pub outer_claim: Option<ClaimKey>,
    /// Whether the cluster was told that a nested block has waited for this claim.
    pub is_self_wait_reported: bool,
    /// For how long the grants to its client right before this claim have gone without any renewal.
    pub unrenewed_before_ms: u32,
    /// Whether the app has reported that it had to stop its work. Only telemetry reads it.
    pub is_lost_for_app: bool,
    /// A value to publish once the claim is granted.
    pub unpublished_value: Option<Arc<str>>,
    /// The newest events, for streams that resume.
    pub events: ClaimEventLog,
    pub callers: Callers,
    pub delivery: Delivery,
    pub bindings: Bindings,
    /// Set if an operator has closed the lock.
    pub leave_notice: Option<Box<LeaveNotice>>,
    pub entry: StoreEntry,
    pub phase: ClaimPhase,
}

// The allocator's next size is 640 bytes. Box a field that few claims have.
const _: () = assert!(size_of::<Claim>() <= 512);

/// What the store notes about a claim for its own use.
#[derive(Debug, Default)]
pub struct StoreEntry {
    /// Whether the state directory has a record of the claim.
    pub is_saved: bool,
    /// Whether the claim was restored from a tombstone to answer a request.
    pub(super) from_tombstone: bool,
    /// When the timer of the claim fires. It may be too early, never too late.
    pub(super) timer: Option<Instant>,
    /// What the claim takes of the memory budget while the store has it.
    pub(super) charged_bytes: usize,
}

/// The phase of a claim, with the fields that only this phase has.
#[derive(Debug)]
pub enum ClaimPhase {
    /// The cluster has not replied, or the request was not sent yet.
    Requested,
    /// In the queue of a lock, as that was when the claim joined it.
    Queued(QueueReport),
    /// Granted by the cluster after the session's safe deadline. The app is not notified until the session is safe again.
    Withheld {
        /// One for each lock.
        tokens: Vec<Token>,
    },
    /// Granted, and the app was notified.
    Held {
        /// One for each lock.
        tokens: Vec<Token>,
        /// When the app was notified.
        since: Instant,
        /// End of the app's lease.
        until: Instant,
    },
    /// Ended, and remembered for a while.
    Ended(ClaimOutcome),
}

/// The cluster's last report about a queue.
#[derive(Debug, Clone, Default)]
pub struct QueueReport {
    pub claims_ahead: u32,
    pub blocked_by: Option<Box<ClaimSummary>>,
}

impl QueueReport {
    pub fn new(claims_ahead: u32, blocked_by: Option<Box<ClaimSummary>>) -> Self {
        Self {
            claims_ahead,
            blocked_by,
        }
    }
}

/// How a claim ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimOutcome {
    /// The final state.
    pub state: ClaimState,
    /// The reason, unless the app released the claim.
    pub reason: Option<ClaimReason>,
    /// The tokens that the claim had.
    pub tokens: Vec<Token>,
    /// Whether the id cannot be claimed again.
    pub id_used_up: bool,
    /// When to send a release that `min_hold` delays.
    pub release_at: Option<Instant>,
    /// When the claim may be forgotten.
    pub forget_at: Instant,
}

/// The next timeout of a claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextTimeout {
    /// See [`Withdrawal::next_step`].
    Withdrawal,
    /// A caller has waited long enough.
    CallerWait,
    /// The wait of a claim with `queue` is over.
    QueueWait,
    /// No app has attended to a claim with `queue`.
    Attendance,
    /// The app's lease is over.
    Lease,
    /// The claim has held for as long as it may.
    HoldLimit,
    /// See [`Claim::drain_deadline`].
    DrainDeadline,
    /// The minimum hold time of a released claim is over.
    MinHold,
    /// The next request about a durable claim is due.
    ClusterCall,
    /// An ended claim can be forgotten.
    Forget,
}

/// Events of one claim, numbered from 1. Only the newest are kept.
#[derive(Debug, Default)]
pub struct ClaimEventLog {
    revision: u64,
    kinds: SmallVec<ClaimEventKind, EVENTS_MAX>,
}

impl ClaimEventLog {
    /// An empty log after this many events that are not known any more.
    pub fn after_revision(revision: u64) -> Self {
        Self {
            revision,
            kinds: SmallVec::new(),
        }
    }

    /// Appends an event.
    pub fn push(&mut self, kind: ClaimEventKind) {
        self.revision = self.revision.saturating_add(1);
        if self.kinds.len() == EVENTS_MAX {
            self.kinds.remove(0);
        }
        self.kinds.push(kind);
    }

    /// The events that are kept, newest first.
    pub fn newest_first(&self) -> impl Iterator<Item = ClaimEventKind> + '_ {
        self.kinds.iter().rev().copied()
    }

    /// Number of the last event.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Events after `after`, oldest first. `None` if some of them are not kept any more, or if this claim never had
    /// an event with the number `after`.
    pub fn events_after(
        &self,
        after: u64,
    ) -> Option<impl Iterator<Item = (u64, ClaimEventKind)> + '_> {
        let first = self.revision + 1 - self.kinds.len() as u64;
        if after > self.revision || after + 1 < first {
            return None;
        }
        let skip = usize::try_from(after + 1 - first).unwrap_or(usize::MAX);
        let numbered = self.kinds.iter().enumerate().skip(skip);
        Some(numbered.map(move |(i, kind)| (first + i as u64, *kind)))
    }
}

impl Claim {
    /// A claim that was just requested.
    pub fn new(id: ClaimId, request: ClaimRequest, trace: TraceContext, now: Instant) -> Self {
        let mut events = ClaimEventLog::default();
        events.push(ClaimEventKind::Queued);
        Self {
            id,
            lease: ClaimLease::new(request.is_durable),
            ttl: request.ttl,
            queue: request.queue,
            requested_at: now,
            waited: None,
            attended_until: now + request.ttl,
            drain_deadline: None,
            trace,
            queue_entry: None,
            handover_time: None,
            placement: Placement::default(),
            withdrawal: Withdrawal::Unplanned,
            outer_claim: None,
            is_self_wait_reported: false,
            unrenewed_before_ms: 0,
            is_lost_for_app: false,
            unpublished_value: None,
            events,
            callers: Callers::default(),
            delivery: Delivery::default(),
            bindings: Bindings::default(),
            leave_notice: None,
            entry: StoreEntry::default(),
            phase: ClaimPhase::Requested,
            request: Box::new(request),
        }
    }

    /// The owner for the detection of deadlocks. By default, each claim is its own owner.
    pub fn owner(&self) -> OwnerId {
        match &self.request.owner {
            Some(owner) => owner.clone(),
            None => OwnerId::of(&self.id),
        }
    }

    pub fn is_durable(&self) -> bool {
        self.lease.at_cluster().is_some()
    }

    /// The id for lists and telemetry. A durable claim reaches them only after the cluster has named it.
    pub fn shown_id(&self) -> &ClaimId {
        let shown = self.lease.at_cluster().and_then(|it| it.shown_id.as_ref());
        shown.unwrap_or(&self.id)
    }

    /// The owner for lists and telemetry.
    pub fn shown_owner(&self) -> OwnerId {
        let named = self
            .request
            .owner
            .clone()
            .filter(|owner| owner.stored() != self.id.as_str());
        named.unwrap_or_else(|| OwnerId::of(self.shown_id()))
    }

    /// Whether the claim only records that a DELETE has used up its id.
    pub fn is_placeholder(&self) -> bool {
        let reason = self.outcome().and_then(|outcome| outcome.reason);
        self.request.locks.is_empty() && reason.is_some_and(ClaimReason::is_deleted)
    }

    /// Whether the claim is live, and its app does not hold it yet.
    pub fn is_waiting(&self) -> bool {
        !self.is_held() && !self.has_ended()
    }

    /// For how long its client has held the lock without a renewal, if the claim is on a stream that requires renewals.
    pub fn unrenewed_time(&self, now: Instant) -> Option<Duration> {
        let ClaimPhase::Held { since, until, .. } = self.phase else {
            return None;
        };
        let needs_renewals = self.bindings.is_bound() && !self.bindings.keep_alive();
        let before = Duration::from_millis(self.unrenewed_before_ms.into());
        (needs_renewals && until <= since + self.ttl).then(|| before + now.since(since))
    }

    /// The claim as the cluster shows it.
    pub fn info(&self) -> ClaimInfo {
        self.request.claim_info(&self.id, &self.trace.linkable_id())
    }

    /// The request for the cluster. `None` if a name is too long, which the admission of a claim rules out.
    pub fn to_acquire(&self, name_prefix: &NamePrefix, wait: bool) -> Option<Acquire> {
        let value = self.unpublished_value.clone();
        Some(Acquire {
            info: self.info(),
            locks: name_prefix.prefixed_locks(&self.request.locks).ok()?,
            wait,
            metadata: self.request.metadata.clone(),
            value: value.or_else(|| self.request.value.clone()),
            accepts_turn: self.placement.accepts_turn(),
        })
    }

    /// The claim as the return of its delegation names it.
    pub fn to_retained(&self, now: Instant, mode: Mode, token: Token) -> RetainedClaim {
        let held_ms = match self.phase {
            ClaimPhase::Held { since, .. } => millis(now.since(since)),
            _ => 0,
        };
        RetainedClaim {
            info: self.info(),
            mode,
            token,
            metadata: self.request.metadata.clone(),
            waited_ms: millis(self.waited.unwrap_or_default()),
            granted_at_ms: now.as_millis().saturating_sub(held_ms),
            held_ms,
        }
    }

    /// The claim's number in the cluster, if it has one.
    pub fn seq(&self) -> Option<Seq> {
        match self.placement.place() {
            Place::Cluster(seq) => Some(seq),
            Place::LocalLock(_) | Place::Nowhere => None,
        }
    }

    /// The lock at this sidecar that the claim waits for or holds.
    pub fn local_lock(&self) -> Option<LocalLockId> {
        match self.placement.place() {
            Place::LocalLock(lock) => Some(lock),
            Place::Cluster(_) | Place::Nowhere => None,
        }
    }

    /// The next timeout of this claim, and when it is due. Handling a timeout always removes its cause.
    pub fn next_timeout(&self) -> Option<(Instant, NextTimeout)> {
        let of_phase = self.next_phase_timeout();
        match self.lease.at_cluster().and_then(|lease| lease.call_at) {
            Some(at) if of_phase.is_none_or(|(other, _)| at < other) => {
                Some((at, NextTimeout::ClusterCall))
            }
            _ => of_phase,
        }
    }

    fn next_phase_timeout(&self) -> Option<(Instant, NextTimeout)> {
        match &self.phase {
            ClaimPhase::Requested | ClaimPhase::Queued(_) | ClaimPhase::Withheld { .. } => {
                self.next_wait_timeout()
            }
            ClaimPhase::Held { until, .. } => {
                let lease = (!self.bindings.keep_alive()).then_some((*until, NextTimeout::Lease));
                let hold = self.hold_end().map(|at| (at, NextTimeout::HoldLimit));
                let drain = self
                    .drain_deadline
                    .map(|at| (at, NextTimeout::DrainDeadline));
                let timeouts = [lease, hold, drain].into_iter().flatten();
                timeouts.min_by_key(|(at, _)| *at)
            }
            // A claim is not forgotten before its release was sent.
            ClaimPhase::Ended(outcome) => Some(match outcome.release_at {
                Some(at) => (at, NextTimeout::MinHold),
                None => (outcome.forget_at, NextTimeout::Forget),
            }),
        }
    }

    fn next_wait_timeout(&self) -> Option<(Instant, NextTimeout)> {
        let queued = self.queued_withdrawal();
        let caller = self.callers.iter().map(|caller| caller.deadline(queued));
        let caller = caller.min().map(|at| (at, NextTimeout::CallerWait));
        // While a caller waits, the claim waits too, even if its own wait is over.
        let queue_wait = self
            .queue_wait_deadline()
            .filter(|_| !self.callers.has_waiting())
            .map(|at| (self.withdrawal().timeout_at(at), NextTimeout::QueueWait));
        let withdrawal = self
            .withdrawal()
            .next_step(self.wait_end())
            .map(|at| (at, NextTimeout::Withdrawal));
        let attendance = self
            .queue
            .then_some((self.attended_until, NextTimeout::Attendance));
        let timeouts = [caller, queue_wait, attendance, withdrawal]
            .into_iter()
            .flatten();
        timeouts.min_by_key(|(at, _)| *at)
    }

    /// The state of the withdrawal while the claim is queued.
    pub(super) fn queued_withdrawal(&self) -> Option<Withdrawal> {
        matches!(self.phase, ClaimPhase::Queued(_)).then_some(self.withdrawal)
    }

    /// [`Withdrawal::Unplanned`] unless the claim is queued.
    pub fn withdrawal(&self) -> Withdrawal {
        self.queued_withdrawal().unwrap_or(Withdrawal::Unplanned)
    }

    /// Whether the cluster has yet to decide between a grant and the end of the wait.
    pub fn is_withdrawing(&self) -> bool {
        matches!(self.withdrawal(), Withdrawal::Sent(_))
    }

    /// Whether the claim waits at this sidecar, because the queue of its lock is overloaded.
    pub fn is_deferred(&self) -> bool {
        matches!(self.withdrawal(), Withdrawal::Deferred(_))
    }

    /// When the last wait for the claim ends. `None` without a limit.
    pub fn wait_end(&self) -> Option<Instant> {
        let of_callers = self.callers.iter().map(|it| it.wait_deadline).max();
        match self.queue {
            true => of_callers.max(Some(self.queue_wait_deadline()?)),
            false => of_callers,
        }
    }

    fn queue_wait_deadline(&self) -> Option<Instant> {
        (self.queue && !self.request.wait.is_zero()).then(|| self.requested_at + self.request.wait)
    }

    /// Whether the claim prefers waiting to a refusal.
    pub fn would_wait(&self) -> bool {
        self.queue || self.callers.iter().any(|caller| caller.is_willing_to_wait)
    }

    /// Whether the claim has waited in an earlier process, and its caller has not repeated the request yet.
    pub fn awaits_resume(&self) -> bool {
        self.request.is_resumable && self.queue && self.is_waiting()
    }

    /// Whether an app has an open stream or a long poll for the claim.
    pub fn is_watched(&self) -> bool {
        self.bindings.is_bound() || self.callers.has_watchers()
    }

    /// Whether a claim with `queue` goes on waiting although no app has read or renewed it.
    pub fn is_attended(&self) -> bool {
        // People take longer to consent than a lease lasts.
        let awaits_consent = matches!(self.lease.at_cluster(), Some(it) if it.consents.is_some());
        awaits_consent || self.is_watched() || self.callers.has_waiting()
    }

    /// Whether nobody waits for the claim any more.
    pub fn is_abandoned(&self) -> bool {
        !self.callers.has_waiting() && !self.queue
    }

    /// Whether the claim holds its locks and the app knows.
    pub fn is_held(&self) -> bool {
        matches!(self.phase, ClaimPhase::Held { .. })
    }

    /// Whether the claim was released, but keeps its locks for its minimum hold time.
    pub fn is_in_min_hold(&self) -> bool {
        matches!(&self.phase, ClaimPhase::Ended(outcome) if outcome.release_at.is_some())
    }

    /// When the hold ends, however often the claim is renewed.
    pub fn hold_end(&self) -> Option<Instant> {
        match &self.phase {
            ClaimPhase::Held { since, .. } => Some(*since + self.request.hold_max?),
            _ => None,
        }
    }

    /// How the claim has ended, if it has.
    pub fn outcome(&self) -> Option<&ClaimOutcome> {
        match &self.phase {
            ClaimPhase::Ended(outcome) => Some(outcome),
            _ => None,
        }
    }

    /// Whether the cluster has yet to queue, grant or refuse the claim.
    pub fn is_requested(&self) -> bool {
        matches!(self.phase, ClaimPhase::Requested)
    }

    /// Whether the claim has ended.
    pub fn has_ended(&self) -> bool {
        matches!(self.phase, ClaimPhase::Ended(_))
    }
}

/// Stands for the request of a claim that was never requested, or whose request was forgotten.
pub fn empty_request(id: &ClaimId) -> ClaimRequest {
    ClaimRequest {
        owner: OwnerId::parse(id.as_str()).ok(),
        ..ClaimRequest::default()
    }
}

pub(super) fn end_event_kind(state: ClaimState) -> ClaimEventKind {
    match state {
        ClaimState::Released => ClaimEventKind::Released,
        ClaimState::Expired => ClaimEventKind::Expired,
        ClaimState::Lost => ClaimEventKind::Lost,
        ClaimState::Revoked => ClaimEventKind::Revoked,
        ClaimState::Cancelled | ClaimState::Queued | ClaimState::Granted | ClaimState::Jeopardy => {
            ClaimEventKind::Cancelled
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::claims::parts::callers::WaitingCaller;
    use crate::ids::CallerId;

    fn at(ms: u64) -> Instant {
        Instant::from_boot(Duration::from_millis(ms))
    }

    fn claim() -> Claim {
        let id = ClaimId::parse("c").expect("a valid id");
        let request = ClaimRequest {
            ttl: Duration::from_secs(10),
            wait: Duration::from_secs(1),
            queue: true,
            ..empty_request(&id)
        };
        Claim::new(id, request, TraceContext::default(), at(0))
    }

    #[test]
    fn a_claim_waits_as_long_as_any_of_its_callers() {
        let mut claim = claim();
        assert_eq!(
            claim.next_timeout(),
            Some((at(1_000), NextTimeout::QueueWait))
        );
        claim.callers.add(WaitingCaller {
            id: CallerId(1),
            wait_deadline: at(5_000),
            reply_deadline: at(3_000),
            slow_reply_deadline: at(6_000),
            wants_queued_response: false,
            is_willing_to_wait: true,
        });
        assert_eq!(
            claim.next_timeout(),
            Some((at(3_000), NextTimeout::CallerWait))
        );
        claim.phase = ClaimPhase::Queued(QueueReport::default());
        assert_eq!(
            claim.next_timeout(),
            Some((at(5_000), NextTimeout::CallerWait))
        );
    }

    #[test]
    fn a_claim_is_not_forgotten_before_its_release_was_sent() {
        let mut claim = claim();
        let outcome = ClaimOutcome {
            state: ClaimState::Released,
            reason: None,
            tokens: Vec::new(),
            id_used_up: true,
            release_at: Some(at(600_000)),
            forget_at: at(60_000),
        };
        claim.phase = ClaimPhase::Ended(outcome);
        assert_eq!(
            claim.next_timeout(),
            Some((at(600_000), NextTimeout::MinHold))
        );
    }
}
