//! Sends calls (requests about durable claims, and breaks) to the leader, and passes each reply to the part that waits for it.
//!
//! These requests have no number in the session, because any sidecar may send them. They have their own queue and
//! limits, and go before the reads of a frame.

use std::time::Duration;

use super::node_responses::QuorumEvidence;
use super::responses::{AwaitedReply, CallAnswer, CallerResponse, Completion};
use super::state::LockManager;
use crate::cluster_client::frame::{CallReply, CallRequest, CallResponse};
use crate::durable::call_queue::QueuedCall;
use crate::durable::calls::{Call, CallPurpose, LeaseStep};
use crate::ids::{CallerId, StreamRef};
use crate::service::{ReleaseAnswer, Unavailable};
use crate::telemetry_event::TelemetryEvent;
use sidelock_platform::clock::Instant;
use sidelock_table::duration::millis_u32;
use sidelock_table::id::{ClaimId, Revision};
use sidelock_table::reply::DurableReply;
use sidelock_wire::convert::durable::DurableRequest;
use sidelock_wire::query_class::QueryClass;

/// The pause before a request is repeated that the cluster has not answered.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The longest wait of one long poll. The next one continues.
pub(super) const LONG_POLL: Duration = Duration::from_secs(30);

pub(super) type CallResult = Result<DurableReply, Unavailable>;

impl LockManager {
    /// Sends a call whose reply only its caller needs, such as a vote or a break.
    pub fn call(&mut self, now: Instant, request: CallRequest) -> Completion<CallAnswer> {
        let (caller, class) = (self.responses.new_caller(), request.class());
        match self.queue_call(now, caller, request, class) {
            Ok(()) => Completion::Pending(caller),
            Err(error) => Completion::Ready(Err(error)),
        }
    }

    /// Starts a call. If it cannot start, its failure is handled at once.
    pub(super) fn call_cluster(
        &mut self,
        now: Instant,
        caller: CallerId,
        request: DurableRequest,
        purpose: CallPurpose,
    ) {
        let class = match (QueryClass::of_request(&request), &purpose) {
            (class, CallPurpose::Lease(_, LeaseStep::AwaitGrant)) => class,
            // No grant depends on other long polls.
            (QueryClass::GrantWait, _) => QueryClass::Read,
            (class, _) => class,
        };
        let call = Call {
            purpose,
            started_at: now,
        };
        match self.queue_call(now, caller, CallRequest::Durable(request), class) {
            Ok(()) => {
                self.calls.insert(caller, call);
                self.session.set_durable_requests(self.calls.take_count());
            }
            Err(error) => self.finish_call(now, caller, call, Err(error)),
        }
    }

    fn queue_call(
        &mut self,
        now: Instant,
        caller: CallerId,
        request: CallRequest,
        class: QueryClass,
    ) -> Result<(), Unavailable> {
        if self.session.is_quorum_lost(now) {
            return Err(self.unavailable_error());
        }
        let deadline = now + request.wait() + self.session.no_quorum_after();
        let has_room_for_read = self.has_room_for_read();
        if !self
            .call_queue
            .start(caller, request, class, deadline, has_room_for_read)
        {
            return Err(self.overloaded_error());
        }
        self.expect_response(now);
        Ok(())
    }

    pub(super) fn handle_call_response(
        &mut self,
        now: Instant,
        stream: StreamRef,
        response: CallResponse,
    ) {
        let evidence = QuorumEvidence::of(&response);
        let finished = self.call_queue.handle_response(stream, response);
        self.record_evidence(now, stream, evidence);
        if let Some((queued, result)) = finished {
            let answer =
                result.map_err(|refusal| self.node_refusal_error(refusal, queued.request.action()));
            self.deliver_answer(now, &queued, answer);
        }
    }

    /// The cluster does not answer a call any more.
    pub(super) fn fail_call(&mut self, now: Instant, queued: &QueuedCall) {
        let error = self.unavailable_error();
        self.deliver_answer(now, queued, Err(error));
    }

    fn deliver_answer(&mut self, now: Instant, queued: &QueuedCall, answer: CallAnswer) {
        let answer = answer.map_err(|error| match queued.times_sent {
            0 => error,
            _ => queued.request.error_after_sending(error),
        });
        let answer = answer.map_err(|error| self.explain_denial(error));
        let caller = queued.caller;
        match self.remove_call(caller) {
            Some(call) => self.finish_call(now, caller, call, answer),
            None => self.responses.respond(caller, CallerResponse::Call(answer)),
        }
    }

    /// Forgets a call. Its request is not sent any more, and its reply is ignored.
    pub(super) fn remove_call(&mut self, caller: CallerId) -> Option<Call> {
        self.call_queue.cancel(caller);
        let call = self.calls.remove(caller)?;
        self.session.set_durable_requests(self.calls.take_count());
        Some(call)
    }

    fn finish_call(&mut self, now: Instant, caller: CallerId, call: Call, answer: CallAnswer) {
        let result = answer.and_then(|reply| match reply {
            CallReply::Durable(reply) => Ok(*reply),
            _another => Err(Unavailable::WRONG_REPLY),
        });
        let sent = call.started_at;
        if result.is_ok() && call.purpose.is_take() {
            self.session.record_durable_reply(now, sent);
            self.telemetry
                .record(|| TelemetryEvent::ClusterReplied(now.since(sent)));
        }
        match call.purpose {
            CallPurpose::Lease(key, step) => self.handle_lease_reply(now, key, step, sent, result),
            CallPurpose::GiveBack(id) => self.handle_give_back_reply(now, id, &result),
            CallPurpose::Access(id, access) => {
                if let Ok(reply) = &result {
                    self.learn_from_reply(now, &id, sent, reply);
                }
                self.handle_access_reply(now, caller, &id, access, result);
            }
            CallPurpose::Transact(transaction, trace) => {
                self.handle_transaction_reply(now, caller, &transaction, &trace, result);
            }
        }
    }

    /// Sends the give-backs that are due.
    pub(super) fn send_give_backs(&mut self, now: Instant) {
        while let Some(release) = self.give_backs.pop_due(now) {
            let purpose = CallPurpose::GiveBack(release.id.clone());
            let caller = self.responses.new_caller();
            self.call_cluster(now, caller, DurableRequest::Release(release), purpose);
        }
    }

    fn handle_give_back_reply(&mut self, now: Instant, id: ClaimId, result: &CallResult) {
        if result
            .as_ref()
            .is_err_and(|error| !matches!(error, Unavailable::Forbidden(_)))
        {
            return self.give_backs.send_at(now + RETRY_INTERVAL, id);
        }
        if let Some(attempt) = self.give_backs.pending_attempt(&id) {
            self.responses.finish_release(
                AwaitedReply::GiveBack(attempt),
                &Ok(ReleaseAnswer::Released),
            );
        }
        self.give_backs.finish(&id);
        // A new request with the id may have waited for this.
        if let Some(key) = self.claims.key_of(&id) {
            self.continue_lease(now, key);
        }
    }
}

/// Reads a claim. With `after`, the leader waits for a greater revision.
pub(super) fn get_request(id: &ClaimId, after: Option<u64>, wait: Duration) -> DurableRequest {
    DurableRequest::Get {
        id: id.clone(),
        after_revision: Revision(after.unwrap_or(0)),
        wait_ms: after.map_or(0, |_| millis_u32(wait.min(LONG_POLL))),
    }
}
