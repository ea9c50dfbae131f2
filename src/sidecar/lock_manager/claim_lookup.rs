//! Requests that name a claim by its id. The lock manager answers for the claims of its session. For all other ids it asks
//! the cluster, because every sidecar can read, renew and release a durable claim.
//!
//! A caller that gets [`CallerResponse::ClaimChanged`] repeats its call.

use std::sync::Arc;
use std::time::Duration;

use super::cluster_calls::{CallResult, LONG_POLL, get_request};
use super::responses::{CallerResponse, Completion, EventsResult, ReleaseResult, ViewResult};
use super::state::LockManager;
use crate::claims::claim::Claim;
use crate::claims::reports::{
    is_cancelled, is_unconfirmed, reported_claim, reported_end, reported_event,
};
use crate::durable::calls::{Access, CallPurpose};
use crate::ids::{CallerId, ClaimKey};
use crate::service::{
    ClaimAnswer, ClaimError, ClaimEvent, ClaimEventKind, ClaimReason, ClaimState, ClaimView,
    ReleaseAnswer,
};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::claim::EndCause;
use sidelock_table::command::DurableRelease;
use sidelock_table::durable::view::{DurableStage, DurableView};
use sidelock_table::duration::millis_u32;
use sidelock_table::id::{ClaimId, RenewalNumber};
use sidelock_table::reply::{DurableReply, Refusal};
use sidelock_table::team::Team;
use sidelock_wire::convert::durable::DurableRequest;

impl LockManager {
    /// Reads a claim. Unless `wait` is zero, the result waits for a revision greater than `after`; the caller ends that wait.
    pub fn poll_claim(
        &mut self,
        now: Instant,
        id: &ClaimId,
        after: Option<u64>,
        wait: Duration,
    ) -> Completion<ViewResult> {
        let awaited = after.filter(|_| !wait.is_zero());
        if !self.is_in_session(now, id) {
            return self.read_at_cluster(now, id, awaited, wait, Access::Read { after: awaited });
        }
        let view = self.read_claim(now, id);
        let is_old = view
            .as_ref()
            .is_ok_and(|view| Some(view.revision) <= awaited);
        match is_old.then(|| self.watch_claim(id)).flatten() {
            Some(caller) => Completion::Pending(caller),
            None => Completion::Ready(view),
        }
    }

    /// See [`crate::service::Sidecar::claim_events`].
    pub fn poll_events(
        &mut self,
        now: Instant,
        id: &ClaimId,
        after: Option<u64>,
    ) -> Completion<EventsResult> {
        if !self.is_in_session(now, id) {
            return self.read_at_cluster(now, id, after, LONG_POLL, Access::Events { after });
        }
        let events = self.claim_events(now, id, after).map(|(events, _)| events);
        let is_old = events.as_ref().is_ok_and(Vec::is_empty);
        match is_old.then(|| self.watch_claim(id)).flatten() {
            Some(caller) => Completion::Pending(caller),
            None => Completion::Ready(events),
        }
    }

    /// See [`crate::service::Sidecar::renew`].
    pub fn renew_by_id(
        &mut self,
        now: Instant,
        id: &ClaimId,
        ttl: Option<Duration>,
        value: Option<Arc<str>>,
    ) -> Completion<ViewResult> {
        if self.is_in_session(now, id) {
            return self.renew_claim(now, id, ttl, value);
        }
        if value.is_some() && self.waiting_key(id).is_some() {
            let bytes = self.claims.bytes_for_value(value.as_deref());
            if let Err(error) = self.check_memory(now, bytes) {
                return Completion::Ready(Err(error));
            }
        }
        let request = renewal_request(id, ttl, value.clone());
        self.access_at_cluster(now, id, Access::Renew { ttl, value }, request)
    }

    /// See [`crate::service::Sidecar::release`], and [`DurableRelease::is_unused`].
    pub fn release_by_id(
        &mut self,
        now: Instant,
        id: &ClaimId,
        is_unused: bool,
    ) -> Completion<ReleaseResult> {
        if self.is_in_session(now, id) {
            return self.release(now, id);
        }
        let key = self.claims.key_of(id);
        if self.local_claim(id).is_some_and(Claim::is_waiting) {
            // The answer is that of the cluster, which must use the id up.
            drop(self.release(now, id));
        }
        // If the outcome stays unknown, others may have the locks.
        self.promises.withdraw(id, None);
        let release = DurableRelease {
            team: Team::default(),
            id: id.clone(),
            attempt: None,
            cause: EndCause::Released,
            is_unused,
        };
        self.access_at_cluster(
            now,
            id,
            Access::Release(key),
            DurableRequest::Release(release),
        )
    }

