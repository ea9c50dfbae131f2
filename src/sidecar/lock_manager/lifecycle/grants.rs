//! Queues, grants and renews claims.

use std::sync::Arc;
use std::time::Duration;

use crate::claims::claim::{Claim, ClaimPhase, QueueReport};
use crate::claims::long_queues::WaitOutcome;
use crate::claims::parts::callers::Callers;
use crate::ids::{CallerId, ClaimKey};
use crate::lock_manager::responses::{CallerResponse, ClaimResult};
use crate::lock_manager::step::Step;
use crate::service::{ClaimAnswer, ClaimError, ClaimReason, ClaimState};
use crate::session::operation_queue::OperationPurpose;
use crate::telemetry_event::TelemetryEvent;
use sidelock_config::limits::TTL_MS_MAX;
use sidelock_table::command::Operation;
use sidelock_table::id::Token;

impl Step<'_> {
    /// A claim has to wait.
    pub fn handle_queued(&mut self, key: ClaimKey, report: QueueReport) {
        let is_new_in_cluster = |it: &&Claim| it.is_requested() && it.local_lock().is_none();
        if let Some(claim) = self.claims.get(key).filter(is_new_in_cluster) {
            self.long_queues
                .record_queued(self.now, key, &claim.request, &report);
        }
        self.enter_queued_phase(key, report);
    }

    pub fn enter_queued_phase(&mut self, key: ClaimKey, report: QueueReport) {
        let claims_ahead = report.claims_ahead;
        let is_first = self.claims.is(key, |it| it.queue_entry.is_none());
        let joint = self.claims.get(key).filter(|it| it.request.locks.len() > 1);
        let held = joint.and_then(|it| self.blockers.holder(key, &it.request.locks));
        let counted = held.map_or(0, |(index, _)| index);
        if !self.claims.queue(self.now, key, report, counted) {
            return;
        }
        self.claims
            .plan_withdrawal(key, claims_ahead, self.session.average_delay());
        let Some(claim) = self.claims.get(key) else {
            return;
        };
        self.blockers.add_waiter(key, &claim.request.locks);
        if is_first && !claim.request.is_candidate() {
            let lock = &claim.request.locks[counted].name;
            self.telemetry
                .record(|| TelemetryEvent::ClaimQueued(lock.clone()));
        }
        self.respond_with_queued(key);
        self.cancel_if_abandoned(key, ClaimReason::CallerGone);
    }

    /// Responds to the callers that do not wait for the grant.
    pub fn respond_with_queued(&mut self, key: ClaimKey) {
        if let Some(claim) = self.claims.get(key).filter(|it| it.callers.has_queueing()) {
            let view = self.claim_view(claim);
            for caller in self.claims.change_callers(key, Callers::take_queueing) {
                let response = CallerResponse::Claim(Ok(ClaimAnswer::Queued(view.clone())));
                self.responses.respond(caller, response);
            }
        }
    }

    /// The cluster has granted a claim. The app is not notified while the session is past its safe deadline.
    pub fn handle_grant(&mut self, key: ClaimKey, tokens: Vec<Token>) {
        match self.claims.get(key).map(|claim| &claim.phase) {
            Some(ClaimPhase::Requested | ClaimPhase::Queued(_)) => {}
            // The claim was cancelled in the meantime, and its release is on its way.
            Some(ClaimPhase::Withheld { .. } | ClaimPhase::Held { .. } | ClaimPhase::Ended(_))
            | None => return,
        }
        self.moving_claims.forget_slot(key);
        if self.session.safe_deadline(self.now).is_some() {
            self.grant_claim(key, tokens);
        } else {
            self.claims.withhold(key, tokens);
        }
    }

    /// Grants a claim and notifies its callers.
    pub fn grant_claim(&mut self, key: ClaimKey, mut tokens: Vec<Token>) {
        tokens.shrink_to_fit();
        let token = tokens.first().copied();
        let value = self.claims.grant(self.now, key, tokens);
        self.record_wait_outcome(key, WaitOutcome::Granted);
        let Some(claim) = self.claims.get(key) else {
            return;
        };
        self.telemetry.record_grant(claim, token);
        let mut view = self.claim_view(claim);
        let lease = claim.lease.at_cluster();
        view.replayed = lease.is_some_and(|it| it.was_granted_before);
        let granted = match view.replayed {
            true => ClaimAnswer::AlreadyGranted(view),
            false => ClaimAnswer::Granted(view),
        };
        self.respond_to_claim_callers(key, Ok(granted));
        if let Some(value) = value {
            self.hand_over_claim(key);
            self.publish_value(key, value, OperationPurpose::Notify);
        }
    }

    /// Renews a claim of the session. Returns a caller if the response must wait until the value is published.
    pub fn renew_in_session(
        &mut self,
        key: ClaimKey,
        ttl: Option<Duration>,
        value: Option<Arc<str>>,
    ) -> Result<Option<CallerId>, ClaimError> {
        let view = self.claim_view(self.claims.get(key).expect("the caller has found it"));
        if !matches!(view.state, ClaimState::Granted | ClaimState::Queued) {
            return Err(view.into_error());
        }
        if ttl > Some(Duration::from_millis(TTL_MS_MAX)) {
            let text =
                format!("`ttl_ms` must be at most {TTL_MS_MAX}, unless the claim is durable");
            return Err(ClaimError::Invalid(text));
        }
        if let Err(error) = self.check_value_memory(key, value.as_deref()) {
            self.claims.renew(self.now, key, ttl, None);
            return Err(error);
        }
        if value.is_some() && view.state == ClaimState::Granted {
            self.hand_over_claim(key);
        }
        let Some(value) = self.claims.renew(self.now, key, ttl, value) else {
            return Ok(None);
        };
        if self.session.is_quorum_lost(self.now) {
            return Err(self.errors.outage(self.session).into());
        }
        let caller = self.responses.new_caller();
        self.publish_value(key, value, OperationPurpose::PublishValue(key, caller));
        Ok(Some(caller))
    }

    /// A claim that waits keeps the value of a renewal until its grant.
    pub fn check_value_memory(
        &mut self,
        key: ClaimKey,
        value: Option<&str>,
    ) -> Result<(), ClaimError> {
        match value.is_some() && self.claims.is(key, Claim::is_waiting) {
            true => self.check_memory(self.claims.bytes_for_value(value)),
            false => Ok(()),
        }
    }

    /// Everybody can read a value, so the cluster must know the claim by name: see [`Self::hand_over_claim`].
    fn publish_value(&mut self, key: ClaimKey, value: Arc<str>, purpose: OperationPurpose) {
        if let Some(claim) = self.claims.get(key).and_then(Claim::seq) {
            let operation = Operation::SetValue { claim, value };
            self.send(operation, purpose);
        }
    }

    /// Sends the result to all callers that wait for the response to a claim request.
    pub fn respond_to_claim_callers(&mut self, key: ClaimKey, result: ClaimResult) {
        if let Err(error) = &result
            && let Some(claim) = self.claims.get(key)
        {
            self.telemetry.record_refusal(claim, error);
        }
        let callers = self.claims.take_callers(key);
        for (result, caller) in std::iter::repeat_n(result, callers.len()).zip(callers) {
            self.responses
                .respond(caller, CallerResponse::Claim(result));
        }
    }
}
