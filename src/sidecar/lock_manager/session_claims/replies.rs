//! The cluster's replies to the numbered operations of the session.

use crate::claims::claim::QueueReport;
use crate::cluster_client::frame::OperationResponse;
use crate::delegations::waiter_batch::WaiterBatch;
use crate::ids::{ClaimKey, LocalLockId};
use crate::lock_manager::responses::{AwaitedReply, CallerResponse};
use crate::lock_manager::step::Step;
use crate::service::{ClaimReason, ReleaseAnswer};
use crate::session::cluster_session::OperationEffect;
use crate::session::operation_queue::{OperationPurpose, RequestTarget};
use crate::telemetry_event::TelemetryEvent;
use sidelock_table::claim::EndCause;
use sidelock_table::id::{LockName, Seq};
use sidelock_table::reply::OperationReply;

impl Step<'_> {
    pub fn handle_operation_response(&mut self, response: OperationResponse) {
        let (seq, is_earned) = (response.seq, response.earns_delegation);
        let (purpose, reply) = match self.session.handle_operation(self.now, response) {
            OperationEffect::None => return,
            OperationEffect::SessionLost(reason) => return self.replace_lost_session(reason),
            OperationEffect::Done {
                purpose,
                reply,
                took,
            } => {
                if let Some(took) = took {
                    self.telemetry
                        .record(|| TelemetryEvent::ClusterReplied(took));
                }
                (purpose, reply)
            }
        };
        self.confirm_quorum();
        let found = match reply {
            Some(OperationReply::Ended { previous_state, .. }) => Some(previous_state),
            _ => None,
        };
        if matches!(purpose, OperationPurpose::Request(_))
            && let Some(name) = self.single_lock_of(seq)
        {
            self.delegations.record_verdict(self.now, &name, is_earned);
        }
        match purpose {
            OperationPurpose::Request(target) => match target {
                RequestTarget::Claim(key) => self.handle_acquire_reply(key, seq, reply),
                RequestTarget::LocalLock(lock) => self.handle_delegate_reply(lock, seq, reply),
            },
            OperationPurpose::Release(claim) => self.handle_release_reply(claim, found),
            OperationPurpose::Withdraw(key, claim) => {
                if let Some(found) = found {
                    self.handle_withdrawal_reply(key, claim, found);
                }
            }
            OperationPurpose::KeepMinHold(claim) => self.handle_min_hold_reply(claim, found),
            OperationPurpose::ReturnDelegation(count) => {
                self.handle_return_reply(seq, count, reply)
            }
            OperationPurpose::RefillTokens(lock) => {
                let block = match reply {
                    Some(OperationReply::Refilled(block)) => block,
                    _ => None,
                };
                self.delegations.handle_refill(lock, block);
            }
            OperationPurpose::PublishValue(key, caller) => {
                let Some(claim) = self.claims.get(key) else {
                    return;
                };
                let result = match reply {
                    _ if claim.has_ended() => Err(self.ended_error(claim)),
                    Some(OperationReply::Refused(refusal)) => {
                        Err(self.errors.of_refusal(self.session, refusal))
                    }
                    Some(_) | None => Ok(self.claim_view(claim)),
                };
                self.responses
                    .respond(caller, CallerResponse::Renew(result));
            }
            OperationPurpose::CloseSession(caller) => {
                self.responses
                    .respond(caller, CallerResponse::SessionClosed);
            }
            OperationPurpose::Notify => {}
        }
    }

    /// The lock of the request with this number, unless it has several.
    fn single_lock_of(&self, seq: Seq) -> Option<LockName> {
        if let Some(lock) = self.delegations.find_by_seq(seq) {
            return Some(self.delegations.get(lock)?.name().clone());
        }
        let locks = &self.claims.get(self.claims.key_by_seq(seq)?)?.request.locks;
        (locks.len() == 1).then(|| locks[0].name.clone())
    }

    /// The reply to the request for a claim.
    fn handle_acquire_reply(&mut self, key: ClaimKey, seq: Seq, reply: Option<OperationReply>) {
        // The cluster did not list the claim when the stream attached, so the claim has ended since the reply was made.
        let is_outdated = self.claims.is(key, |claim| claim.placement.is_missing());
        match reply {
            Some(OperationReply::Granted(_) | OperationReply::Queued { .. }) if is_outdated => {
                let cause = match reply {
                    Some(OperationReply::Granted(_)) => EndCause::Broken,
                    _ => EndCause::Deadlock,
                };
                if self.claims.key_by_seq(seq).is_some()
                    && (cause == EndCause::Broken || !self.requeue_after_break(key))
                {
                    self.handle_ended_by_cluster(key, cause, &[]);
                }
            }
            Some(OperationReply::Granted(grant)) => {
                self.handle_cluster_grant(seq, grant, None);
            }
            Some(OperationReply::Delegated(it)) => {
                self.handle_cluster_grant(seq, it.grant, Some(it.block));
            }
            Some(OperationReply::Queued {
                revision,
                ahead,
                blocked_by,
            }) => {
                if let Some(key) = self.claims.claim_if_newer(seq, revision) {
                    self.handle_queued(key, QueueReport::new(ahead, blocked_by.map(Box::new)));
                }
            }
            Some(OperationReply::Refused(refusal)) => {
                self.claims.forget_seq(seq);
                self.handle_refusal(key, refusal);
            }
            // The cluster does not remember its reply. If the claim was granted, it is released.
            _ => self.cancel_claim(key, ClaimReason::SessionLost),
        }
    }

    /// The reply to the request for a lock.
    fn handle_delegate_reply(
        &mut self,
        lock: LocalLockId,
        seq: Seq,
        reply: Option<OperationReply>,
    ) {
        if self.delegations.find_by_seq(seq) != Some(lock) {
            // A claim has taken the request over. Or nobody needs it any more, and a release is on its way to the cluster.
            if let Some(key) = self.claims.key_by_seq(seq) {
                self.handle_acquire_reply(key, seq, reply);
            }
            return;
        }
        match reply {
            Some(OperationReply::Granted(grant)) => _ = self.handle_cluster_grant(seq, grant, None),
            Some(OperationReply::Delegated(it)) => {
                self.handle_cluster_grant(seq, it.grant, Some(it.block));
            }
            Some(OperationReply::Queued {
                ahead, blocked_by, ..
            }) => {
                let batch = WaiterBatch::new(self.session.average_delay());
                self.delegations
                    .handle_queued(lock, ahead, blocked_by, batch);
            }
            Some(OperationReply::Refused(refusal)) => self.handle_lock_refusal(lock, &refusal),
            _ => self.handle_revocation(lock, EndCause::Broken, &[]),
        }
    }

    /// The reply to the return of a delegation.
    fn handle_return_reply(
        &mut self,
        seq: Seq,
        retained_count: u32,
        reply: Option<OperationReply>,
    ) {
        self.responses
            .finish_release(AwaitedReply::Return(seq), &Ok(ReleaseAnswer::Released));
        if !matches!(reply, Some(OperationReply::Returned { is_retained, .. }) if !is_retained) {
            return;
        }
        // Only an operator takes a delegation from a live session. Its claims have ended with it.
        for claim in seq.0..seq.0.saturating_add(u64::from(retained_count)) {
            if let Some(key) = self.claims.key_by_seq(Seq(claim)) {
                self.handle_missing_claim(key);
            }
        }
    }

    /// The cluster will never answer this operation.
    pub fn fail_operation(&mut self, purpose: OperationPurpose) {
        match purpose {
            OperationPurpose::PublishValue(_, caller) => {
                let error = self.errors.session_lost();
                self.responses
                    .respond(caller, CallerResponse::Renew(Err(error.into())));
            }
            OperationPurpose::CloseSession(caller) => {
                self.responses
                    .respond(caller, CallerResponse::SessionClosed);
            }
            // The callers of claims and releases get their responses when the claims end.
            OperationPurpose::Request(_)
            | OperationPurpose::Release(_)
            | OperationPurpose::Withdraw(..)
            | OperationPurpose::KeepMinHold(_)
            | OperationPurpose::ReturnDelegation(_)
            | OperationPurpose::RefillTokens(_)
            | OperationPurpose::Notify => {}
        }
    }
}
