//! The leases of the table, and when they end.

use std::time::Duration;

use super::lease::{CONFIRM_TIMEOUT_MS, Lease, LeaseState, LeaseTimer};
use crate::duration::millis_u32;
use crate::id::{ClaimRef, Revision};
use crate::state::lock_table::{ClaimStage, Table};
use crate::team::TeamClaimId;
use crate::version::Feature;

impl Table {
    /// The lease of a durable claim, which waits or holds.
    pub fn lease(&self, claim: ClaimRef) -> Option<&Lease> {
        self.leases.get(claim)
    }

    /// The claim with this whole id, while it awaits consent, waits or holds.
    pub fn durable_claim(&self, id: &TeamClaimId) -> Option<ClaimRef> {
        let pending = || Some(self.pending_consent(id)?.claim);
        self.leases.claim_of(id).or_else(pending)
    }

    /// Whether a durable claim awaits consent or waits for its locks.
    pub fn is_durable_waiting(&self, claim: ClaimRef) -> bool {
        let stage = self.claim(claim).map(|claim| &claim.stage);
        self.pending_consents.contains_key(&claim)
            || matches!(stage, Some(ClaimStage::Waiting { .. }))
    }

    /// All durable claims, with the revision of the grant if they hold.
    pub fn durable_claims(&self) -> impl Iterator<Item = (ClaimRef, Option<Revision>)> {
        let pending = self.pending_consents.keys().map(|claim| (*claim, None));
        let others = self.leases.iter().filter_map(|(claim, _)| {
            let granted_at = match self.claim(claim)?.stage {
                ClaimStage::Waiting { .. } => None,
                ClaimStage::Holding { granted_at, .. } => Some(granted_at),
            };
            Some((claim, granted_at))
        });
        pending.chain(others)
    }

    /// The timer of a durable claim. `None` unless the claim holds.
    pub fn lease_timer(&self, claim: ClaimRef) -> Option<LeaseTimer> {
        let lease = self.leases.get(claim)?;
        let record = self.claim(claim)?;
        let ClaimStage::Holding { granted_at, .. } = record.stage else {
            return None;
        };
        let (ttl_ms, renewed_at) = match lease.state {
            LeaseState::MinHold(_) => (lease.min_hold_ms, granted_at),
            _ if !lease.grant_stage().is_confirmed() => {
                (lease.ttl_ms.min(CONFIRM_TIMEOUT_MS), lease.renewed_at)
            }
            LeaseState::Renewable | LeaseState::Last | LeaseState::Revoked(_) => {
                (lease.ttl_ms, lease.renewed_at)
            }
        };
        Some(LeaseTimer {
            number: lease.number,
            lock_count: record.locks.len(),
            ttl_ms,
            renewed_at,
            logged_age_ms: self.counters.clock_ms.saturating_sub(lease.clock_ms),
        })
    }

    /// The most that can be left of a holder's lease, in milliseconds. `age` returns a lower bound for the time since a revision.
    pub fn lease_left_ms(
        &self,
        claim: ClaimRef,
        age: impl Fn(Revision) -> Duration,
    ) -> Option<u32> {
        let timer = self.lease_timer(claim)?;
        let age = age(timer.renewed_at).max(Duration::from_millis(timer.logged_age_ms));
        Some(timer.ttl_ms.saturating_sub(millis_u32(age)))
    }

    /// Whether a claim has ended for its owner, and only its minimum hold keeps the locks closed.
    pub(crate) fn is_min_hold(&self, claim: ClaimRef) -> bool {
        let lease = self.leases.get(claim).filter(|_| claim.is_durable());
        let is_min_hold = lease.is_some_and(|it| matches!(it.state, LeaseState::MinHold(_)));
        is_min_hold && self.has(Feature::MinHoldRules)
    }

    /// The timers of all durable claims that hold.
    pub fn lease_timers(&self) -> impl Iterator<Item = (ClaimRef, LeaseTimer)> {
        let claims = self.leases.iter().map(|(claim, _)| claim);
        claims.filter_map(|claim| Some((claim, self.lease_timer(claim)?)))
    }
}
