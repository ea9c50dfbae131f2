//! The outputs of diagnostic queries. The disk uses the same message for lock orders.

use std::time::Duration;

use super::error::{
    ConvertError, ConvertResult, FieldProblem, decode_all, encode_all, invalid, parse_claim_id,
    parse_lock_name, require,
};
use super::field::decode_team;
use crate::{convert_struct, v1};
use sidelock_table::claim::ClaimSummary;
use sidelock_table::duration::millis;
use sidelock_table::id::{ClaimId, LockName, Revision};
use sidelock_table::lock_class::{LockClass, LockOrderEdge, LockOrderSample};
use sidelock_table::views::diagnostics::{
    DeadlockView, DeclaredOrder, HolderDetails, LockExplanation, LockOrderView, SessionSummary,
    SessionsView, WaitGraphView, WaiterDetails,
};
use sidelock_table::views::locks::{HolderView, LockView, WaiterView};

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

impl From<&LockExplanation> for v1::LockExplanation {
    fn from(explanation: &LockExplanation) -> Self {
        // Reuses the encoding of a lock. Its holders and waiters are in the same order as the details.
        let lock = v1::Lock::from(&LockView {
            name: explanation.name.clone(),
            holders: explanation
                .holders
                .iter()
                .map(|it| it.holder.clone())
                .collect(),
            holder_count: explanation.holder_count,
            queue: explanation
                .queue
                .iter()
                .map(|it| it.waiter.clone())
                .collect(),
            waiter_count: explanation.waiter_count,
            lock_delay_ms: explanation.lock_delay_ms,
            revision: Revision(0),
        });
        let holders = lock.holders.into_iter().zip(&explanation.holders);
        let queue = lock.queue.into_iter().zip(&explanation.queue);
        Self {
            name: lock.name,
            holders: holders
                .map(|(holder, about)| v1::HolderDetails {
                    holder: Some(holder),
                    held_ms: millis(about.held_for),
                    is_delegated: about.is_delegated,
                    local_holder: about.local_holder.as_ref().map(Into::into),
                })
                .collect(),
            queue: queue
                .map(|(waiter, about)| v1::WaiterDetails {
                    waiter: Some(waiter),
                    blockers: about.blockers.iter().map(ClaimId::to_string).collect(),
                    blocker_count: about.blocker_count,
                    other_blocked_locks: about
                        .other_blocked_locks
                        .iter()
                        .map(LockName::to_string)
                        .collect(),
                    is_try: about.is_try,
                    hidden_lock_count: about.hidden_lock_count,
                })
                .collect(),
            waiters: lock.waiters,
            lock_delay_ms: lock.lock_delay_ms,
            history: encode_all(&explanation.history),
            holder_count: lock.holder_count,
        }
    }
}

impl TryFrom<v1::LockExplanation> for LockExplanation {
    type Error = ConvertError;

    fn try_from(explanation: v1::LockExplanation) -> ConvertResult<Self> {
        Ok(Self {
            name: parse_lock_name("LockExplanation.name", &explanation.name)?,
            holders: decode_all(explanation.holders)?,
            holder_count: explanation.holder_count,
            queue: decode_all(explanation.queue)?,
            waiter_count: explanation.waiters,
            lock_delay_ms: explanation.lock_delay_ms,
            history: decode_all(explanation.history)?,
            unsearched_before: None,
        })
    }
}

impl TryFrom<v1::HolderDetails> for HolderDetails {
    type Error = ConvertError;

    fn try_from(details: v1::HolderDetails) -> ConvertResult<Self> {
        Ok(Self {
            holder: HolderView::try_from(require("HolderDetails.holder", details.holder)?)?,
            held_for: Duration::from_millis(details.held_ms),
            is_delegated: details.is_delegated,
            local_holder: details
                .local_holder
                .map(ClaimSummary::try_from)
                .transpose()?,
        })
    }
}

impl TryFrom<v1::WaiterDetails> for WaiterDetails {
    type Error = ConvertError;

    fn try_from(details: v1::WaiterDetails) -> ConvertResult<Self> {
        let blockers = details.blockers.iter();
        let blockers = blockers.map(|id| parse_claim_id("WaiterDetails.blockers", id));
        let other_locks = details.other_blocked_locks.iter();
        let other_locks =
            other_locks.map(|name| parse_lock_name("WaiterDetails.other_blocked_locks", name));
        Ok(Self {
            waiter: WaiterView::try_from(require("WaiterDetails.waiter", details.waiter)?)?,
            blockers: blockers.collect::<ConvertResult<_>>()?,
            blocker_count: details.blocker_count,
            other_blocked_locks: other_locks.collect::<ConvertResult<_>>()?,
            is_try: details.is_try,
            hidden_lock_count: details.hidden_lock_count,
        })
    }
}
