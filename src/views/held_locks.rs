//! JSON of the locks that are held now.

use serde::Serialize;
use utoipa::ToSchema;

use super::freshness::{Freshness, FreshnessBody};
use super::waits::ClaimSummaryBody;
use sidelock_queries::held_locks::{HeldLock, HeldLocksView};
use sidelock_table::duration::millis;

/// A lock that is held.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = HeldLock)]
pub struct HeldLockBody<'a> {
    /// The name of the lock.
    #[schema(min_length = 1, max_length = 512, example = "orders/42")]
    name: &'a str,
    /// Open enum: exclusive, shared, semaphore.
    #[schema(example = "exclusive")]
    mode: &'static str,
    /// The oldest of the claims that hold the lock.
    holder: ClaimSummaryBody<'a>,
    /// The number of all claims that hold the lock.
    #[schema(example = 1)]
    holder_count: u32,
    /// For how long `holder` has held the lock, at least.
    held_ms: u64,
    /// The number of waiting claims.
    waiters: u32,
    /// Whether the lock is delegated to the sidecar of `holder`, which has not reported whether it is still in use.
    delegated: bool,
    /// True if the holder keeps the lock until its lease ends, even if its process or sidecar is gone; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    durable: bool,
    /// The most that is left of the lease of a durable holder, unless the lease is renewed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    expires_in_ms: Option<u64>,
}

impl<'a> From<&'a HeldLock> for HeldLockBody<'a> {
    fn from(lock: &'a HeldLock) -> Self {
        Self {
            name: lock.name.as_str(),
            mode: lock.mode.as_str(),
            holder: (&lock.holder).into(),
            holder_count: lock.holder_count,
            held_ms: millis(lock.held_for),
            waiters: lock.waiter_count,
            delegated: lock.is_delegated,
            durable: lock.holder.claim.is_durable(),
            expires_in_ms: lock.lease_left_ms.map(u64::from),
        }
    }
}

/// The held locks that match a search.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = HeldLockList)]
pub struct HeldLockList<'a> {
    /// The first locks in the requested order.
    items: Vec<HeldLockBody<'a>>,
    /// The number of all locks that match, including delegated ones.
    total: u64,
    /// Whether a cluster has more than 250,000 locks or holders that the caller may read. Only the first by name were searched.
    /// With `sort=waiters`, also true if there were too many delegated locks to find all waiters.
    truncated: bool,
    #[serde(flatten)]
    freshness: FreshnessBody<'a>,
}

impl<'a> HeldLockList<'a> {
    pub fn new(freshness: Freshness, view: &'a HeldLocksView) -> Self {
        Self {
            items: view.locks.iter().map(HeldLockBody::from).collect(),
            total: view.total,
            truncated: view.truncated,
            freshness: freshness.into(),
        }
    }
}
