//! Why a call of the sidecar has failed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::claim_view::ClaimView;
use super::denial::Denial;
use crate::outage::Outage;
use sidelock_config::duration::HumanDuration;
use sidelock_platform::memory_budget::BudgetFull;
use sidelock_table::claim::{ClaimSummary, WaitEdge};
use sidelock_table::fleet::placement::MovedSlot;
use sidelock_table::id::{ClaimId, LockName};
use sidelock_table::views::diagnostics::is_complete_cycle;
use sidelock_telemetry::blame::Blame;

/// Why a claim was not granted, or is not there.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClaimError {
    /// Another claim holds the lock, and the caller did not want to wait.
    #[error("lock {:?} is held", .0.lock)]
    Held(LockContention),
    /// The lock was not free in time.
    #[error("still waiting for {:?} after {}", .contention.lock, HumanDuration(*.waited))]
    WaitTimeout {
        /// How long the claim has waited.
        waited: Duration,
        /// The reason why the claim waited.
        contention: LockContention,
    },
    /// The lock is closed because its holder has died.
    #[error("lock {lock:?} is closed for {} after its holder died", HumanDuration(*.delay))]
    LockDelay {
        /// The lock.
        lock: LockName,
        /// The lock-delay.
        delay: Duration,
    },
    /// The claim was chosen to resolve a deadlock.
    #[error("{}", describe_deadlock(.0))]
    Deadlock(Vec<WaitEdge>),
    /// The semaphore has another limit.
    #[error("semaphore {lock:?} has the limit {limit}")]
    SemaphoreLimit {
        /// The lock.
        lock: LockName,
        /// The present limit.
        limit: u32,
    },
    /// Too many claims wait for the lock.
    #[error("{waiters_max} claims wait for {lock:?} already")]
    QueueFull {
        /// The lock.
        lock: LockName,
        /// The greatest number of waiting claims.
        waiters_max: u32,
        /// Prefix of the policy with this limit; empty for the built-in limit.
        policy: Arc<str>,
    },
    /// These clusters of the fleet each have a claim with the id.
    #[error("the clusters {} each have a claim with this id", .0.join(" and "))]
    AmbiguousId(Vec<Arc<str>>),
    /// A validator has denied the claim.
    #[error("{by} has denied the claim: {reason}")]
    ConsentDenied {
        /// The validator.
        by: Arc<str>,
        /// Its reason.
        reason: Arc<str>,
    },
    /// The validators have not decided in time.
    #[error("the validators have not decided in time")]
    ConsentTimeout,
    /// The lock is closed for maintenance.
    #[error("{prefix:?} is closed: {reason}")]
    Closed {
        /// The lock.
        lock: LockName,
        /// The closed prefix.
        prefix: Arc<str>,
        /// The reason.
        reason: Arc<str>,
    },
    /// The identity of this sidecar has as many live claims as the policy allows.
    #[error("{claims_max} claims are live under {policy:?} already")]
    TooManyClaims {
        /// The greatest number of live claims.
        claims_max: u32,
        /// Prefix of the policy.
        policy: Arc<str>,
    },
    /// The quota of the cluster's lock table has no room for more of this sidecar's identity.
    #[error("the lock table is full")]
    TableFull {
        quota_bytes: u64,
        /// What the identity uses.
        own_bytes: u64,
        own_claims: u32,
    },
    /// As many claims await consent as the cluster allows in total.
    #[error("{consents_max} claims await consent already")]
    TooManyConsents {
        /// The lock.
        lock: LockName,
        /// The greatest number of claims that await consent.
        consents_max: u32,
    },
    /// The owner holds a lock that a policy puts after the requested one.
    #[error("{lock:?} must be taken before {held:?}")]
    LockOrder {
        /// The requested lock.
        lock: LockName,
        /// The lock that is in the way.
        held: LockName,
        /// Prefix of the policy.
        policy: Arc<str>,
    },
    /// A policy does not allow a field of the request.
    #[error("`{field}` must be at most {max}")]
    BeyondPolicy {
        /// The field.
        field: &'static str,
        /// The greatest value.
        max: u32,
        /// Prefix of the policy.
        policy: Arc<str>,
    },
    /// The sidecar has no right to claim the lock.
    #[error("{denial}")]
    Denied {
        /// The lock, as the app has named it.
        lock: LockName,
        /// Who was denied what.
        denial: Denial,
    },
    /// The locks are in different clusters of the fleet: the locks of each.
    #[error("the locks are in {} clusters", .0.len())]
    SpansClusters(BTreeMap<Arc<str>, Vec<LockName>>),
    /// A claim with this id and another body exists.
    #[error("claim {0} exists with another body")]
    Conflict(ClaimId),
    /// The claim has ended. The view has the reason.
    #[error("claim {} has ended", .0.claim_id)]
    Ended(Box<ClaimView>),
    /// There is no claim with this id.
    #[error("no claim {0}")]
    NotFound(ClaimId),
    /// The session's safe deadline has passed, and the claim may be lost.
    #[error("claim {} is in jeopardy", .0.claim_id)]
    Jeopardy(Box<ClaimView>),
    /// The request is not valid.
    #[error("{0}")]
    Invalid(String),
    /// The cluster cannot decide at present.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// Describes a deadlock.
