//! Reads, renews and releases a durable claim by its id, whichever sidecar has taken it.

use std::sync::Arc;
use std::time::Duration;

use crate::claims::claim::Claim;
use crate::claims::endings::{Ending, state_after};
use crate::claims::reports::{
    is_cancelled, is_unconfirmed, reported_claim, reported_event, shows_terms,
};
use crate::cluster_client::frame::CallRequest;
use crate::durable::calls::{Access, Call, CallPurpose, CallResult, LONG_POLL, get_request};
use crate::ids::{CallerId, ClaimKey};
use crate::lock_manager::responses::{CallerResponse, Completion, ReleaseResult, ViewResult};
use crate::lock_manager::step::Step;
use crate::service::{
    ClaimAnswer, ClaimError, ClaimEvent, ClaimEventKind, ClaimState, ClaimView, ReleaseAnswer,
};
use sidelock_platform::clock::Instant;
use sidelock_table::GrantStage;
use sidelock_table::claim::EndCause;
use sidelock_table::command::DurableRelease;
use sidelock_table::durable::view::{DurableStage, DurableView};
use sidelock_table::duration::millis_u32;
use sidelock_table::id::ClaimId;
use sidelock_table::reply::{DurableReply, Refusal};
use sidelock_table::team::Team;
use sidelock_wire::convert::durable::DurableRequest;

