//! Converts frames to protobuf and back. The conversions of single messages are in `wire/convert`.

use std::time::Duration;

use super::frame::{
    ClosedLocks, ClusterEvent, ClusterMember, IncomingFrame, LeaderStatus, NodeReport,
    OperationResponse, OutgoingFrame, OutgoingQuery, QueryResponse, ReadRefusal, ReadReply,
    ReadRequest, RenewalOutcome, RenewalResponse, Slowness,
};
use crate::service::{BreakAnswer, DiagnosticResult, HistoryView, LockView, Page, TokenStatus};
use sidelock_config::limits::NODE_LONG_POLL_MAX;
use sidelock_table::effect::Effect;
use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::fleet::placement::MovedSlot;
use sidelock_table::id::{Revision, SessionId};
use sidelock_table::reply::{BreakReply, DurableReply, RenewalReply};
use sidelock_table::views::locks::HistorySource;
use sidelock_telemetry::traces::split_traceparent;
use sidelock_wire::convert::fleet::FleetView;
use sidelock_wire::convert::policy::decode_policies;
use sidelock_wire::convert::{self, ConvertError, NodeAnswer};
use sidelock_wire::v1;

/// Collects the list of claims that the leader sends when a stream attaches. A long list comes in several frames.
#[derive(Debug, Default)]
pub struct SessionSnapshotParts(Option<v1::Attached>);

impl SessionSnapshotParts {
    /// Adds a part, and returns the whole list after the last one. The claims are in the order of their numbers. So a
    /// part that starts with a smaller number is the first part of a new list.
    pub fn add_part(&mut self, mut part: v1::Attached) -> Option<v1::Attached> {
        if let Some(mut before) = self.0.take() {
            let last = before.claims.last().map(|claim| claim.claim);
            let continues = last < part.claims.first().map(|claim| claim.claim);
            if continues && (before.session, before.revision) == (part.session, part.revision) {
                before.claims.append(&mut part.claims);
                part.claims = before.claims;
            }
        }
        if part.more {
            self.0 = Some(part);
            return None;
        }
        Some(part)
    }
}

/// A frame for the node with the Raft id `to`, which is 0 if the id is not known yet.
pub fn encode(frame: &OutgoingFrame, cluster_id: &str, to: u64) -> v1::SidecarFrame {
    let mut operations: Vec<v1::Operation> = frame.operations.iter().map(Into::into).collect();
    for (seq, traceparent) in &frame.traceparents {
        if let Some(operation) = operations.iter_mut().find(|it| it.seq == seq.0) {
            let (parent, state) = split_traceparent(traceparent);
            (operation.traceparent, operation.tracestate) = (parent.to_owned(), state.to_owned());
        }
    }
    v1::SidecarFrame {
        cluster_id: cluster_id.to_owned(),
        to,
        open: frame.open_session.as_ref().map(Into::into),
        renewals: frame.renewals.iter().map(Into::into).collect(),
        operations,
        queries: frame.queries.iter().map(encode_query).collect(),
        attempts: frame.attempts.iter().map(Into::into).collect(),
    }
}

fn decode_node_report(frame: &v1::CoreFrame) -> Option<NodeReport> {
    let leader = frame.leader.as_ref()?;
    let members = frame.members.iter().flat_map(|members| &members.nodes);
    let members = members.map(|node| ClusterMember {
        raft_id: node.id,
        address: node.address.as_str().into(),
        is_voter: !node.is_learner,
    });
    Some(NodeReport {
        raft_id: frame.from,
        term: leader.term,
        leader: (leader.id != 0).then(|| (leader.id, leader.address.as_str().into())),
        members: members.collect(),
    })
}

/// A frame of a node.
///
/// # Errors
/// A field that no node sends. The stream cannot be used then.
pub fn decode(frame: v1::CoreFrame) -> Result<IncomingFrame, ConvertError> {
    let node_report = decode_node_report(&frame);
    let leader = frame.leader.map(|leader| LeaderStatus {
        term: leader.term,
        is_leader: leader.serving,
        no_quorum_for: Duration::from_millis(leader.quorum_silence_ms.into()),
        has_open_failed: leader.open_failed,
        slowness: match (leader.slow, leader.slow_disk_node) {
            (false, 0) => None,
            (false, raft_id) => Some(Slowness::SpareDisk(raft_id)),
            (true, 0) => Some(Slowness::Commits),
            (true, raft_id) => Some(Slowness::Disk(raft_id)),
        },
    });
    let attached = frame.attached.map(TryInto::try_into).transpose()?;
    let renewals = frame.renewals.into_iter().map(decode_renewal);
    let replies = frame.replies.into_iter().map(decode_operation);
    let events = frame.events.into_iter().map(decode_event);
    let events: Result<Vec<_>, _> = events.collect();
    Ok(IncomingFrame {
        leader_status: leader,
        node_report,
        session_snapshot: attached,
        renewal_responses: renewals.collect::<Result<_, _>>()?,
        operation_responses: replies.collect::<Result<_, _>>()?,
        events: events?.into_iter().flatten().collect(),
        query_responses: frame
            .queries
            .into_iter()
            .map(decode_query_response)
            .collect(),
        policies: frame.policies.map(decode_policies).transpose()?,
        closed_locks: frame.closed_locks.map(|closed| ClosedLocks {
            prefixes: closed.prefixes,
            slots: closed
                .slots
                .into_iter()
                .filter_map(|slot| HashSlot::new(slot.try_into().ok()?))
                .collect(),
        }),
        region: frame.region,
        fleet: frame
            .fleet
            .map(FleetView::try_from)
            .transpose()?
            .map(Box::new),
    })
}

