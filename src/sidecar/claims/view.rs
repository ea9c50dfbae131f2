//! A claim as an app sees it. Times are relative and never longer than the safe time.

use std::time::Duration;

use super::claim::{Claim, ClaimPhase};
use super::parts::lease::ClusterLease;
use crate::durable::promises::Promises;
use crate::service::{ClaimError, ClaimEvent, ClaimEventKind, ClaimReason, ClaimState, ClaimView};
use crate::session::cluster_session::ClusterSession;
use crate::session::safe_deadline::time_left;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;

/// The present state of a claim. Its lease counts from a time at which the sidecar already had the request. The app
/// counts from when it sent the request, which is earlier. So the app always stops first.
pub fn claim_view(
    now: Instant,
    claim: &Claim,
    session: &ClusterSession,
    promises: &Promises,
) -> ClaimView {
    let waited = claim.waited;
    let cluster_lease = claim.lease.at_cluster();
    let mut view = ClaimView {
        claim_id: claim.id.clone(),
        shown_id: cluster_lease.and_then(|lease| lease.shown_id.clone()),
        state: ClaimState::Queued,
        reason: None,
        locks: claim.request.locks.clone(),
        tokens: Vec::new(),
        expires_in: None,
        safe_for: None,
        safe_until: None,
        waited: waited.unwrap_or_else(|| now.since(claim.requested_at)),
        granted_locally: claim.placement.granted_locally(),
        replayed: false,
        is_durable: claim.is_durable(),
        is_candidate: claim.request.is_candidate(),
        is_id_free: claim.outcome().is_some_and(|it| !it.id_used_up),
        leave_notice: claim.leave_notice.as_deref().cloned(),
        consents: None,
        revision: claim.events.revision(),
        queue_entry: claim.queue_entry.clone(),
        owner: claim.owner(),
        mode: session.mode(now),
    };
    match &claim.phase {
        ClaimPhase::Requested | ClaimPhase::Withheld { .. } | ClaimPhase::Queued(_) => {
            view.consents = cluster_lease.and_then(|lease| lease.consents.clone());
            view.reason = view.consents.as_ref().map(|_| ClaimReason::AwaitingConsent);
            view.expires_in = claim
                .queue
                .then(|| lease_end(claim, claim.attended_until, now).since(now));
        }
        ClaimPhase::Held { tokens, until, .. } => {
            view.tokens.clone_from(tokens);
            let lease_end = lease_end(claim, *until, now);
            view.state = ClaimState::Granted;
            view.expires_in = Some(lease_end.since(now));
            match (cluster_lease, session.safe_deadline(now)) {
                (Some(lease), _) => show_promise(&mut view, now, lease, promises),
                (None, Some(deadline)) => {
                    let deadline = claim.drain_deadline.map_or(deadline, |at| at.min(deadline));
                    view.safe_until = Some(deadline.min(lease_end));
                }
                (None, None) => {
                    (view.state, view.reason) = state_past_deadline();
                    return view;
                }
            }
            let safe_for = view.safe_until.and_then(|until| time_left(until, now));
            view.safe_for = Some(safe_for.unwrap_or(Duration::ZERO));
        }
        ClaimPhase::Ended(outcome) => {
            view.state = outcome.state;
            view.reason = outcome.reason;
            view.tokens.clone_from(&outcome.tokens);
        }
    }
    view
}

/// Only the sidecar that has sent the last renewal of a durable claim knows a safe time.
fn show_promise(view: &mut ClaimView, now: Instant, lease: &ClusterLease, promises: &Promises) {
    if let Some(promise) = promises.of(&view.claim_id, lease.number) {
        view.expires_in = Some(promise.expires_at.since(now));
        view.safe_until = Some(promise.safe_until);
    }
    if lease.is_restored {
        (view.state, view.reason) = (ClaimState::Jeopardy, Some(ClaimReason::ClusterRestored));
    }
}

impl ClaimView {
    /// The event that has led to this view.
    pub(crate) fn into_event(self, kind: ClaimEventKind) -> ClaimEvent {
        ClaimEvent {
            revision: self.revision,
            kind,
            view: self,
        }
    }

    /// The error for a request that finds its claim in jeopardy or ended.
    pub(crate) fn into_error(self) -> ClaimError {
        match self.state {
            ClaimState::Jeopardy => ClaimError::Jeopardy(Box::new(self)),
            _ => ClaimError::Ended(Box::new(self)),
        }
    }
}

/// The claim as it was after one of its events. `present` is the present state, `later` are the events since then. The
/// remaining time of the lease counts from now, so it is shown only if the claim is still in the same state.
pub fn claim_view_at_event(
    present: &ClaimView,
    (revision, kind): (u64, ClaimEventKind),
    mut later: impl Iterator<Item = ClaimEventKind> + Clone,
) -> ClaimView {
    let mut view = present.clone();
    view.revision = revision;
    if later.clone().next().is_none() {
        return view;
    }
    view.state = match kind {
        ClaimEventKind::Queued => ClaimState::Queued,
        // A claim that waited then was granted later, or never.
        ClaimEventKind::Renewed
            if present.tokens.is_empty() || later.any(|kind| kind == ClaimEventKind::Granted) =>
        {
            ClaimState::Queued
        }
        ClaimEventKind::Granted
        | ClaimEventKind::Renewed
        | ClaimEventKind::RecallRequested
        | ClaimEventKind::Safe => ClaimState::Granted,
        ClaimEventKind::Jeopardy => ClaimState::Jeopardy,
        // No event follows the end of a claim.
        ClaimEventKind::State
        | ClaimEventKind::Lost
        | ClaimEventKind::Released
        | ClaimEventKind::Expired
        | ClaimEventKind::Cancelled
        | ClaimEventKind::Revoked => present.state,
    };
    if view.state == present.state {
        return view;
    }
    view.reason = (view.state == ClaimState::Jeopardy).then_some(ClaimReason::DeadlinePassed);
    (view.expires_in, view.safe_for, view.safe_until) = (None, None, None);
    if view.state == ClaimState::Queued {
        view.tokens.clear();
        view.granted_locally = false;
    }
    view
}

/// The state of a claim that holds, when the session's safe deadline has passed.
fn state_past_deadline() -> (ClaimState, Option<ClaimReason>) {
    if mutants::is_active(Mutant::GrantedPastDeadline) {
        return (ClaimState::Granted, None);
    }
    (ClaimState::Jeopardy, Some(ClaimReason::DeadlinePassed))
}

/// A claim that an open stream keeps alive always has its whole lease left: this is what it keeps if the stream breaks
/// now. Its longest hold may end earlier.
fn lease_end(claim: &Claim, until: Instant, now: Instant) -> Instant {
    let until = match claim.bindings.keep_alive() {
        true => now + claim.ttl,
        false => until,
    };
    claim.hold_end().map_or(until, |end| until.min(end))
}
