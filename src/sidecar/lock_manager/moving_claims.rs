//! Claims whose lock moves to another cluster of the fleet.
//!
//! While the lock is closed, the claim is requested again and again: the lock may also stay. Once it has moved, callers get the
//! name of the other cluster and repeat their request there. A claim that waits without a caller goes to the lock manager of
//! that cluster.

use std::time::Duration;

use super::state::LockManager;
use crate::claims::claim::{Claim, ClaimPhase};
use crate::claims::lifecycle::EndOptions;
use crate::claims::long_queues::WaitOutcome;
use crate::claims::moving::DepartedClaim;
use crate::ids::ClaimKey;
use crate::service::{ClaimReason, ClaimState, Unavailable};
use sidelock_platform::clock::Instant;
use sidelock_table::fleet::placement::MovedSlot;
use sidelock_table::id::ClaimId;

/// How long to wait before a claim on a closed lock is requested again. Most locks are closed for as long as they are held.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

impl LockManager {
    /// The cluster does not serve the lock of a claim.
    pub(super) fn handle_moved_lock(&mut self, now: Instant, key: ClaimKey, slot: MovedSlot) {
        let Some(claim) = self.claims.get(key) else {
            return;
        };
        if slot.to.is_none() {
            self.claims.restart_request(key);
            return self.moving_claims.add(now + RETRY_INTERVAL, key, slot);
        }
        self.moving_claims.forget_slot(key);
        let goes_on = claim.queue || claim.bound_streams > 0;
        let retry_after = self.retry_estimator.for_held_lock(0);
        let error = Unavailable::Moved {
            slot: slot.clone(),
            retry_after,
        };
        self.respond_to_claim_callers(key, &Err(error.into()));
        if goes_on {
            self.claims.restart_request(key);
            self.record_wait_outcome(now, key, WaitOutcome::Refused);
            if let Some(claim) = self.claims.extract(key) {
                let departed = DepartedClaim { claim, slot };
                self.moving_claims.departed.push(departed);
            }
            return;
        }
        let how = EndOptions {
            state: ClaimState::Cancelled,
            reason: Some(ClaimReason::Refused),
            cause: None,
            id_used_up: false,
            release_at: None,
        };
        self.end_claim(now, key, how);
        self.claims.remove(key);
    }

    /// Requests claims again whose lock was closed.
    pub(super) fn request_moving_claims(&mut self, now: Instant) {
        while let Some(key) = self.moving_claims.pop_due(now) {
            let claim = self.claims.get(key);
            let is_waiting = claim.is_some_and(|claim| {
                matches!(claim.phase, ClaimPhase::Requested) && claim.seq().is_none()
            });
            match is_waiting {
                true => self.request_claim(now, key),
                false => self.moving_claims.forget_slot(key),
            }
        }
    }

    /// Whether an id certainly refers to a claim of this cluster. After a DELETE of an unknown id, or a durable claim that was
    /// never granted, another sidecar may have used the id elsewhere.
    pub fn owns_id(&mut self, now: Instant, id: &ClaimId) -> bool {
        let key = self.find_claim(now, id);
        let Some(claim) = key.and_then(|key| self.claims.get(key)) else {
            return self.promises.last(id).is_some();
        };
        let is_free = matches!(&claim.phase, ClaimPhase::Ended(outcome) if !outcome.id_used_up);
        !(claim.is_placeholder() || claim.is_durable() && is_free)
    }

    /// The claims that another lock manager must continue with.
    pub fn take_departed_claims(&mut self) -> Vec<DepartedClaim> {
        std::mem::take(&mut self.moving_claims.departed)
    }

    /// Continues with a claim of another lock manager. If its callers were faster, the claim exists already.
    pub fn adopt_claim(&mut self, now: Instant, claim: Claim) {
        if let Some(key) = self.claims.key_of(&claim.id) {
            return self.claims.join(key, &claim);
        }
        let is_durable = claim.is_durable();
        let key = self.claims.insert(claim);
        self.claims.mark_unsaved(key);
        if is_durable || !self.recovery.is_pending() {
            // Otherwise, all claims are requested when the earlier process's session continues.
            self.request_claim(now, key);
        }
        self.process_local_locks(now);
    }
}
