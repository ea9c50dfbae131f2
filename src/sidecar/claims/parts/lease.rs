//! Who keeps the lease of a claim.

use std::sync::Arc;

use crate::ids::CallerId;
use sidelock_platform::clock::Instant;
use sidelock_table::claim::EndCause;
use sidelock_table::id::{ClaimId, RenewalNumber, Seq};

#[derive(Debug)]
pub enum ClaimLease {
    /// The sidecar keeps the lease, and its session covers the claim.
    Session,
    /// The cluster keeps the lease: the claim is durable. Once it holds, the sidecar only follows what the cluster reports.
    Cluster(Box<ClusterLease>),
}

#[derive(Debug, Default)]
pub struct ClusterLease {
    /// See [`sidelock_table::command::Take::attempt`]. `None` until the claim is requested.
    pub attempt: Option<u64>,
    /// Whether the cluster has answered the request.
    pub is_taken: bool,
    /// Whether an earlier request or process has made the attempt, so that its lease may have begun at any time.
    pub is_inherited: bool,
    /// Whether the earlier request was granted. Its app may work under the lock, so the claim is never given back.
    pub was_granted_before: bool,
    /// Whether a Redis client has made the claim. It knows no other sidecar, so a drain waits for it.
    pub is_key: bool,
    /// The id in lists and telemetry, once the cluster has named the claim. The whole id is a secret.
    pub shown_id: Option<ClaimId>,
    /// The claim's number in the cluster, once the cluster has reported it.
    pub seq: Option<Seq>,
    /// The last renewal that the cluster has reported.
    pub number: RenewalNumber,
    /// Whether the cluster may lack the `ttl_ms` or the value with which the app has renewed the waiting claim. The confirmation
    /// of the grant then carries them.
    pub has_unsent_terms: bool,
    /// The attempt whose grant this sidecar has begun to confirm. Further terms come too late for that confirmation.
    pub confirmed_attempt: Option<u64>,
    /// While the claim awaits consent: how many validators must agree, and who has agreed.
    pub consents: Option<(u32, Vec<Arc<str>>)>,
    /// Why renewals are refused.
    pub ending: Option<EndCause>,
    /// Whether the cluster was restored from a backup since the last renewal.
    pub is_restored: bool,
    /// The request that is under way. There is at most one.
    pub call: Option<CallerId>,
    /// When to send the next request.
    pub call_at: Option<Instant>,
}

impl ClaimLease {
    pub fn new(is_durable: bool) -> Self {
        match is_durable {
            true => Self::Cluster(Box::default()),
            false => Self::Session,
        }
    }

    pub fn at_cluster(&self) -> Option<&ClusterLease> {
        match self {
            Self::Session => None,
            Self::Cluster(lease) => Some(lease),
        }
    }
}
