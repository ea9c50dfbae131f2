//! Grants, queues, refuses and ends claims. Callers get their responses here.

use std::sync::Arc;
use std::time::Duration;

use super::responses::{CallerResponse, ClaimResult};
use super::state::LockManager;
use crate::claims::claim::{Claim, ClaimPhase, Placement};
use crate::claims::lifecycle::EndOptions;
use crate::claims::long_queues::{QueueReport, WaitOutcome};
use crate::delegations::local_lock::EndReport;
use crate::ids::ClaimKey;
use crate::service::{ClaimAnswer, ClaimError, ClaimReason, ClaimState, LeaveNotice};
use crate::session::operation_queue::OperationPurpose;
use crate::telemetry_event::TelemetryEvent;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::claim::{ClaimSummary, EndCause, WaitEdge};
use sidelock_table::command::{Operation, Release};
use sidelock_table::duration::millis;
use sidelock_table::id::{Seq, Token};
use sidelock_table::reply::Refusal;

impl LockManager {
    /// The cluster has granted a claim. The app is not notified while the session is past its safe deadline.
    pub(super) fn handle_grant(&mut self, now: Instant, key: ClaimKey, tokens: Vec<Token>) {
        match self.claims.get(key).map(|claim| &claim.phase) {
            Some(ClaimPhase::Requested | ClaimPhase::Queued { .. }) => {}
            // The claim was cancelled in the meantime, and its release is on its way.
            Some(ClaimPhase::Withheld { .. } | ClaimPhase::Held { .. } | ClaimPhase::Ended(_))
            | None => return,
        }
        self.moving_claims.forget_slot(key);
        if self.session.safe_deadline(now).is_some() {
            self.grant_claim(now, key, tokens);
        } else {
            self.claims.withhold(key, tokens);
        }
    }

    /// Grants a claim and notifies its callers.
    pub(super) fn grant_claim(&mut self, now: Instant, key: ClaimKey, tokens: Vec<Token>) {
        let token = tokens.first().copied();
        let value = self.claims.grant(now, key, tokens);
        self.record_wait_outcome(now, key, WaitOutcome::Granted);
        let Some(claim) = self.claims.get(key) else {
            return;
        };
        self.telemetry.record_grant(claim, token);
        let mut view = self.claim_view(now, claim);
        view.replayed = claim
            .lease
            .at_cluster()
            .is_some_and(|it| it.was_granted_before);
        let granted = match view.replayed {
            true => ClaimAnswer::AlreadyGranted(view),
            false => ClaimAnswer::Granted(view),
        };
        self.respond_to_claim_callers(key, &Ok(granted));
        if let Some(value) = value {
            self.publish_initial_value(now, key, value);
        }
    }

    /// Publishes a value that was set while the claim waited. Everybody can read values, so the cluster must know the
    /// claim by name.
    fn publish_initial_value(&mut self, now: Instant, key: ClaimKey, value: Arc<str>) {
        if let Some(lock) = self.claims.get(key).and_then(Claim::local_lock) {
            self.hand_over_lock(now, lock);
        }
        if let Some(claim) = self.claims.get(key).and_then(Claim::seq) {
            let operation = Operation::SetValue { claim, value };
            self.session
                .push(now, operation, OperationPurpose::PublishInitialValue);
        }
    }

    /// A claim has to wait.
    pub(super) fn handle_queued(
        &mut self,
        now: Instant,
        key: ClaimKey,
        claims_ahead: u32,
        blocked_by: Option<Box<ClaimSummary>>,
    ) {
        let report = QueueReport {
            claims_ahead,
            blocked_by,
        };
        let is_new_in_cluster =
            |it: &&Claim| matches!(it.phase, ClaimPhase::Requested) && it.local_lock().is_none();
        if let Some(claim) = self.claims.get(key).filter(is_new_in_cluster) {
            self.long_queues
                .record_queued(now, key, &claim.request, &report);
        }
        self.enter_queued_phase(now, key, report);
    }

    pub(super) fn enter_queued_phase(&mut self, now: Instant, key: ClaimKey, report: QueueReport) {
        let claims_ahead = report.claims_ahead;
        let is_first = self
            .claims
            .get(key)
            .is_some_and(|it| it.queue_entry.is_none());
        if !self.claims.queue(now, key, claims_ahead, report.blocked_by) {
            return;
        }
        self.plan_withdrawal(key, claims_ahead);
        let Some(claim) = self.claims.get(key) else {
            return;
        };
        if is_first {
            let lock = &claim.request.locks[0].name;
            self.telemetry
                .record(|| TelemetryEvent::ClaimQueued(lock.clone()));
        }
        if claim.callers.iter().any(|it| it.wants_queued_response) {
            let view = self.claim_view(now, claim);
            for caller in self.claims.take_queueing_callers(key) {
                let answer = Ok(ClaimAnswer::Queued(view.clone()));
                self.responses
                    .respond(caller, CallerResponse::Claim(answer));
            }
        }
        self.cancel_if_abandoned(now, key, ClaimReason::CallerGone);
    }

