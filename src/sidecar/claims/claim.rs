//! One claim: its request, its phase, and what its next timeout is.

use std::sync::Arc;
use std::time::Duration;

use super::lease::ClaimLease;
use super::withdrawal::Withdrawal;
use crate::ids::{CallerId, ClaimKey, LocalLockId};
use crate::service::{
    ClaimEventKind, ClaimReason, ClaimRequest, ClaimState, LeaveNotice, QueueEntry, TraceContext,
};
use sidelock_platform::clock::Instant;
use sidelock_table::claim::{ClaimInfo, ClaimSummary};
use sidelock_table::id::{ClaimId, OwnerId, Revision, Seq, Token};

/// A stream that resumes can get this many past events of a claim. If it missed more, it reads the present state.
pub const EVENTS_MAX: usize = 16;

/// A call that waits for the response to its claim request.
#[derive(Debug, Clone, Copy)]
pub struct WaitingCaller {
    /// The caller.
    pub id: CallerId,
    /// End of the wait, once the cluster has queued the claim.
    pub wait_deadline: Instant,
    /// The caller gets an error if the cluster has not replied by then.
    pub reply_deadline: Instant,
    /// Replaces `reply_deadline` if the cluster is slow by then.
    pub slow_reply_deadline: Instant,
    /// Whether "queued" is a response for this caller.
    pub wants_queued_response: bool,
    /// Whether the caller prefers waiting to a refusal.
    pub is_willing_to_wait: bool,
}

/// The place where a claim waits for its locks or holds them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// At this sidecar, under a delegation or in the queue for one. The cluster does not know the claim by name.
    LocalLock(LocalLockId),
    /// In the cluster, under this number from the request until the cluster has forgotten the claim.
    Cluster(Option<Seq>),
}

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
    /// Whether the claim was granted without a request to the cluster.
    pub granted_locally: bool,
    /// The delegation under which the claim was granted.
    pub delegation_seq: Option<Seq>,
    /// The return of a delegation that the end of this claim caused.
    pub return_seq: Option<Seq>,
    /// The claim of an enclosing block that held the same exclusive lock when this claim was requested.
    pub outer_claim: Option<ClaimKey>,
    /// Whether the cluster was told that a nested block has waited for this claim.
    pub is_self_wait_reported: bool,
    /// Events of the cluster up to this revision are old.
    pub last_revision: Revision,
    /// The cluster has applied the request, but did not list the claim when a stream attached. So the reply that is
    /// still to come is outdated.
    pub missing_in_snapshot: bool,
    /// Whether the request allowed the cluster to queue the claim.
    pub requested_queueing: bool,
    /// A value to publish once the claim is granted.
    pub unpublished_value: Option<Arc<str>>,
    /// The change of the claim.
    pub events: ClaimEventLog,
    /// Calls that wait for the response to the claim request.
    pub callers: Vec<WaitingCaller>,
    /// Calls that wait for any change.
    pub watchers: Vec<CallerId>,
    /// Callers whose claim request was answered with the grant, without those that left before the response was written.
    pub granted_callers: u32,
    /// Whether any other response has shown the grant. An app may rely on it from then on.
    pub is_grant_shown: bool,
    /// Open streams with which the claim ends.
    pub bound_streams: u32,
    /// How many of them keep the claim alive without renewals.
    pub keeping_streams: u32,
    /// Whether the state directory has a record of the claim.
    pub is_saved: bool,
    /// Whether the claim was restored from a tombstone to answer a request.
    pub from_tombstone: bool,
    /// Set if an operator has closed the lock.
    pub leave_notice: Option<LeaveNotice>,
    /// When the timer of the claim fires. It may be too early, never too late.
    pub timer: Option<Instant>,
    /// What the claim takes of the memory budget while the store has it.
    pub charged_bytes: usize,
    /// The phase.
    pub phase: ClaimPhase,
}

/// The phase of a claim, with the fields that only this phase has.
#[derive(Debug)]
pub enum ClaimPhase {
    /// The cluster has not replied, or the request was not sent yet.
    Requested,
    /// In the queue of a lock.
    Queued {
        /// Claims that were ahead at that time.
        claims_ahead: u32,
        /// One of the claims it waits for, if known.
        blocked_by: Option<Box<ClaimSummary>>,
    },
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
    kinds: Vec<ClaimEventKind>,
}

