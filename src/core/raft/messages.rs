//! Converts openraft's requests and replies to protobuf and back.

use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use prost::Message;

use super::leader_evidence::Suspicion;
use crate::raft_codec::{
    entry_from_bytes, entry_to_bytes, log_id_from_proto, log_id_to_proto, snapshot_meta_from_proto,
    snapshot_meta_to_proto, vote_from_proto, vote_to_proto,
};
use crate::raft_types::{DiskId, LogId, SnapshotMeta, TypeConfig, Vote};
use sidelock_wire::v1::append_reply::Outcome;
use sidelock_wire::{disk, v1};

/// A message lacks a field, or has an impossible value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("malformed message: {0}")]
pub struct MalformedMessage(pub &'static str);

pub fn required_vote(vote: Option<&v1::Vote>) -> Result<Vote, MalformedMessage> {
    vote.map(vote_from_proto)
        .ok_or(MalformedMessage("it has no vote"))
}

/// Checks a node id: 1 to 65535.
pub fn parse_node_id(node_id: u32) -> Result<u16, MalformedMessage> {
    match u16::try_from(node_id) {
        Ok(0) | Err(_) => Err(MalformedMessage("the node id is not between 1 and 65535")),
        Ok(node_id) => Ok(node_id),
    }
}

pub fn parse_disk_id(bytes: &[u8]) -> Result<DiskId, MalformedMessage> {
    let bytes = bytes
        .try_into()
        .map_err(|_| MalformedMessage("the disk id does not have 16 bytes"))?;
    Ok(DiskId(u128::from_be_bytes(bytes)))
}

/// Converts an append or a heartbeat.
pub fn append_to_proto(
    route: v1::Route,
    request: &AppendEntriesRequest<TypeConfig>,
) -> v1::AppendRequest {
    v1::AppendRequest {
        route: Some(route),
        vote: Some(vote_to_proto(&request.vote)),
        prev: request.prev_log_id.as_ref().map(log_id_to_proto),
        entries: request
            .entries
            .iter()
            .map(|entry| entry_to_bytes(entry).into())
            .collect(),
        commit: request.leader_commit.as_ref().map(log_id_to_proto),
    }
}

/// Converts an append or a heartbeat. The caller has checked its route.
pub fn append_from_proto(
    request: &v1::AppendRequest,
) -> Result<AppendEntriesRequest<TypeConfig>, MalformedMessage> {
    let entries = request
        .entries
        .iter()
        .map(|bytes| entry_from_bytes(bytes.clone()));
    Ok(AppendEntriesRequest {
        vote: required_vote(request.vote.as_ref())?,
        prev_log_id: request.prev.as_ref().map(log_id_from_proto),
        entries: entries
            .collect::<Result<_, _>>()
            .map_err(|_error| MalformedMessage("an entry has an unknown format"))?,
        leader_commit: request.commit.as_ref().map(log_id_from_proto),
    })
}

pub fn snapshot_meta_to_bytes(meta: &SnapshotMeta) -> Vec<u8> {
    snapshot_meta_to_proto(meta).encode_to_vec()
}

pub fn snapshot_meta_from_bytes(bytes: &[u8]) -> Result<SnapshotMeta, MalformedMessage> {
    let malformed = MalformedMessage("the snapshot has malformed metadata");
    let meta = disk::SnapshotMeta::decode(bytes).map_err(|_error| malformed.clone())?;
    snapshot_meta_from_proto(meta).map_err(|_error| malformed)
}

/// Converts the reply to one append of a stream.
pub fn stream_reply_to_proto(result: &AppendResult<TypeConfig>) -> v1::AppendReply {
    let outcome = match result {
        Ok(Some(id)) => Outcome::Partial(log_id_to_proto(id)),
        Ok(None) => Outcome::PartialNone(true),
        Err(AppendError::Conflict { log_id, .. }) => Outcome::ConflictAt(log_id_to_proto(log_id)),
        Err(AppendError::HigherVote(vote)) => Outcome::HigherVote(vote_to_proto(vote)),
    };
    v1::AppendReply {
        outcome: Some(outcome),
    }
}

pub fn stream_reply_from_proto(
    reply: &v1::AppendReply,
) -> Result<AppendResult<TypeConfig>, MalformedMessage> {
    match reply.outcome.as_ref() {
        Some(Outcome::Partial(id)) => Ok(Ok(Some(log_id_from_proto(id)))),
        Some(Outcome::PartialNone(_)) => Ok(Ok(None)),
        Some(Outcome::ConflictAt(id)) => Ok(Err(conflict(log_id_from_proto(id)))),
        Some(Outcome::HigherVote(vote)) => Ok(Err(AppendError::HigherVote(vote_from_proto(vote)))),
        Some(Outcome::Success(_) | Outcome::Conflict(_)) => {
            Err(MalformedMessage("a stream has the reply to a heartbeat"))
        }
        None => Err(MalformedMessage("it has no outcome")),
    }
}

pub fn heartbeat_reply_to_proto(result: &AppendResult<TypeConfig>) -> v1::AppendReply {
    let outcome = match result {
        Ok(_) => Outcome::Success(true),
        Err(AppendError::Conflict { .. }) => Outcome::Conflict(true),
        Err(AppendError::HigherVote(vote)) => Outcome::HigherVote(vote_to_proto(vote)),
    };
    v1::AppendReply {
        outcome: Some(outcome),
    }
}

/// `previous` is the `prev_log_id` of the heartbeat.
pub fn heartbeat_reply_from_proto(
    reply: &v1::AppendReply,
    previous: Option<LogId>,
) -> Result<AppendResult<TypeConfig>, MalformedMessage> {
    match (reply.outcome.as_ref(), previous) {
        (Some(Outcome::Success(_)), _) => Ok(Ok(previous)),
        (Some(Outcome::Conflict(_)), Some(previous)) => Ok(Err(conflict(previous))),
        _ => stream_reply_from_proto(reply),
    }
}

fn conflict(log_id: LogId) -> AppendError<TypeConfig> {
    AppendError::Conflict { log_id, hint: None }
}

/// Converts a request for a vote or a pre-vote.
pub fn vote_request_to_proto(
    route: v1::Route,
    request: &VoteRequest<TypeConfig>,
) -> v1::VoteRequest {
    v1::VoteRequest {
        route: Some(route),
        vote: Some(vote_to_proto(&request.vote)),
        last_log: request.last_log_id.as_ref().map(log_id_to_proto),
        leadership_transfer: request.leadership_transfer_from.is_some(),
    }
}

/// Converts a request for a vote or a pre-vote. The caller has checked its route. A transfer ends the lease of `own_vote`.
pub fn vote_request_from_proto(
    request: &v1::VoteRequest,
    own_vote: Vote,
) -> Result<VoteRequest<TypeConfig>, MalformedMessage> {
    Ok(VoteRequest {
        vote: required_vote(request.vote.as_ref())?,
        last_log_id: request.last_log.as_ref().map(log_id_from_proto),
        leadership_transfer_from: request.leadership_transfer.then_some(own_vote),
    })
}

pub fn vote_reply_to_proto(response: &VoteResponse<TypeConfig>) -> v1::VoteReply {
    v1::VoteReply {
        vote: Some(vote_to_proto(&response.vote)),
        granted: response.vote_granted,
        last_log: response.last_log_id.as_ref().map(log_id_to_proto),
    }
}

pub fn vote_reply_from_proto(
    reply: &v1::VoteReply,
) -> Result<VoteResponse<TypeConfig>, MalformedMessage> {
    Ok(VoteResponse {
        vote: required_vote(reply.vote.as_ref())?,
        vote_granted: reply.granted,
        last_log_id: reply.last_log.as_ref().map(log_id_from_proto),
    })
}

pub fn leader_down_reply(suspicion: Option<Suspicion>) -> v1::LeaderDownReply {
    v1::LeaderDownReply {
        confirmed: suspicion.is_some(),
        last_log: suspicion.and_then(|it| it.last_log.as_ref().map(log_id_to_proto)),
        cannot_lead: suspicion.is_some_and(|it| !it.can_lead),
        fitness: suspicion.and_then(|it| it.fitness),
    }
}

/// `None` if the node does not suspect this leader.
pub fn parse_leader_down_reply(leader: Vote, reply: &v1::LeaderDownReply) -> Option<Suspicion> {
    reply.confirmed.then(|| Suspicion {
        leader,
        last_log: reply.last_log.as_ref().map(log_id_from_proto),
        can_lead: !reply.cannot_lead,
        fitness: reply.fitness,
    })
}

/// Converts a request to take over the leadership.
pub fn transfer_to_proto(
    route: v1::Route,
    request: &TransferLeaderRequest<TypeConfig>,
) -> v1::TransferRequest {
    v1::TransferRequest {
        route: Some(route),
        from_leader: Some(vote_to_proto(request.from_leader())),
        to_node: *request.to_node_id(),
        last_log: request.last_log_id().map(log_id_to_proto),
    }
}

/// Converts a request to take over the leadership. The caller has checked its route.
pub fn transfer_from_proto(
    request: &v1::TransferRequest,
) -> Result<TransferLeaderRequest<TypeConfig>, MalformedMessage> {
    Ok(TransferLeaderRequest::new(
        required_vote(request.from_leader.as_ref())?,
        request.to_node,
        request.last_log.as_ref().map(log_id_from_proto),
    ))
}

pub fn transfer_reply_to_proto(response: &TransferLeaderResponse<TypeConfig>) -> v1::TransferReply {
    use v1::transfer_reply::Refused;
    let refused = match response {
        Ok(()) => None,
        Err(TransferLeaderError::VoteChanged { actual, .. }) => {
            Some(Refused::OtherVote(vote_to_proto(actual)))
        }
        Err(TransferLeaderError::LogNotFlushed { actual, .. }) => Some(match actual {
            Some(id) => Refused::NotFlushed(log_id_to_proto(id)),
            None => Refused::NotFlushedNone(true),
        }),
    };
    v1::TransferReply { refused }
}

/// Converts the reply to `request`.
pub fn transfer_reply_from_proto(
    reply: &v1::TransferReply,
    request: &TransferLeaderRequest<TypeConfig>,
) -> Result<TransferLeaderResponse<TypeConfig>, MalformedMessage> {
    use v1::transfer_reply::Refused;
    let not_flushed = |actual| {
        Err(TransferLeaderError::LogNotFlushed {
            expected: request.last_log_id().cloned(),
            actual,
        })
    };
    Ok(match reply.refused.as_ref() {
        None => Ok(()),
        Some(Refused::OtherVote(vote)) => Err(TransferLeaderError::VoteChanged {
            expected: *request.from_leader(),
            actual: required_vote(Some(vote))?,
        }),
        Some(Refused::NotFlushed(id)) => not_flushed(Some(log_id_from_proto(id))),
        Some(Refused::NotFlushedNone(_)) => not_flushed(None),
    })
}
