//! Takes, confirms and watches the leases that the cluster keeps. The replies queue, grant, refuse and end claims through
//! `lifecycle/`, as the replies and events of the session do.

use std::time::Duration;

use super::dispatch::RETRY_INTERVAL;
use crate::claims::claim::{Claim, ClaimPhase, QueueReport};
use crate::claims::endings::{Ending, state_after};
use crate::claims::parts::lease::ClusterLease;
use crate::claims::parts::withdrawal::Withdrawal;
use crate::claims::reports::is_cancelled;
use crate::durable::calls::{CallPurpose, CallResult, LONG_POLL, LeaseStep, get_request};
use crate::ids::ClaimKey;
use crate::lock_manager::step::Step;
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

impl Step<'_> {
    /// Sends the next request for a live durable claim, unless one is under way.
    pub fn continue_lease(&mut self, key: ClaimKey) {
        let Some((claim, lease)) = self.claims.live_lease(key) else {
            return;
        };
        if lease.call.is_some() || matches!(claim.withdrawal(), Withdrawal::Applied(_)) {
            return;
        }
        if claim.is_deferred() {
            let request = get_request(&claim.id, None, Duration::ZERO);
            return self.call_for_lease(key, LeaseStep::Lookup, request);
        }
        if !lease.is_taken {
            return self.take_lease(key);
        }
        let step = match claim.is_held() {
            true if self.calls.watch_count() >= WATCHES_MAX => {
                return self.continue_lease_at(self.now + LONG_POLL, key);
            }
            true => LeaseStep::Watch,
            false => LeaseStep::AwaitGrant,
        };
        let request = get_request(&claim.id, Some(claim.events.revision()), LONG_POLL);
        self.call_for_lease(key, step, request);
    }

    fn take_lease(&mut self, key: ClaimKey) {
        let Some((claim, lease)) = self.claims.live_lease(key) else {
            return;
        };
        if self.session.is_quorum_lost(self.now) {
            let error = self.errors.outage(self.session);
            return self.handle_lease_failure(key, LeaseStep::Take, error);
        }
        if self.give_backs.is_pending(&claim.id) {
            return self.continue_lease_at(self.now + RETRY_INTERVAL, key);
        }
        let Some(acquire) = claim.to_acquire(self.name_prefix, claim.would_wait()) else {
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
        take.attempt = lease
            .attempt
            .unwrap_or_else(|| self.give_backs.new_attempt());
        self.give_backs.register(take.id(), take.attempt);
        self.claims.start_attempt(key, take.attempt);
        let request = DurableRequest::Take(Box::new(take));
        self.call_for_lease(key, LeaseStep::Take, request);
    }

    pub fn handle_lease_reply(
        &mut self,
        key: ClaimKey,
        step: LeaseStep,
        sent: Instant,
        result: CallResult,
    ) {
        self.claims.change_lease(key, |lease| lease.call = None);
        let Some((claim, lease)) = self.claims.live_lease(key) else {
            return;
        };
        let (id, attempt, is_inherited) = (claim.id.clone(), lease.attempt, lease.is_inherited);
        match result {
            _ if step == LeaseStep::Lookup => self.handle_lookup_reply(key, &result),
            Ok(DurableReply::Found(report)) if step == LeaseStep::Watch => {
                self.promises.compare(&id, &report);
                self.update_holder(key, &report);
                self.watch_lease_later(key);
            }
            Ok(DurableReply::Found(report)) if Some(report.attempt) == attempt => {
                let has_begun_lease = step == LeaseStep::Take && !is_inherited;
                self.update_waiter(key, report, has_begun_lease.then_some(sent));
            }
            Ok(DurableReply::Renewed(report)) if Some(report.attempt) == attempt => {
                self.update_waiter(key, report, Some(sent));
            }
            Ok(DurableReply::Found(report)) if step == LeaseStep::Take => {
                self.inherit_attempt(key, report);
            }
            Ok(DurableReply::Refused(refusal)) if step == LeaseStep::Take => {
                self.end_reported(key, EndCause::Cancelled, Some(refusal));
            }
            // The table has no room for the value. The grant goes on without it.
            Ok(DurableReply::Refused(_)) if step == LeaseStep::Confirm => {
                self.send_confirmation(key);
            }
            Ok(DurableReply::Conflict) => {
                self.forget_attempt(key);
                self.refuse_claim(key, ClaimError::Conflict(id));
            }
            Ok(_) => self.end_unknown_lease(key),
            // A sidecar may always ask for a claim that it took. So this one has ended, and somebody else has its id.
            Err(Unavailable::Forbidden(_))
                if matches!(step, LeaseStep::AwaitGrant | LeaseStep::Confirm) =>
            {
                self.end_unknown_lease(key);
            }
            Err(error) => self.handle_lease_failure(key, step, error),
        }
    }

    /// An earlier request with this id and body has made a claim, which this sidecar does not remember.
    fn inherit_attempt(&mut self, key: ClaimKey, report: DurableView) {
        self.forget_attempt(key);
        if let DurableStage::Ended { cause, refusal, .. } = &report.stage {
            return self.end_claim(key, Ending::reported(*cause, refusal.as_ref()));
        }
        let was_granted = report.grant_stage().is_confirmed();
        self.claims.change_lease(key, |lease| {
            lease.is_inherited = true;
            lease.was_granted_before |= was_granted;
        });
        self.claims.start_attempt(key, report.attempt);
        if let Some(claim) = self.claims.get(key).filter(|_| !was_granted) {
            self.give_backs.register(&claim.id, report.attempt);
        }
        self.update_waiter(key, report, None);
    }

    /// Takes over what the cluster reports about a claim that its app does not hold yet. `sent` is set if the
    /// request of this reply has started or renewed the lease.
    fn update_waiter(&mut self, key: ClaimKey, report: DurableView, sent: Option<Instant>) {
        if is_cancelled(&report) && self.claims.is(key, Claim::is_withdrawing) {
            return self.finish_withdrawal(key);
        }
        let (ahead, blocked_by) = match &report.stage {
            DurableStage::Ended { cause, refusal, .. } => {
                return self.end_reported(key, *cause, refusal.clone());
            }
            DurableStage::Holding { .. } => return self.confirm_or_grant(key, report, sent),
            DurableStage::AwaitingConsent { .. } if !self.claims.would_wait(key) => {
                let text = "this lock needs the consent of others: send `queue` or `wait_ms`";
                return self.refuse_claim(key, ClaimError::Invalid(text.to_owned()));
            }
            DurableStage::AwaitingConsent { .. } => (0, None),
            DurableStage::Waiting { ahead, blocked_by } => (*ahead, blocked_by.clone()),
        };
        self.claims.apply_report(self.now, key, &report);
        self.handle_queued(key, QueueReport::new(ahead, blocked_by.map(Box::new)));
        self.continue_lease(key);
    }

    fn confirm_or_grant(&mut self, key: ClaimKey, report: DurableView, sent: Option<Instant>) {
        let (Some((claim, lease)), DurableStage::Holding { tokens, ending, .. }) =
            (self.claims.live_lease(key), &report.stage)
        else {
            return;
        };
        let id = claim.id.clone();
        let lacks_terms = lease.has_unsent_terms && ending.is_none();
        let is_confirmed = report.grant_stage().is_confirmed();
        let promised_from = sent.filter(|_| is_confirmed && !lacks_terms);
        match (promised_from, ending) {
            (None, None) => return self.send_confirmation(key),
            // An operator has broken the lock before the grant was confirmed.
            (None, Some(_)) if !is_confirmed => return self.cancel_claim(key, ClaimReason::Broken),
            (None, Some(_)) => {}
            (Some(sent), _) => self.promises.record(self.now, &id, report.clone(), sent),
        }
        self.give_backs.dismiss(&id);
        self.moving_claims.forget_slot(key);
        self.claims.apply_report(self.now, key, &report);
        self.grant_claim(key, tokens.clone());
        self.watch_lease_later(key);
    }

    /// Starts the lease of a grant anew, so that this sidecar knows a safe time. The claim can still be given back afterwards.
    fn send_confirmation(&mut self, key: ClaimKey) {
        let has_terms = |lease: &mut ClusterLease| {
            lease.confirmed_attempt = lease.attempt;
            std::mem::take(&mut lease.has_unsent_terms)
        };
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
        self.call_for_lease(key, LeaseStep::Confirm, request);
    }

    /// Takes over what the cluster reports about a claim that holds.
    pub fn update_holder(&mut self, key: ClaimKey, report: &DurableView) {
        let Some((claim, lease)) = self.claims.live_lease(key).filter(|(it, _)| it.is_held())
        else {
            return;
        };
        // Replies can overtake each other.
        let is_newer = report.revision.0 > claim.events.revision();
        match report.stage {
            DurableStage::Ended { cause, .. } if is_newer => self.end_reported(key, cause, None),
            DurableStage::Holding { .. } if is_newer || report.number == lease.number => {
                self.claims.apply_report(self.now, key, report);
            }
            _ => {}
        }
    }

    /// Starts to watch a claim that holds, after a pause.
    pub fn watch_lease_later(&mut self, key: ClaimKey) {
        if let Some((claim, _)) = self.claims.live_lease(key) {
            let pause = (claim.ttl / 3).clamp(RETRY_INTERVAL, WATCH_PAUSE);
            self.continue_lease_at(self.now + pause, key);
        }
    }

    /// A claim that the cluster has queued or granted outlasts an outage. Any other one is refused.
    fn handle_lease_failure(&mut self, key: ClaimKey, step: LeaseStep, error: Unavailable) {
        let Some((claim, lease)) = self.claims.live_lease(key) else {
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
                self.refuse_claim(key, error.into());
            }
            ClaimPhase::Held { .. } => self.continue_lease_at(self.now + WATCH_PAUSE, key),
            _ => {
                if step == LeaseStep::Confirm {
                    self.claims.mark_terms_unsent(key);
                }
                self.continue_lease_at(self.now + RETRY_INTERVAL, key);
            }
        }
    }

    /// The cluster has ended or refused the claim, so nothing is left to give back.
    fn end_reported(&mut self, key: ClaimKey, cause: EndCause, refusal: Option<Refusal>) {
        self.forget_attempt(key);
        if let Some(refusal) = refusal {
            return self.handle_refusal(key, refusal);
        }
        let error = match state_after(cause).1 {
            Some(ClaimReason::SessionLost | ClaimReason::ClusterRestored) => {
                Some(self.errors.session_lost().into())
            }
            Some(ClaimReason::Deadlock) => Some(ClaimError::Deadlock(Vec::new())),
            _ => None,
        };
        self.fail_claim(key, Ending::Reported(cause), error);
    }

    /// The cluster knows neither the session nor the claim any more.
    pub fn end_unknown_lease(&mut self, key: ClaimKey) {
        let error = self.errors.session_lost().into();
        self.fail_claim(key, Ending::Lost(ClaimReason::SessionLost), Some(error));
    }

    /// A durable claim has ended at this sidecar. What its request has made is given back, unless an app knows of the grant.
    pub fn end_cluster_lease(&mut self, key: ClaimKey, ending: Ending, cause: Option<EndCause>) {
        let has_left_sidecar = self.may_be_at_cluster(key);
        self.remove_lease_call(key);
        let Claim { id, lease, .. } = self.claims.get(key).expect("it has just ended");
        let own = lease.at_cluster().filter(|it| !it.was_granted_before);
        let Some(attempt) = own.and_then(|it| it.attempt).filter(|_| has_left_sidecar) else {
            return self.give_backs.dismiss(id);
        };
        let cause = cause.unwrap_or(EndCause::Cancelled);
        // The grant may have been sent to an app that has not read it.
        let may_be_granted = cause == EndCause::GrantTooLate;
        if may_be_granted {
            self.give_backs.register(id, attempt);
            self.promises.withdraw(id, Some(attempt));
        }
        // Only the app itself uses up the id of such a grant.
        let is_unused = may_be_granted && matches!(ending, Ending::Deleted | Ending::GivenBack);
        self.give_backs.start(self.now, id, cause, is_unused);
        self.send_give_backs();
    }

    /// Whether the request for a durable claim may have reached the cluster.
    pub fn may_be_at_cluster(&self, key: ClaimKey) -> bool {
        let lease = self.claims.get(key).and_then(|it| it.lease.at_cluster());
        lease.is_some_and(|lease| {
            let was_sent = lease.call.is_none_or(|call| self.calls.was_sent(call));
            lease.attempt.is_some() && (lease.is_taken || lease.is_inherited || was_sent)
        })
    }

    /// The attempt has left nothing at the cluster. If the claim is requested again, that is a new attempt.
    pub fn forget_attempt(&mut self, key: ClaimKey) {
        if let Some(claim) = self.claims.get(key) {
            self.give_backs.dismiss(&claim.id);
        }
        self.claims.change_lease(key, |lease| {
            (lease.attempt, lease.is_taken, lease.is_inherited) = (None, false, false);
        });
    }

    fn call_for_lease(&mut self, key: ClaimKey, step: LeaseStep, request: DurableRequest) {
        let caller = self.responses.new_caller();
        self.claims.change_lease(key, |lease| {
            (lease.call, lease.call_at) = (Some(caller), None)
        });
        self.call_cluster(caller, request, CallPurpose::Lease(key, step));
    }

    pub fn remove_lease_call(&mut self, key: ClaimKey) {
        if let Some(Some(call)) = self.claims.change_lease(key, |lease| lease.call.take()) {
            self.remove_call(call);
        }
    }

    fn continue_lease_at(&mut self, at: Instant, key: ClaimKey) {
        self.claims
            .change_lease(key, |lease| lease.call_at = Some(at));
    }
}
