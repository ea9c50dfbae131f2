//! Carries out the calls of a sidecar's stream: requests about durable claims, and breaks. Only the leader can.

use serde_json::json;

use crate::auth::access::Rights;
use crate::auth::redact;
use crate::auth::rules::Right;
use crate::entries::proposer::{RequestFailure, RequestOrigin};
use crate::raft::group::ProposeError;
use crate::reads::replies::{ReplyResult, read_error, reply_message};
use crate::reads::table_reader::moved_lock;
use crate::replica::replicated_table::ReplicatedTable;
use sidelock_leader::requests::call::{Call, Caller, Progress, Step};
use sidelock_table::command::{BreakLock, Command};
use sidelock_table::id::LockName;
use sidelock_table::reply::{BreakReply, DurableReply, Reply as TableReply};
use sidelock_telemetry::logging::audit::{self, ActionResult, OperatorAction, PendingAction};
use sidelock_wire::v1;
use sidelock_wire::v1::query_reply::Reply;

pub(super) struct CallHandler {
    pub(super) table: ReplicatedTable,
    pub(super) origin: RequestOrigin,
    pub(super) caller: Caller<Rights>,
}

impl CallHandler {
    pub(super) async fn answer_durable(
        self,
        id: u64,
        request: v1::DurableRequest,
    ) -> v1::QueryReply {
        let result = self.follow_plan(request).await.map(|reply| {
            if let DurableReply::Refused(refusal) = &reply {
                self.table.telemetry().record_refusal(refusal);
            }
            let mut reply = v1::DurableReply::from(&reply);
            redact::durable_reply(&self.caller.rights, &mut reply);
            Reply::Durable(reply)
        });
        reply_message(id, result, None)
    }

    /// Takes the steps that the pure leader asks for.
    async fn follow_plan(
        &self,
        request: v1::DurableRequest,
    ) -> Result<DurableReply, v1::QueryError> {
        let reader = self.table.reader();
        let request = request.try_into().map_err(|_| v1::QueryError::Invalid)?;
        let (mut call, mut progress) = (Call::new(reader.now(), request), Progress::Arrived);
        loop {
            let mut watch = None;
            let step = reader.read(|table| {
                let mut leader = self.table.dispatcher().leader();
                let step = leader.plan(reader.now(), table, &self.caller, &mut call, progress);
                if let Step::Wait(wait) = &step {
                    watch = reader.begin_wait(wait);
                }
                step
            });
            progress = match step {
                Step::Reply(reply) => return Ok(reply),
                Step::Fail(error) => return Err(error),
                Step::Propose(proposal) => {
                    let applied = self.table.proposer().propose_timed(proposal, &self.origin);
                    let (reply, queued) = applied.await.map_err(|it| proposal_error(&it))?;
                    Progress::Applied(reply, queued)
                }
                Step::ConfirmLeadership => {
                    reader.ensure_linearizable().await.map_err(read_error)?;
                    Progress::LeadershipConfirmed
                }
                Step::Wait(wait) => Progress::Waited(reader.finish_wait(watch, wait).await),
            };
        }
    }

    pub(super) async fn answer_break(self, id: u64, request: v1::BreakLock) -> v1::QueryReply {
        let action = audited_break(&request, &self.caller);
        let result = self.break_lock(request).await;
        let (outcome, detail) = break_outcome(&result);
        action.finish(outcome, detail);
        reply_message(id, result, None)
    }

    async fn break_lock(&self, request: v1::BreakLock) -> ReplyResult {
        let (reader, proposer) = (self.table.reader(), self.table.proposer());
        if !self.table.allows_breaks() || !self.caller.rights.allows(Right::Break, &request.name) {
            return Err(v1::QueryError::Forbidden);
        }
        let name = LockName::parse(&request.name).map_err(|_| v1::QueryError::Invalid)?;
        if let Some(moved) = reader.read(|table| moved_lock(table, &name)) {
            return Ok(Reply::Moved((&moved).into()));
        }
        let command = Command::Break(BreakLock {
            lock: name.clone(),
            reason: request.reason.into(),
            force: request.force,
            operator: self.caller.name.clone(),
        });
        loop {
            return match proposer.propose(command.clone(), &self.origin).await {
                // One command breaks only so many claims.
                Ok(TableReply::Broken(BreakReply::Partial)) => continue,
                Ok(TableReply::Broken(reply)) => Ok(Reply::Broken(v1::Broken {
                    lease_left_ms: reader.lease_left_ms(&name),
                    ..v1::Broken::from(&reply)
                })),
                Ok(other) => unreachable!("a break has the reply {other:?}"),
                Err(error) => Err(proposal_error(&error)),
            };
        }
    }
}

/// The record looks like that of the same request at the node's own port.
fn audited_break(request: &v1::BreakLock, caller: &Caller<Rights>) -> PendingAction {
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

fn proposal_error(failure: &RequestFailure) -> v1::QueryError {
    match failure {
        RequestFailure::Overloaded => v1::QueryError::Overloaded,
        RequestFailure::Proposal(ProposeError::NotLeader) => v1::QueryError::NotLeader,
        RequestFailure::Proposal(ProposeError::UnknownOutcome | ProposeError::Stopped(_)) => {
            v1::QueryError::NoQuorum
        }
    }
}
