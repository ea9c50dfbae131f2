//! How apps begin and end claims.

use std::time::Duration;

use super::claim_lookup::repeat_answer;
use super::cluster_calls::get_request;
use super::responses::{AwaitedReply, CallerResponse, ClaimResult, Completion, ReleaseResult};
use super::self_waits::same_exclusive_lock;
use super::state::LockManager;
use crate::claims::access::Repeat;
use crate::claims::claim::{Claim, ClaimOutcome, ClaimPhase, WaitingCaller};
use crate::claims::lifecycle::EndOptions;
use crate::claims::view::empty_request;
use crate::durable::calls::{Access, CallPurpose};
use crate::ids::{CallerId, ClaimKey};
use crate::service::{
    ClaimAnswer, ClaimError, ClaimReason, ClaimRequest, ClaimState, ReleaseAnswer, SidecarMode,
    TraceContext, Unavailable,
};
use crate::session::operation_queue::{OperationPurpose, RequestTarget};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_platform::memory_budget::{MemoryUse, Priority};
use sidelock_table::apply::policy::WAITERS_MAX;
use sidelock_table::claim::EndCause;
use sidelock_table::id::{ClaimId, Seq};

/// Live claims of a sidecar, also without a memory budget. The limit is far above what one pod uses.
pub const CLAIMS_MAX: usize = 2_000_000;

impl LockManager {
    /// Requests a claim; see [`crate::service::Sidecar::claim`].
    pub fn claim(
        &mut self,
        now: Instant,
        id: ClaimId,
        request: ClaimRequest,
        trace: impl Into<TraceContext>,
    ) -> Completion<ClaimResult> {
        if let Some(key) = self.find_claim(now, &id) {
            let claim = self.claims.get(key).expect("it was just found");
            match &claim.phase {
                ClaimPhase::Ended(outcome) if is_id_free(outcome) => self.claims.remove(key),
                // Only the cluster knows whether a durable claim that held was renewed through another sidecar.
                ClaimPhase::Ended(outcome)
                    if claim.is_durable()
                        && request.is_durable
                        && outcome.state != ClaimState::Cancelled =>
                {
                    self.claims.remove(key)
                }
                ClaimPhase::Ended(_) => {
                    let view = self.claim_view(now, claim);
                    return Completion::Ready(Err(ClaimError::Ended(Box::new(view))));
                }
                _ => return self.repeat_claim(now, key, &request),
            }
        }
        // Another sidecar has taken a durable claim with this id, and this one has renewed it.
        if !request.is_durable
            && self
                .promises
                .last(&id)
                .is_some_and(|it| it.expires_at > now)
        {
            return Completion::Ready(Err(ClaimError::Conflict(id)));
        }
        let trace = trace.into();
        let bytes = self.claims.bytes_for(&id, &request, &trace);
        let admitted = self.check_admission(now, bytes).and_then(|()| {
            let names = self.name_prefix.prefixed_locks(&request.locks);
            names.map(drop).map_err(ClaimError::Invalid)
        });
        let result = match admitted {
            Ok(()) => self.create_claim(now, id.clone(), request, trace),
            Err(error) => Completion::Ready(Err(error)),
        };
        if matches!(result, Completion::Ready(Err(_))) {
            self.claims.record_failed_attempt(&id);
        }
        result
    }

    /// Releases a claim of the session, or cancels a claim that waits. Apps enter through [`Self::release_by_id`].
    pub fn release(&mut self, now: Instant, id: &ClaimId) -> Completion<ReleaseResult> {
        let Some(key) = self.find_claim(now, id) else {
            return Completion::Ready(self.release_unknown_id(now, id));
        };
        let claim = self.claims.get(key).expect("it was just found");
        let seq = claim.seq();
        let (state, reason, cause, release_at) = match &claim.phase {
            ClaimPhase::Ended(_) => return self.release_ended(now, key),
            ClaimPhase::Held { since, .. } => {
                let release_at = Some(*since + claim.request.min_hold).filter(|at| *at > now);
                (ClaimState::Released, None, EndCause::Released, release_at)
            }
            phase => {
                let cause = match phase {
                    ClaimPhase::Queued { .. } => EndCause::Cancelled,
                    // The cluster may have granted the claim in the meantime.
                    _ => EndCause::GrantTooLate,
                };
                let reason = Some(ClaimReason::Deleted);
                (ClaimState::Cancelled, reason, cause, None)
            }
        };
        let how = EndOptions {
            state,
            reason,
            cause: Some(cause),
            id_used_up: true,
            release_at,
        };
        self.end_claim(now, key, how);
        self.respond_claim_ended(now, key);
        self.process_local_locks(now);
        if release_at.is_some() {
            return match self.send_min_hold(now, key) {
                Some(reply) => self.wait_for_release(now, reply),
                None => Completion::Ready(Ok(ReleaseAnswer::Accepted)),
            };
        }
        match self.claims.get(key).and_then(|claim| claim.return_seq) {
            // Others can get the lock when the cluster has applied the return, not before.
            Some(return_seq) => self.wait_for_release(now, AwaitedReply::Return(return_seq)),
            None => self.release_response(now, seq),
        }
    }

