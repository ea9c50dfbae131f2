//! Maps the errors of a core node to problems (RFC 9457). The middleware `authorize` turns them into responses.

use std::fmt::Display;
use std::time::Duration;

use axum::http::{HeaderValue, header};

use crate::membership::change::MembershipError;
use crate::raft::group::{ProposeError, ReadError};
use sidelock_views::problem::{Problem, ProblemCode};

/// When to try again if nobody knows how long the cause lasts.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// A problem with status 503.
pub(super) fn unavailable(code: ProblemCode, detail: impl Display) -> Problem {
    Problem::new(code, detail.to_string()).with_retry_after(RETRY_AFTER)
}

/// One node cannot know whether the others have a quorum.
fn not_confirmed(detail: impl Display) -> Problem {
    unavailable(ProblemCode::NoQuorum, detail).with_title("Not confirmed in time")
}

/// Only the reserved connections are left, which are for probes.
pub(crate) fn connections_exhausted() -> Problem {
    let text =
        "all connections of this node are in use: only /livez, /readyz and /metrics are available";
    unavailable(ProblemCode::NotReady, text)
}

/// `leader` is the leader's `HOST:PORT` for operators, if another node leads. The middleware completes `Location`.
fn not_leader(leader: Option<String>) -> Problem {
    let location = leader.as_ref().map(|leader| HeaderValue::from_str(leader));
    match (leader, location) {
        (Some(leader), Some(Ok(location))) => {
            let text = "send the request to the leader, whose address is in the header `Location`";
            Problem::new(ProblemCode::NotLeader, text)
                .with_extension("leader", leader)
                .with_header(header::LOCATION, location)
        }
        _ => unavailable(ProblemCode::NoQuorum, "no leader is known")
            .with_title("No leader is known"),
    }
}

/// `leader` is the leader's `HOST:PORT` for operators, if another node leads.
pub(super) fn from_read_error(error: &ReadError, leader: Option<String>) -> Problem {
    match error {
        ReadError::NotLeader => not_leader(leader),
        ReadError::NoQuorum => not_confirmed(error),
        ReadError::Stopped(_) => unavailable(ProblemCode::NotReady, error),
    }
}

/// `leader` is the leader's `HOST:PORT` for operators, if another node leads.
pub(super) fn from_propose_error(error: &ProposeError, leader: Option<String>) -> Problem {
    match error {
        ProposeError::NotLeader => not_leader(leader),
        ProposeError::UnknownOutcome => not_confirmed(error),
        ProposeError::Stopped(_) => unavailable(ProblemCode::NotReady, error),
    }
}

/// The task of a change has not run to its end, as when the node stops.
pub(super) fn task_ended(_: tokio::task::JoinError) -> Problem {
    not_confirmed("the outcome is unknown: the node has stopped working on the change")
}

impl From<MembershipError> for Problem {
    fn from(error: MembershipError) -> Self {
        match error {
            MembershipError::NotLeader(leader) => {
                not_leader(leader.map(|leader| leader.http_address))
            }
            MembershipError::NotFound(text) => Self::new(ProblemCode::NotFound, text),
            MembershipError::Rejected(text) => Self::new(ProblemCode::MembershipConflict, text),
            MembershipError::PeerCall(_) => unavailable(ProblemCode::NodeUnreachable, error),
            MembershipError::UnknownOutcome(_) => not_confirmed(error),
        }
    }
}
