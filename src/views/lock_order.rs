//! JSON of the lock order: in which order claims take locks of different classes, which order policies declare, and where
//! these orders contradict each other.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::freshness::{Freshness, FreshnessBody};
use super::policies::OrderRule;
use sidelock_table::lock_class::{LockClass, LockOrderEdge, LockOrderSample};
use sidelock_table::views::diagnostics::{DeclaredOrder, LockOrderView};

/// An observed order: an owner held a lock of one class and took a lock of another class.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = LockOrderItem)]
pub struct OrderEdgeBody<'a> {
    /// The class of the held lock. The class is the first part of a lock's name, up to `/` or `:`. If a policy orders the locks
    /// of a prefix, the class is the prefix. It begins with the name prefix of the sidecar that took the lock.
    #[schema(example = "orders")]
    pub before: &'a str,
    /// The class of the lock that was taken.
    #[schema(example = "stock")]
    pub after: &'a str,
    /// How often this order was observed.
    #[schema(minimum = 1, example = 12)]
    pub count: u64,
    /// Whether this order is part of an inversion.
    pub inverted: bool,
    /// The prefix of the policy whose declared order this contradicts; absent if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, example = "stock/")]
    pub violated_policy: Option<&'a str>,
    /// The first observation.
    pub sample: OrderSampleBody<'a>,
}

/// One observation of an order.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = LockOrderSample)]
pub struct OrderSampleBody<'a> {
    /// The held lock.
    #[schema(example = "orders/1")]
    pub held: &'a str,
    /// The lock that was taken.
    #[schema(example = "stock/7")]
    pub taken: &'a str,
    /// The claim that took it.
    pub claim_id: &'a str,
    /// The owner of both locks.
    pub owner: &'a str,
    /// The sidecar of the claim: its host or pod name.
    pub identity: &'a str,
    /// The revision of the lock table at that time.
    pub revision: u64,
}

impl<'a> From<&'a LockOrderSample> for OrderSampleBody<'a> {
    fn from(sample: &'a LockOrderSample) -> Self {
        Self {
            held: sample.held.as_str(),
            taken: sample.taken.as_str(),
            claim_id: sample.claim_id.as_str(),
            owner: sample.owner.as_str(),
            identity: &sample.identity,
            revision: sample.revision.0,
        }
    }
}

/// An order that a policy declares.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = DeclaredLockOrder)]
pub struct DeclaredOrderBody<'a> {
    /// Locks with this prefix are taken first.
    #[schema(example = "orders/")]
    pub before: &'a str,
    /// Locks with this prefix, which is that of the policy, are taken after them.
    #[schema(example = "stock/")]
    pub after: &'a str,
    /// What happens to a claim that contradicts the order.
    // A text, so that commands can read the rules of later releases.
    #[schema(value_type = OrderRule)]
    pub order: &'a str,
}

impl<'a> From<&'a DeclaredOrder> for DeclaredOrderBody<'a> {
    fn from(declared: &'a DeclaredOrder) -> Self {
        Self {
            before: &declared.before,
            after: &declared.after,
            order: match declared.is_enforced {
                true => "enforce",
                false => "warn",
            },
        }
    }
}

/// Orders that contradict each other and can therefore lead to a deadlock.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = LockOrderInversion)]
pub struct InversionBody<'a> {
    /// A cycle of classes: a lock of each class was held while a lock of the next class was taken.
    #[schema(example = json!(["stock", "orders"]))]
    #[serde(borrow)]
    pub classes: Vec<&'a str>,
    /// How often a lock of the second class was taken while one of the first class was held.
    #[schema(minimum = 1, example = 1)]
    pub count: u64,
    /// The first observation that contradicted the earlier order.
    pub sample: OrderSampleBody<'a>,
}

/// The orders in which locks of different classes are taken.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = LockOrder)]
pub struct LockOrderBody<'a> {
    /// All observed orders, sorted by the class of the held lock.
    #[serde(borrow)]
    pub items: Vec<OrderEdgeBody<'a>>,
    /// The orders that policies declare, sorted by the prefix of the policy.
    pub declared: Vec<DeclaredOrderBody<'a>>,
    /// The inversions, sorted by the class of the held lock.
    pub inversions: Vec<InversionBody<'a>>,
    /// The number of observed orders that were dropped because memory is bounded; absent if none was.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub missed: Option<u64>,
    #[serde(flatten)]
    pub freshness: FreshnessBody<'a>,
}

impl<'a> LockOrderBody<'a> {
    /// Converts the observed lock order.
    pub fn new(freshness: Freshness, view: &'a LockOrderView) -> Self {
        let inverted: BTreeSet<(&LockClass, &LockClass)> = view
            .edges
            .iter()
            .flat_map(|(_, _, edge)| cycle_edges(&edge.closed_cycle))
            .collect();
        let items = view.edges.iter().map(|(before, after, edge)| {
            let violated = view.violated_policies.get(&(before.clone(), after.clone()));
            OrderEdgeBody {
                before: before.as_str(),
                after: after.as_str(),
                count: edge.count,
                inverted: inverted.contains(&(before, after)),
                violated_policy: violated.map(|prefix| &**prefix),
                sample: (&edge.sample).into(),
            }
        });
        let inversions = view.edges.iter().map(|(_, _, edge)| edge);
        let inversions = inversions.filter(|edge| !edge.closed_cycle.is_empty());
        // An edge that was evicted closes its cycle a second time when it returns.
        let mut listed = BTreeSet::new();
        let inversions = inversions
            .filter(|edge| listed.insert(BTreeSet::from_iter(cycle_edges(&edge.closed_cycle))));
        Self {
            items: items.collect(),
            declared: view.declared.iter().map(Into::into).collect(),
            inversions: inversions.map(InversionBody::from).collect(),
            missed: (view.missed_edges > 0).then_some(view.missed_edges),
            freshness: freshness.into(),
        }
    }
}

impl<'a> From<&'a LockOrderEdge> for InversionBody<'a> {
    fn from(edge: &'a LockOrderEdge) -> Self {
        Self {
            classes: edge.closed_cycle.iter().map(LockClass::as_str).collect(),
            count: edge.count,
            sample: (&edge.sample).into(),
        }
    }
}

/// Each class of a cycle with the next one; the last class with the first.
fn cycle_edges(cycle: &[LockClass]) -> impl Iterator<Item = (&LockClass, &LockClass)> {
    cycle.iter().zip(cycle.iter().cycle().skip(1))
}