    /// Ends a claim whose app has given up before it learned of a grant. Uses the id up, also if the request is still to come.
    pub fn give_back(&mut self, now: Instant, id: &ClaimId) {
        let key = self.find_claim(now, id);
        let Some(key) = key.filter(|key| self.claims.get(*key).is_some_and(Claim::is_held)) else {
            return drop(self.release(now, id));
        };
        let how = EndOptions {
            state: ClaimState::Cancelled,
            reason: Some(ClaimReason::Deleted),
            cause: Some(EndCause::GrantTooLate),
            id_used_up: true,
            release_at: None,
        };
        self.end_claim(now, key, how);
        self.process_local_locks(now);
    }

    /// Ready unless the cluster has yet to undo the request for a durable claim. After a response, the caller checks again.
    pub fn wait_for_give_back(&mut self, id: &ClaimId) -> Completion<()> {
        match self.give_backs.pending_attempt(id) {
            Some(attempt) => Completion::Pending(
                self.responses
                    .wait_for_release(AwaitedReply::GiveBack(attempt)),
            ),
            None => Completion::Ready(()),
        }
    }

    /// A caller has left. If it was the last one that waited for a claim, the claim ends, unless it has `queue`.
    pub fn cancel_caller(&mut self, now: Instant, caller: CallerId, id: Option<&ClaimId>) {
        if let Some(key) = id.and_then(|id| self.claims.key_of(id))
            && self.claims.remove_caller(key, caller)
        {
            self.cancel_if_abandoned(now, key, ClaimReason::CallerGone);
            self.process_local_locks(now);
        }
        // Releases and values are delivered even if nobody waits.
        if !matches!(
            self.calls.purpose(caller),
            Some(CallPurpose::Access(_, Access::Release(_)))
        ) {
            self.reads.cancel(caller);
            self.remove_call(caller);
        }
    }

    /// A caller has left at the moment of its response, so it does not know of a grant in it.
    pub fn discard_response(&mut self, now: Instant, response: &CallerResponse) {
        if let CallerResponse::Claim(Ok(ClaimAnswer::Granted(view))) = response {
            self.release_undelivered_grant(now, &view.claim_id);
        }
    }

    /// Requests a claim from the cluster by name, in the way that its lease needs.
    pub(super) fn request_claim(&mut self, now: Instant, key: ClaimKey) {
        match self.claims.get(key).is_some_and(Claim::is_durable) {
            true => self.continue_lease(now, key),
            false => self.session.push_request(now, RequestTarget::Claim(key)),
        }
    }

    /// The claim with this id, after everything that is due for it has been done.
    pub(super) fn find_claim(&mut self, now: Instant, id: &ClaimId) -> Option<ClaimKey> {
        let key = self.claims.find(now, id)?;
        self.handle_claim_timeouts(now, key);
        self.note_use_in_drain(now, key);
        self.process_local_locks(now);
        // The claim may have been forgotten by now.
        self.claims.key_of(id)
    }

    /// Whether the sidecar accepts new claims of any kind that take so many bytes.
    pub(super) fn check_admission(&mut self, now: Instant, bytes: usize) -> Result<(), ClaimError> {
        if self.is_draining {
            return Err(Unavailable::Draining.into());
        }
        match self.session.mode(now) {
            SidecarMode::Normal => {}
            SidecarMode::Jeopardy => {
                let retry_after = self.retry_estimator.for_missing_quorum();
                return Err(Unavailable::Jeopardy { retry_after }.into());
            }
            SidecarMode::ReadOnly => return Err(self.unavailable_error().into()),
        }
        if self.live_claims() >= CLAIMS_MAX as u64 {
            return Err(self.overloaded_error().into());
        }
        self.check_memory(now, bytes)
    }

