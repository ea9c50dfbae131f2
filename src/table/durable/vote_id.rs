//! The id by which validators refer to a claim that awaits consent.
//!
//! The shown id is unique in one cluster, because it ends with a revision. In a fleet, the slot of the first lock follows, as
//! in `0123abcd~17.511`. One cluster at a time accepts claims for a slot, and revisions rise when the slot moves or its cluster
//! is restored. So no two claims of a fleet have the same revision and slot.

use super::pending_consent::PendingConsent;
use crate::fleet::hash_slot::HashSlot;
use crate::id::ClaimId;
use crate::state::lock_table::Table;

impl Table {
    /// The claim as its validators see it, with the id for their votes.
    pub fn consent_for_validators(&self, pending: &PendingConsent) -> PendingConsent {
        let mut shown = pending.without_id();
        let acquire = &mut shown.take.acquire;
        if self.placement().fleet().is_some()
            && let Some(lock) = acquire.locks.first()
        {
            let slot = HashSlot::of(lock.name.as_str());
            let id = format!("{}.{slot}", acquire.info.claim_id);
            acquire.info.claim_id = ClaimId::parse(&id).expect("a shown id is short");
        }
        shown
    }

    /// The shown id of the claim that validators know by exactly this id. A leader must look it up before it proposes
    /// [`crate::command::Command::Vote`], which compares only the revision.
    pub fn resolve_vote_id(&self, id: &ClaimId) -> Option<ClaimId> {
        Some(self.consent_by_vote_id(id)?.summary().info.claim_id)
    }

    /// The claim that validators know by exactly this id.
    pub fn consent_by_vote_id(&self, id: &ClaimId) -> Option<&PendingConsent> {
        let (_, numbers) = id.as_str().rsplit_once('~')?;
        let revision: u64 = numbers.split('.').next()?.parse().ok()?;
        let pending = self
            .pending_consents()
            .find(|it| it.claim.durable_revision().0 == revision)?;
        let is_meant = self.consent_for_validators(pending).take.id() == id;
        is_meant.then_some(pending)
    }
}
