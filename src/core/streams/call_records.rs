//! The audit records of the calls of a sidecar: breaks and votes. Each looks like the record of an HTTP request.

use serde_json::{Value, json};

use crate::auth::access::Rights;
use crate::reads::replies::ReplyResult;
use sidelock_leader::requests::call::Caller;
use sidelock_table::Table;
use sidelock_table::command::ConsentVote;
use sidelock_table::id::ClaimId;
use sidelock_table::reply::{DurableReply, VoteReply};
use sidelock_telemetry::logging::audit::{self, ActionResult, OperatorAction, PendingAction};
use sidelock_wire::v1;
use sidelock_wire::v1::query_reply::Reply;

const VOTE_ACTION: &str = "POST /v1/claims/{claim_id}/consent";

type CallOutcome = (ActionResult, &'static str);

pub(super) struct BreakRecord(PendingAction);

impl BreakRecord {
    pub(super) fn begin(request: &v1::BreakLock, caller: &Caller<Rights>) -> Self {
        let body = json!({"force": request.force, "reason": request.reason});
        Self(begin(
            caller,
            audit::BREAK_ACTION,
            request.name.clone(),
            &body,
        ))
    }

    pub(super) fn finish(self, result: &ReplyResult) {
        let (result, detail) = match result {
            Ok(Reply::Moved(_)) => (ActionResult::Redirected, "another cluster serves the lock"),
            Ok(_) => (ActionResult::Succeeded, ""),
            Err(v1::QueryError::Forbidden) => (
                ActionResult::Denied,
                "the node accepts no breaks from sidecars, or no access rule allows this one",
            ),
            Err(v1::QueryError::Invalid) => (ActionResult::Failed, "the lock name is invalid"),
            Err(error) => outage(*error),
        };
        self.0.finish(result, detail);
    }
}

pub(super) struct VoteRecord {
    action: PendingAction,
    /// `None` once the record describes the claim.
    wanted_claim: Option<ClaimId>,
}

impl VoteRecord {
    pub(super) fn begin(vote: &ConsentVote, caller: &Caller<Rights>) -> Self {
        let id = &vote.claim_id;
        // By mistake, a vote can have the claimant's own id, which is a key to the claim.
        let object = match id.has_shown_form() {
            true => id.to_string(),
            false => id.redact(id.as_str()),
        };
        let body = json!({"approve": vote.approves, "reason": &*vote.reason});
        Self {
            action: begin(caller, VOTE_ACTION, object, &body),
            wanted_claim: Some(id.clone()),
        }
    }

    /// Must be called before the vote is applied, because the deciding vote removes the claim from those that await consent.
    pub(super) fn look_up_claim(&mut self, table: &Table) {
        if let Some(id) = &self.wanted_claim
            && let Some(pending) = table.consent_by_vote_id(id)
        {
            let locks = pending.take.acquire.locks.iter();
            let locks: Value = locks.map(|lock| lock.name.as_str()).collect();
            self.action
                .set_claim(pending.claimant.clone(), locks.to_string());
            self.wanted_claim = None;
        }
    }

    pub(super) fn finish(self, result: &Result<DurableReply, v1::QueryError>) {
        let (result, detail) = match result {
            Ok(DurableReply::Voted(reply)) => vote_outcome(*reply),
            Ok(_) => (ActionResult::Failed, "the cluster has refused the vote"),
            Err(v1::QueryError::Forbidden) => (
                ActionResult::Denied,
                "the caller's credential has expired or was withdrawn",
            ),
            Err(error) => outage(*error),
        };
        self.action.finish(result, detail);
    }
}

fn begin(caller: &Caller<Rights>, action: &str, object: String, body: &Value) -> PendingAction {
    let action = PendingAction::begin(OperatorAction {
        caller: caller.rights.identity().cloned(),
        via: Some(format!("sidecar {}", caller.name)),
        action: action.to_owned(),
        object: Some(object),
        ..OperatorAction::default()
    });
    action.body().fill(body.to_string().as_bytes());
    action
}

fn vote_outcome(reply: VoteReply) -> CallOutcome {
    match reply {
        VoteReply::Counted => (ActionResult::Succeeded, ""),
        VoteReply::NotValidator => (ActionResult::Denied, "the caller is not a validator"),
        VoteReply::OwnClaim => (ActionResult::Denied, "the caller is the claimant"),
        VoteReply::AlreadyVoted => (ActionResult::Failed, "the caller has agreed before"),
        VoteReply::UnknownClaim => (ActionResult::Failed, "no such claim awaits consent"),
    }
}

fn outage(error: v1::QueryError) -> CallOutcome {
    match error {
        v1::QueryError::NotLeader => (ActionResult::Redirected, "this node does not lead"),
        v1::QueryError::NoQuorum => (ActionResult::Unknown, "not confirmed in time"),
        _ => (ActionResult::Failed, "this node is overloaded"),
    }
}
