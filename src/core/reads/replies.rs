//! The message that answers a query or a call. Each gets exactly one.

use crate::raft::group::ReadError;
use sidelock_wire::v1::query_reply::Reply;
use sidelock_wire::{ITEM_BYTES_MAX, v1};

pub(crate) type ReplyResult = Result<Reply, v1::QueryError>;

/// `age_ms` is `None` if the result is linearizable.
pub(crate) fn reply_message(id: u64, result: ReplyResult, age_ms: Option<u32>) -> v1::QueryReply {
    let reply = result.and_then(check_size);
    v1::QueryReply {
        id,
        linearizable: age_ms.is_none(),
        age_ms: age_ms.unwrap_or(0),
        reply: Some(reply.unwrap_or_else(|error| Reply::Error(error.into()))),
    }
}

/// The reply to a request that was not executed.
pub(crate) fn error_reply(id: u64, error: v1::QueryError) -> v1::QueryReply {
    v1::QueryReply {
        id,
        reply: Some(Reply::Error(error.into())),
        ..v1::QueryReply::default()
    }
}

/// Whether this is a refusal that the sidecar retries at a leader with a quorum.
pub(crate) fn needs_leader(reply: &v1::QueryReply) -> bool {
    let errors = [v1::QueryError::NotLeader, v1::QueryError::NoQuorum];
    matches!(reply.reply, Some(Reply::Error(code)) if errors.map(i32::from).contains(&code))
}

fn check_size(reply: Reply) -> ReplyResult {
    if reply.encoded_len() > ITEM_BYTES_MAX {
        tracing::error!(bytes = reply.encoded_len(), "query reply too large");
        return Err(v1::QueryError::TooLarge);
    }
    Ok(reply)
}

pub(crate) fn read_error(error: ReadError) -> v1::QueryError {
    match error {
        ReadError::NotLeader => v1::QueryError::NotLeader,
        ReadError::NoQuorum | ReadError::Stopped(_) => v1::QueryError::NoQuorum,
    }
}