    /// The cluster has refused a claim.
    pub(super) fn handle_refusal(&mut self, now: Instant, key: ClaimKey, refusal: Refusal) {
        let Some(claim) = self.claims.get(key) else {
            return;
        };
        if claim.has_ended() {
            return self.claims.remove_failed_attempt(key);
        }
        if let Refusal::Moved { slot, .. } = refusal {
            return self.handle_moved_lock(now, key, slot);
        }
        let is_temporary = matches!(refusal, Refusal::Held { .. } | Refusal::LockDelay { .. });
        // A caller that is willing to wait has joined a try. So the claim is requested again, this time to be queued.
        let would_wait_now = !claim.requested_queueing && claim.would_wait();
        if is_temporary && would_wait_now && self.session.has_capacity() {
            self.claims.restart_request(key);
            return self.request_claim(now, key);
        }
        let reason = ClaimReason::of(&refusal);
        let mut error = self.refusal_error(refusal);
        if let ClaimError::Held(contention) = &mut error {
            contention.is_own_lock = self.waits_for_itself(key);
        }
        self.respond_to_claim_callers(key, &Err(error));
        let how = EndOptions {
            state: ClaimState::Cancelled,
            reason: Some(reason),
            cause: None,
            id_used_up: false,
            release_at: None,
        };
        self.end_claim(now, key, how);
        self.claims.remove_failed_attempt(key);
    }

    /// The cluster has ended a claim, because an operator has broken the lock or because of a deadlock.
    pub(super) fn handle_ended_by_cluster(
        &mut self,
        now: Instant,
        key: ClaimKey,
        cause: EndCause,
        cycle: Vec<WaitEdge>,
    ) {
        let Some(claim) = self.claims.get(key) else {
            return;
        };
        if claim.has_ended() {
            // The claim was released here and only waited for its minimum hold time. Nothing is left to release.
            return self.claims.reschedule_release(key, None);
        }
        let is_held = claim.is_held();
        let is_deadlock = cause == EndCause::Deadlock;
        let how = EndOptions {
            state: match is_held {
                true => ClaimState::Revoked,
                false => ClaimState::Cancelled,
            },
            reason: Some(match is_deadlock {
                true => ClaimReason::Deadlock,
                false => ClaimReason::Broken,
            }),
            cause: None,
            id_used_up: is_held,
            release_at: None,
        };
        self.end_claim(now, key, how);
        if is_deadlock {
            let error = ClaimError::Deadlock(self.name_prefix.strip_cycle(cycle));
            return self.respond_to_claim_callers(key, &Err(error));
        }
        self.respond_claim_ended(now, key);
    }

    /// The lock of a claim was closed. The claim goes on, but the app should leave.
    pub(super) fn handle_leave_request(&mut self, key: ClaimKey, notice: LeaveNotice) {
        if self.claims.get(key).is_some_and(Claim::is_held) {
            self.claims.record_leave_notice(key, notice);
        }
    }

    /// An operator wants the lock of a claim to be freed. The app and the cluster are notified at once.
    pub(super) fn handle_break_request(&mut self, now: Instant, key: ClaimKey) {
        let Some(claim) = self.claims.get(key) else {
            return;
        };
        let is_held = match &claim.phase {
            ClaimPhase::Held { .. } => true,
            ClaimPhase::Withheld { .. } => false,
            ClaimPhase::Requested | ClaimPhase::Queued { .. } => return,
            // The minimum hold time does not matter any more.
            ClaimPhase::Ended(_) => return self.claims.reschedule_release(key, Some(now)),
        };
        let how = EndOptions {
            state: ClaimState::Revoked,
            reason: Some(ClaimReason::Broken),
            cause: Some(EndCause::Broken),
            id_used_up: is_held,
            release_at: None,
        };
        self.end_claim(now, key, how);
        self.respond_claim_ended(now, key);
    }

    /// Ends a claim that was never granted, as far as its app knows.
    pub(super) fn cancel_claim(&mut self, now: Instant, key: ClaimKey, reason: ClaimReason) {
        let cause = match self.claims.get(key).map(|claim| &claim.phase) {
            // The cluster may have granted the claim in the meantime.
            Some(ClaimPhase::Requested | ClaimPhase::Withheld { .. }) => EndCause::GrantTooLate,
            Some(ClaimPhase::Queued { .. }) => EndCause::Cancelled,
            Some(ClaimPhase::Held { .. } | ClaimPhase::Ended(_)) | None => return,
        };
        let how = EndOptions {
            state: ClaimState::Cancelled,
            reason: Some(reason),
            cause: Some(cause),
            id_used_up: false,
            release_at: None,
        };
        self.end_claim(now, key, how);
        self.respond_claim_ended(now, key);
        if reason == ClaimReason::WaitTimeout {
            self.report_timed_out_self_wait(now, key);
        }
    }

