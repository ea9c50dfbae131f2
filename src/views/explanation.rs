//! JSON that explains the state of a lock: holders, wait queue, latest history, and a sentence for people.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::explanation_text;
use super::freshness::{Freshness, FreshnessBody};
use super::history::HistoryItemBody;
use super::json_values::lock_state_name;
use super::locks::{HolderBody, WaiterBody};
use super::waits::{ClaimSummaryBody, WaitEdgeBody};
use sidelock_table::duration::millis;
use sidelock_table::views::diagnostics::{HolderDetails, LockExplanation, WaiterDetails};

/// A holder of the lock, and for how long it has held it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = HolderExplanation)]
pub struct HolderExplanationBody<'a> {
    #[serde(flatten)]
    #[serde(borrow)]
    pub holder: HolderBody<'a>,
    /// How long the claim has held the lock, at least: a restarted node counts from its start. If `delegated` is true,
    /// how long the sidecar has had the delegation.
    #[schema(example = 1200)]
    pub held_ms: u64,
    /// The claim that holds the delegated lock, if the sidecar has reported it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub user: Option<ClaimSummaryBody<'a>>,
}

impl<'a> From<&'a HolderDetails> for HolderExplanationBody<'a> {
    fn from(details: &'a HolderDetails) -> Self {
        Self {
            // A node before 0.6.0 marks a delegation only in the details.
            holder: HolderBody {
                delegated: details.is_delegated,
                ..(&details.holder).into()
            },
            held_ms: millis(details.held_for),
            user: details.local_holder.as_ref().map(ClaimSummaryBody::from),
        }
    }
}

/// A waiting claim, and what it waits for.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = WaiterExplanation)]
pub struct WaiterExplanationBody<'a> {
    #[serde(flatten)]
    #[serde(borrow)]
    pub waiter: WaiterBody<'a>,
    /// The position in the wait queue, from 1.
    #[schema(minimum = 1, example = 1)]
    pub position: usize,
    /// The claims that block this one: first the holders, then earlier claims in the queue; at most 10.
    pub waits_for: Vec<&'a str>,
    /// The reason for the wait, as a sentence.
    #[schema(example = "waits for c-7f3a, which holds the lock")]
    pub why: String,
}

/// The state of a lock, and the reasons for it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = LockExplanation)]
pub struct LockExplanationBody<'a> {
    /// The name of the lock.
    #[schema(min_length = 1, max_length = 512, example = "orders/42")]
    pub name: &'a str,
    /// Open enum: free, held, closed (for a lock-delay, after the holder died).
    #[schema(example = "held")]
    pub state: &'a str,
    /// The state of the lock, as a sentence.
    #[schema(example = "held by c-7f3a on pod-1 for 1.2 s; nobody waits")]
    pub why: String,
    /// The claims that hold the lock; only the first if there are very many.
    pub holders: Vec<HolderExplanationBody<'a>>,
    /// The number of all claims that hold the lock.
    #[schema(example = 1)]
    pub holder_count: u32,
    /// The waiting claims in order; at most the first 100.
    pub queue: Vec<WaiterExplanationBody<'a>>,
    /// The number of all waiting claims.
    pub queue_length: u32,
    /// The length of the whole lock-delay, while the lock is closed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub lock_delay_ms: Option<u32>,
    /// What keeps a holder from releasing: the wait of its owner, then that of the owner whom it waits for, and so on. If nobody
    /// holds the lock, the chain begins with the first waiter. It has at most 8 edges, and ends before a lock that you may not see.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub chain: Vec<WaitEdgeBody<'a>>,
    /// The latest five records of the lock's history, newest first.
    pub history: Vec<HistoryItemBody<'a>>,
    #[serde(flatten)]
    pub freshness: FreshnessBody<'a>,
}

impl<'a> LockExplanationBody<'a> {
    /// Converts the explanation of a lock.
    pub fn new(freshness: Freshness, view: &'a LockExplanation) -> Self {
        let explain_waiter = |(position, waiter): (usize, &'a WaiterDetails)| {
            let blockers = waiter.blockers.iter();
            WaiterExplanationBody {
                waiter: (&waiter.waiter).into(),
                position,
                waits_for: blockers.map(|claim_id| claim_id.as_str()).collect(),
                why: explanation_text::describe_waiter(view, waiter),
            }
        };
        Self {
            name: view.name.as_str(),
            state: lock_state_name(!view.holders.is_empty(), view.lock_delay_ms.is_some()),
            why: explanation_text::describe_lock(view),
            holders: view
                .holders
                .iter()
                .map(HolderExplanationBody::from)
                .collect(),
            holder_count: view.holder_count,
            queue: (1..).zip(&view.queue).map(explain_waiter).collect(),
            queue_length: view.waiter_count,
            lock_delay_ms: view.lock_delay_ms,
            chain: view.chain.iter().map(WaitEdgeBody::from).collect(),
            history: view.history.iter().map(HistoryItemBody::from).collect(),
            freshness: freshness.into(),
        }
    }
}
