//! Ends claims, and notifies their callers and the cluster. [`Ending`] has the table of what each ending means.

use std::time::Duration;

use crate::claims::claim::{Claim, ClaimPhase, empty_request};
use crate::claims::endings::Ending;
use crate::claims::long_queues::WaitOutcome;
use crate::claims::parts::placement::Place;
use crate::delegations::local_lock::EndReport;
use crate::ids::ClaimKey;
use crate::lock_manager::step::Step;
use crate::service::{ClaimError, ClaimReason, TraceContext};
use crate::telemetry_event::TelemetryEvent;
use sidelock_table::claim::{EndCause, WaitEdge};
use sidelock_table::id::ClaimId;
use sidelock_table::reply::Refusal;

impl Step<'_> {
    /// Ends a claim. Callers that still wait for it get its final state.
    pub fn end_claim(&mut self, key: ClaimKey, ending: Ending) {
        self.apply_ending(key, ending);
        if let Some(claim) = self.claims.get(key).filter(|it| it.callers.has_waiting()) {
            self.respond_to_claim_callers(key, Err(self.ended_error(claim)));
        }
    }

    /// Ends a claim that the cluster no longer has. Its callers get the error, or else its final state.
    pub fn fail_claim(&mut self, key: ClaimKey, ending: Ending, error: Option<ClaimError>) {
        if self.claims.live(key).is_none() {
            // The claim was released here and only waited for its minimum hold time. Nothing is left to release.
            return self.claims.reschedule_release(key, None);
        }
        let Some(error) = error else {
            return self.end_claim(key, ending);
        };
        self.apply_ending(key, ending);
        self.respond_to_claim_callers(key, Err(error));
    }

    /// An app has sent a DELETE. `key` is the claim with the id.
    pub fn delete_claim(
        &mut self,
        id: &ClaimId,
        key: Option<ClaimKey>,
        ending: Ending,
    ) -> Result<(), ClaimError> {
        let key = key.unwrap_or_else(|| self.use_up_unknown_id(id));
        let Some(outcome) = self.claims.get(key).and_then(Claim::outcome) else {
            self.end_claim(key, ending);
            return Ok(());
        };
        if outcome.reason == Some(ClaimReason::DeletedBeforeClaimed) {
            return Err(ClaimError::NotFound(id.clone()));
        }
        match self.claims.delete_ended(key) {
            true => Ok(()),
            false => Err(self.ended_error(self.claims.get(key).expect("it was just found"))),
        }
    }

    /// A DELETE of an unknown id uses the id up, because it may have overtaken its PUT. It is an error all the same,
    /// unless the claim was refused before. Otherwise nobody would notice a mistyped id, and the lock would stay held.
    fn use_up_unknown_id(&mut self, id: &ClaimId) -> ClaimKey {
        let reason = match self.claims.has_failed_attempt(id) {
            true => ClaimReason::Deleted,
            false => ClaimReason::DeletedBeforeClaimed,
        };
        let (request, trace) = (empty_request(id), TraceContext::default());
        let claim = Claim::new(id.clone(), request, trace, self.now);
        let key = self.claims.insert(claim);
        self.end_claim(key, Ending::UnknownId(reason));
        key
    }

    /// Ends a claim that was never granted, as far as its app knows.
    pub fn cancel_claim(&mut self, key: ClaimKey, reason: ClaimReason) {
        if self.claims.is(key, Claim::is_waiting) {
            self.end_claim(key, Ending::Cancelled(reason));
            if reason == ClaimReason::WaitTimeout {
                self.report_timed_out_self_wait(key);
            }
        }
    }

    /// Cancels a claim for which nobody waits any more.
    pub fn cancel_if_abandoned(&mut self, key: ClaimKey, reason: ClaimReason) {
        if self.claims.is(key, Claim::is_abandoned) {
            self.cancel_claim(key, reason);
        }
    }

    /// Ends a claim that was not granted, as if it had never been requested.
    pub fn refuse_claim(&mut self, key: ClaimKey, error: ClaimError) {
        self.respond_to_claim_callers(key, Err(error));
        self.cancel_claim(key, ClaimReason::Refused);
        self.claims.remove_failed_attempt(key);
    }

    /// The cluster has refused a claim.
    pub fn handle_refusal(&mut self, key: ClaimKey, refusal: Refusal) {
        let Some(claim) = self.claims.get(key) else {
            return;
        };
        if claim.has_ended() {
            return self.claims.remove_failed_attempt(key);
        }
        if let Refusal::Moved { slot, .. } = refusal {
            return self.handle_moved_lock(key, slot);
        }
        let is_temporary = matches!(refusal, Refusal::Held { .. } | Refusal::LockDelay { .. });
        // A caller that is willing to wait has joined a try. So the claim is requested again, this time to be queued.
        let would_wait_now = !claim.placement.may_be_queued() && claim.would_wait();
        if is_temporary && would_wait_now && self.session.has_capacity() {
            self.claims.restart_request(key);
            return self.request_claim(key);
        }
        let reason = ClaimReason::of(&refusal);
        let mut error = self.errors.of_refusal(self.session, refusal);
        if let ClaimError::Held(contention) = &mut error {
            contention.is_own_lock = self.waits_for_itself(key);
        }
        self.respond_to_claim_callers(key, Err(error));
        self.end_claim(key, Ending::Refused(reason));
        self.claims.remove_failed_attempt(key);
    }

    /// The cluster has ended a claim of the session, because an operator has broken the lock or because of a deadlock.
    pub fn handle_ended_by_cluster(&mut self, key: ClaimKey, cause: EndCause, cycle: &[WaitEdge]) {
        if cause != EndCause::Deadlock {
            return self.fail_claim(key, Ending::Removed(ClaimReason::Broken), None);
        }
        let error = ClaimError::Deadlock(self.name_prefix.strip_cycle(cycle.to_vec()));
        self.fail_claim(key, Ending::Removed(ClaimReason::Deadlock), Some(error));
    }

    /// An operator wants the lock of a claim to be freed. The app and the cluster are notified at once.
    pub fn handle_break_request(&mut self, key: ClaimKey) {
        match self.claims.get(key).map(|claim| &claim.phase) {
            Some(ClaimPhase::Held { .. } | ClaimPhase::Withheld { .. }) => {
                self.end_claim(key, Ending::Enforced(EndCause::Broken));
            }
            // The minimum hold time does not matter any more.
            Some(ClaimPhase::Ended(_)) => self.claims.reschedule_release(key, Some(self.now)),
            Some(ClaimPhase::Requested | ClaimPhase::Queued(_)) | None => {}
        }
    }

    /// Every claim ends here. Notifies the cluster if the ending has a cause and the cluster knows the claim.
    fn apply_ending(&mut self, key: ClaimKey, ending: Ending) {
        self.moving_claims.forget_slot(key);
        let waits_here = self
            .claims
            .is(key, |it| it.is_deferred() || it.local_lock().is_some());
        let Some(ended) = self.claims.end(self.now, key, ending) else {
            return;
        };
        match ended.held {
            None => self.record_wait_outcome(key, wait_outcome(ended.terms.reason)),
            Some(Duration::ZERO) => {}
            Some(held) => {
                self.errors.record_hold(held);
                self.remember_hold(key, held);
            }
        }
        let claim = self.claims.get(key).expect("it has just ended");
        match ended.held {
            None => self
                .telemetry
                .record_abandoned_wait(claim, &ended.terms, waits_here),
            Some(held) => {
                let is_session_safe = self.session.safe_deadline(self.now).is_some();
                self.telemetry
                    .record_hold_end(claim, &ended.terms, held, is_session_safe);
            }
        }
        if claim.is_durable() {
            return self.end_cluster_lease(key, ending, ended.terms.cause);
        }
        if let ([lock], Some(_)) = (claim.request.locks.as_slice(), ended.held) {
            self.delegations.record_release(self.now, &lock.name);
        }
        let held = ended.held.unwrap_or_default();
        match (ended.place, ended.terms.cause) {
            (Place::LocalLock(lock), cause) => {
                let has_given_up = match ended.held {
                    Some(_) => cause == Some(EndCause::GrantTooLate),
                    // A timeout is decided here, so it cannot cross a local grant.
                    None => ended.terms.reason != Some(ClaimReason::WaitTimeout),
                };
                if ended.held.is_none() {
                    self.telemetry.record_local_wait_end(claim, ended.waited);
                } else if has_given_up {
                    self.telemetry
                        .record(|| TelemetryEvent::LocalGrantUndelivered);
                }
                if has_given_up {
                    self.delegations.record_give_up(self.now, lock, key);
                }
                let report = cause.map(|cause| EndReport {
                    claim_info: claim.info(),
                    cause,
                    waited: ended.waited,
                    held,
                    ended_at: self.now,
                });
                self.delegations.leave(self.now, lock, key, report);
            }
            (Place::Cluster(seq), _) if claim.is_in_min_hold() => self.send_min_hold(key, seq),
            (Place::Cluster(seq), Some(cause)) => self.send_release(seq, cause, ended.waited, held),
            (Place::Cluster(seq), None) => self.claims.forget_seq(seq),
            (Place::Nowhere, _) => {}
        }
    }
}

fn wait_outcome(reason: Option<ClaimReason>) -> WaitOutcome {
    match reason {
        Some(ClaimReason::WaitTimeout) => WaitOutcome::TimedOut,
        Some(ClaimReason::Deleted | ClaimReason::CallerGone) => WaitOutcome::Left,
        _ => WaitOutcome::Refused,
    }
}