impl Step<'_> {
    pub fn read_at_cluster<T>(
        &mut self,
        id: &ClaimId,
        wait: Duration,
        access: Access,
    ) -> Completion<T> {
        let after = match access {
            Access::Read { after } | Access::Events { after } => after,
            _ => None,
        };
        // The lock manager follows a claim that waits here, also to another cluster.
        let is_followed = |it: &Claim| it.is_waiting() && Some(it.events.revision()) <= after;
        if let Some(key) = self.claims.key_of(id)
            && self.claims.is(key, is_followed)
        {
            let caller = self.responses.new_caller();
            self.claims.attend(self.now, key);
            self.claims.watch(id, caller);
            return Completion::Pending(caller);
        }
        self.start_access(id, access, get_request(id, after, wait))
    }

    pub fn renew_at_cluster(
        &mut self,
        id: &ClaimId,
        ttl: Option<Duration>,
        value: Option<Arc<str>>,
    ) -> Completion<ViewResult> {
        if let Some(key) = self.claims.key_of(id)
            && let Err(error) = self.check_value_memory(key, value.as_deref())
        {
            return Completion::Ready(Err(error));
        }
        let request = renewal_request(id, ttl, value.clone());
        self.start_access(id, Access::Renew { ttl, value }, request)
    }

    pub fn release_at_cluster(
        &mut self,
        id: &ClaimId,
        is_unused: bool,
    ) -> Completion<ReleaseResult> {
        let key = self.claims.key_of(id);
        if let Some(key) = key.filter(|key| self.claims.is(*key, Claim::is_waiting)) {
            // The answer is that of the cluster, which must use the id up.
            self.end_claim(key, Ending::Deleted);
        }
        // If the outcome stays unknown, others may have the locks.
        self.promises.withdraw(id, None);
        let release = DurableRelease {
            team: Team::default(),
            id: id.clone(),
            attempt: None,
            cause: EndCause::Released,
            is_unused,
            checked_claim: None,
        };
        self.start_access(id, Access::Release(key), DurableRequest::Release(release))
    }

    fn start_access<T>(
        &mut self,
        id: &ClaimId,
        access: Access,
        request: DurableRequest,
    ) -> Completion<T> {
        if let Some(key) = self.claims.key_of(id) {
            self.claims.attend(self.now, key);
        }
        let promise = self.promises.last(id);
        let completes_renewal = access == Access::Read { after: None }
            && promise.is_some_and(|it| it.needs_read(self.now));
        let purpose = CallPurpose::Access(id.clone(), access);
        let call = Call {
            completes_renewal,
            ..Call::new(self.now, CallRequest::Durable(request), purpose)
        };
        let caller = self.responses.new_caller();
        self.start_call(caller, call);
        Completion::Pending(caller)
    }

    /// Updates the promise and this sidecar's own claim from the reply to an app's request.
    pub fn learn_from_reply(&mut self, id: &ClaimId, sent: Instant, result: &CallResult) {
        let Some(report) = report_in(result) else {
            return;
        };
        let is_holding = matches!(report.stage, DurableStage::Holding { .. });
        let is_in_use = report.grant_stage() == GrantStage::InUse;
        if matches!(result, Ok(DurableReply::Renewed(_))) && is_holding && is_in_use {
            self.promises.record(self.now, id, report.clone(), sent);
        }
        self.promises.compare(id, report);
        if let Some(key) = self.claims.key_of(id) {
            self.update_holder(key, report);
        }
    }

    pub fn handle_access_reply(
        &mut self,
        caller: CallerId,
        id: &ClaimId,
        access: Access,
        result: CallResult,
    ) {
        let repeated = || self.renewal_to_repeat(id, &access, report_in(&result)?);
        if let Some(request) = follow_up(id, &access, &result).or_else(repeated) {
            return self.call_cluster(caller, request, CallPurpose::Access(id.clone(), access));
        }
        let key = self.claims.find(self.now, id);
        let view = match &result {
            Ok(DurableReply::Found(report) | DurableReply::Renewed(report)) => {
                self.view_of_report(id, report)
            }
            // The table has no room for the value of a renewal.
            Ok(DurableReply::Refused(refusal)) => {
                Err(self.errors.of_refusal(self.session, refusal.clone()))
            }
            Ok(_unknown) => self
                .view_before_grant(id)
                .ok_or_else(|| ClaimError::NotFound(id.clone())),
            Err(outage) => self
                .view_in_outage(id, &access)
                .ok_or_else(|| outage.clone().into()),
        };
        if let (Ok(view), Access::Renew { .. } | Access::Release(_)) = (&view, &access) {
            self.telemetry.record_use(view);
        }
        // The app may rely on the grant from now on.
        if let Some(key) = key.filter(|_| view.as_ref().is_ok_and(|it| !it.tokens.is_empty())) {
            self.claims.mark_shown(key);
        }
        let response = match access {
            Access::Repeat => CallerResponse::Claim(view.and_then(repeat_answer)),
            Access::Read { after } => match view {
                Ok(view) if result.is_ok() && is_unchanged(&view, after) => {
                    CallerResponse::ClaimChanged
                }
                view => CallerResponse::View(view),
            },
            Access::Events { after } => match view {
                Ok(view) if is_unchanged(&view, after) => CallerResponse::ClaimChanged,
                view => CallerResponse::Events(view.map(|view| events_after(view, &result, after))),
            },
            Access::Renew { ttl, value } => {
                let answer = view.and_then(|view| renewal_answer(view, &result, value.is_some()));
                let waiter = key.filter(|key| self.claims.is(*key, Claim::is_waiting));
                if let Some(key) = waiter.filter(|_| answer.is_ok()) {
                    let report = report_in(&result);
                    self.claims
                        .renew_waiter(self.now, key, (ttl, value), report);
                }
                CallerResponse::Renew(answer)
            }
            Access::Release(key) if matches!(result, Ok(DurableReply::Unknown)) => {
                self.release_unknown_to_cluster(id, key)
            }
            Access::Release(_) => CallerResponse::Release(view.and_then(|view| match view.state {
                _ if result.is_err() => Ok(ReleaseAnswer::Accepted),
                ClaimState::Released | ClaimState::Cancelled => Ok(ReleaseAnswer::Released),
                _ => Err(ClaimError::Ended(Box::new(view))),
            })),
        };
        self.responses.respond(caller, response);
    }

    /// Below table version 5, the cluster drops the terms of a waiter. If their renewal has crossed the grant, it is sent again.
    fn renewal_to_repeat(
        &self,
        id: &ClaimId,
        access: &Access,
        report: &DurableView,
    ) -> Option<DurableRequest> {
        let Access::Renew { ttl, value } = access else {
            return None;
        };
        let has_met_waiter = match report.stage {
            DurableStage::Waiting { .. } | DurableStage::AwaitingConsent { .. } => true,
            // The report shows the end of the renewal's entry.
            DurableStage::Holding { ending: None, .. } => {
                report.grant_stage() == GrantStage::Unconfirmed
            }
            DurableStage::Holding { .. } | DurableStage::Ended { .. } => false,
        };
        let (_, lease) = self.claims.live_lease(self.claims.key_of(id)?)?;
        let has_crossed = has_met_waiter && lease.confirmed_attempt == Some(report.attempt);
        (has_crossed && !shows_terms(report, *ttl, value))
            .then(|| renewal_request(id, *ttl, value.clone()))
    }

    /// The report of the cluster, with what only this sidecar knows.
    fn view_of_report(&mut self, id: &ClaimId, report: &DurableView) -> ViewResult {
        let reported = reported_claim(self.now, id, report, self.name_prefix);
        let mut view = self.claim_view(&reported);
        let own = self.claims.with_id(id).filter(|claim| claim.is_durable());
        let attempt = own.and_then(|claim| claim.lease.at_cluster()?.attempt);
        let is_withdrawn = own.is_some_and(|claim| claim.is_withdrawing()) && is_cancelled(report);
        let own = own.map(|claim| self.claim_view(claim));
        let is_given_back =
            self.give_backs.is_pending(id) && report.grant_stage().can_be_given_back();
        match (own, &report.stage) {
            (Some(own), stage) if own.state == ClaimState::Queued => {
                if attempt != Some(report.attempt) || is_withdrawn || moved_refusal(stage).is_some()
                {
                    return Ok(own);
                }
                if view.state == ClaimState::Queued {
                    view.expires_in = own.expires_in;
                }
            }
            (Some(own), DurableStage::Ended { refusal: None, .. }) if own.state == view.state => {
                (view.reason, view.tokens) = (own.reason, own.tokens);
            }
            (Some(own), stage)
                if own.state == ClaimState::Cancelled
                    && (is_given_back || moved_refusal(stage).is_some()) =>
            {
                return Ok(own);
            }
            (_, stage) => {
                if let Some(refusal) = moved_refusal(stage) {
                    return Err(self.errors.of_refusal(self.session, refusal.clone()));
                }
            }
        }
        Ok(view)
    }

    /// A claim of this sidecar that waits, or has ended without a grant.
    fn view_before_grant(&self, id: &ClaimId) -> Option<ClaimView> {
        let view = self.claim_view(self.claims.with_id(id)?);
        matches!(
            view.state,
            ClaimState::Queued | ClaimState::Cancelled | ClaimState::Lost
        )
        .then_some(view)
    }

    /// The view that answers a request although the cluster does not.
    fn view_in_outage(&self, id: &ClaimId, access: &Access) -> Option<ClaimView> {
        let own = self.view_before_grant(id).filter(|view| view.is_durable);
        match access {
            Access::Repeat | Access::Read { .. } | Access::Events { after: None } => own
                .filter(|view| !self.may_be_superseded(view))
                .or_else(|| {
                    let promise = self
                        .promises
                        .last(id)
                        .filter(|it| it.safe_until > self.now)?;
                    let claim =
                        reported_claim(self.now, id, &promise.claim_at(self.now), self.name_prefix);
                    Some(self.claim_view(&claim))
                }),
            Access::Renew { .. } => own.filter(|view| view.state == ClaimState::Queued),
            Access::Events { .. } => own.filter(|view| view.state.has_ended()),
            Access::Release(_) => {
                own.filter(|view| view.state.has_ended() && self.give_backs.is_pending(id))
            }
        }
    }

    /// Whether the app has learned that this attempt failed, and may since have used the id at another sidecar (rule M7).
    /// An app whose claim was queued learns of its end only by a read.
    fn may_be_superseded(&self, own: &ClaimView) -> bool {
        own.is_id_free
            && !self.give_backs.is_pending(&own.claim_id)
            && !self
                .claims
                .with_id(&own.claim_id)
                .is_some_and(|it| it.queue)
    }

    /// The cluster has no claim with the id. `known` is the claim that this sidecar had when it asked.
    fn release_unknown_to_cluster(
        &mut self,
        id: &ClaimId,
        known: Option<ClaimKey>,
    ) -> CallerResponse {
        if let Some(key) = known.filter(|key| self.claims.live_lease(*key).is_some()) {
            self.end_unknown_lease(key);
        }
        // A claim request may have arrived in the meantime.
        let key = self.claims.key_of(id);
        if key.is_some_and(|key| self.claims.live(key).is_some()) {
            return CallerResponse::ClaimChanged;
        }
        let is_at_cluster = self.claims.with_id(id).and_then(Claim::seq).is_some();
        match self.delete_claim(id, key, Ending::Deleted) {
            // The repeated call waits until the cluster has applied the claim's end.
            Ok(()) if is_at_cluster => CallerResponse::ClaimChanged,
            deleted => CallerResponse::Release(deleted.map(|()| ReleaseAnswer::Released)),
        }
    }
}

