//! A durable claim as those see it who know its id.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::grant_stage::GrantStage;
use crate::claim::{ClaimSummary, EndCause, LockRequest};
use crate::id::{RenewalNumber, Revision, Token};
use crate::refusal::Refusal;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DurableView {
    /// With the shown id.
    pub claim: ClaimSummary,
    /// See [`crate::command::Take::attempt`]. Tells a sidecar whether its own request made the claim.
    pub attempt: u64,
    /// In the order of the request.
    pub locks: Arc<[LockRequest]>,
    /// Empty once the claim has ended.
    pub metadata: BTreeMap<String, String>,
    pub value: Option<Arc<str>>,
    /// How long the claim holds without a renewal, in milliseconds. 0 once the claim has ended.
    pub ttl_ms: u32,
    /// How much of the lease is left, in milliseconds. The table states the whole lease; the node subtracts its age.
    pub left_ms: u32,
    /// How long the claim has waited, in milliseconds, from its request to its grant. The table states 0; the node measures
    /// it.
    pub waited_ms: u64,
    /// How long the leader had the request of this reply before it proposed it, in milliseconds. A lease that the request has
    /// begun cannot have begun earlier. The table states 0; the leader measures it.
    pub queued_ms: u32,
    /// The last renewal, which also carries the [`GrantStage`].
    pub number: RenewalNumber,
    /// Grows with every change and renewal of this claim, and when one of its locks is closed.
    pub revision: Revision,
    pub stage: DurableStage,
}

impl DurableView {
    pub fn grant_stage(&self) -> GrantStage {
        GrantStage::of(self.number)
    }
}

/// An operator has closed a lock of the claim, and asks its holder to leave.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaveRequest {
    pub reason: Arc<str>,
    /// How much of the grace is left, in milliseconds. The table states the whole grace; the node subtracts its age.
    pub left_ms: u32,
    /// The revision of the closure.
    pub since: Revision,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DurableStage {
    AwaitingConsent {
        /// How many validators must agree.
        needed: u32,
        /// The identities that have agreed.
        given: Vec<Arc<str>>,
    },
    Waiting {
        /// How many claims are ahead in the longest of the queues.
        ahead: u32,
        /// One of the claims that it waits for.
        blocked_by: Option<ClaimSummary>,
    },
    Holding {
        /// One token for each lock.
        tokens: Vec<Token>,
        /// The revision of the grant.
        granted_at: Revision,
        /// Why renewals are refused. The claim holds until its lease is over.
        ending: Option<EndCause>,
        leave_request: Option<LeaveRequest>,
        /// Whether the cluster was restored from a backup since the last renewal. Somebody else may have held the locks
        /// since the backup.
        is_restored: bool,
    },
    Ended {
        cause: EndCause,
        /// Why the claim was refused after it had waited.
        refusal: Option<Refusal>,
        /// Whether no later claim may have the id.
        is_used_up: bool,
    },
}
