//! Diagnostic queries and their results. The disk uses the same message for lock orders.

use std::time::Duration;

use super::error::{
    ConvertError, ConvertResult, FieldProblem, decode_all, encode_all, invalid, parse_claim_id,
    parse_lock_name, parse_owner_id, require,
};
use crate::v1;
use sidelock_table::claim::ClaimSummary;
use sidelock_table::id::{ClaimId, LockName, Revision, SessionId};
use sidelock_table::lock_class::{LockClass, LockOrderEdge, LockOrderSample};
use sidelock_table::views::diagnostics::{
    DeadlockView, DeclaredOrder, DiagnosticQuery, DiagnosticResult, HolderDetails, LockExplanation,
    LockOrderView, SessionSummary, SessionsView, WaitGraphView, WaiterDetails,
};
use sidelock_table::views::locks::{HolderView, LockView, WaiterView};

impl From<&DiagnosticQuery> for v1::DiagnosticQuery {
    fn from(query: &DiagnosticQuery) -> Self {
        use v1::diagnostic_query::Query as Wire;
        let query = match query {
            DiagnosticQuery::Deadlocks { limit } => Wire::Deadlocks(*limit),
            DiagnosticQuery::LockOrder => Wire::LockOrder(v1::LockOrderQuery {}),
            DiagnosticQuery::Waits => Wire::Waits(v1::WaitsQuery {}),
            DiagnosticQuery::Sessions => Wire::Sessions(v1::SessionsQuery {}),
            DiagnosticQuery::LockExplanation(name) => Wire::LockExplanation(name.to_string()),
            DiagnosticQuery::Contention { window, limit } => {
                Wire::Contention(v1::ContentionQuery {
                    window: window.as_str().to_owned(),
                    limit: *limit,
                })
            }
        };
        Self { query: Some(query) }
    }
}

impl TryFrom<v1::DiagnosticQuery> for DiagnosticQuery {
    type Error = ConvertError;

    fn try_from(query: v1::DiagnosticQuery) -> ConvertResult<Self> {
        use v1::diagnostic_query::Query as Wire;
        Ok(match require("DiagnosticQuery.query", query.query)? {
            Wire::Deadlocks(limit) => Self::Deadlocks { limit },
            Wire::LockOrder(v1::LockOrderQuery {}) => Self::LockOrder,
            Wire::Waits(v1::WaitsQuery {}) => Self::Waits,
            Wire::Sessions(v1::SessionsQuery {}) => Self::Sessions,
            Wire::LockExplanation(name) => {
                Self::LockExplanation(parse_lock_name("DiagnosticQuery.lock_explanation", &name)?)
            }
            Wire::Contention(query) => Self::Contention {
                window: super::contention::parse_window(&query.window)?,
                limit: query.limit,
            },
        })
    }
}

impl From<&DiagnosticResult> for v1::DiagnosticResult {
    fn from(result: &DiagnosticResult) -> Self {
        use v1::diagnostic_result::View as Wire;
        let view = match result {
            DiagnosticResult::Deadlocks(deadlocks) => Wire::Deadlocks(v1::Deadlocks {
                deadlocks: encode_all(deadlocks),
            }),
            DiagnosticResult::LockOrder(order) => Wire::LockOrder(order.into()),
            DiagnosticResult::Waits(waits) => Wire::Waits(v1::WaitGraph {
                edges: encode_all(&waits.edges),
                truncated: waits.truncated,
            }),
            DiagnosticResult::Sessions(sessions) => Wire::Sessions(v1::Sessions {
                sessions: encode_all(&sessions.sessions),
                truncated: sessions.truncated,
            }),
            DiagnosticResult::LockExplanation(explanation) => {
                Wire::LockExplanation((&**explanation).into())
            }
            DiagnosticResult::Contention(view) => Wire::Contention(view.into()),
        };
        Self { view: Some(view) }
    }
}

impl TryFrom<v1::DiagnosticResult> for DiagnosticResult {
    type Error = ConvertError;