fn report_in(result: &CallResult) -> Option<&DurableView> {
    match result {
        Ok(DurableReply::Found(report) | DurableReply::Renewed(report)) => Some(report),
        _ => None,
    }
}

fn renewal_request(id: &ClaimId, ttl: Option<Duration>, value: Option<Arc<str>>) -> DurableRequest {
    DurableRequest::Renew {
        id: id.clone(),
        ttl_ms: ttl.map_or(0, millis_u32),
        value,
        is_confirmation: false,
    }
}

/// The request that must follow before the app gets its answer.
fn follow_up(id: &ClaimId, access: &Access, result: &CallResult) -> Option<DurableRequest> {
    match (access, result) {
        // A grant is an event once it is confirmed.
        (Access::Events { after: Some(_) }, Ok(DurableReply::Found(report)))
            if is_unconfirmed(report) =>
        {
            Some(get_request(id, Some(report.revision.0), LONG_POLL))
        }
        // The app's renewal has only confirmed the grant, and the app will rely on it.
        (Access::Renew { .. }, Ok(DurableReply::Renewed(report)))
            if report.grant_stage().can_be_given_back() =>
        {
            Some(renewal_request(id, None, None))
        }
        _ => None,
    }
}

/// Set if the claim has left the queue because its lock moves to another cluster.
fn moved_refusal(stage: &DurableStage) -> Option<&Refusal> {
    match stage {
        DurableStage::Ended {
            refusal: Some(moved @ Refusal::Moved { .. }),
            ..
        } => Some(moved),
        _ => None,
    }
}

