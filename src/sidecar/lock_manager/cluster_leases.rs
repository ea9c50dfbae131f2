//! Takes, confirms and watches the leases that the cluster keeps. The replies queue, grant, refuse and end claims through
//! `claim_effects.rs`, as the replies and events of the session do.

use std::time::Duration;

use rand::Rng;

use super::cluster_calls::{CallResult, LONG_POLL, RETRY_INTERVAL, get_request};
use super::lock_effects::build_acquire;
use super::node_responses::NOT_UNDERSTOOD;
use super::state::LockManager;
use crate::claims::claim::{Claim, ClaimPhase};
use crate::claims::lease::ClusterLease;
use crate::claims::lifecycle::EndOptions;
use crate::claims::reports::{is_cancelled, reported_end};
use crate::claims::withdrawal::Withdrawal;
use crate::durable::calls::{CallPurpose, LeaseStep};
use crate::ids::ClaimKey;
use crate::service::{ClaimError, ClaimReason, Unavailable};
use sidelock_platform::clock::Instant;
use sidelock_table::claim::EndCause;
use sidelock_table::command::Take;
use sidelock_table::durable::view::{DurableStage, DurableView};
use sidelock_table::duration::millis_u32;
use sidelock_table::id::SessionId;
use sidelock_table::reply::{DurableReply, Refusal};
use sidelock_wire::convert::durable::{DurableRequest, fingerprint};

/// The pause before each long poll for a claim that holds. Most holds are shorter, and so cost the leader no read.
const WATCH_PAUSE: Duration = Duration::from_secs(1);
/// Long polls for claims that hold. Further claims are listed until their last known lease is over, even if they were
/// released through another sidecar.
const WATCHES_MAX: usize = 256;

impl LockManager {
    /// Sends the next request for a live durable claim, unless one is under way.
    pub(super) fn continue_lease(&mut self, now: Instant, key: ClaimKey) {
        let Some((claim, lease)) = self.live_lease(key).filter(|(_, it)| it.call.is_none()) else {
            return;
        };
        if matches!(claim.withdrawal(), Withdrawal::Applied(_)) {
            return;
        }
        if claim.is_deferred() {
            let request = get_request(&claim.id, None, Duration::ZERO);
            return self.call_for_lease(now, key, LeaseStep::Lookup, request);
        }
        if !lease.is_taken {
            return self.take_lease(now, key);
        }
        let step = match claim.is_held() {
            true if self.calls.watch_count() >= WATCHES_MAX => {
                return self.continue_lease_at(now + LONG_POLL, key);
            }
            true => LeaseStep::Watch,
            false => LeaseStep::AwaitGrant,
        };
        let request = get_request(&claim.id, Some(claim.events.revision()), LONG_POLL);
        self.call_for_lease(now, key, step, request);
    }

    /// Starts to watch a claim that holds, after a pause.
    pub(super) fn watch_lease_later(&mut self, now: Instant, key: ClaimKey) {
        if let Some((claim, _)) = self.live_lease(key) {
            let pause = (claim.ttl / 3).clamp(RETRY_INTERVAL, WATCH_PAUSE);
            self.continue_lease_at(now + pause, key);
        }
    }

    /// A durable claim has ended at this sidecar. What its request has made is given back, unless an app knows of the grant.
    pub(super) fn end_cluster_lease(&mut self, now: Instant, key: ClaimKey, how: &EndOptions) {
        let has_left_sidecar = self.may_be_at_cluster(key);
        let Some(claim) = self.claims.get(key) else {
            return;
        };
        let Some(lease) = claim.lease.at_cluster() else {
            return;
        };
        let (id, call) = (claim.id.clone(), lease.call);
        let attempt = lease
            .attempt
            .filter(|_| has_left_sidecar && !lease.was_granted_before);
        if let Some(call) = call {
            self.remove_call(call);
        }
        let Some(attempt) = attempt else {
            return self.give_backs.dismiss(&id);
        };
        let cause = how.cause.unwrap_or(EndCause::Cancelled);
        if cause == EndCause::GrantTooLate {
            // The grant may have been sent to an app that has not read it.
            self.give_backs.register(&id, attempt);
            self.promises.withdraw(&id, Some(attempt));
        }
        // Only the app itself uses up the id of a grant that it has not read.
        match cause == EndCause::GrantTooLate
            && how.id_used_up
            && how.reason == Some(ClaimReason::Deleted)
        {
            true => self.give_backs.start_unused(now, &id),
            false => self.give_backs.start(now, &id, cause),
        }
        self.send_give_backs(now);
    }