fn encode_query(query: &OutgoingQuery) -> v1::Query {
    use v1::query::Query as Wire;
    let wire = match &query.request {
        ReadRequest::Lock {
            name,
            after_revision: after,
            wait,
        } => {
            let wait_ms = u32::try_from(wait.min(&NODE_LONG_POLL_MAX).as_millis()).unwrap_or(0);
            Wire::GetLock(v1::GetLock {
                name: name.to_string(),
                after_revision: after.unwrap_or(Revision(0)).0,
                wait_ms: after.map_or(0, |_| wait_ms),
            })
        }
        ReadRequest::Locks {
            prefix,
            state,
            limit,
            after_name: after,
        } => Wire::ListLocks(v1::ListLocks {
            prefix: prefix.clone(),
            state: convert::encode_lock_state(*state).into(),
            limit: *limit,
            after: after.clone(),
        }),
        ReadRequest::History {
            name,
            limit,
            before_revision: before,
        } => Wire::GetHistory(v1::GetHistory {
            name: name.to_string(),
            limit: *limit,
            before: *before,
        }),
        ReadRequest::HistoryAfter(read) => Wire::ListHistory(v1::ListHistory {
            prefix: read.query.prefix.clone(),
            limit: u32::try_from(read.query.limit).unwrap_or(u32::MAX),
            after: read.query.after.0,
            attempts: read.query.source == HistorySource::Attempts,
            since_ms: read.since.map_or(0, |since| {
                u64::try_from(since.as_millis()).unwrap_or(u64::MAX).max(1)
            }),
            wait_ms: u32::try_from(read.wait.min(NODE_LONG_POLL_MAX).as_millis()).unwrap_or(0),
        }),
        ReadRequest::Verify { name, token } => Wire::Verify(v1::Verify {
            name: name.to_string(),
            token: token.get(),
        }),
        ReadRequest::Break {
            name,
            reason,
            force,
        } => Wire::BreakLock(v1::BreakLock {
            name: name.to_string(),
            reason: reason.to_string(),
            force: *force,
        }),
        ReadRequest::Diagnostics(request) => Wire::Diagnostic(request.into()),
        ReadRequest::Durable(request) => Wire::Durable(request.into()),
    };
    v1::Query {
        id: query.id,
        linearizable: query.linearizable,
        query: Some(wire),
    }
}

fn decode_renewal(reply: v1::RenewalReply) -> Result<RenewalResponse, ConvertError> {
    let (session, number, outcome) = convert::decode_renewal_reply(reply)?;
    let outcome = match outcome {
        NodeAnswer::Decided(RenewalReply::Renewed { ttl_ms, .. }) => {
            RenewalOutcome::Renewed(Duration::from_millis(u64::from(ttl_ms)))
        }
        NodeAnswer::Decided(RenewalReply::UnknownSession) => RenewalOutcome::UnknownSession,
        NodeAnswer::Decided(RenewalReply::Superseded) => RenewalOutcome::Superseded,
        NodeAnswer::NotLeader => RenewalOutcome::NotLeader,
    };
    Ok(RenewalResponse {
        session,
        number,
        outcome,
    })
}

fn decode_operation(reply: v1::OperationReply) -> Result<OperationResponse, ConvertError> {
    // The session follows from the stream.
    let (seq, outcome) = convert::decode_operation_reply(SessionId(0), reply)?;
    let reply = match outcome {
        NodeAnswer::Decided(reply) => Some(reply),
        NodeAnswer::NotLeader => None,
    };
    Ok(OperationResponse { seq, reply })
}

