//! Removes lock names that a sidecar has no right to see from events and refusals. Queries redact their own outputs.

use super::access::Rights;
use super::rules::Right;
use sidelock_wire::v1;
use sidelock_wire::v1::event::Event;
use sidelock_wire::v1::operation_reply::Outcome;
use sidelock_wire::v1::refusal::Refusal;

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