impl ClaimEventLog {
    /// An empty log after this many events that are not known any more.
    pub fn after_revision(revision: u64) -> Self {
        Self {
            revision,
            kinds: Vec::new(),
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
            placement: Placement::Cluster(None),
            withdrawal: Withdrawal::Unplanned,
            granted_locally: false,
            delegation_seq: None,
            return_seq: None,
            outer_claim: None,
            is_self_wait_reported: false,
            last_revision: Revision(0),
            missing_in_snapshot: false,
            requested_queueing: false,
            unpublished_value: None,
            events,
            callers: Vec::new(),
            watchers: Vec::new(),
            granted_callers: 0,
            is_grant_shown: false,
            bound_streams: 0,
            keeping_streams: 0,
            is_saved: false,
            from_tombstone: false,
            leave_notice: None,
            timer: None,
            charged_bytes: 0,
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
        let is_deleted = |reason| {
            matches!(
                reason,
                ClaimReason::Deleted | ClaimReason::DeletedBeforeClaimed
            )
        };
        self.request.locks.is_empty()
            && matches!(&self.phase, ClaimPhase::Ended(outcome) if outcome.reason.is_some_and(is_deleted))
    }

    /// Whether the claim is live, and its app does not hold it yet.
    pub fn is_waiting(&self) -> bool {
        !self.is_held() && !self.has_ended()
    }

    /// The claim as the cluster shows it.
    pub fn info(&self) -> ClaimInfo {
        self.request.claim_info(&self.id, &self.trace.linkable_id())
    }

    /// The claim's number in the cluster, if it has one.
    pub fn seq(&self) -> Option<Seq> {
        match self.placement {
            Placement::Cluster(seq) => seq,
            Placement::LocalLock(_) => None,
        }
    }

    /// The lock at this sidecar that the claim waits for or holds.
    pub fn local_lock(&self) -> Option<LocalLockId> {
        match self.placement {
            Placement::LocalLock(lock) => Some(lock),
            Placement::Cluster(_) => None,
        }
    }

    /// Whether a repeated request has the same body. `wait` and `queue` are not compared.
    pub fn matches_request(&self, other: &ClaimRequest) -> bool {
        self.request.is_same_claim(other)
    }

    /// The next timeout of this claim, and when it is due. Handling a timeout always removes its cause. So no claim has a
    /// timeout in the past once [`super::store::Claims::take_due_timeout`] has returned `None` for it.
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
            ClaimPhase::Requested | ClaimPhase::Queued { .. } | ClaimPhase::Withheld { .. } => {
                self.next_wait_timeout()
            }
            ClaimPhase::Held { until, .. } => {
                let lease = (self.keeping_streams == 0).then_some((*until, NextTimeout::Lease));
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
        let caller = self.callers.iter().map(|caller| self.deadline_of(caller));
        let caller = caller.min().map(|at| (at, NextTimeout::CallerWait));
        // While a caller waits, the claim waits too, even if its own wait is over.
        let queue_wait = self
            .queue_wait_deadline()
            .filter(|_| self.callers.is_empty())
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

    /// When a caller gets an error, if nothing happens before. A grant that the sidecar withholds counts as no reply.
    pub fn deadline_of(&self, caller: &WaitingCaller) -> Instant {
        match self.phase {
            ClaimPhase::Queued { .. } => self.withdrawal.timeout_at(caller.wait_deadline),
            _ => caller.reply_deadline,
        }
    }

    /// The state of the withdrawal while the claim is queued.
    pub fn withdrawal(&self) -> Withdrawal {
        match self.phase {
            ClaimPhase::Queued { .. } => self.withdrawal,
            _ => Withdrawal::Unplanned,
        }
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
        self.bound_streams > 0 || !self.watchers.is_empty()
    }

    /// Whether nobody waits for the claim any more.
    pub fn is_abandoned(&self) -> bool {
        self.callers.is_empty() && !self.queue
    }

    /// Whether an app knows that the claim was granted, or will find out.
    pub fn is_known_to_app(&self) -> bool {
        self.is_grant_shown || self.granted_callers > 0 || self.queue || self.bound_streams > 0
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

    /// How long the claim has held so far.
    pub fn held_for(&self, now: Instant) -> Duration {
        match &self.phase {
            ClaimPhase::Held { since, .. } => now.since(*since),
            _ => Duration::ZERO,
        }
    }

    /// Whether the claim has ended.
    pub fn has_ended(&self) -> bool {
        matches!(self.phase, ClaimPhase::Ended(_))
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
    use super::super::view::empty_request;
    use super::*;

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
        claim.callers.push(WaitingCaller {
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
        claim.phase = ClaimPhase::Queued {
            claims_ahead: 0,
            blocked_by: None,
        };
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