    /// Whether the request for a durable claim may have reached the cluster.
    pub(super) fn may_be_at_cluster(&self, key: ClaimKey) -> bool {
        let lease = self.claims.get(key).and_then(|it| it.lease.at_cluster());
        lease.is_some_and(|lease| {
            let was_sent = lease.call.is_none_or(|call| self.call_queue.was_sent(call));
            lease.attempt.is_some() && (lease.is_taken || lease.is_inherited || was_sent)
        })
    }

    pub(super) fn live_lease(&self, key: ClaimKey) -> Option<(&Claim, &ClusterLease)> {
        let claim = self.claims.get(key).filter(|claim| !claim.has_ended())?;
        Some((claim, claim.lease.at_cluster()?))
    }

    pub(super) fn handle_lease_reply(
        &mut self,
        now: Instant,
        key: ClaimKey,
        step: LeaseStep,
        sent: Instant,
        result: CallResult,
    ) {
        self.claims.change_lease(key, |lease| lease.call = None);
        let Some((claim, lease)) = self.live_lease(key) else {
            return;
        };
        let (id, attempt, is_inherited) = (claim.id.clone(), lease.attempt, lease.is_inherited);
        let is_limited_take = step == LeaseStep::Take && claim.request.stated_hold_max.is_some();
        match result {
            _ if step == LeaseStep::Lookup => self.handle_lookup_reply(now, key, &result),
            Ok(DurableReply::Found(report)) if step == LeaseStep::Watch => {
                self.promises.compare(&id, &report);
                self.update_holder(now, key, &report);
                self.watch_lease_later(now, key);
            }
            Ok(DurableReply::Found(report)) if Some(report.attempt) == attempt => {
                let has_begun_lease = step == LeaseStep::Take && !is_inherited;
                self.update_waiter(now, key, report, has_begun_lease.then_some(sent));
            }
            Ok(DurableReply::Renewed(report)) if Some(report.attempt) == attempt => {
                self.update_waiter(now, key, report, Some(sent));
            }
            Ok(DurableReply::Found(report)) if step == LeaseStep::Take => {
                self.inherit_attempt(now, key, report);
            }
            Ok(DurableReply::Refused(refusal)) if step == LeaseStep::Take => {
                self.end_reported(now, key, EndCause::Cancelled, Some(refusal));
            }
            // The table has no room for the value. The grant goes on without it.
            Ok(DurableReply::Refused(_)) if step == LeaseStep::Confirm => {
                self.send_confirmation(now, key);
            }
            Ok(DurableReply::Conflict) => {
                self.forget_attempt(key);
                self.refuse_claim(now, key, &Err(ClaimError::Conflict(id)));
            }
            // The cluster knows neither the session nor the claim any more.
            Ok(_) => {
                let error = self.session_lost_error();
                self.end_lost_claim(now, key, ClaimReason::SessionLost, &error);
            }
            Err(Unavailable::OutcomeUnknown { cause, .. })
                if is_limited_take
                    && *cause
                        == (Unavailable::UnusableReply {
                            why: NOT_UNDERSTOOD,
                        }) =>
            {
                let text = "a durable claim cannot have `max_hold_ms` yet: upgrade the nodes to 0.3.0 or later";
                self.refuse_claim(now, key, &Err(ClaimError::Invalid(text.to_owned())));
            }
            Err(error) => self.handle_lease_failure(now, key, step, error),
        }
    }

    /// Takes over what the cluster reports about a claim that holds.
    pub(super) fn update_holder(&mut self, now: Instant, key: ClaimKey, report: &DurableView) {
        let Some((claim, lease)) = self.live_lease(key).filter(|(it, _)| it.is_held()) else {
            return;
        };
        // Replies can overtake each other.
        let is_newer = report.revision.0 > claim.events.revision();
        match report.stage {
            DurableStage::Ended { cause, .. } if is_newer => {
                self.end_reported(now, key, cause, None)
            }
            DurableStage::Holding { .. } if is_newer || report.number == lease.number => {
                self.claims.apply_report(now, key, report);
            }
            _ => {}
        }
    }