    /// See [`crate::service::Sidecar::release_async`]. `None` if this is not a claim of the session; nothing has changed then.
    pub fn release_async(&mut self, now: Instant, id: &ClaimId) -> Option<ReleaseResult> {
        if !self.is_in_session(now, id) {
            return None;
        }
        Some(match self.release(now, id) {
            Completion::Ready(result) => result,
            Completion::Pending(caller) => {
                if !mutants::is_active(Mutant::QueryPassesRelease) {
                    self.session.hold_queries_after(caller);
                }
                Ok(ReleaseAnswer::Accepted)
            }
        })
    }

    /// Whether a recent request with this id has failed and left no claim.
    pub fn has_refused(&self, id: &ClaimId) -> bool {
        self.claims.has_failed_attempt(id)
    }

    pub(super) fn access_at_cluster<T>(
        &mut self,
        now: Instant,
        id: &ClaimId,
        access: Access,
        request: DurableRequest,
    ) -> Completion<T> {
        if let Some(key) = self.claims.key_of(id) {
            self.claims.attend(now, key);
        }
        let caller = self.responses.new_caller();
        self.call_cluster(
            now,
            caller,
            request,
            CallPurpose::Access(id.clone(), access),
        );
        Completion::Pending(caller)
    }

    /// Updates the promise and this sidecar's own claim from the reply to an app's request.
    pub(super) fn learn_from_reply(
        &mut self,
        now: Instant,
        id: &ClaimId,
        sent: Instant,
        reply: &DurableReply,
    ) {
        let (DurableReply::Found(report) | DurableReply::Renewed(report)) = reply else {
            return;
        };
        let is_holding = matches!(report.stage, DurableStage::Holding { .. });
        if matches!(reply, DurableReply::Renewed(_)) && is_holding && !can_be_given_back(report) {
            self.promises
                .record(id, report.clone(), sent, self.clock_margin);
        }
        self.promises.compare(id, report);
        if let Some(key) = self.claims.key_of(id) {
            self.update_holder(now, key, report);
        }
    }