fn is_unchanged(view: &ClaimView, after: Option<u64>) -> bool {
    Some(view.revision) <= after && !view.state.has_ended()
}

fn events_after(view: ClaimView, result: &CallResult, after: Option<u64>) -> Vec<ClaimEvent> {
    let kind = match (after, result) {
        (None, _) => ClaimEventKind::State,
        (Some(after), _) if view.revision <= after => return Vec::new(),
        (Some(after), Ok(DurableReply::Found(report))) => {
            reported_event(view.state, Some(report), after)
        }
        (Some(after), _) => reported_event(view.state, None, after),
    };
    vec![view.into_event(kind)]
}

/// The answer to a repeated request for a claim in this state.
pub fn repeat_answer(mut view: ClaimView) -> Result<ClaimAnswer, ClaimError> {
    view.replayed = true;
    match view.state {
        ClaimState::Queued => Ok(ClaimAnswer::Queued(view)),
        ClaimState::Granted => Ok(ClaimAnswer::AlreadyGranted(view)),
        _ => Err(view.into_error()),
    }
}

fn renewal_answer(mut view: ClaimView, result: &CallResult, has_value: bool) -> ViewResult {
    if let Ok(DurableReply::Found(report)) = result
        && let DurableStage::Holding { ending: Some(cause), .. } = report.stage
        // The last lease cannot grow, but the claim is not lost before its end. Below table version 4, it takes no value.
        && (cause != EndCause::MaxHold || has_value)
    {
        (view.state, view.reason) = state_after(cause);
    }
    match view.state.has_ended() {
        true => Err(ClaimError::Ended(Box::new(view))),
        false => Ok(view),
    }
}
