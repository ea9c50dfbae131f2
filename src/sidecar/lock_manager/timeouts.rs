//! Handles timeouts: leases and waits that end, and deadlines of the session.

use super::responses::{CallerResponse, ClaimResult};
use super::state::LockManager;
use crate::claims::claim::ClaimPhase;
use crate::claims::lifecycle::EndOptions;
use crate::claims::reports::reported_end;
use crate::claims::timeouts::ClaimTimeout;
use crate::delegations::local_lock::LocalLockState;
use crate::ids::{CallerId, ClaimKey};
use crate::outage::Outage;
use crate::service::{
    ClaimError, ClaimEventKind, ClaimReason, ClaimState, LockContention, ReleaseAnswer, Unavailable,
};
use crate::telemetry_event::TelemetryEvent;
use sidelock_platform::clock::Instant;
use sidelock_table::claim::EndCause;

/// Timers that one step handles, so that many at once do not delay a request for long. The next step handles the rest.
/// A claim that a request is about is checked first.
const TIMERS_PER_STEP_MAX: usize = 4_096;

impl LockManager {
    /// Does everything that is due. Must be called first in every step, so that each decision sees the present state.
    pub fn advance(&mut self, now: Instant) {
        self.claims.create_tombstones(now);
        for _ in 0..TIMERS_PER_STEP_MAX {
            let Some(key) = self.claims.pop_timer(now) else {
                break;
            };
            self.handle_claim_timeouts(now, key);
            self.process_local_locks(now);
        }
        while let Some(call) = self
            .call_queue
            .pop_due(now, self.session.timeout_extension())
        {
            self.fail_call(now, &call);
        }
        while let Some(read) = self.reads.pop_due(now, self.session.timeout_extension()) {
            self.respond_from_cache(now, &read);
        }
        self.request_moving_claims(now);
        self.handle_session_timeouts(now);
        self.send_give_backs(now);
        self.advance_drain(now);
        self.process_local_locks(now);
    }

    /// Does everything that is due for a claim.
    pub(super) fn handle_claim_timeouts(&mut self, now: Instant, key: ClaimKey) {
        let is_slow = !self.session.timeout_extension().is_zero();
        while let Some(timeout) = self.claims.take_due_timeout(now, key, is_slow) {
            match timeout {
                ClaimTimeout::NoReply(callers) => {
                    let error = self.no_reply_error(now, key);
                    self.end_waits(now, key, callers, &error);
                }
                ClaimTimeout::WaitOver(callers) => {
                    let error = self.wait_timeout_error(now, key);
                    self.end_waits(now, key, callers, &error);
                }
                ClaimTimeout::Withdrawal => self.advance_withdrawal(now, key),
                ClaimTimeout::Cancel(reason) => self.cancel_claim(now, key, reason),
                ClaimTimeout::CallCluster => self.continue_lease(now, key),
                ClaimTimeout::Expire => {
                    let ending = self.live_lease(key).and_then(|(_, lease)| lease.ending);
                    let cause = ending.unwrap_or(EndCause::LeaseExpired);
                    let how = EndOptions {
                        cause: Some(cause),
                        ..reported_end(cause, None)
                    };
                    self.end_claim(now, key, how);
                }
                ClaimTimeout::Revoke => {
                    let how = EndOptions {
                        state: ClaimState::Revoked,
                        reason: Some(ClaimReason::MaxHold),
                        cause: Some(EndCause::MaxHold),
                        id_used_up: true,
                        release_at: None,
                    };
                    self.end_claim(now, key, how);
                }
                ClaimTimeout::DrainDeadline => self.handle_drain_deadline(now, key),
                ClaimTimeout::SendRelease { seq, waited, held } => {
                    self.send_release(now, seq, EndCause::Released, waited, held);
                }
            }
        }
    }

    /// Callers have waited long enough. If they were the last, the claim ends.
    fn end_waits(
        &mut self,
        now: Instant,
        key: ClaimKey,
        callers: Vec<CallerId>,
        error: &ClaimError,
    ) {
        for caller in callers {
            let response = CallerResponse::Claim(Err(error.clone()));
            self.responses.respond(caller, response);
        }
        self.cancel_if_abandoned(now, key, ClaimReason::WaitTimeout);
    }

