//! JSON of the move of a hash slot to another cluster.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use sidelock_table::fleet::command::Handover;

/// The result of an attempt to give a slot away.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(tag = "outcome", rename_all = "kebab-case")]
pub enum GiveAwayResult {
    /// This cluster no longer serves the slot.
    GivenAway(HandoverBody),
    /// The slot stays, and is open again.
    InUse {
        /// Some claims that were in the way; none if it was a lock-delay.
        holders: Vec<SlotHolderBody>,
    },
}

/// What the next cluster needs to continue.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Handover)]
pub struct HandoverBody {
    /// The name of the next cluster.
    pub cluster: String,
    /// The epoch of the slot there.
    pub epoch: u64,
    /// Later fencing tokens must be greater.
    pub last_token: u64,
    /// Later revisions must be greater.
    pub revision: u64,
    /// The number of claims that were refused while the slot was closed.
    pub refused_claims: u64,
    /// Checksums of the values that Redis clients last had in the locks of the slot, each as 16 hexadecimal digits.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub last_values: Vec<String>,
}

impl From<&Handover> for HandoverBody {
    fn from(handover: &Handover) -> Self {
        Self {
            cluster: handover.owner.cluster.to_string(),
            epoch: handover.owner.epoch,
            last_token: handover.last_token,
            revision: handover.revision.0,
            refused_claims: handover.refused_claims,
            last_values: handover
                .last_values
                .iter()
                .map(|it| format!("{:016x}", it.0))
                .collect(),
        }
    }
}

/// A claim because of which a slot cannot move.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = SlotHolder)]
pub struct SlotHolderBody {
    /// The name of the lock.
    pub lock: String,
    /// The claim id.
    pub claim_id: String,
    /// The sidecar of the claim.
    pub identity: String,
}
