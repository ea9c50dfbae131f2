//! Carries out the calls of a sidecar's stream: requests about durable claims, and breaks. Only the leader can.

use super::call_records::{BreakRecord, VoteRecord};
use crate::auth::access::Rights;
use crate::auth::rules::Right;
use crate::entries::proposer::{RequestFailure, RequestOrigin};
use crate::raft::group::ProposeError;
use crate::reads::replies::{ReplyResult, error_reply, read_error, reply_message};
use crate::reads::table_reader::moved_lock;
use crate::replica::replicated_table::ReplicatedTable;
use sidelock_leader::requests::call::{Call, Caller, Progress, Step};
use sidelock_table::Table;
use sidelock_table::command::{BreakLock, Command, ConsentVote};
use sidelock_table::id::LockName;
use sidelock_table::reply::{BreakReply, DurableReply, Reply as TableReply};
use sidelock_wire::convert::durable::DurableRequest;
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
        let result = match DurableRequest::try_from(request) {
            Ok(DurableRequest::Vote(vote)) => {
                // The vote goes on if the sidecar disconnects, so that the record has its result.
                let answer = tokio::spawn(self.answer_vote(id, vote)).await;
                return answer.unwrap_or_else(|_stopped| error_reply(id, v1::QueryError::NoQuorum));
            }
            Ok(request) => self.follow_plan(request, |_| {}).await,
            Err(_) => Err(v1::QueryError::Invalid),
        };
        self.durable_message(id, result)
    }

    async fn answer_vote(self, id: u64, vote: ConsentVote) -> v1::QueryReply {
        let mut record = VoteRecord::begin(&vote, &self.caller);
        let request = DurableRequest::Vote(vote);
        let result = self
            .follow_plan(request, |table| record.look_up_claim(table))
            .await;
        record.finish(&result);
        self.durable_message(id, result)
    }

    fn durable_message(
        &self,
        id: u64,
        result: Result<DurableReply, v1::QueryError>,
    ) -> v1::QueryReply {
        let result = result.map(|reply| {
            if let DurableReply::Refused(refusal) = &reply {
                self.table.telemetry().record_refusal(refusal);
            }
            Reply::Durable((&reply).into())
        });
        reply_message(id, result, None)
    }

    /// Takes the steps that the pure leader asks for. `observe` sees the table from which each step is planned.
    async fn follow_plan(
        &self,
        request: DurableRequest,
        mut observe: impl FnMut(&Table),
    ) -> Result<DurableReply, v1::QueryError> {
        let reader = self.table.reader();
        let (mut call, mut progress) = (Call::new(reader.now(), request), Progress::Arrived);
        loop {
            let mut watch = None;
            let step = reader.read(|table| {
                observe(table);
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
        let record = BreakRecord::begin(&request, &self.caller);
        let result = self.break_lock(request).await;
        record.finish(&result);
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

fn proposal_error(failure: &RequestFailure) -> v1::QueryError {
    match failure {
        RequestFailure::Overloaded => v1::QueryError::Overloaded,
        RequestFailure::Proposal(ProposeError::NotLeader) => v1::QueryError::NotLeader,
        RequestFailure::Proposal(ProposeError::UnknownOutcome | ProposeError::Stopped(_)) => {
            v1::QueryError::NoQuorum
        }
    }
}
