//! Carries out the calls of a sidecar's stream: requests about durable claims, and breaks. Only the leader can.

use std::sync::Arc;

use serde_json::json;

use super::proposer::{Proposer, RequestFailure, RequestOrigin};
use super::replies::{ReplyResult, reply_message};
use super::table_reader::TableReader;
use crate::auth::access::Rights;
use crate::auth::rules::Right;
use crate::raft::group::ProposeError;
use sidelock_table::command::{BreakLock, Command};
use sidelock_table::id::{LockName, SessionId};
use sidelock_table::reply::{BreakReply, Reply as TableReply};
use sidelock_table::team::Team;
use sidelock_telemetry::audit::{self, ActionResult, OperatorAction, PendingAction};
use sidelock_wire::v1;
use sidelock_wire::v1::query_reply::Reply;

/// The sidecar that sends a call.
pub(super) struct CallingSidecar {
    pub(super) rights: Rights,
    /// The name of the sidecar, for requests without a verified identity.
    pub(super) name: Arc<str>,
    /// `None` until the sidecar has reported its name prefix.
    pub(super) team: Option<Team>,
    /// The session that the sidecar's stream is attached to.
    pub(super) session: Option<SessionId>,
}

impl CallingSidecar {
    /// The identity that votes.
    pub(super) fn identity(&self) -> &Arc<str> {
        self.rights.identity().unwrap_or(&self.name)
    }
}

pub struct CallHandler {
    pub reader: TableReader,
    pub proposer: Proposer,
    pub origin: RequestOrigin,
    /// Whether sidecars may break locks through this node, as in `sidelock dev`.
    pub breaks_allowed: bool,
}

impl CallHandler {
    pub(super) async fn answer_durable(
        self,
        id: u64,
        request: v1::DurableRequest,
        caller: CallingSidecar,
    ) -> v1::QueryReply {
        reply_message(id, self.execute_durable(request, &caller).await, None)
    }

    pub(super) async fn answer_break(
        self,
        id: u64,
        request: v1::BreakLock,
        caller: CallingSidecar,
    ) -> v1::QueryReply {
        let action = audited_break(&request, &caller);
        let result = self.break_lock(request, caller).await;
        let (outcome, detail) = break_outcome(&result);
        action.finish(outcome, detail);
        reply_message(id, result, None)
    }

    async fn break_lock(&self, request: v1::BreakLock, caller: CallingSidecar) -> ReplyResult {
        if !self.breaks_allowed || !caller.rights.allows(Right::Break, &request.name) {
            return Err(v1::QueryError::Forbidden);
        }
        let name = LockName::parse(&request.name).map_err(|_| v1::QueryError::Invalid)?;
        if let Some(moved) = self.reader.moved_lock(&name) {
            return Ok(Reply::Moved(moved));
        }
        let command = Command::Break(BreakLock {
            lock: name.clone(),
            reason: request.reason.into(),
            force: request.force,
            operator: caller.name,
        });
        loop {
            return match self.proposer.propose(command.clone(), &self.origin).await {
                // One command breaks only so many claims.
                Ok(TableReply::Broken(BreakReply::Partial)) => continue,
                Ok(TableReply::Broken(reply)) => Ok(Reply::Broken(v1::Broken {
                    lease_left_ms: self.reader.lease_left_ms(&name),
                    ..v1::Broken::from(&reply)
                })),
                Ok(other) => unreachable!("a break has the reply {other:?}"),
                Err(error) => Err(proposal_error(&error)),
            };
        }
    }
}

/// The record looks like that of the same request at the node's own port.
fn audited_break(request: &v1::BreakLock, caller: &CallingSidecar) -> PendingAction {
    let action = PendingAction::begin(OperatorAction {
        caller: caller.rights.identity().cloned(),
        via: Some(format!("sidecar {}", caller.name)),
        action: audit::BREAK_ACTION.to_owned(),
        object: Some(request.name.clone()),
        ..OperatorAction::default()
    });
    let body = json!({"force": request.force, "reason": request.reason});
    action.body().fill(body.to_string().as_bytes());
    action
}

fn break_outcome(result: &ReplyResult) -> (ActionResult, &'static str) {
    match result {
        Ok(Reply::Moved(_)) => (ActionResult::Redirected, "another cluster serves the lock"),
        Ok(_) => (ActionResult::Succeeded, ""),
        Err(v1::QueryError::Forbidden) => (
            ActionResult::Denied,
            "the node accepts no breaks from sidecars, or no access rule allows this one",
        ),
        Err(v1::QueryError::NotLeader) => (ActionResult::Redirected, "this node does not lead"),
        Err(v1::QueryError::NoQuorum) => (ActionResult::Unknown, "not confirmed in time"),
        Err(v1::QueryError::Invalid) => (ActionResult::Failed, "the lock name is invalid"),
        Err(_) => (ActionResult::Failed, "this node is overloaded"),
    }
}

pub(super) fn proposal_error(failure: &RequestFailure) -> v1::QueryError {
    match failure {
        RequestFailure::Overloaded => v1::QueryError::Overloaded,
        RequestFailure::Proposal(ProposeError::NotLeader) => v1::QueryError::NotLeader,
        RequestFailure::Proposal(ProposeError::UnknownOutcome | ProposeError::Stopped(_)) => {
            v1::QueryError::NoQuorum
        }
    }
}
