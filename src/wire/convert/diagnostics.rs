//! The outputs of diagnostic queries. The disk uses the same message for lock orders.

use super::error::{
    ConvertError, ConvertResult, FieldProblem, decode_all, encode_all, invalid, require,
};
use super::field::{decode_team, millis};
use super::read::name_requests;
use crate::{convert_struct, message_field, v1};
use sidelock_table::id::Revision;
use sidelock_table::lock_class::{LockClass, LockOrderEdge, LockOrderSample};
use sidelock_table::views::diagnostics::{
    DeadlockPage, DeadlockView, DeclaredOrder, HolderDetails, LockExplanation, LockOrderView,
    SessionSummary, SessionsView, WaitGraphView, WaiterDetails,
};

convert_struct!(DeadlockPage <=> v1::Deadlocks { deadlocks; unsent rest });

convert_struct!(DeadlockView <=> v1::DeadlockView { revision, victim, edges, unix_ms, repeats });

convert_struct!(WaitGraphView <=> v1::WaitGraph { edges, truncated });

convert_struct!(SessionsView <=> v1::Sessions { sessions, truncated });

convert_struct!(SessionSummary <=> v1::SessionSummary {
    session,
    identity,
    ttl_ms,
    claims,
    waiting,
    delegations,
    sidecar_version,
});

convert_struct!(DeclaredOrder <=> v1::DeclaredOrder { before, after, is_enforced: enforced });

convert_struct!(LockOrderSample <=> v1::LockOrderSample {
    held,
    taken,
    claim_id,
    owner,
    identity,
    revision,
});

message_field!(LockOrderView <=> v1::LockOrder);

impl From<&LockOrderView> for v1::LockOrder {
    fn from(order: &LockOrderView) -> Self {
        let edges = order.edges.iter().map(|(before, after, edge)| {
            encode_order_edge((before.as_str(), after.as_str()), edge)
        });
        let violations = order.violated_policies.iter();
        let violations = violations.map(|((before, after), policy)| v1::OrderViolation {
            before: before.to_string(),
            after: after.to_string(),
            policy: policy.to_string(),
        });
        Self {
            edges: edges.collect(),
            missed_edges: order.missed_edges,
            declared: encode_all(&order.declared),
            violations: violations.collect(),
        }
    }
}

impl TryFrom<v1::LockOrder> for LockOrderView {
    type Error = ConvertError;

    fn try_from(order: v1::LockOrder) -> ConvertResult<Self> {
        let edges = order.edges.into_iter().map(|edge| {
            let before = parse_lock_class("LockOrderEdge.before", &edge.before)?;
            let after = parse_lock_class("LockOrderEdge.after", &edge.after)?;
            Ok((before, after, edge.try_into()?))
        });
        let violations = order.violations.into_iter().map(|it| {
            let before = parse_lock_class("OrderViolation.before", &it.before)?;
            let after = parse_lock_class("OrderViolation.after", &it.after)?;
            Ok(((before, after), it.policy.into()))
        });
        Ok(Self {
            edges: edges.collect::<ConvertResult<_>>()?,
            missed_edges: order.missed_edges,
            declared: decode_all(order.declared)?,
            violated_policies: violations.collect::<ConvertResult<_>>()?,
        })
    }
}

/// An edge with its classes.
pub(super) fn encode_order_edge(
    (before, after): (&str, &str),
    edge: &LockOrderEdge,
) -> v1::LockOrderEdge {
    v1::LockOrderEdge {
        before: before.to_owned(),
        after: after.to_owned(),
        count: edge.count,
        sample: Some((&edge.sample).into()),
        last_seen: edge.last_seen.0,
        team: edge.team.0.to_string(),
        closed_cycle: edge.closed_cycle.iter().map(LockClass::to_string).collect(),
    }
}

impl TryFrom<v1::LockOrderEdge> for LockOrderEdge {
    type Error = ConvertError;

    fn try_from(edge: v1::LockOrderEdge) -> ConvertResult<Self> {
        let sample = require("LockOrderEdge.sample", edge.sample)?;
        let closes = edge.closed_cycle.iter();
        let closes = closes.map(|name| parse_lock_class("LockOrderEdge.closed_cycle", name));
        Ok(Self {
            count: edge.count,
            sample: sample.try_into()?,
            last_seen: Revision(edge.last_seen),
            team: decode_team(edge.team),
            closed_cycle: closes.collect::<ConvertResult<_>>()?,
        })
    }
}

fn parse_lock_class(field: &'static str, text: &str) -> ConvertResult<LockClass> {
    match LockClass::parse(text) {
        Some(class) => Ok(class),
        None => invalid(field, FieldProblem::Range),
    }
}

convert_struct!(LockExplanation <=> v1::LockExplanation, after_encode = name_lock {
    name,
    holders,
    holder_count,
    queue,
    waiter_count: waiters,
    lock_delay_ms,
    chain,
    has_hidden_chain,
    dropped_up_to,
    history;
    unsent unsearched_before
});

fn name_lock(mut lock: v1::LockExplanation) -> v1::LockExplanation {
    let holders = lock.holders.iter_mut().flat_map(|it| &mut it.holder);
    let queue = lock.queue.iter_mut().flat_map(|it| &mut it.waiter);
    name_requests(&lock.name, holders, queue);
    lock
}

convert_struct!(HolderDetails <=> v1::HolderDetails {
    holder,
    held_for: held_ms as millis,
    is_delegated,
    local_holder,
});

convert_struct!(WaiterDetails <=> v1::WaiterDetails {
    waiter,
    blockers,
    blocker_count,
    other_blocked_locks,
    hidden_lock_count,
    is_try,
});
