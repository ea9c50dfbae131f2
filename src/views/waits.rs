//! JSON of the wait-for graph and of recent deadlocks.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::app::AppBody;
use super::freshness::{Freshness, FreshnessBody};
use super::history::format_time;
use sidelock_table::claim::{ClaimInfo, ClaimSummary, WaitEdge};
pub use sidelock_table::views::diagnostics::is_complete_cycle;
use sidelock_table::views::diagnostics::{DeadlockView, WaitGraphView};

/// A claim and where it comes from.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ClaimSummary)]
pub struct ClaimSummaryBody<'a> {
    /// The claim id, unique within its sidecar.
    #[schema(example = "c-7f3a")]
    pub claim_id: &'a str,
    /// The owner of the claim.
    #[schema(example = "c-7f3a")]
    pub owner: &'a str,
    /// The code that has made the claim.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub app: Option<AppBody<'a>>,
    /// The sidecar of the claim: its host or pod name.
    #[schema(example = "pod-1")]
    pub identity: &'a str,
    /// The W3C trace id of the request.
    #[serde(default, skip_serializing_if = "str::is_empty")]
    #[schema(required = false)]
    pub trace_id: &'a str,
}

impl<'a> From<&'a ClaimSummary> for ClaimSummaryBody<'a> {
    fn from(claim: &'a ClaimSummary) -> Self {
        let ClaimInfo {
            claim_id,
            owner,
            priority: _,
            trace_id,
            app,
        } = &claim.info;
        Self {
            claim_id: claim_id.as_str(),
            owner: owner.as_str(),
            app: AppBody::of(app.as_deref()),
            identity: &claim.identity,
            trace_id,
        }
    }
}

/// A claim that waits for another one.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = WaitEdge)]
pub struct WaitEdgeBody<'a> {
    /// The lock for which the claim waits.
    #[schema(min_length = 1, max_length = 512, example = "orders/42")]
    pub lock: &'a str,
    /// The claim that waits.
    pub waiter: ClaimSummaryBody<'a>,
    /// The claim that it waits for.
    pub blocker: ClaimSummaryBody<'a>,
    /// Whether the blocker holds the lock. If not, it is earlier in the wait queue.
    pub held: bool,
}

impl<'a> From<&'a WaitEdge> for WaitEdgeBody<'a> {
    fn from(edge: &'a WaitEdge) -> Self {
        Self {
            lock: edge.lock.as_str(),
            waiter: (&edge.waiter).into(),
            blocker: (&edge.blocker).into(),
            held: edge.blocker_holds,
        }
    }
}

/// The wait-for graph.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = WaitGraph)]
pub struct WaitGraphBody<'a> {
    /// The edges, sorted by lock and position. A waiting claim has edges only to the claims directly before it: what
    /// these wait for, it waits for as well.
    #[serde(borrow)]
    pub edges: Vec<WaitEdgeBody<'a>>,
    /// Whether there are more edges than listed.
    pub truncated: bool,
    #[serde(flatten)]
    pub freshness: FreshnessBody<'a>,
}

impl<'a> WaitGraphBody<'a> {
    /// Converts the wait-for graph.
    pub fn new(freshness: Freshness, view: &'a WaitGraphView) -> Self {
        Self {
            edges: view.edges.iter().map(WaitEdgeBody::from).collect(),
            truncated: view.truncated,
            freshness: freshness.into(),
        }
    }
}

/// A resolved deadlock.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = DeadlockItem)]
pub struct DeadlockBody<'a> {
    /// The revision of the lock table at which the deadlock was resolved.
    #[schema(example = 881)]
    pub revision: u64,
    /// When the deadlock was resolved; absent if that is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(
        nullable = false,
        format = "date-time",
        example = "2026-03-01T12:00:00.250Z"
    )]
    pub time: Option<String>,
    /// With `group=cycle`, how many of the last 1000 deadlocks had this cycle. Otherwise 1.
    #[schema(minimum = 1, example = 1)]
    pub count: u32,
    /// The claim that was refused or ended to resolve the deadlock: the youngest waiting claim of the cycle.
    #[schema(example = "c-7f3a")]
    pub victim: &'a str,
    /// The cycle. Each edge starts at the owner where the previous edge ends.
    pub edges: Vec<WaitEdgeBody<'a>>,
    /// True if some edges of the cycle are missing, because there are too many or the caller may not read them; absent otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub truncated: bool,
}

/// Recent deadlocks.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = DeadlockList)]
pub struct DeadlockList<'a> {
    /// The deadlocks that the history still contains, newest first.
    #[serde(borrow)]
    pub items: Vec<DeadlockBody<'a>>,
    #[serde(flatten)]
    pub freshness: FreshnessBody<'a>,
}

impl<'a> DeadlockList<'a> {
    /// Converts recent deadlocks.
    pub fn new(freshness: Freshness, deadlocks: &'a [DeadlockView]) -> Self {
        let items = deadlocks.iter().map(|deadlock| DeadlockBody {
            revision: deadlock.revision.0,
            time: deadlock.unix_ms.and_then(format_time),
            count: deadlock.count(),
            victim: deadlock.victim.as_str(),
            edges: deadlock.edges.iter().map(WaitEdgeBody::from).collect(),
            truncated: deadlock.is_truncated(),
        });
        Self {
            items: items.collect(),
            freshness: freshness.into(),
        }
    }
}
