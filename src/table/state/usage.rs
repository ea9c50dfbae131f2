//! Counts how much of the table's quota is in use, and by whom. The unit is that of `footprint.rs`.

use std::sync::Arc;

use super::lock_table::{ClaimRecord, Table};
use super::usage_counts::{IdentityUsage, Usage};
use crate::id::ClaimRef;

/// The use of the quota, for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UsageView {
    pub quota_bytes: Option<u64>,
    pub claim_bytes: u64,
    pub history_bytes: u64,
    pub ended_id_bytes: u64,
    /// The largest first.
    pub identities: Vec<(Arc<str>, IdentityUsage)>,
}

impl Usage {
    pub(crate) fn of(&self, identity: &str) -> IdentityUsage {
        self.by_identity.get(identity).copied().unwrap_or_default()
    }

    /// Returns the bytes of the claim.
    pub(crate) fn add_claim(&mut self, claim_ref: ClaimRef, claim: &ClaimRecord) -> u64 {
        let bytes = claim.footprint(claim_ref.is_durable());
        let own = self.by_identity.entry(claim.identity.clone()).or_default();
        own.claims += 1;
        own.bytes += bytes;
        self.bytes_by_team.add(&claim.team, bytes);
        bytes
    }

    /// The claim must be as it was added.
    pub(crate) fn remove_claim(&mut self, claim_ref: ClaimRef, claim: &ClaimRecord) {
        let Some(own) = self.by_identity.get_mut(&claim.identity) else {
            return;
        };
        let bytes = claim.footprint(claim_ref.is_durable());
        own.claims -= 1;
        own.bytes -= bytes;
        self.bytes_by_team.remove(&claim.team, bytes);
        if own.claims == 0 {
            self.by_identity.remove(&claim.identity);
        }
    }

    /// Lets all loaded claims share one copy of the texts of their identity and team.
    pub(crate) fn share_identity(&self, claim: &mut ClaimRecord) {
        self.bytes_by_team.share_text(&mut claim.team);
        if let Some((known, _)) = self.by_identity.get_key_value(&claim.identity) {
            claim.identity = known.clone();
        }
    }
}

impl Table {
    /// Lists at most `identities_max` identities. Walks over all that have claims.
    pub fn usage(&self, identities_max: usize) -> UsageView {
        let mut identities: Vec<_> = self.usage.by_identity.iter().collect();
        identities.sort_by_key(|(_, own)| std::cmp::Reverse(own.bytes));
        let largest = identities.into_iter().take(identities_max);
        UsageView {
            quota_bytes: self.quota_bytes(),
            claim_bytes: self.usage.bytes_by_team.total(),
            history_bytes: self.history_by_team.weights().total(),
            ended_id_bytes: self.ended_ids.bytes(),
            identities: largest.map(|(name, own)| (name.clone(), *own)).collect(),
        }
    }
}