    pub(super) fn handle_access_reply(
        &mut self,
        now: Instant,
        caller: CallerId,
        id: &ClaimId,
        access: Access,
        result: CallResult,
    ) {
        if let Some(request) = follow_up(id, &access, &result) {
            return self.call_cluster(
                now,
                caller,
                request,
                CallPurpose::Access(id.clone(), access),
            );
        }
        let key = self.claims.find(now, id);
        let view = match &result {
            Ok(DurableReply::Found(report) | DurableReply::Renewed(report)) => {
                self.view_of_report(now, id, report)
            }
            // The table has no room for the value of a renewal.
            Ok(DurableReply::Refused(refusal)) => Err(self.refusal_error(refusal.clone())),
            Ok(_unknown) => self
                .view_before_grant(now, id)
                .ok_or_else(|| ClaimError::NotFound(id.clone())),
            Err(outage) => self
                .view_in_outage(now, id, &access)
                .ok_or_else(|| outage.clone().into()),
        };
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
                let report = match &result {
                    Ok(DurableReply::Found(report) | DurableReply::Renewed(report)) => Some(report),
                    _ => None,
                };
                if let Some(key) = self.waiting_key(id).filter(|_| answer.is_ok()) {
                    self.claims.renew_waiter(now, key, (ttl, value), report);
                }
                CallerResponse::Renew(answer)
            }
            Access::Release(key) if matches!(result, Ok(DurableReply::Unknown)) => {
                self.release_unknown_to_cluster(now, id, key)
            }
            Access::Release(_) => CallerResponse::Release(view.and_then(|view| match view.state {
                _ if result.is_err() => Ok(ReleaseAnswer::Accepted),
                ClaimState::Released | ClaimState::Cancelled => Ok(ReleaseAnswer::Released),
                _ => Err(ClaimError::Ended(Box::new(view))),
            })),
        };
        self.responses.respond(caller, response);
    }

    fn is_in_session(&mut self, now: Instant, id: &ClaimId) -> bool {
        let claim = self
            .find_claim(now, id)
            .and_then(|key| self.claims.get(key));
        claim.is_some_and(|claim| !claim.is_durable() && !claim.is_placeholder())
    }

    fn local_claim(&self, id: &ClaimId) -> Option<&Claim> {
        self.claims.get(self.claims.key_of(id)?)
    }

    fn waiting_key(&self, id: &ClaimId) -> Option<ClaimKey> {
        let key = self.claims.key_of(id)?;
        self.claims.get(key)?.is_waiting().then_some(key)
    }

    fn read_at_cluster<T>(
        &mut self,
        now: Instant,
        id: &ClaimId,
        after: Option<u64>,
        wait: Duration,
        access: Access,
    ) -> Completion<T> {
        // The lock manager follows a claim that waits here, also to another cluster.
        let is_followed =
            |claim: &Claim| claim.is_waiting() && Some(claim.events.revision()) <= after;
        if self.local_claim(id).is_some_and(is_followed)
            && self.read_claim(now, id).is_ok()
            && let Some(caller) = self.watch_claim(id)
        {
            return Completion::Pending(caller);
        }
        self.access_at_cluster(now, id, access, get_request(id, after, wait))
    }

    /// The report of the cluster, with what only this sidecar knows.
    fn view_of_report(&mut self, now: Instant, id: &ClaimId, report: &DurableView) -> ViewResult {
        let reported = reported_claim(now, id, report, &self.name_prefix);
        let mut view = self.claim_view(now, &reported);
        let own = self.local_claim(id).filter(|claim| claim.is_durable());
        let attempt = own.and_then(|claim| claim.lease.at_cluster()?.attempt);
        let is_withdrawn = own.is_some_and(|claim| claim.is_withdrawing()) && is_cancelled(report);
        let own = own.map(|claim| self.claim_view(now, claim));
        let is_given_back = self.give_backs.is_pending(id) && can_be_given_back(report);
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
                    return Err(self.refusal_error(refusal.clone()));
                }
            }
        }
        Ok(view)
    }

    /// A claim of this sidecar that waits, or has ended without a grant.
    fn view_before_grant(&self, now: Instant, id: &ClaimId) -> Option<ClaimView> {
        let view = self.claim_view(now, self.local_claim(id)?);
        matches!(
            view.state,
            ClaimState::Queued | ClaimState::Cancelled | ClaimState::Lost
        )
        .then_some(view)
    }

    /// The view that answers a request although the cluster does not.
    fn view_in_outage(&self, now: Instant, id: &ClaimId, access: &Access) -> Option<ClaimView> {
        let own = self
            .view_before_grant(now, id)
            .filter(|view| view.is_durable);
        match access {
            Access::Repeat | Access::Read { .. } | Access::Events { after: None } => {
                own.or_else(|| {
                    let promise = self.promises.last(id).filter(|it| it.safe_until > now)?;
                    let claim = reported_claim(now, id, &promise.claim_at(now), &self.name_prefix);
                    Some(self.claim_view(now, &claim))
                })
            }
            Access::Renew { .. } => own.filter(|view| view.state == ClaimState::Queued),
            Access::Events { .. } => own.filter(|view| view.state.has_ended()),
            Access::Release(_) => {
                own.filter(|view| view.state.has_ended() && self.give_backs.is_pending(id))
            }
        }
    }

    /// The cluster has no claim with the id. `known` is the claim that this sidecar had when it asked.
    fn release_unknown_to_cluster(
        &mut self,
        now: Instant,
        id: &ClaimId,
        known: Option<ClaimKey>,
    ) -> CallerResponse {
        if let Some(key) = known.filter(|key| self.live_lease(*key).is_some()) {
            let error = self.session_lost_error();
            self.end_lost_claim(now, key, ClaimReason::SessionLost, &error);
        }
        let is_live = self.local_claim(id).is_some_and(|claim| !claim.has_ended());
        // A claim request may have arrived in the meantime.
        match (!is_live).then(|| self.release(now, id)) {
            Some(Completion::Ready(result)) => CallerResponse::Release(result),
            Some(Completion::Pending(_)) | None => CallerResponse::ClaimChanged,
        }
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
        (Access::Renew { .. }, Ok(DurableReply::Renewed(report))) if can_be_given_back(report) => {
            Some(renewal_request(id, None, None))
        }
        _ => None,
    }
}

fn can_be_given_back(report: &DurableView) -> bool {
    report.number <= RenewalNumber(1)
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
    vec![ClaimEvent {
        revision: view.revision,
        kind,
        view,
    }]
}

/// The answer to a repeated request for a claim in this state.
pub(super) fn repeat_answer(mut view: ClaimView) -> Result<ClaimAnswer, ClaimError> {
    view.replayed = true;
    match view.state {
        ClaimState::Queued => Ok(ClaimAnswer::Queued(view)),
        ClaimState::Granted => Ok(ClaimAnswer::AlreadyGranted(view)),
        ClaimState::Jeopardy => Err(ClaimError::Jeopardy(Box::new(view))),
        _ended => Err(ClaimError::Ended(Box::new(view))),
    }
}

fn renewal_answer(mut view: ClaimView, result: &CallResult, has_value: bool) -> ViewResult {
    if let Ok(DurableReply::Found(report)) = result
        && let DurableStage::Holding { ending: Some(cause), .. } = report.stage
        // The last lease cannot grow, but the claim is not lost before its end. Below table version 4, it takes no value.
        && (cause != EndCause::MaxHold || has_value)
    {
        let how = reported_end(cause, None);
        (view.state, view.reason) = (how.state, how.reason);
    }
    match view.state.has_ended() {
        true => Err(ClaimError::Ended(Box::new(view))),
        false => Ok(view),
    }
}
