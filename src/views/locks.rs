//! JSON of locks, their holders and their wait queues.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::app::AppBody;
use super::freshness::Freshness;
use super::json_values::lock_state_name;
use sidelock_table::claim::{ClaimInfo, Mode};
use sidelock_table::duration::millis;
use sidelock_table::views::locks::{HolderView, LockView, WaiterView};

/// `permits` and `limit`.
fn semaphore_fields(mode: Mode) -> (Option<u32>, Option<u32>) {
    match mode {
        Mode::Semaphore { permits, limit } => (Some(permits), Some(limit)),
        Mode::Exclusive | Mode::Shared => (None, None),
    }
}

/// When a lock becomes free after a break without `force`. `lease_left` is that of a durable claim that holds the lock.
pub fn requested_break_text(lease_left: Option<Duration>) -> Cow<'static, str> {
    match lease_left {
        None => "the lock becomes free when the sidecar of its holder confirms the break, or when its session ends".into(),
        Some(left) => {
            let seconds = left.as_millis().div_ceil(1_000);
            format!(
                "a durable claim holds the lock and cannot be renewed any more; the lock becomes free when the lease ends, in {seconds} s"
            )
            .into()
        }
    }
}

/// A lock, its holders and its wait queue.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Lock)]
pub struct LockBody<'a> {
    /// The name of the lock.
    #[schema(min_length = 1, max_length = 512, example = "orders/42")]
    pub name: &'a str,
    /// Open enum: free, held, closed (for a lock-delay, after the holder died).
    #[schema(example = "held")]
    pub state: &'a str,
    /// How the lock is held. Open enum: exclusive, shared, semaphore. Absent while nobody holds it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, example = "exclusive")]
    pub mode: Option<&'a str>,
    /// The fencing token of the exclusive holder.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(
        nullable = false,
        minimum = 1,
        maximum = 9007199254740991_i64,
        example = 42
    )]
    pub token: Option<u64>,
    /// The claims that hold the lock; only the first if there are very many.
    pub holders: Vec<HolderBody<'a>>,
    /// The number of all claims that hold the lock.
    #[schema(example = 1)]
    pub holder_count: u32,
    /// The number of all waiting claims.
    pub queue_length: u32,
    /// The waiting claims in order; at most the first 100.
    pub queue: Vec<WaiterBody<'a>>,
    /// The length of the whole lock-delay, while the lock is closed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub lock_delay_ms: Option<u32>,
    /// The revision of the last visible change, for `wait_revision`.
    pub revision: u64,
    /// Open enum: linearizable, cached.
    #[schema(example = "linearizable")]
    pub consistency: &'a str,
    /// Upper bound of the age of this response; 0 if it is linearizable.
    pub age_ms: u64,
    /// Open enum: normal, jeopardy, read-only.
    #[schema(example = "normal")]
    pub sidelock_mode: &'a str,
}

/// A claim that holds a lock.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Holder)]
pub struct HolderBody<'a> {
    /// The claim id, unique within its sidecar.
    pub claim_id: &'a str,
    /// The owner of the claim.
    pub owner: &'a str,
    /// The code that has made the claim.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub app: Option<AppBody<'a>>,
    /// The sidecar of the claim: its host or pod name.
    pub identity: &'a str,
    /// Open enum: exclusive, shared, semaphore.
    pub mode: &'a str,
    /// The number of permits that the claim has; only for a semaphore.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub permits: Option<u32>,
    /// The number of permits that the semaphore has; only for a semaphore.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub limit: Option<u32>,
    /// The fencing token of the claim.
    #[schema(minimum = 1, maximum = 9007199254740991_i64)]
    pub token: u64,
    /// The `metadata` of the claim.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(required = false, value_type = BTreeMap<String, String>)]
    pub metadata: Cow<'a, BTreeMap<String, String>>,
    /// The `value` that the claim publishes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub value: Option<&'a str>,
    /// Whether an operator has requested to break the lock.
    pub breaking: bool,
    /// Whether the lock is delegated to the sidecar `identity`, which grants it by itself. The other fields then describe the first
    /// of these grants, which may have ended.
    #[serde(default)]
    #[schema(required = true)]
    pub delegated: bool,
    /// True if the holder keeps the lock until its lease ends, even if its process or sidecar is gone; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub durable: bool,
    /// The most that is left of the lease of a durable holder, unless the lease is renewed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub expires_in_ms: Option<u64>,
}

