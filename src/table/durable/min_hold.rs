//! Keeps the minimum hold of a session claim that its app has released.
//!
//! The claim continues as a durable claim in its minimum hold, with the same tokens. So it needs no session any more, and
//! ends like any other minimum hold: by its timer, or by a break.

use super::grant_stage::GrantStage;
use super::lease::{Lease, LeaseState};
use crate::claim::EndCause;
use crate::collections::holders::Holder;
use crate::command::KeepMinHold;
use crate::id::{ClaimRef, Revision};
use crate::reply::{OperationReply, PreviousState};
use crate::state::apply_context::ApplyContext;
use crate::state::lock_table::{ClaimStage, Table};
use crate::team::TeamClaimId;
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

impl Table {
    /// See [`crate::command::Operation::KeepMinHold`].
    pub(crate) fn keep_min_hold(
        &mut self,
        context: &mut ApplyContext,
        claim_ref: ClaimRef,
        keep: &KeepMinHold,
    ) -> OperationReply {
        if !self.can_keep_min_hold(claim_ref) {
            return OperationReply::Ended {
                revision: self.counters.revision,
                previous_state: PreviousState::Gone,
            };
        }
        let revision = self.next_revision();
        let lease = self.min_hold_lease(claim_ref, keep.left_ms, revision);
        let kept_ref = ClaimRef::durable(claim_ref.session, revision);
        let mut claim = self.remove_claim(claim_ref);
        if let ClaimStage::Holding {
            granted_at,
            held_before_ms,
            ..
        } = &mut claim.stage
        {
            // The timer of a minimum hold counts from `granted_at`.
            (*granted_at, *held_before_ms) = (revision, keep.held_ms);
        }
        context.budget.spend(claim.locks.len());
        for request in claim.locks.iter() {
            let holders = &mut self.lock_or_insert(&request.name).holders;
            if let Some(holder) = holders.remove(&claim_ref) {
                let claim = kept_ref;
                holders.insert(Holder { claim, ..holder });
            }
            self.mark_changed(context, &request.name, revision);
        }
        self.add_claim(kept_ref, claim);
        self.set_lease(context, kept_ref, lease);
        self.wait_changes.record(claim_ref);
        OperationReply::Ended {
            revision,
            previous_state: PreviousState::Held,
        }
    }

    fn can_keep_min_hold(&self, claim_ref: ClaimRef) -> bool {
        let stage = self.claim(claim_ref).map(|claim| &claim.stage);
        let is_unbroken_holder = matches!(
            stage,
            Some(ClaimStage::Holding {
                break_requested: false,
                ..
            })
        );
        is_unbroken_holder
            && !claim_ref.is_durable()
            && !self.is_delegated(claim_ref)
            && self.has(Feature::KeptMinHolds)
            && !mutants::is_active(Mutant::MinHoldEndsWithSession)
    }

    fn min_hold_lease(&self, claim_ref: ClaimRef, left_ms: u32, revision: Revision) -> Lease {
        Lease {
            // Nobody finds a claim in its minimum hold by its id.
            id: TeamClaimId::without_team(&self.claims[&claim_ref].info.claim_id),
            attempt: 0,
            fingerprint: 0,
            identity: self.identity_of(claim_ref),
            ttl_ms: left_ms,
            min_hold_ms: left_ms,
            hold_max_ms: None,
            is_key: false,
            requested_ttl_ms: None,
            is_reconfirmed: false,
            number: GrantStage::Confirmed.first_renewal(),
            renewed_at: revision,
            clock_ms: self.clock_after_step(),
            changed_at: revision,
            state: LeaseState::MinHold(EndCause::Released),
        }
    }
}
