//! Prepares the refusals in a frame for their sidecar.

use crate::auth::access::Rights;
use crate::auth::rules::Right;
use crate::reads::table_reader::TableReader;
use sidelock_queries::QuerySource;
use sidelock_table::id::{ClaimRef, Seq, SessionId};
use sidelock_wire::v1;
use sidelock_wire::v1::event::Event;
use sidelock_wire::v1::operation_reply::Outcome;
use sidelock_wire::v1::refusal::Refusal;

/// Removes from deadlocks the locks that the sidecar has no right to see, and adds when a durable holder expires.
pub(super) fn prepare(reader: &TableReader, rights: &Rights, frame: &mut v1::CoreFrame) {
    for event in &mut frame.events {
        if let Some(Event::ClaimEnded(ended)) = &mut event.event {
            retain_readable(rights, &mut ended.cycle);
        }
    }
    for refusal in refusals_in(frame) {
        match &mut refusal.refusal {
            Some(Refusal::Deadlock(it)) => retain_readable(rights, &mut it.edges),
            Some(Refusal::Held(held)) => held.lease_left_ms = lease_left_ms(reader, held),
            _ => {}
        }
    }
}

fn lease_left_ms(reader: &TableReader, held: &v1::Held) -> Option<u32> {
    let holder = held.holder.as_ref().map(|it| ClaimRef {
        session: SessionId(it.session),
        seq: Seq(it.seq),
    });
    let holder = holder.filter(|it| it.is_durable())?;
    reader.read(|table| table.lease_left_ms(holder, |at| reader.lease_age(at)))
}

fn refusals_in(frame: &mut v1::CoreFrame) -> impl Iterator<Item = &mut v1::Refusal> {
    let of_replies = frame
        .replies
        .iter_mut()
        .filter_map(|it| match &mut it.outcome {
            Some(Outcome::Refused(refusal)) => Some(refusal),
            _ => None,
        });
    let of_events = frame
        .events
        .iter_mut()
        .filter_map(|it| match &mut it.event {
            Some(Event::Refused(event)) => event.refusal.as_mut(),
            _ => None,
        });
    let of_calls = frame
        .queries
        .iter_mut()
        .filter_map(|it| match &mut it.reply {
            Some(v1::query_reply::Reply::Durable(reply)) => refusal_of_call(reply),
            _ => None,
        });
    of_replies.chain(of_events).chain(of_calls)
}

fn refusal_of_call(reply: &mut v1::DurableReply) -> Option<&mut v1::Refusal> {
    use v1::durable_reply::Reply;
    match reply.reply.as_mut()? {
        Reply::Refused(refusal) => Some(refusal),
        Reply::Found(claim) | Reply::Renewed(claim) => match claim.stage.as_mut()? {
            v1::durable_claim::Stage::Ended(ended) => ended.refusal.as_mut(),
            _ => None,
        },
        _ => None,
    }
}

/// The right to claim a lock is enough here, because a claim of this sidecar waits for it.
fn retain_readable(rights: &Rights, edges: &mut Vec<v1::WaitEdge>) {
    let may = |right, edge: &v1::WaitEdge| rights.allows(right, &edge.lock);
    edges.retain(|edge| may(Right::Read, edge) || may(Right::Claim, edge));
}
