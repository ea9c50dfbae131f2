//! Why a claim is refused.

use std::sync::Arc;

use crate::claim::{ClaimSummary, WaitEdge};
use crate::fleet::placement::MovedSlot;
use crate::id::LockName;

/// The reason why a claim was refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// Other claims hold the lock or wait for it, and this claim does not wait.
    Held {
        /// The first lock of the request that was not free.
        lock: LockName,
        /// One of the holders, or the first waiter if there is no holder.
        holder: Box<ClaimSummary>,
        holder_count: u32,
        waiter_count: u32,
        /// The most that is left of the lease of a durable `holder`, in milliseconds. The table states `None`; the node measures it.
        lease_left_ms: Option<u32>,
    },
    /// The lock is closed because its holder died, and this claim does not wait.
    LockDelay {
        lock: LockName,
        /// The whole delay, in milliseconds. Only the leader's timer knows how much is left.
        delay_ms: u32,
    },
    /// The claim is the youngest one on a cycle of waiting owners. A very long cycle is reported with its first
    /// [`crate::state::history::CYCLE_EDGES_MAX`] edges.
    Deadlock(Vec<WaitEdge>),
    /// The semaphore has another limit than the claim states.
    SemaphoreLimit { lock: LockName, limit: u32 },
    QueueFull {
        lock: LockName,
        waiters_max: u32,
        /// The prefix of the policy that sets the bound. Empty for the built-in bound.
        policy_prefix: Arc<str>,
    },
    /// The request names no lock or one lock twice, or its permits are out of range.
    Invalid(Arc<str>),
    /// The sidecar has no right to the lock.
    Denied { lock: LockName },
    /// A validator has denied the claim.
    ConsentDenied { by: Arc<str>, reason: Arc<str> },
    /// The validators have not decided in time.
    ConsentTimeout,
    /// The lock is closed for maintenance.
    Closed {
        lock: LockName,
        /// The closed prefix.
        prefix: Arc<str>,
        reason: Arc<str>,
    },
    /// This cluster does not serve the lock.
    Moved { lock: LockName, slot: MovedSlot },
    /// The identity has as many live claims as the policy of the prefix allows.
    TooManyClaims {
        claims_max: u32,
        policy_prefix: Arc<str>,
    },
    /// The table's quota has no room for more of this identity.
    TableFull {
        quota_bytes: u64,
        /// What the identity uses.
        own_bytes: u64,
        own_claims: u32,
    },
    /// As many claims await consent as the cluster allows in total.
    TooManyConsents { lock: LockName, consents_max: u32 },
    /// The owner holds a lock that must be taken after the requested one.
    LockOrder {
        lock: LockName,
        held: LockName,
        /// The prefix of the policy that orders them.
        policy_prefix: Arc<str>,
    },
}