fn decode_event(event: v1::Event) -> Result<Option<ClusterEvent>, ConvertError> {
    Ok(match convert::decode_event(SessionId(0), event)? {
        Effect::Granted(grant) => Some(ClusterEvent::Granted {
            claim: grant.claim.seq,
            revision: grant.revision,
            tokens: grant.tokens,
        }),
        Effect::ClaimEnded {
            claim,
            revision,
            cause,
            cycle,
        } => Some(ClusterEvent::ClaimEnded {
            claim: claim.seq,
            revision,
            cause,
            cycle,
        }),
        Effect::BreakRequested { claim, revision } => Some(ClusterEvent::BreakRequested {
            claim: claim.seq,
            revision,
        }),
        Effect::LeaveRequested {
            claim,
            revision,
            reason,
            grace_ms,
        } => Some(ClusterEvent::LeaveRequested {
            claim: claim.seq,
            revision,
            reason,
            grace: Duration::from_millis(grace_ms.into()),
        }),
        Effect::Delegated(delegated) => Some(ClusterEvent::Delegated {
            claim: delegated.grant.claim.seq,
            revision: delegated.grant.revision,
            tokens: delegated.grant.tokens,
            token_block: delegated.block,
        }),
        Effect::Recalled {
            claim,
            revision,
            usage_requested: answer,
            requested_by: wanted_by,
        } => Some(ClusterEvent::Recalled {
            claim: claim.seq,
            revision,
            usage_requested: answer,
            requested_by: wanted_by,
        }),
        Effect::ResolveRequested { claim } => {
            Some(ClusterEvent::ResolveRequested { claim: claim.seq })
        }
        Effect::Refused {
            claim,
            revision,
            refusal,
        } => Some(ClusterEvent::Refused {
            claim: claim.seq,
            revision,
            refusal,
        }),
        Effect::SessionEnded { session, cause } => {
            Some(ClusterEvent::SessionEnded { session, cause })
        }
        Effect::StartSessionTimer { .. }
        | Effect::StartDelayTimer { .. }
        | Effect::OrderInverted(_)
        | Effect::UnmeasuredHold { .. }
        | Effect::DurableChanged(_)
        | Effect::PoliciesChanged
        | Effect::ClosuresChanged
        | Effect::ConsentsChanged
        | Effect::SlotsChanged
        | Effect::ClosingSlotChanged(_)
        | Effect::FleetChanged
        | Effect::LockChanged { .. } => None,
    })
}

/// A malformed reply fails its read, not the stream.
fn decode_query_response(reply: v1::QueryReply) -> QueryResponse {
    QueryResponse {
        id: reply.id,
        linearizable: reply.linearizable,
        age: Duration::from_millis(u64::from(reply.age_ms)),
        result: decode_read_reply(reply.reply),
    }
}

fn decode_read_reply(reply: Option<v1::query_reply::Reply>) -> Result<ReadReply, ReadRefusal> {
    use v1::query_reply::Reply as Wire;
    let malformed = |error: ConvertError| {
        tracing::warn!(%error, "malformed reply to a read");
        ReadRefusal::Invalid
    };
    match reply.ok_or(ReadRefusal::Invalid)? {
        Wire::Lock(lock) => Ok(ReadReply::Lock(
            LockView::try_from(lock).map_err(malformed)?,
        )),
        Wire::Locks(page) => {
            let items: Result<Vec<LockView>, _> =
                page.locks.into_iter().map(TryInto::try_into).collect();
            Ok(ReadReply::Locks(Page {
                items: items.map_err(malformed)?,
                next_cursor: Some(page.next_after).filter(|after| !after.is_empty()),
            }))
        }
        Wire::History(page) => {
            let items: Result<Vec<HistoryView>, _> =
                page.records.into_iter().map(TryInto::try_into).collect();
            let next = Some(page.next_before).filter(|before| *before > 0);
            Ok(ReadReply::History(Page {
                items: items.map_err(malformed)?,
                next_cursor: next.map(|before| before.to_string()),
            }))
        }
        Wire::Verified(verified) => {
            let view = TokenStatus::try_from(verified).map_err(malformed)?;
            Ok(ReadReply::Verify(view))
        }
        Wire::Broken(broken) => {
            let lease_left = broken.lease_left_ms.map(u64::from);
            let lease_left = lease_left.map(Duration::from_millis);
            let answer = match BreakReply::try_from(broken).map_err(malformed)? {
                BreakReply::NotHeld => BreakAnswer::NotHeld,
                BreakReply::Freed => BreakAnswer::Freed,
                BreakReply::Requested | BreakReply::Partial => {
                    BreakAnswer::Requested { lease_left }
                }
            };
            Ok(ReadReply::Break(answer))
        }
        Wire::Diagnostic(found) => {
            let found = DiagnosticResult::try_from(found).map_err(malformed)?;
            Ok(ReadReply::Diagnostics(found))
        }
        Wire::Durable(reply) => {
            let reply = DurableReply::try_from(reply).map_err(malformed)?;
            Ok(ReadReply::Durable(Box::new(reply)))
        }
        Wire::Moved(moved) => {
            let moved = MovedSlot::try_from(moved).map_err(malformed)?;
            Err(ReadRefusal::Moved(moved))
        }
        Wire::Error(error) => Err(match v1::QueryError::try_from(error) {
            Ok(v1::QueryError::NotLeader) => ReadRefusal::NotLeader,
            Ok(v1::QueryError::NoQuorum) => ReadRefusal::NoQuorum,
            Ok(v1::QueryError::Forbidden) => ReadRefusal::Forbidden,
            Ok(v1::QueryError::DelegateUnreachable) => ReadRefusal::DelegateUnreachable,
            Ok(v1::QueryError::Overloaded) => ReadRefusal::Overloaded,
            Ok(v1::QueryError::TooLarge) => ReadRefusal::TooLarge,
            Ok(v1::QueryError::Invalid | v1::QueryError::Unspecified) | Err(_) => {
                ReadRefusal::Invalid
            }
        }),
    }
}