    /// Whether claims may grow by so many bytes.
    pub(super) fn check_memory(&mut self, now: Instant, bytes: usize) -> Result<(), ClaimError> {
        if self.has_memory_for(bytes) {
            return Ok(());
        }
        self.promises.forget_ended(now);
        let checked = self
            .memory
            .check(MemoryUse::Claims, bytes, Priority::Normal);
        Ok(checked.map_err(Unavailable::MemoryFull)?)
    }

    pub(super) fn has_memory_for(&self, bytes: usize) -> bool {
        self.memory
            .has_room(MemoryUse::Claims, bytes, Priority::Normal)
            || mutants::is_active(Mutant::ClaimsBeyondBudget)
    }

    fn create_claim(
        &mut self,
        now: Instant,
        id: ClaimId,
        mut request: ClaimRequest,
        trace: TraceContext,
    ) -> Completion<ClaimResult> {
        let outer_claim = self.find_outer_claim(&request);
        if let Some(outer) = outer_claim.filter(|_| request.waits_forever()) {
            let info = request.claim_info(&id, &trace.linkable_id());
            if let Some(edge) = self.self_wait_edge(outer, &request, info) {
                self.report_self_wait(now, outer, &edge);
                self.process_local_locks(now);
                return Completion::Ready(Err(ClaimError::Deadlock(vec![edge])));
            }
        }
        if request.has_implicit_owner() && !self.suits_implicit_owner(&request) {
            request.owner = None;
        }
        let owner_has_claims = self.claims.owner_has_claims(&request);
        let is_local = !request.is_durable
            && self
                .delegations
                .local_grant_mode(now, &request, owner_has_claims)
                .is_some();
        if is_local && self.delegations.is_queue_full(&request.locks[0]) {
            return Completion::Ready(Err(ClaimError::QueueFull {
                lock: request.locks[0].name.clone(),
                waiters_max: WAITERS_MAX,
                policy: "".into(),
            }));
        }
        let needs_request = !is_local || self.delegations.needs_request(&request.locks[0]);
        if needs_request && !self.session.has_capacity() {
            return Completion::Ready(Err(self.overloaded_error().into()));
        }
        if !is_local {
            self.hand_over_conflicting_locks(now, &request);
        }
        let caller = self.new_waiting_caller(now, &request);
        let key = self.claims.insert(Claim::new(id, request, trace, now));
        self.claims.add_caller(key, caller);
        self.claims.set_outer_claim(key, outer_claim);
        // The wait of an owner with other claims may close a deadlock, which only the cluster can find.
        let is_deferred = !owner_has_claims && self.defer_if_surplus(now, key);
        if is_local && !is_deferred {
            return self.claim_locally(now, key, caller.id);
        }
        if !is_deferred {
            self.request_claim(now, key);
        }
        self.process_local_locks(now);
        Completion::Pending(caller.id)
    }

    /// A claim that outlives its block of code would cause false deadlocks. For a second claim on an exclusive lock, see
    /// [`super::self_waits`].
    fn suits_implicit_owner(&self, request: &ClaimRequest) -> bool {
        let mut others = self.claims.of_owner(request);
        !request.is_durable
            && request.min_hold.is_zero()
            && others.all(|other| same_exclusive_lock(other, request).is_none())
    }

    /// Adds a new claim to the queue of its lock here. If the lock is free, the result is ready at once.
    fn claim_locally(
        &mut self,
        now: Instant,
        key: ClaimKey,
        caller: CallerId,
    ) -> Completion<ClaimResult> {
        let claim = self.claims.get(key).expect("it was just created");
        let (wanted, priority) = (&claim.request.locks[0], claim.request.priority);
        let lock = self.delegations.enqueue(now, key, wanted, priority);
        self.claims.place_at_local_lock(key, lock);
        self.process_local_locks(now);
        match self.responses.take_claim_result(caller) {
            Some(result) => Completion::Ready(result),
            None => Completion::Pending(caller),
        }
    }

    fn repeat_claim(
        &mut self,
        now: Instant,
        key: ClaimKey,
        request: &ClaimRequest,
    ) -> Completion<ClaimResult> {
        let caller = self.new_waiting_caller(now, request);
        match self.claims.repeat(now, key, request, caller) {
            Ok(Repeat::Waits) => {
                // The state directory does not keep the outer claim.
                let outer_claim = self.find_outer_claim(request);
                self.claims.set_outer_claim(key, outer_claim);
                // A caller that does not want to wait gets its response at once.
                self.handle_claim_timeouts(now, key);
                self.process_local_locks(now);
                return Completion::Pending(caller.id);
            }
            Ok(Repeat::Granted | Repeat::Queued) => {}
            Err(error) => return Completion::Ready(Err(error)),
        }
        let claim = self.claims.get(key).expect("it is live");
        if claim.is_durable() {
            // The claim may have ended through another sidecar.
            let id = claim.id.clone();
            return self.access_at_cluster(
                now,
                &id,
                Access::Repeat,
                get_request(&id, None, Duration::ZERO),
            );
        }
        Completion::Ready(repeat_answer(self.claim_view(now, claim)))
    }

