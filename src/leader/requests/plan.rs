//! Finds the next step of a call.

use super::call::{Call, Caller, Progress, Stage, Step};
use super::claims::with_queue_time;
use super::planner::{Checked, Planner};
use super::rights;
use super::wait::WaitEnd;
use crate::state::Leader;
use sidelock_platform::clock::Instant;
use sidelock_table::Table;
use sidelock_table::reply::{DurableReply, Reply};
use sidelock_wire::convert::durable::DurableRequest;
use sidelock_wire::v1::QueryError;

impl Leader {
    /// Returns the next step of a call. `progress` is the result of its last step.
    pub fn plan(
        &mut self,
        now: Instant,
        table: &Table,
        caller: &Caller,
        call: &mut Call,
        progress: Progress,
    ) -> Step {
        call.is_confirmed |= matches!(progress, Progress::LeadershipConfirmed);
        let mut planner = Planner {
            is_confirmed: call.is_confirmed || self.has_committed_since(call.arrived),
            arrived: call.arrived,
            leader: self,
            now,
            table,
            caller,
            next_stage: None,
        };
        let step = planner.advance(&mut call.stage, progress);
        let mut step = step.unwrap_or_else(|instead| *instead);
        match &mut step {
            Step::Reply(DurableReply::Keys(reply)) => planner.fill_key_times(&mut reply.keys),
            Step::Reply(DurableReply::Found(claim) | DurableReply::Renewed(claim)) => {
                // The id may have passed to somebody else's claim since the call began.
                if !rights::may_use(&caller.rights, claim) {
                    return match call.stage {
                        // The caller may claim its locks. Only the id is not available.
                        Stage::Taking => Step::Reply(DurableReply::Conflict),
                        _ => Step::Fail(QueryError::Forbidden),
                    };
                }
                planner.fill_claim_times(claim)
            }
            _ => {}
        }
        if let Some(next) = planner.next_stage {
            call.stage = next;
        }
        step
    }
}

impl Planner<'_> {
    fn advance(&mut self, stage: &mut Stage, progress: Progress) -> Checked<Step> {
        use Progress::{Applied, Waited};
        Ok(match (stage, progress) {
            (Stage::Requested(request), progress) => self.begin(request, &progress)?,
            (Stage::Polling(poll), Waited(end)) => self.poll(poll, end == WaitEnd::Changed),
            (Stage::Taking, Applied(Reply::Durable(reply), queued)) => {
                Step::Reply(with_queue_time(*reply, queued))
            }
            (Stage::Renewing(renewal), Applied(Reply::LeasesRenewed(mut renewed), queued)) => {
                Step::Reply(self.finish_renewal(renewal, renewed.pop().flatten(), queued))
            }
            (Stage::Releasing(release), Applied(Reply::Durable(reply), _)) => match *reply {
                DurableReply::Found(view) if Some(view.claim.claim) != release.checked_claim => {
                    self.release(release.clone())?
                }
                reply => Step::Reply(reply),
            },
            (Stage::Proposed, Applied(Reply::Durable(reply), _)) => Step::Reply(*reply),
            (Stage::FreeingKeys(transaction, freeing), _) => self.transact(transaction, freeing)?,
            (Stage::Transacting(compares), Applied(Reply::Durable(reply), _)) => {
                self.finish_keys(*reply, compares, false)
            }
            (Stage::ResolvingKeys(keys), Waited(end)) => {
                self.resolve_keys(keys, end != WaitEnd::TooManyWatchers)
            }
            _ => unreachable!("the driver reports the result of the step that it was given"),
        })
    }

    fn begin(&mut self, request: &DurableRequest, progress: &Progress) -> Checked<Step> {
        match request {
            DurableRequest::Take(take) => self.take(take),
            DurableRequest::Get {
                id,
                after_revision,
                wait_ms,
            } => self.get(id, *after_revision, *wait_ms, progress),
            DurableRequest::Renew {
                id,
                ttl_ms,
                value,
                is_confirmation,
            } => self.renew(id, *ttl_ms, value.clone(), *is_confirmation),
            DurableRequest::Release(release) => self.release(release.clone()),
            DurableRequest::Vote(vote) => self.vote(vote.clone()),
            DurableRequest::ListConsents => self.list_consents(),
            DurableRequest::Transact(transaction) => self.begin_transaction(transaction),
        }
    }
}
