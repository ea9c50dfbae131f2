//! Translates what the cluster reports about a durable claim into the fields and phases of a claim.

use std::sync::Arc;
use std::time::Duration;

use super::claim::{Claim, ClaimEventLog, ClaimOutcome, ClaimPhase, end_event_kind};
use super::endings::Ending;
use super::parts::lease::{ClaimLease, ClusterLease};
use super::store::Claims;
use crate::ids::ClaimKey;
use crate::service::{
    ClaimEventKind, ClaimRequest, ClaimState, LeaveNotice, QueueEntry, TraceContext,
};
use sidelock_platform::clock::Instant;
use sidelock_queries::NamePrefix;
use sidelock_table::GrantStage;
use sidelock_table::claim::{EndCause, LockRequest};
use sidelock_table::durable::view::{DurableStage, DurableView};
use sidelock_table::duration::millis_u32;
use sidelock_table::id::{ClaimId, OwnerId, Token};

impl Claims {
    /// A durable claim that has not ended, and its lease.
    pub fn live_lease(&self, key: ClaimKey) -> Option<(&Claim, &ClusterLease)> {
        let claim = self.live(key)?;
        Some((claim, claim.lease.at_cluster()?))
    }

    /// Changes the lease of a durable claim. `None` for other claims.
    pub fn change_lease<R>(
        &mut self,
        key: ClaimKey,
        change: impl FnOnce(&mut ClusterLease) -> R,
    ) -> Option<R> {
        self.touch(key, |claim| match &mut claim.lease {
            ClaimLease::Session => None,
            ClaimLease::Cluster(lease) => Some(change(lease)),
        })?
    }

    /// The request for a durable claim is about to be sent.
    pub fn start_attempt(&mut self, key: ClaimKey, attempt: u64) {
        self.touch(key, |claim| {
            claim.placement.record_request(claim.would_wait())
        });
        self.change_lease(key, |lease| lease.attempt = Some(attempt));
        self.mark_terms_unsent(key);
    }

    /// The cluster may know only the claim's request, and none of its renewals.
    pub fn mark_terms_unsent(&mut self, key: ClaimKey) {
        let has_terms = |it: &Claim| it.ttl != it.request.ttl || it.unpublished_value.is_some();
        let has_terms = self.get(key).is_some_and(has_terms);
        self.change_lease(key, |lease| lease.has_unsent_terms |= has_terms);
    }

    /// An app has renewed a durable claim that waits. `report` is the cluster's reply to that renewal, if there is one.
    pub fn renew_waiter(
        &mut self,
        now: Instant,
        key: ClaimKey,
        (ttl, value): (Option<Duration>, Option<Arc<str>>),
        report: Option<&DurableView>,
    ) {
        let is_known = |report| shows_terms(report, ttl, &value);
        let is_unsent = (ttl.is_some() || value.is_some()) && !report.is_some_and(is_known);
        self.change_lease(key, |lease| lease.has_unsent_terms |= is_unsent);
        self.change(key, |claim| {
            claim.ttl = ttl.unwrap_or(claim.ttl);
            claim.attended_until = now + claim.ttl;
            claim.unpublished_value = value.or(claim.unpublished_value.take());
        });
        self.recharge(key);
    }

    /// Takes over all of a report but the phase.
    pub fn apply_report(&mut self, now: Instant, key: ClaimKey, report: &DurableView) {
        self.set_shown_id(key, &report.claim.info.claim_id);
        self.touch(key, |claim| copy_report(now, claim, report));
    }

    /// A transaction has set the lease of a key.
    pub fn set_key_lease(&mut self, now: Instant, key: ClaimKey, ttl: Duration, token: Token) {
        self.touch(key, |claim| {
            claim.ttl = ttl;
            if let ClaimPhase::Held { tokens, until, .. } = &mut claim.phase {
                (*tokens, *until) = (vec![token], now + ttl);
            }
        });
    }
}

/// A claim that has only what the cluster reports, whichever sidecar took it.
pub fn reported_claim(
    now: Instant,
    id: &ClaimId,
    report: &DurableView,
    name_prefix: &NamePrefix,
) -> Claim {
    let locks = report.locks.iter().map(|lock| LockRequest {
        name: name_prefix.strip(&lock.name),
        mode: lock.mode,
    });
    let info = &report.claim.info;
    let is_owner_named = info.owner != OwnerId::of(&info.claim_id);
    let request = ClaimRequest {
        locks: locks.collect(),
        is_durable: true,
        ..ClaimRequest::from_claim_info(info.clone(), is_owner_named)
    };
    let mut claim = Claim::new(id.clone(), request, TraceContext::default(), now);
    claim.waited = Some(Duration::from_millis(report.waited_ms));
    claim.phase = reported_phase(now, report);
    if let DurableStage::Waiting { ahead, blocked_by } = &report.stage {
        claim.queue_entry = Some(Arc::new(QueueEntry {
            queued_at: now,
            claims_ahead: *ahead,
            counted_lock: 0,
            blame: None,
            is_reported: false,
            first_blocker: blocked_by.clone().map(Box::new),
        }));
    }
    copy_report(now, &mut claim, report);
    claim
}

