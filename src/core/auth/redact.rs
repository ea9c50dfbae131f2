//! Removes lock names that the reader has no right to see. They appear because one claim can cover several locks.

use std::sync::Arc;

use super::access::Rights;
use super::rules::Right;
use sidelock_table::state::lock_table::HistoryEvent;
use sidelock_table::views::diagnostics::DiagnosticResult;
use sidelock_table::views::locks::HistoryView;
use sidelock_wire::v1;
use sidelock_wire::v1::event::Event;
use sidelock_wire::v1::operation_reply::Outcome;
use sidelock_wire::v1::refusal::Refusal;

pub(crate) fn history(rights: &Rights, records: &mut [HistoryView]) {
    for view in records {
        let record = &mut view.record;
        let names = record.locks.iter().map(|lock| lock.name.as_str());
        let visible: Vec<bool> = names.map(|name| rights.allows(Right::Read, name)).collect();
        let hidden = visible.iter().filter(|visible| !**visible).count();
        if hidden > 0 {
            view.hidden_lock_count = u32::try_from(hidden).unwrap_or(u32::MAX);
            record.locks = filter_visible(&record.locks, &visible);
        }
        match &mut record.event {
            HistoryEvent::Granted { tokens } | HistoryEvent::Ended { tokens, .. } => {
                if hidden > 0 {
                    *tokens = filter_visible(tokens, &visible);
                }
            }
            HistoryEvent::LeftQueue { cycle, .. } | HistoryEvent::Deadlocked { cycle } => {
                let edges = cycle.iter();
                let edges = edges.filter(|edge| rights.allows(Right::Read, edge.lock.as_str()));
                *cycle = edges.cloned().collect();
            }
            HistoryEvent::Queued | HistoryEvent::BreakRequested { .. } => {}
        }
    }
}

/// Removes the records without a readable lock under the prefix, and the names that the reader may not see in the others.
pub(crate) fn history_under(rights: &Rights, prefix: &str, records: &mut Vec<HistoryView>) {
    history(rights, records);
    records.retain(|view| {
        let mut locks = view.record.locks.iter();
        locks.any(|lock| lock.name.as_str().starts_with(prefix))
    });
}

/// Only explanations of a single lock need this. All other diagnostics require the right to read all locks.
pub(crate) fn diagnostics(rights: &Rights, result: &mut DiagnosticResult) {
    let DiagnosticResult::LockExplanation(explanation) = result else {
        return;
    };
    history(rights, &mut explanation.history);
    for waiter in &mut explanation.queue {
        let all = waiter.other_blocked_locks.len();
        waiter
            .other_blocked_locks
            .retain(|name| rights.allows(Right::Read, name.as_str()));
        let hidden = all - waiter.other_blocked_locks.len();
        waiter.hidden_lock_count = u32::try_from(hidden).unwrap_or(u32::MAX);
    }
}

/// Frames contain other locks in the cycles of deadlocks.
pub(crate) fn frame(rights: &Rights, frame: &mut v1::CoreFrame) {
    for reply in &mut frame.replies {
        if let Some(Outcome::Refused(refusal)) = &mut reply.outcome {
            redact_refusal(rights, refusal);
        }
    }
    for event in &mut frame.events {
        match &mut event.event {
            Some(Event::ClaimEnded(ended)) => retain_readable(rights, &mut ended.cycle),
            Some(Event::Refused(event)) => {
                if let Some(refusal) = &mut event.refusal {
                    redact_refusal(rights, refusal);
                }
            }
            Some(_) | None => {}
        }
    }
}

/// Removes the names of other locks from a refusal.
pub(crate) fn durable_reply(rights: &Rights, reply: &mut v1::DurableReply) {
    use v1::durable_reply::Reply;
    let claim = match &mut reply.reply {
        Some(Reply::Refused(refusal)) => return redact_refusal(rights, refusal),
        Some(Reply::Found(claim) | Reply::Renewed(claim)) => claim,
        _ => return,
    };
    if let Some(v1::durable_claim::Stage::Ended(ended)) = &mut claim.stage
        && let Some(refusal) = &mut ended.refusal
    {
        redact_refusal(rights, refusal);
    }
}

fn redact_refusal(rights: &Rights, refusal: &mut v1::Refusal) {
    if let Some(Refusal::Deadlock(deadlock)) = &mut refusal.refusal {
        retain_readable(rights, &mut deadlock.edges);
    }
}

/// The right to claim a lock is enough here, because a claim of this sidecar waits for it.
fn retain_readable(rights: &Rights, edges: &mut Vec<v1::WaitEdge>) {
    let may = |right, edge: &v1::WaitEdge| rights.allows(right, &edge.lock);
    edges.retain(|edge| may(Right::Read, edge) || may(Right::Claim, edge));
}

fn filter_visible<T: Clone>(items: &Arc<[T]>, visible: &[bool]) -> Arc<[T]> {
    let items = items.iter().zip(visible);
    items
        .filter(|(_, visible)| **visible)
        .map(|(item, _)| item.clone())
        .collect()
}
