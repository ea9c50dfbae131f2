//! Claims that await consent, as their validators see them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use sidelock_table::durable::pending_consent::PendingConsent;

/// Claims that await consent.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ConsentList)]
pub struct ConsentList {
    /// The claims, oldest first.
    pub items: Vec<ConsentItem>,
    /// The clusters of a fleet that this response does not cover; absent if it covers all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_clusters: Vec<String>,
}

/// A claim that awaits consent.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = PendingConsent)]
pub struct ConsentItem {
    /// The id for the decision. The claimant has another one.
    pub claim_id: String,
    /// The names of the locks.
    pub locks: Vec<String>,
    /// The identity that has requested the claim.
    pub claimant: String,
    /// The metadata of the claim.
    pub metadata: std::collections::BTreeMap<String, String>,
    /// How many validators must agree.
    pub needed: u32,
    /// The identities that have agreed.
    pub given: Vec<String>,
}

impl ConsentList {
    pub fn new(pending: &[PendingConsent]) -> Self {
        let items = pending.iter().map(ConsentItem::from).collect();
        Self {
            items,
            missing_clusters: Vec::new(),
        }
    }

    /// Names the clusters whose claims are not in the list.
    #[must_use]
    pub fn without(self, clusters: &[std::sync::Arc<str>]) -> Self {
        let missing_clusters = clusters.iter().map(ToString::to_string).collect();
        Self {
            missing_clusters,
            ..self
        }
    }
}

impl From<&PendingConsent> for ConsentItem {
    fn from(pending: &PendingConsent) -> Self {
        let acquire = &pending.take.acquire;
        let locks = acquire.locks.iter().map(|lock| lock.name.to_string());
        Self {
            claim_id: acquire.info.claim_id.to_string(),
            locks: locks.collect(),
            claimant: pending.claimant.to_string(),
            metadata: acquire.metadata.clone(),
            needed: pending.rule.needed,
            given: pending.given.iter().map(ToString::to_string).collect(),
        }
    }
}