    fn take_lease(&mut self, now: Instant, key: ClaimKey) {
        let Some((claim, lease)) = self.live_lease(key) else {
            return;
        };
        if self.session.is_quorum_lost(now) {
            let error = self.unavailable_error();
            return self.handle_lease_failure(now, key, LeaseStep::Take, error);
        }
        if self.give_backs.is_pending(&claim.id) {
            return self.continue_lease_at(now + RETRY_INTERVAL, key);
        }
        let Some(acquire) = build_acquire(&self.claims, key, &self.name_prefix, claim.would_wait())
        else {
            return;
        };
        let mut take = Take {
            // The node that receives the request knows the session.
            session: SessionId(0),
            attempt: 0,
            fingerprint: 0,
            acquire,
            ttl_ms: millis_u32(claim.request.ttl),
            min_hold_ms: millis_u32(claim.request.min_hold),
            hold_max_ms: claim.request.stated_hold_max.map(millis_u32),
        };
        take.fingerprint = fingerprint(&take);
        let earlier_attempt = lease.attempt;
        take.attempt = earlier_attempt.unwrap_or_else(|| self.attempt_rng.random());
        self.give_backs.register(take.id(), take.attempt);
        self.claims.start_attempt(key, take.attempt);
        self.call_for_lease(
            now,
            key,
            LeaseStep::Take,
            DurableRequest::Take(Box::new(take)),
        );
    }

    /// An earlier request with this id and body has made a claim, which this sidecar does not remember.
    fn inherit_attempt(&mut self, now: Instant, key: ClaimKey, report: DurableView) {
        self.forget_attempt(key);
        if let DurableStage::Ended { cause, refusal } = &report.stage {
            self.end_claim(now, key, reported_end(*cause, refusal.as_ref()));
            return self.respond_claim_ended(now, key);
        }
        self.claims
            .change_lease(key, |lease| lease.is_inherited = true);
        self.claims.start_attempt(key, report.attempt);
        match self.claims.get(key) {
            Some(claim) if report.number.0 == 0 => {
                self.give_backs.register(&claim.id, report.attempt)
            }
            _ => {
                _ = self
                    .claims
                    .change_lease(key, |lease| lease.was_granted_before = true)
            }
        }
        self.update_waiter(now, key, report, None);
    }

    /// Takes over what the cluster reports about a claim that its app does not hold yet. `renewed_after` is set if the
    /// request of this reply has started or renewed the lease.
    fn update_waiter(
        &mut self,
        now: Instant,
        key: ClaimKey,
        report: DurableView,
        renewed_after: Option<Instant>,
    ) {
        if is_cancelled(&report) && self.claims.get(key).is_some_and(Claim::is_withdrawing) {
            return self.finish_withdrawal(now, key);
        }
        let (ahead, blocked_by) = match &report.stage {
            DurableStage::Ended { cause, refusal } => {
                return self.end_reported(now, key, *cause, refusal.clone());
            }
            DurableStage::Holding { .. } => {
                return self.confirm_or_grant(now, key, report, renewed_after);
            }
            DurableStage::AwaitingConsent { .. } if !self.claims.would_wait(key) => {
                let text = "this lock needs the consent of others: send `queue` or `wait_ms`";
                return self.refuse_claim(now, key, &Err(ClaimError::Invalid(text.to_owned())));
            }
            DurableStage::AwaitingConsent { .. } => (0, None),
            DurableStage::Waiting { ahead, blocked_by } => (*ahead, blocked_by.clone()),
        };
        self.claims.apply_report(now, key, &report);
        self.handle_queued(now, key, ahead, blocked_by.map(Box::new));
        self.continue_lease(now, key);
    }

    fn confirm_or_grant(
        &mut self,
        now: Instant,
        key: ClaimKey,
        report: DurableView,
        renewed_after: Option<Instant>,
    ) {
        let (Some((claim, lease)), DurableStage::Holding { tokens, ending, .. }) =
            (self.live_lease(key), &report.stage)
        else {
            return;
        };
        let id = claim.id.clone();
        let lacks_terms = lease.has_unsent_terms && ending.is_none();
        let promised_from = renewed_after.filter(|_| report.number.0 > 0 && !lacks_terms);
        match (promised_from, ending) {
            (None, None) => return self.send_confirmation(now, key),
            // An operator has broken the lock before the grant was confirmed.
            (None, Some(_)) if report.number.0 == 0 => {
                return self.cancel_claim(now, key, ClaimReason::Broken);
            }
            (None, Some(_)) => {}
            (Some(sent), _) => self
                .promises
                .record(&id, report.clone(), sent, self.clock_margin),
        }
        self.give_backs.dismiss(&id);
        self.moving_claims.forget_slot(key);
        self.claims.apply_report(now, key, &report);
        self.grant_claim(now, key, tokens.clone());
        self.watch_lease_later(now, key);
    }

