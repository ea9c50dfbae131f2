//! Converts frames to protobuf and back. The conversions of single messages are in `wire/convert`.

use std::time::Duration;

use super::frame::{
    CallReply, CallRequest, ClosedLocks, ClusterMember, IncomingFrame, LeaderStatus, NodeRefusal,
    NodeReport, NodeResponse, OperationResponse, OutgoingCall, OutgoingFrame, OutgoingQuery,
    RenewalOutcome, RenewalResponse, Slowness,
};
use super::pending_requests::RequestKind;
use crate::service::BreakAnswer;
use sidelock_queries::decode_output;
use sidelock_table::fleet::placement::MovedSlot;
use sidelock_table::id::SessionId;
use sidelock_table::reply::{BreakReply, RenewalReply};
use sidelock_telemetry::spans::traces::split_traceparent;
use sidelock_wire::convert::fleet::FleetView;
use sidelock_wire::convert::policy::decode_slot_numbers;
use sidelock_wire::convert::{self, ConvertError, NodeAnswer};
use sidelock_wire::v1;
use sidelock_wire::v1::query_reply::Reply;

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

/// A frame for the node with the Raft id `to`, which is 0 if the id is not known yet. It does not name the cluster.
pub fn encode(frame: &OutgoingFrame, to: u64) -> v1::SidecarFrame {
    let mut operations: Vec<v1::Operation> = frame.operations.iter().map(Into::into).collect();
    for (seq, traceparent) in &frame.traceparents {
        if let Some(operation) = operations.iter_mut().find(|it| it.seq == seq.0) {
            let (parent, state) = split_traceparent(traceparent);
            (operation.traceparent, operation.tracestate) = (parent.to_owned(), state.to_owned());
        }
    }
    let calls = frame.calls.iter().map(encode_call);
    let queries = frame.queries.iter().map(encode_query);
    v1::SidecarFrame {
        to,
        open: frame.open_session.as_ref().map(Into::into),
        renewals: frame.renewals.iter().map(Into::into).collect(),
        operations,
        queries: calls.chain(queries).collect(),
        is_async: frame.is_async,
        needs_flush: frame.needs_flush,
        wants_heartbeats: frame.wants_heartbeats,
        policy_subscription: frame.policy_subscription.clone(),
        local_waits: frame.local_waits.iter().map(Into::into).collect(),
        local_queues: frame.local_queues.iter().map(Into::into).collect(),
        attempts: frame.attempts.iter().map(Into::into).collect(),
        ..v1::SidecarFrame::default()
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
        lapsed_credential: Some(frame.lapsed_credential.as_str())
            .filter(|it| !it.is_empty())
            .map(Into::into),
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
    let events = frame.events.into_iter();
    let events = events.map(|event| convert::decode_event(SessionId(0), event));
    let (mut call_responses, mut query_responses) = (Vec::new(), Vec::new());
    for reply in frame.queries {
        match RequestKind::of_id(reply.id) {
            RequestKind::Call => call_responses.push(decode_response(reply, decode_call_reply)),
            RequestKind::Query => query_responses.push(decode_response(reply, decode_output)),
        }
    }
    Ok(IncomingFrame {
        leader_status: leader,
        node_report,
        session_snapshot: attached,
        renewal_responses: renewals.collect::<Result<_, _>>()?,
        operation_responses: replies.collect::<Result<_, _>>()?,
        events: events.collect::<Result<_, _>>()?,
        // A malformed one is no reason to end the stream.
        wait_reports: frame
            .wait_reports
            .into_iter()
            .flat_map(TryInto::try_into)
            .collect(),
        call_responses,
        query_responses,
        policy_changes: frame.policy_changes.map(TryInto::try_into).transpose()?,
        closed_locks: frame.closed_locks.map(|closed| ClosedLocks {
            prefixes: closed.prefixes,
            slots: decode_slot_numbers(closed.slots),
        }),
        verified_identity: (!frame.identity.is_empty()).then(|| frame.identity.into()),
        region: frame.region,
        fleet: frame
            .fleet
            .map(FleetView::try_from)
            .transpose()?
            .map(Box::new),
    })
}

fn encode_query(query: &OutgoingQuery) -> v1::Query {
    v1::Query {
        id: query.id,
        linearizable: query.linearizable,
        query: Some(query.query.encode()),
    }
}

/// Nodes of all releases expect a call in the message of a linearizable query.
fn encode_call(call: &OutgoingCall) -> v1::Query {
    use v1::query::Query as Wire;
    let wire = match &call.request {
        CallRequest::Break {
            name,
            reason,
            force,
        } => Wire::BreakLock(v1::BreakLock {
            name: name.to_string(),
            reason: reason.to_string(),
            force: *force,
        }),
        CallRequest::Durable(request) => Wire::Durable(request.into()),
    };
    v1::Query {
        id: call.id,
        linearizable: true,
        query: Some(wire),
    }
}

fn decode_renewal(reply: v1::RenewalReply) -> Result<RenewalResponse, ConvertError> {
    let (session, number, outcome) = convert::decode_renewal_reply(reply)?;
    let outcome = match outcome {
        NodeAnswer::Decided(RenewalReply::Renewed { ttl_ms, .. }) => {
            RenewalOutcome::Renewed(Duration::from_millis(u64::from(ttl_ms)))
        }
        NodeAnswer::Decided(RenewalReply::Resting { ttl_ms, .. }) => {
            RenewalOutcome::Resting(Duration::from_millis(u64::from(ttl_ms)))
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
    let earns_delegation = !reply.delegation_unearned;
    // The session follows from the stream.
    let (seq, outcome) = convert::decode_operation_reply(SessionId(0), reply)?;
    let reply = match outcome {
        NodeAnswer::Decided(reply) => Some(reply),
        NodeAnswer::NotLeader => None,
    };
    Ok(OperationResponse {
        seq,
        reply,
        earns_delegation,
    })
}

/// A malformed reply fails its request, not the stream. `decode` returns `None` for a reply of another kind.
fn decode_response<T>(
    reply: v1::QueryReply,
    decode: fn(Reply) -> Result<Option<T>, ConvertError>,
) -> NodeResponse<T> {
    let decoded = match reply.reply {
        None => Ok(Err(NodeRefusal::Invalid)),
        Some(Reply::Error(error)) => Ok(Err(decode_refusal(error))),
        Some(Reply::Moved(moved)) => {
            MovedSlot::try_from(moved).map(|slot| Err(NodeRefusal::Moved(slot)))
        }
        Some(reply) => decode(reply).map(|value| value.ok_or(NodeRefusal::WrongReply)),
    };
    NodeResponse {
        id: reply.id,
        linearizable: reply.linearizable,
        age: Duration::from_millis(u64::from(reply.age_ms)),
        result: decoded.unwrap_or_else(|error| {
            tracing::warn!(%error, "malformed reply to a read");
            Err(NodeRefusal::Invalid)
        }),
    }
}

fn decode_call_reply(reply: Reply) -> Result<Option<CallReply>, ConvertError> {
    Ok(match reply {
        Reply::Broken(broken) => {
            let lease_left = broken.lease_left_ms.map(u64::from);
            let lease_left = lease_left.map(Duration::from_millis);
            let answer = match BreakReply::try_from(broken)? {
                BreakReply::NotHeld => BreakAnswer::NotHeld,
                BreakReply::Freed => BreakAnswer::Freed,
                BreakReply::Requested | BreakReply::Partial => {
                    BreakAnswer::Requested { lease_left }
                }
            };
            Some(CallReply::Break(answer))
        }
        Reply::Durable(reply) => Some(CallReply::Durable(Box::new(reply.try_into()?))),
        _another => None,
    })
}

fn decode_refusal(error: i32) -> NodeRefusal {
    match v1::QueryError::try_from(error) {
        Ok(v1::QueryError::NotLeader) => NodeRefusal::NotLeader,
        Ok(v1::QueryError::NoQuorum) => NodeRefusal::NoQuorum,
        Ok(v1::QueryError::Forbidden) => NodeRefusal::Forbidden,
        Ok(v1::QueryError::DelegateUnreachable) => NodeRefusal::DelegateUnreachable,
        Ok(v1::QueryError::Overloaded) => NodeRefusal::Overloaded,
        Ok(v1::QueryError::TooLarge) => NodeRefusal::TooLarge,
        Ok(v1::QueryError::Invalid | v1::QueryError::Unspecified) | Err(_) => NodeRefusal::Invalid,
    }
}
