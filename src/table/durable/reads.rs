//! Reads durable claims by their whole id.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ended_ids::EndedId;
use super::lease::LeaseState;
use super::pending_consent::PendingConsent;
use super::view::{DurableStage, DurableView};
use crate::claim::{EndCause, LockRequest};
use crate::id::{ClaimRef, RenewalNumber};
use crate::reply::{DurableReply, RenewedLease};
use crate::state::lock_table::{ClaimStage, Table};
use crate::team::TeamClaimId;

impl Table {
    /// A durable claim, live or ended, by its whole id. `None` if the id is unknown.
    pub fn durable_view(&self, id: &TeamClaimId) -> Option<DurableView> {
        match self.leases.claim_of(id) {
            Some(claim) => self.live_view(claim),
            None => match self.pending_consent(id) {
                Some(pending) => Some(pending_view(pending)),
                None => self.ended_ids.get(id).map(ended_view),
            },
        }
    }

    /// The locks of a durable claim, live or ended.
    pub fn durable_locks(&self, id: &TeamClaimId) -> Option<Arc<[LockRequest]>> {
        match self.leases.claim_of(id) {
            Some(claim) => Some(self.claim(claim)?.locks.clone()),
            None => match self.pending_consent(id) {
                Some(pending) => Some(pending.take.acquire.locks.as_slice().into()),
                None => Some(self.ended_ids.get(id)?.locks.clone()),
            },
        }
    }

    fn live_view(&self, claim_ref: ClaimRef) -> Option<DurableView> {
        let lease = self.leases.get(claim_ref)?;
        let claim = self.claim(claim_ref)?;
        let leave_request = self.leave_request(&claim.locks);
        let closed_at = leave_request.as_ref().map(|request| request.since);
        let stage = match &claim.stage {
            ClaimStage::Waiting { position, .. } => {
                let names = claim.locks.iter().map(|request| &request.name);
                let mut blockers =
                    names.filter_map(|name| self.blocking_claim(name, Some(claim_ref)));
                DurableStage::Waiting {
                    ahead: self.claims_ahead(&claim.locks, *position),
                    blocked_by: blockers.next().map(|other| self.claim_summary(other)),
                }
            }
            ClaimStage::Holding {
                tokens, granted_at, ..
            } => DurableStage::Holding {
                tokens: tokens.to_vec(),
                granted_at: *granted_at,
                ending: match lease.state {
                    LeaseState::Renewable => None,
                    LeaseState::Last => Some(EndCause::MaxHold),
                    LeaseState::Revoked(cause) | LeaseState::MinHold(cause) => Some(cause),
                },
                leave_request,
                is_restored: self.origin.is_before_restore(lease),
            },
        };
        Some(DurableView {
            claim: self.claim_summary(claim_ref),
            attempt: lease.attempt,
            locks: claim.locks.clone(),
            metadata: claim.extras.metadata.clone(),
            value: claim.extras.value.clone(),
            ttl_ms: lease.ttl_ms,
            left_ms: lease.ttl_ms,
            waited_ms: 0,
            queued_ms: 0,
            number: lease.number,
            revision: lease.changed_at.max(closed_at.unwrap_or_default()),
            stage,
        })
    }

    /// The reply to a renewal by id, from the table after [`crate::command::Command::RenewLeases`] and the element of
    /// its reply for this renewal.
    pub fn renewal_reply(&self, id: &TeamClaimId, renewed: Option<RenewedLease>) -> DurableReply {
        let Some(view) = self.durable_view(id) else {
            return DurableReply::Unknown;
        };
        match renewed {
            // Another renewal may have followed. The caller may only rely on its own.
            Some(renewed) => DurableReply::Renewed(DurableView {
                ttl_ms: renewed.ttl_ms,
                left_ms: renewed.ttl_ms,
                number: renewed.number,
                revision: renewed.revision,
                ..view
            }),
            None => DurableReply::Found(view),
        }
    }
}

fn pending_view(pending: &PendingConsent) -> DurableView {
    let take = &pending.take;
    DurableView {
        claim: pending.summary(),
        attempt: take.attempt,
        locks: take.acquire.locks.as_slice().into(),
        metadata: take.acquire.metadata.clone(),
        value: take.acquire.value.clone(),
        ttl_ms: take.ttl_ms,
        left_ms: take.ttl_ms,
        waited_ms: 0,
        queued_ms: 0,
        number: RenewalNumber::default(),
        revision: pending.changed_at,
        stage: DurableStage::AwaitingConsent {
            needed: pending.rule.needed,
            given: pending.given.clone(),
        },
    }
}

fn ended_view(ended: &EndedId) -> DurableView {
    DurableView {
        claim: ended.claim.clone(),
        attempt: ended.attempt,
        locks: ended.locks.clone(),
        metadata: BTreeMap::new(),
        value: None,
        ttl_ms: 0,
        left_ms: 0,
        waited_ms: 0,
        queued_ms: 0,
        number: RenewalNumber::default(),
        revision: ended.revision,
        stage: DurableStage::Ended {
            cause: ended.cause,
            refusal: ended.refusal.as_deref().cloned(),
            is_used_up: ended.is_used_up,
        },
    }
}