    /// Cancels a claim for which nobody waits any more.
    pub(super) fn cancel_if_abandoned(&mut self, now: Instant, key: ClaimKey, reason: ClaimReason) {
        if self.claims.get(key).is_some_and(Claim::is_abandoned) {
            self.cancel_claim(now, key, reason);
        }
    }

    /// Ends a claim, and notifies the cluster if `how` has a cause and the cluster knows the claim.
    pub(super) fn end_claim(&mut self, now: Instant, key: ClaimKey, how: EndOptions) {
        self.moving_claims.forget_slot(key);
        let Some(ended) = self.claims.end(now, key, &how) else {
            return;
        };
        if ended.held.is_none() {
            self.record_wait_outcome(now, key, wait_outcome(how.reason));
        }
        let Some(claim) = self.claims.get(key) else {
            return;
        };
        self.telemetry.record_end(claim, &how, ended.held);
        let held = ended.held.unwrap_or_default();
        if !held.is_zero() {
            self.retry_estimator.record_hold(held);
        }
        if claim.is_durable() {
            return self.end_cluster_lease(now, key, &how);
        }
        if let ([lock], Some(_)) = (claim.request.locks.as_slice(), ended.held) {
            self.delegations.record_release(now, &lock.name);
        }
        match (ended.placement, how.cause) {
            (Placement::LocalLock(lock), cause) => {
                if ended.held.is_none() {
                    self.telemetry.record_local_wait_end(claim, ended.waited);
                }
                let is_undelivered = ended.held.is_some() && cause == Some(EndCause::GrantTooLate);
                if is_undelivered {
                    self.telemetry
                        .record(|| TelemetryEvent::LocalGrantUndelivered);
                }
                // A timeout is decided here, so it cannot cross a local grant.
                if is_undelivered
                    || (ended.held.is_none() && how.reason != Some(ClaimReason::WaitTimeout))
                {
                    self.delegations.record_give_up(now, lock, key);
                }
                let report = cause.map(|cause| EndReport {
                    claim_info: claim.info(),
                    cause,
                    waited: ended.waited,
                    held,
                    ended_at: now,
                });
                self.delegations.leave(now, lock, key, report);
            }
            (Placement::Cluster(Some(_)), _) if how.release_at.is_some() => {}
            (Placement::Cluster(Some(seq)), Some(cause)) => {
                self.send_release(now, seq, cause, ended.waited, held);
            }
            (Placement::Cluster(Some(seq)), None) => self.claims.forget_seq(seq),
            (Placement::Cluster(None), _) => {}
        }
    }

    /// Reports the end of a claim to the cluster.
    pub(super) fn send_release(
        &mut self,
        now: Instant,
        claim: Seq,
        cause: EndCause,
        waited: Duration,
        held: Duration,
    ) {
        if self.recovery.is_pending() {
            return; // The end is reported when its list is compared with the inherited claims.
        }
        let release = Release {
            claim,
            cause,
            waited_ms: millis(waited),
            held_ms: millis(held),
        };
        self.session.push(
            now,
            Operation::Release(release),
            OperationPurpose::Release(claim),
        );
    }

    /// Ends what the cluster has granted, or may still grant, although nobody needs it any more.
    pub(super) fn abandon_grant(&mut self, now: Instant, claim: Seq) {
        if releases_late_grants() {
            let cause = EndCause::GrantTooLate;
            self.send_release(now, claim, cause, Duration::ZERO, Duration::ZERO);
        }
    }

    /// Sends the result to all callers that wait for the response to a claim request.
    pub(super) fn respond_to_claim_callers(&mut self, key: ClaimKey, result: &ClaimResult) {
        if let Err(error) = result
            && let Some(claim) = self.claims.get(key)
        {
            self.telemetry.record_refusal(claim, error);
        }
        for caller in self.claims.take_callers(key) {
            let response = CallerResponse::Claim(result.clone());
            self.responses.respond(caller, response);
        }
    }

    /// Sends the end of a claim to all callers that wait for it.
    pub(super) fn respond_claim_ended(&mut self, now: Instant, key: ClaimKey) {
        let claim = self.claims.get(key);
        if let Some(claim) = claim.filter(|claim| !claim.callers.is_empty()) {
            let view = self.claim_view(now, claim);
            self.respond_to_claim_callers(key, &Err(ClaimError::Ended(Box::new(view))));
        }
    }

    /// Claims that hold under the session.
    pub(super) fn held_claims(&self) -> Vec<ClaimKey> {
        let held = self
            .claims
            .iter()
            .filter(|(_, claim)| claim.is_held() && !claim.is_durable());
        held.map(|(key, _)| key).collect()
    }
}

fn wait_outcome(reason: Option<ClaimReason>) -> WaitOutcome {
    match reason {
        Some(ClaimReason::WaitTimeout) => WaitOutcome::TimedOut,
        Some(ClaimReason::Deleted | ClaimReason::CallerGone) => WaitOutcome::Left,
        _ => WaitOutcome::Refused,
    }
}

fn releases_late_grants() -> bool {
    !mutants::is_active(Mutant::LateGrantKept)
}
