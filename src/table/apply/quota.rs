//! The table's quota in bytes: which new claims fit, and how much room history and ended ids have beside them.
//!
//! The quota is [divided among teams](crate::collections::shares). An identity may have a multiple of what stays free for its team
//! (the dynamic threshold of Choudhury and Hahne). So each identity that fills its share leaves a part of the rest to the others,
//! and nobody has to know how many there are.

use std::sync::Arc;

use crate::collections::shares::excess_max;
use crate::command::{Acquire, Change, Transaction};
use crate::id::{ClaimId, ClaimRef, SessionId};
use crate::refusal::Refusal;
use crate::state::footprint::allocated_bytes;
use crate::state::lock_table::Table;
use crate::team::Team;
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

/// The claims of an identity may be this many times what stays free. One identity alone gets 80 % of the quota.
const CLAIM_SHARE_FACTOR: u64 = 4;
/// The same when a holder publishes a longer value, which therefore still works when new claims are refused.
const VALUE_SHARE_FACTOR: u64 = 8;
/// History may use what the claims leave free, and this part of the quota in addition.
const HISTORY_DIVISOR: u64 = 8;
/// Ended ids have this part of the quota in addition, less what the claims of several teams use beyond the quota.
const ENDED_IDS_DIVISOR: u64 = 4;

impl Table {
    /// `None`: only the limits of counts apply.
    pub fn quota_bytes(&self) -> Option<u64> {
        Some(self.counters.quota_bytes).filter(|bytes| *bytes > 0)
    }

    /// Claims beyond a lower quota stay.
    pub(crate) fn set_quota(&mut self, bytes: u64) {
        if self.has(Feature::Quota) {
            self.counters.quota_bytes = bytes;
        }
    }

    /// See [`crate::state::lock_table::ClaimRecord::identity`].
    pub(crate) fn charged_identity(&self, session: SessionId) -> Arc<str> {
        match self.has(Feature::Quota) {
            true => self.quota_identity(session),
            false => Arc::default(),
        }
    }

    pub(crate) fn claim_quota_refusal(&self, claim: ClaimRef, new: &Acquire) -> Option<Refusal> {
        let bytes = new.footprint(claim.is_durable());
        self.session_growth_refusal(claim.session, bytes, CLAIM_SHARE_FACTOR)
    }

    /// Why a claim cannot publish this value. One that is no longer than the last always fits.
    pub fn value_quota_refusal(&self, claim: ClaimRef, value: &str) -> Option<Refusal> {
        let growth = self.value_growth(claim, value);
        let claim = self.claim(claim)?;
        self.growth_refusal(&claim.team, &claim.identity, growth, VALUE_SHARE_FACTOR)
    }

    /// The changes count together, because none may be applied alone.
    pub(crate) fn transaction_quota_refusal(&self, transaction: &Transaction) -> Option<Refusal> {
        let claim_of = |id: &ClaimId| self.key_claim(transaction, id);
        let (mut taken, mut grown, mut released) = (0, 0, 0);
        for change in &transaction.changes {
            match change {
                Change::Take(take) => taken += take.acquire.footprint(true),
                Change::Replace { id, value, .. } => {
                    grown += claim_of(id).map_or(0, |claim| self.value_growth(claim, value));
                }
                Change::Release { id } => {
                    let claim = claim_of(id).and_then(|claim| self.claim(claim));
                    released += claim.map_or(0, |claim| claim.footprint(true));
                }
                Change::Renew { .. } => {}
            }
        }
        let factor = match taken > released {
            true => CLAIM_SHARE_FACTOR,
            false => VALUE_SHARE_FACTOR,
        };
        let growth = (taken + grown).saturating_sub(released);
        self.session_growth_refusal(transaction.session, growth, factor)
    }

    pub(crate) fn history_bytes_max(&self) -> u64 {
        self.quota_bytes().map_or(u64::MAX, |quota| {
            let free = quota.saturating_sub(self.usage.bytes_by_team.total());
            free.saturating_add(quota / HISTORY_DIVISOR)
        })
    }

    pub(crate) fn ended_id_bytes_max(&self) -> u64 {
        self.quota_bytes().map_or(u64::MAX, |quota| {
            let beyond = match self.has(Feature::Teams) {
                true => self.usage.bytes_by_team.total().saturating_sub(quota),
                false => 0,
            };
            // After the quota was lowered, claims can be far beyond it.
            quota / ENDED_IDS_DIVISOR - beyond.min(excess_max(quota))
        })
    }

    fn value_growth(&self, claim: ClaimRef, value: &str) -> u64 {
        let old = self
            .claim(claim)
            .and_then(|claim| claim.extras.value.as_deref());
        allocated_bytes(value.len().saturating_sub(old.map_or(0, str::len)))
    }

    fn session_growth_refusal(
        &self,
        session: SessionId,
        growth: u64,
        factor: u64,
    ) -> Option<Refusal> {
        let (team, identity) = (self.team_of(session), self.quota_identity(session));
        self.growth_refusal(&team, &identity, growth, factor)
    }

    fn growth_refusal(
        &self,
        team: &Team,
        identity: &str,
        growth: u64,
        factor: u64,
    ) -> Option<Refusal> {
        let quota_bytes = self.quota_bytes().filter(|_| is_checked(growth))?;
        let own = self.usage.of(identity);
        let room = self.usage.bytes_by_team.room_for(team, quota_bytes);
        let free = room.saturating_sub(growth);
        (own.bytes + growth > share_of(free, factor)).then_some(Refusal::TableFull {
            quota_bytes,
            own_bytes: own.bytes,
            own_claims: own.claims,
        })
    }
}

fn is_checked(growth: u64) -> bool {
    growth > 0 && !mutants::is_active(Mutant::TableQuotaIgnored)
}

fn share_of(free: u64, factor: u64) -> u64 {
    if mutants::is_active(Mutant::OneIdentityTakesAll) {
        return free.saturating_mul(u64::MAX);
    }
    free.saturating_mul(factor)
}