    /// Starts the lease of a grant anew, so that this sidecar knows a safe time. The claim can still be given back afterwards.
    fn send_confirmation(&mut self, now: Instant, key: ClaimKey) {
        let has_terms = |lease: &mut ClusterLease| std::mem::take(&mut lease.has_unsent_terms);
        let has_terms = self.claims.change_lease(key, has_terms) == Some(true);
        let Some(claim) = self.claims.get(key) else {
            return;
        };
        let request = DurableRequest::Renew {
            id: claim.id.clone(),
            ttl_ms: if has_terms { millis_u32(claim.ttl) } else { 0 },
            value: claim.unpublished_value.clone().filter(|_| has_terms),
            is_confirmation: true,
        };
        self.call_for_lease(now, key, LeaseStep::Confirm, request);
    }

    /// The cluster has ended or refused the claim, so nothing is left to give back.
    fn end_reported(
        &mut self,
        now: Instant,
        key: ClaimKey,
        cause: EndCause,
        refusal: Option<Refusal>,
    ) {
        self.forget_attempt(key);
        if let Some(refusal) = refusal {
            return self.handle_refusal(now, key, refusal);
        }
        let how = reported_end(cause, None);
        let error = match how.reason {
            Some(ClaimReason::SessionLost | ClaimReason::ClusterRestored) => {
                Some(self.session_lost_error().into())
            }
            Some(ClaimReason::Deadlock) => Some(ClaimError::Deadlock(Vec::new())),
            _ => None,
        };
        self.end_claim(now, key, how);
        match error {
            Some(error) => self.respond_to_claim_callers(key, &Err(error)),
            None => self.respond_claim_ended(now, key),
        }
    }

    /// A claim that the cluster has queued or granted outlasts an outage. Any other one is refused.
    fn handle_lease_failure(
        &mut self,
        now: Instant,
        key: ClaimKey,
        step: LeaseStep,
        error: Unavailable,
    ) {
        let Some((claim, lease)) = self.live_lease(key) else {
            return;
        };
        match claim.phase {
            ClaimPhase::Requested => {
                let is_first = step == LeaseStep::Take && !lease.is_inherited;
                let error = if is_first && !error.may_have_effect() {
                    self.forget_attempt(key);
                    error
                } else {
                    error.with_unknown_outcome(Some(claim.id.clone()))
                };
                self.refuse_claim(now, key, &Err(error.into()));
            }
            ClaimPhase::Held { .. } => self.continue_lease_at(now + WATCH_PAUSE, key),
            _ => {
                if step == LeaseStep::Confirm {
                    self.claims.mark_terms_unsent(key);
                }
                self.continue_lease_at(now + RETRY_INTERVAL, key);
            }
        }
    }

    /// The attempt has left nothing at the cluster. If the claim is requested again, that is a new attempt.
    pub(super) fn forget_attempt(&mut self, key: ClaimKey) {
        if let Some(claim) = self.claims.get(key) {
            self.give_backs.dismiss(&claim.id);
        }
        self.claims.change_lease(key, |lease| {
            (lease.attempt, lease.is_taken, lease.is_inherited) = (None, false, false);
        });
    }

    fn call_for_lease(
        &mut self,
        now: Instant,
        key: ClaimKey,
        step: LeaseStep,
        request: DurableRequest,
    ) {
        let caller = self.responses.new_caller();
        self.claims.change_lease(key, |lease| {
            (lease.call, lease.call_at) = (Some(caller), None)
        });
        self.call_cluster(now, caller, request, CallPurpose::Lease(key, step));
    }

    fn continue_lease_at(&mut self, at: Instant, key: ClaimKey) {
        self.claims
            .change_lease(key, |lease| lease.call_at = Some(at));
    }
}