    fn try_from(result: v1::DiagnosticResult) -> ConvertResult<Self> {
        use v1::diagnostic_result::View as Wire;
        Ok(match require("DiagnosticResult.view", result.view)? {
            Wire::Deadlocks(list) => Self::Deadlocks(decode_all(list.deadlocks)?),
            Wire::LockOrder(order) => Self::LockOrder(order.try_into()?),
            Wire::Waits(waits) => Self::Waits(WaitGraphView {
                edges: decode_all(waits.edges)?,
                truncated: waits.truncated,
            }),
            Wire::Sessions(message) => {
                let sessions = message.sessions.into_iter().map(SessionSummary::from);
                Self::Sessions(SessionsView {
                    sessions: sessions.collect(),
                    truncated: message.truncated,
                })
            }
            Wire::LockExplanation(explanation) => {
                Self::LockExplanation(Box::new(explanation.try_into()?))
            }
            Wire::Contention(view) => Self::Contention(view.try_into()?),
        })
    }
}

impl From<&DeadlockView> for v1::DeadlockView {
    fn from(view: &DeadlockView) -> Self {
        Self {
            revision: view.revision.0,
            victim: view.victim.to_string(),
            edges: encode_all(&view.edges),
        }
    }
}

impl TryFrom<v1::DeadlockView> for DeadlockView {
    type Error = ConvertError;

    fn try_from(message: v1::DeadlockView) -> ConvertResult<Self> {
        Ok(Self {
            revision: Revision(message.revision),
            victim: parse_claim_id("DeadlockView.victim", &message.victim)?,
            edges: decode_all(message.edges)?,
        })
    }
}

impl From<&LockOrderView> for v1::LockOrder {
    fn from(order: &LockOrderView) -> Self {
        let edges = order.edges.iter().map(|(before, after, edge)| {
            encode_order_edge((before.as_str(), after.as_str()), edge)
        });
        let declared = order.declared.iter().map(|order| v1::DeclaredOrder {
            before: order.before.to_string(),
            after: order.after.to_string(),
            enforced: order.is_enforced,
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
            declared: declared.collect(),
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
        let declared = order.declared.into_iter().map(|order| DeclaredOrder {
            before: order.before.into(),
            after: order.after.into(),
            is_enforced: order.enforced,
        });
        let violations = order.violations.into_iter().map(|it| {
            let before = parse_lock_class("OrderViolation.before", &it.before)?;
            let after = parse_lock_class("OrderViolation.after", &it.after)?;
            Ok(((before, after), it.policy.into()))
        });
        Ok(Self {
            edges: edges.collect::<ConvertResult<_>>()?,
            missed_edges: order.missed_edges,
            declared: declared.collect(),
            violated_policies: violations.collect::<ConvertResult<_>>()?,
        })
    }
}

/// An edge with its classes.
pub(super) fn encode_order_edge(
    (before, after): (&str, &str),
    edge: &LockOrderEdge,
) -> v1::LockOrderEdge {
    let sample = &edge.sample;
    v1::LockOrderEdge {
        before: before.to_owned(),
        after: after.to_owned(),
        count: edge.count,
        sample: Some(v1::LockOrderSample {
            held: sample.held.to_string(),
            taken: sample.taken.to_string(),
            claim_id: sample.claim_id.to_string(),
            owner: sample.owner.stored().to_owned(),
            identity: sample.identity.to_string(),
            revision: sample.revision.0,
        }),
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
            sample: LockOrderSample {
                held: parse_lock_name("LockOrderSample.held", &sample.held)?,
                taken: parse_lock_name("LockOrderSample.taken", &sample.taken)?,
                claim_id: parse_claim_id("LockOrderSample.claim_id", &sample.claim_id)?,
                owner: parse_owner_id("LockOrderSample.owner", &sample.owner)?,
                identity: sample.identity.into(),
                revision: Revision(sample.revision),
            },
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

impl From<&SessionSummary> for v1::SessionSummary {
    fn from(summary: &SessionSummary) -> Self {
        Self {
            session: summary.session.0,
            identity: summary.identity.to_string(),
            ttl_ms: summary.ttl_ms,
            claims: summary.claims,
            waiting: summary.waiting,
            delegations: summary.delegations,
        }
    }
}

impl From<v1::SessionSummary> for SessionSummary {
    fn from(summary: v1::SessionSummary) -> Self {
        Self {
            session: SessionId(summary.session),
            identity: summary.identity.into(),
            ttl_ms: summary.ttl_ms,
            claims: summary.claims,
            waiting: summary.waiting,
            delegations: summary.delegations,
        }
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
                    held_ms: u64::try_from(about.held_for.as_millis()).unwrap_or(u64::MAX),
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