/// A claim that waits for a lock.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Waiter)]
pub struct WaiterBody<'a> {
    /// The claim id, unique within its sidecar.
    pub claim_id: &'a str,
    /// The owner of the claim.
    pub owner: &'a str,
    /// The code that has made the claim.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub app: Option<AppBody<'a>>,
    /// The sidecar of the claim: its host or pod name.
    pub identity: &'a str,
    /// Open enum: exclusive, shared, semaphore.
    pub mode: &'a str,
    /// The number of permits that the claim has; only for a semaphore.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub permits: Option<u32>,
    /// The `priority` of the claim: higher values are granted first.
    pub priority: u8,
}

impl<'a> LockBody<'a> {
    /// Converts a lock.
    pub fn new(freshness: Freshness, view: &'a LockView) -> Self {
        let token = match view.holders.as_slice() {
            [holder] if holder.mode == Mode::Exclusive => Some(holder.token.get()),
            _ => None,
        };
        Self {
            name: view.name.as_str(),
            state: lock_state_name(!view.holders.is_empty(), view.lock_delay_ms.is_some()),
            mode: view.holders.first().map(|holder| holder.mode.as_str()),
            token,
            holders: view.holders.iter().map(HolderBody::from).collect(),
            holder_count: view.holder_count,
            queue_length: view.waiter_count,
            queue: view.queue.iter().map(WaiterBody::from).collect(),
            lock_delay_ms: view.lock_delay_ms,
            revision: view.revision.0,
            consistency: freshness.consistency(),
            age_ms: millis(freshness.age),
            sidelock_mode: freshness.mode,
        }
    }

    /// The name of the event that reports this state.
    pub fn event_name(&self) -> &'a str {
        self.state
    }
}

impl<'a> From<&'a HolderView> for HolderBody<'a> {
    fn from(view: &'a HolderView) -> Self {
        let (permits, limit) = semaphore_fields(view.mode);
        let ClaimInfo {
            claim_id,
            owner,
            priority: _,
            trace_id: _,
            app,
        } = &view.info;
        Self {
            claim_id: claim_id.as_str(),
            owner: owner.as_str(),
            app: AppBody::of(app.as_deref()),
            identity: &view.identity,
            mode: view.mode.as_str(),
            permits,
            limit,
            token: view.token.get(),
            metadata: Cow::Borrowed(&view.metadata),
            value: view.value.as_deref(),
            breaking: view.break_requested,
            delegated: view.is_delegated,
            durable: view.claim.is_durable(),
            expires_in_ms: view.lease_left_ms.map(u64::from),
        }
    }
}

impl<'a> From<&'a WaiterView> for WaiterBody<'a> {
    fn from(view: &'a WaiterView) -> Self {
        let ClaimInfo {
            claim_id,
            owner,
            priority,
            trace_id: _,
            app,
        } = &view.info;
        Self {
            claim_id: claim_id.as_str(),
            owner: owner.as_str(),
            app: AppBody::of(app.as_deref()),
            identity: &view.identity,
            mode: view.mode.as_str(),
            permits: semaphore_fields(view.mode).0,
            priority: *priority,
        }
    }
}

/// A page of locks.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = LockList)]
pub struct LockList<'a> {
    /// The locks, sorted by name.
    pub items: Vec<LockBody<'a>>,
    /// The `cursor` of the next page; absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub next_cursor: Option<&'a str>,
    /// The clusters of a fleet that this response does not cover; absent if it covers all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_clusters: Vec<String>,
}

impl<'a> LockList<'a> {
    /// Converts a page of locks.
    pub fn new(freshness: Freshness, items: &'a [LockView], next_cursor: Option<&'a str>) -> Self {
        let of_item = Freshness {
            missing_clusters: Vec::new(),
            ..freshness
        };
        let items = items
            .iter()
            .map(|view| LockBody::new(of_item.clone(), view));
        Self {
            items: items.collect(),
            next_cursor,
            missing_clusters: freshness.missing_names(),
        }
    }
}