    fn new_waiting_caller(&mut self, now: Instant, request: &ClaimRequest) -> WaitingCaller {
        let no_quorum_after = self.session.no_quorum_after();
        let reply_timeout = match request.queue {
            true => no_quorum_after,
            false => no_quorum_after.max(request.wait),
        };
        WaitingCaller {
            id: self.responses.new_caller(),
            wait_deadline: now + request.wait,
            reply_deadline: now + reply_timeout,
            slow_reply_deadline: now + reply_timeout.max(no_quorum_after * 2),
            wants_queued_response: request.queue,
            is_willing_to_wait: request.queue || !request.wait.is_zero(),
        }
    }

    /// A DELETE of an unknown id uses the id up, because it may have overtaken its PUT. It is an error all the same,
    /// unless the claim was refused before. Otherwise nobody would notice a mistyped id, and the lock would stay held.
    fn release_unknown_id(&mut self, now: Instant, id: &ClaimId) -> ReleaseResult {
        let was_refused = self.claims.has_failed_attempt(id);
        let claim = Claim::new(id.clone(), empty_request(id), TraceContext::default(), now);
        let key = self.claims.insert(claim);
        let how = EndOptions {
            state: ClaimState::Cancelled,
            reason: Some(match was_refused {
                true => ClaimReason::Deleted,
                false => ClaimReason::DeletedBeforeClaimed,
            }),
            cause: None,
            id_used_up: true,
            release_at: None,
        };
        self.end_claim(now, key, how);
        match was_refused {
            true => Ok(ReleaseAnswer::Released),
            false => Err(ClaimError::NotFound(id.clone())),
        }
    }

    /// A DELETE of a claim that has ended.
    fn release_ended(&mut self, now: Instant, key: ClaimKey) -> Completion<ReleaseResult> {
        let claim = self.claims.get(key).expect("it was just found");
        let seq = claim.seq();
        if let ClaimPhase::Ended(outcome) = &claim.phase
            && outcome.reason == Some(ClaimReason::DeletedBeforeClaimed)
        {
            return Completion::Ready(Err(ClaimError::NotFound(claim.id.clone())));
        }
        if self.claims.delete_ended(key) {
            return self.release_response(now, seq);
        }
        let claim = self.claims.get(key).expect("it was just found");
        let view = self.claim_view(now, claim);
        Completion::Ready(Err(ClaimError::Ended(Box::new(view))))
    }

    /// The response to a release. It waits until the cluster has applied the release, so that others find the lock
    /// free.
    fn release_response(&mut self, now: Instant, seq: Option<Seq>) -> Completion<ReleaseResult> {
        let known = seq.and_then(|seq| Some((seq, self.claims.key_by_seq(seq)?)));
        let Some((seq, key)) = known else {
            return Completion::Ready(Ok(ReleaseAnswer::Released));
        };
        let claim = self.claims.get(key);
        if !claim.is_some_and(Claim::is_in_min_hold) {
            return self.wait_for_release(now, AwaitedReply::Release(seq));
        }
        if self.recovery.is_pending() {
            return Completion::Ready(Ok(ReleaseAnswer::Accepted));
        }
        match self
            .session
            .is_unanswered(OperationPurpose::KeepMinHold(seq))
        {
            true => self.wait_for_release(now, AwaitedReply::MinHold(seq)),
            // The cluster has left the minimum hold to this sidecar.
            false => Completion::Ready(Ok(ReleaseAnswer::Released)),
        }
    }

    /// Waits for a reply of the cluster, unless that can take long.
    fn wait_for_release(&mut self, now: Instant, reply: AwaitedReply) -> Completion<ReleaseResult> {
        if self.session.is_quorum_lost(now) || self.session.safe_deadline(now).is_none() {
            return Completion::Ready(Ok(ReleaseAnswer::Accepted));
        }
        Completion::Pending(self.responses.wait_for_release(reply))
    }
}

/// Whether the id of an ended claim can be claimed again: only if the claim was never granted.
fn is_id_free(outcome: &ClaimOutcome) -> bool {
    !outcome.id_used_up || mutants::is_active(Mutant::IdUsedAgain)
}