    fn no_reply_error(&mut self, now: Instant, key: ClaimKey) -> ClaimError {
        if let Some(slot) = self.moving_claims.slot_of(key) {
            let retry_after = self.retry_estimator.for_held_lock(0);
            return Unavailable::Moved { slot, retry_after }.into();
        }
        let is_taken = self
            .live_lease(key)
            .is_some_and(|(_, lease)| lease.is_taken);
        let error = if self.session.is_quorum_lost(now) || self.session.leader_stream().is_none() {
            self.unavailable_error()
        } else if is_taken
            && let ClaimError::WaitTimeout { contention, .. } = self.wait_timeout_error(now, key)
        {
            // The sidecar to which the lock is delegated has not reported whether it is in use.
            return ClaimError::Held(contention);
        } else if self
            .claims
            .get(key)
            .is_some_and(|it| it.queue_entry.is_some())
            && !self.may_be_at_cluster(key)
        {
            // The wait has ended while the claim moved from the queue here to that of the cluster.
            return self.wait_timeout_error(now, key);
        } else if self.awaits_usage_report(key) {
            let retry_after = self.retry_estimator.for_missing_quorum();
            Unavailable::DelegateUnreachable { retry_after }
        } else if !self.session.is_busy()
            || matches!(self.session.outage(), Outage::SlowDisk { .. })
        {
            self.unavailable_error()
        } else {
            self.overloaded_error()
        };
        match self.claims.get(key).filter(|_| self.may_be_at_cluster(key)) {
            Some(claim) => error.with_unknown_outcome(Some(claim.id.clone())).into(),
            None => error.into(),
        }
    }

    /// Whether the cluster has replied to a claim that is still undecided. Only a try waits like that, for the sidecar that has
    /// the delegation.
    fn awaits_usage_report(&self, key: ClaimKey) -> bool {
        self.claims
            .get(key)
            .is_some_and(|claim| match (claim.local_lock(), claim.seq()) {
                (Some(lock), _) => self
                    .delegations
                    .get(lock)
                    .is_some_and(|it| matches!(it.state, LocalLockState::Queued { .. })),
                (None, seq) => seq.is_some_and(|seq| seq < self.session.first_unanswered()),
            })
    }

    fn wait_timeout_error(&mut self, now: Instant, key: ClaimKey) -> ClaimError {
        let claim = self.claims.get(key).expect("its callers were just taken");
        let (waiters, holder) = match &claim.phase {
            ClaimPhase::Queued {
                claims_ahead,
                blocked_by,
            } => (*claims_ahead, blocked_by.clone()),
            // The claim was granted, but the session is past its safe deadline.
            ClaimPhase::Withheld { .. } => {
                let retry_after = self.retry_estimator.for_missing_quorum();
                return Unavailable::Jeopardy { retry_after }.into();
            }
            ClaimPhase::Requested | ClaimPhase::Held { .. } | ClaimPhase::Ended(_) => (0, None),
        };
        let waited = now.since(claim.requested_at);
        let Some(lock) = claim.request.locks.first().map(|lock| lock.name.clone()) else {
            return ClaimError::NotFound(claim.id.clone());
        };
        ClaimError::WaitTimeout {
            waited,
            contention: LockContention {
                lock,
                holder,
                waiters,
                retry_after: self.retry_estimator.for_held_lock(waiters),
                policy: None,
                is_own_lock: self.waits_for_itself(key),
            },
        }
    }

    fn handle_session_timeouts(&mut self, now: Instant) {
        let timeouts = self.session.advance(now);
        if timeouts.is_in_jeopardy {
            self.telemetry.record(|| TelemetryEvent::JeopardyEntered);
            for key in self.held_claims() {
                self.claims.record_event(key, ClaimEventKind::Jeopardy);
            }
            self.responses.finish_all_releases(ReleaseAnswer::Accepted);
        }
        if timeouts.is_quorum_lost {
            self.handle_quorum_loss(now);
        }
        let status = self.session.mode_status(now, self.is_draining);
        self.session.record_mode(now, status);
    }

    /// No quorum was seen for too long. Requests that were held are refused. Releases are accepted, and are sent when
    /// the cluster is back.
    fn handle_quorum_loss(&mut self, now: Instant) {
        let refused = Err(ClaimError::from(self.unavailable_error()));
        for key in self.session.claims_awaiting_reply() {
            let claim = self.claims.get(key);
            if claim.is_some_and(|claim| matches!(claim.phase, ClaimPhase::Requested)) {
                self.refuse_claim(now, key, &refused);
            }
        }
        // The cluster has not confirmed yet that these claims are in its queue.
        let undecided = self.delegations.iter();
        let undecided = undecided.filter(|(_, lock)| !lock.can_refuse_waiters());
        let waiting: Vec<ClaimKey> = undecided
            .flat_map(|(_, lock)| lock.waiting_claims())
            .collect();
        for key in waiting {
            self.refuse_claim(now, key, &refused);
        }
        self.session.clear_unsent_requests();
        self.responses.finish_all_releases(ReleaseAnswer::Accepted);
        for call in self.call_queue.handle_quorum_loss() {
            self.fail_call(now, &call);
        }
        for read in self.reads.handle_quorum_loss() {
            self.respond_from_cache(now, &read);
        }
    }

    /// Ends a claim that was not granted, as if it had never been requested.
    pub(super) fn refuse_claim(&mut self, now: Instant, key: ClaimKey, refused: &ClaimResult) {
        self.respond_to_claim_callers(key, refused);
        self.cancel_claim(now, key, ClaimReason::Refused);
        self.claims.remove_failed_attempt(key);
    }
}