fn reported_phase(now: Instant, report: &DurableView) -> ClaimPhase {
    match &report.stage {
        DurableStage::Holding { tokens, .. } if !is_unconfirmed(report) => ClaimPhase::Held {
            tokens: tokens.clone(),
            since: now,
            until: now,
        },
        DurableStage::AwaitingConsent { .. }
        | DurableStage::Waiting { .. }
        | DurableStage::Holding { .. } => ClaimPhase::Requested,
        DurableStage::Ended {
            cause,
            refusal,
            is_used_up,
        } => {
            let how = Ending::reported(*cause, refusal.as_ref()).terms(&ClaimPhase::Requested);
            ClaimPhase::Ended(ClaimOutcome {
                state: how.state,
                reason: how.reason,
                tokens: Vec::new(),
                // Fallback for 0.5.0: its nodes do not report this. A release always uses the id up.
                id_used_up: *is_used_up || *cause == EndCause::Released,
                release_at: None,
                forget_at: now,
            })
        }
    }
}

fn copy_report(now: Instant, claim: &mut Claim, report: &DurableView) {
    let ClaimLease::Cluster(lease) = &mut claim.lease else {
        return;
    };
    // All sidecars must number the events of the claim alike.
    claim.events = ClaimEventLog::after_revision(report.revision.0);
    lease.is_taken = true;
    lease.seq = Some(report.claim.claim.seq);
    lease.shown_id = Some(report.claim.info.claim_id.clone());
    lease.number = report.number;
    lease.consents = match &report.stage {
        DurableStage::AwaitingConsent { needed, given } => Some((*needed, given.clone())),
        _ => None,
    };
    let DurableStage::Holding {
        tokens: reported_tokens,
        ending,
        leave_request,
        is_restored,
        ..
    } = &report.stage
    else {
        return;
    };
    (lease.ending, lease.is_restored) = (*ending, *is_restored);
    claim.ttl = Duration::from_millis(report.ttl_ms.into());
    claim.waited = Some(Duration::from_millis(report.waited_ms));
    let notice = leave_request.as_ref().map(|request| LeaveNotice {
        reason: request.reason.clone(),
        deadline: now + Duration::from_millis(request.left_ms.into()),
    });
    claim.leave_notice = notice.map(Box::new);
    if let ClaimPhase::Held { tokens, until, .. } = &mut claim.phase {
        tokens.clone_from(reported_tokens);
        *until = now + Duration::from_millis(report.left_ms.into());
    }
}

/// Whether the claim was granted after a wait, and its sidecar, which may be dead, has not confirmed the grant.
pub fn is_unconfirmed(report: &DurableView) -> bool {
    matches!(report.stage, DurableStage::Holding { .. }) && !report.grant_stage().is_confirmed()
}

/// Whether the claim has left the queue at the request of a sidecar.
pub fn is_cancelled(report: &DurableView) -> bool {
    matches!(
        report.stage,
        DurableStage::Ended {
            cause: EndCause::Cancelled,
            refusal: None,
            ..
        }
    )
}

/// The event that has led to `state`, for a client that knows the claim up to revision `after`. The cluster keeps no
/// events, so changes that follow each other quickly become one.
pub fn reported_event(
    state: ClaimState,
    report: Option<&DurableView>,
    after: u64,
) -> ClaimEventKind {
    match state {
        ClaimState::Queued => ClaimEventKind::Queued,
        ClaimState::Jeopardy => ClaimEventKind::Jeopardy,
        ClaimState::Granted => report.map_or(ClaimEventKind::Granted, |it| holder_event(it, after)),
        ended => end_event_kind(ended),
    }
}

fn holder_event(report: &DurableView, after: u64) -> ClaimEventKind {
    match &report.stage {
        DurableStage::Holding { granted_at, .. } if granted_at.0 > after => ClaimEventKind::Granted,
        DurableStage::Holding {
            ending: Some(cause),
            ..
        } if *cause != EndCause::MaxHold => ClaimEventKind::RecallRequested,
        DurableStage::Holding {
            leave_request: Some(request),
            ..
        } if request.since.0 > after => ClaimEventKind::RecallRequested,
        // The client has seen the claim between the grant and its confirmation.
        _ if report.grant_stage() == GrantStage::Confirmed => ClaimEventKind::Granted,
        _ => ClaimEventKind::Renewed,
    }
}

/// Whether the cluster has recorded what a renewal asks for.
pub fn shows_terms(report: &DurableView, ttl: Option<Duration>, value: &Option<Arc<str>>) -> bool {
    ttl.is_none_or(|ttl| millis_u32(ttl) == report.ttl_ms)
        && (value.is_none() || *value == report.value)
}