fn describe_deadlock(cycle: &[WaitEdge]) -> String {
    match is_complete_cycle(cycle) {
        true => format!("deadlock over {} claims", cycle.len()),
        false => "deadlock over more claims than are shown".to_owned(),
    }
}

/// The reason why a claim has to wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockContention {
    /// The first lock that was not free.
    pub lock: LockName,
    /// One of the holders, or the first waiting claim.
    pub holder: Option<Box<ClaimSummary>>,
    /// Whether nobody holds the lock, and `holder` waits for it together with other locks.
    pub is_holder_waiting: bool,
    /// The most that is left of the lease of a durable `holder`.
    pub lease_left: Option<Duration>,
    /// Who has blocked the wait, if there was one.
    pub blame: Option<Box<Blame>>,
    /// Number of waiting claims.
    pub waiters: u32,
    /// When trying again may make sense.
    pub retry_after: Duration,
    /// The policy of the lock, which tells people whom to ask.
    pub policy: Option<Arc<PolicyNote>>,
    /// Whether a block around the caller holds one of the claim's locks.
    pub is_own_lock: bool,
}

/// What a policy says to those who wait for a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyNote {
    /// The prefix of the policy.
    pub prefix: Arc<str>,
    /// What the locks are for.
    pub description: Arc<str>,
    /// Who answers questions about them.
    pub owner: Arc<str>,
}

/// Why the cluster cannot decide at present. Nothing was changed, except with [`Self::OutcomeUnknown`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    /// The cluster does not answer.
    #[error("{cause}")]
    Outage {
        /// Why, as far as the sidecar knows.
        cause: Outage,
        /// When trying again may make sense.
        retry_after: Duration,
    },
    /// The session is past its safe deadline.
    #[error("the session's safe deadline has passed")]
    Jeopardy {
        /// When trying again may make sense.
        retry_after: Duration,
    },
    /// The sidecar to which the lock is delegated does not answer. Only that sidecar knows the holder.
    #[error("the sidecar to which the lock is delegated does not answer")]
    DelegateUnreachable {
        /// When trying again may make sense.
        retry_after: Duration,
    },
    /// The session was lost while the request waited.
    #[error("the session was lost")]
    SessionLost {
        /// When trying again may make sense.
        retry_after: Duration,
    },
    /// The sidecar stops.
    #[error("the sidecar is draining")]
    Draining,
    /// The sidecar has no right to do this.
    #[error("{0}")]
    Forbidden(Denial),
    /// A cluster node has sent a reply that cannot be used.
    #[error("the reply of the cluster cannot be used: {why}")]
    UnusableReply {
        /// The problem.
        why: &'static str,
    },
    /// Another cluster of the fleet serves the lock, or will soon.
    #[error("the lock is moving to another cluster")]
    Moved {
        /// Where the lock is.
        slot: MovedSlot,
        /// When trying again may make sense.
        retry_after: Duration,
    },
    /// Too many requests wait for the cluster.
    #[error("too many requests are waiting")]
    Overloaded {
        /// When trying again may make sense.
        retry_after: Duration,
    },
    /// The request needs more memory than the budget has left.
    #[error("the sidecar's memory budget is full")]
    MemoryFull(BudgetFull),
    /// The change cannot be saved for a later process.
    #[error("a write to the sidecar's state directory hangs")]
    StateDirStalled,
    /// A change was sent, and the cluster has not answered. It may have been applied, or be applied later.
    #[error("{cause}, and the outcome is unknown")]
    OutcomeUnknown {
        /// Why there is no answer.
        cause: Box<Unavailable>,
        /// The claim that the change is about.
        claim_id: Option<ClaimId>,
    },
}

impl Unavailable {
    pub(crate) const WRONG_REPLY: Self = Self::UnusableReply {
        why: "it belongs to another request",
    };

    /// The same error for a change that may have reached the cluster.
    #[must_use]
    pub fn with_unknown_outcome(self, claim_id: Option<ClaimId>) -> Self {
        match self {
            Self::OutcomeUnknown { .. } | Self::Moved { .. } | Self::Forbidden(_) => self,
            cause => Self::OutcomeUnknown {
                cause: Box::new(cause),
                claim_id,
            },
        }
    }

    /// Whether the cluster may have applied the request, or may still apply it.
    pub fn may_have_effect(&self) -> bool {
        matches!(
            self,
            Self::OutcomeUnknown { .. } | Self::UnusableReply { .. }
        )
    }
}
