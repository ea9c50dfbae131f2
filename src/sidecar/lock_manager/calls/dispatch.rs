//! Sends calls (requests about durable claims, and breaks) to the leader, and passes each reply to the rule that waits for it.
//!
//! These requests have no number in the session, because any sidecar may send them. They have their own queue and
//! limits, and go before the reads of a frame.

use std::time::Duration;

use crate::cluster_client::frame::{CallReply, CallRequest, CallResponse, QuorumEvidence};
use crate::durable::call_queue::QueuedCall;
use crate::durable::calls::{Call, CallPurpose, CallResult};
use crate::ids::{CallerId, StreamRef};
use crate::lock_manager::responses::{AwaitedReply, CallAnswer, CallerResponse};
use crate::lock_manager::step::Step;
use crate::service::{ReleaseAnswer, Unavailable};
use crate::telemetry_event::TelemetryEvent;
use sidelock_table::id::ClaimId;
use sidelock_wire::convert::durable::DurableRequest;

/// The pause before a request is repeated that the cluster has not answered.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(250);

impl Step<'_> {
    pub fn call_cluster(
        &mut self,
        caller: CallerId,
        request: DurableRequest,
        purpose: CallPurpose,
    ) {
        let call = Call::new(self.now, CallRequest::Durable(request), purpose);
        self.start_call(caller, call);
    }

    /// Starts a call. If it cannot start, its failure is handled at once.
    pub fn start_call(&mut self, caller: CallerId, call: Call) {
        let error = if self.session.is_quorum_lost(self.now) {
            self.errors.outage(self.session)
        } else if !self.calls.has_room_for(&call, self.has_room_for_read()) {
            self.errors.overloaded(self.session)
        } else {
            let deadline = self.now + call.timeout(self.session.no_quorum_after());
            self.calls.start(caller, call, deadline);
            self.session.set_durable_requests(self.calls.take_count());
            return self.expect_response();
        };
        self.finish_call(caller, call, Err(error));
    }

    /// Forgets a call. Its request is not sent any more, and its reply is ignored.
    pub fn remove_call(&mut self, caller: CallerId) {
        self.calls.cancel(caller);
        self.session.set_durable_requests(self.calls.take_count());
    }

    pub fn handle_call_response(&mut self, stream: StreamRef, response: CallResponse) {
        let evidence = response.quorum_evidence();
        let finished = self.calls.handle_response(stream, response);
        self.record_evidence(stream, evidence);
        if let Some((queued, result)) = finished {
            let action = || queued.request.message.action();
            let answer = result.map_err(|it| self.errors.of_node(self.session, it, action()));
            self.deliver_answer(queued, answer);
        }
    }

    /// The cluster does not answer a call any more.
    pub fn fail_call(&mut self, queued: QueuedCall) {
        let error = self.errors.outage(self.session);
        self.deliver_answer(queued, Err(error));
    }

    fn deliver_answer(&mut self, queued: QueuedCall, answer: CallAnswer) {
        let answer = answer.map_err(|error| match queued.times_sent {
            0 => error,
            _ => queued.request.message.error_after_sending(error),
        });
        let answer = answer.map_err(|error| self.errors.explain_denial(self.session, error));
        self.session.set_durable_requests(self.calls.take_count());
        self.finish_call(queued.caller, queued.request, answer);
    }

    fn finish_call(&mut self, caller: CallerId, call: Call, answer: CallAnswer) {
        let sent = call.started_at;
        if matches!(answer, Ok(CallReply::Durable(_))) && call.is_take() {
            self.session.record_durable_reply(self.now, sent);
            self.telemetry
                .record(|| TelemetryEvent::ClusterReplied(self.now.since(sent)));
        }
        let durable = |answer: CallAnswer| answer?.into_durable().ok_or(Unavailable::WRONG_REPLY);
        match call.purpose {
            CallPurpose::Caller => self.responses.respond(caller, CallerResponse::Call(answer)),
            CallPurpose::Lease(key, step) => {
                self.handle_lease_reply(key, step, sent, durable(answer))
            }
            CallPurpose::GiveBack(id) => self.handle_give_back_reply(id, &durable(answer)),
            CallPurpose::Access(id, access) => {
                let result = durable(answer);
                self.learn_from_reply(&id, sent, &result);
                self.handle_access_reply(caller, &id, access, result);
            }
            CallPurpose::Transact(transaction, trace) => {
                let result = self.finish_transaction(&transaction, &trace, durable(answer));
                self.responses.respond(caller, CallerResponse::Keys(result));
            }
        }
    }

    /// Sends the give-backs that are due.
    pub fn send_give_backs(&mut self) {
        while let Some(release) = self.give_backs.pop_due(self.now) {
            let purpose = CallPurpose::GiveBack(release.id.clone());
            let caller = self.responses.new_caller();
            self.call_cluster(caller, DurableRequest::Release(release), purpose);
        }
    }

    fn handle_give_back_reply(&mut self, id: ClaimId, result: &CallResult) {
        if !matches!(result, Ok(_) | Err(Unavailable::Forbidden(_))) {
            return self.give_backs.send_at(self.now + RETRY_INTERVAL, id);
        }
        if let Some(attempt) = self.give_backs.pending_attempt(&id) {
            let (reply, released) = (AwaitedReply::GiveBack(attempt), Ok(ReleaseAnswer::Released));
            self.responses.finish_release(reply, &released);
        }
        self.give_backs.finish(&id);
        // A new request with the id may have waited for this.
        if let Some(key) = self.claims.key_of(&id) {
            self.continue_lease(key);
        }
    }

    /// Whether a call or a read waits that a quorum would have answered.
    pub fn awaits_response(&self) -> bool {
        self.calls.awaits_quorum() || self.reads.awaits_quorum()
    }

    /// A call or a read has started.
    pub fn expect_response(&mut self) {
        if self.awaits_response() {
            self.session.suspect_quorum(self.now);
        }
    }

    /// A response counts even if nobody waits for it any more.
    pub fn record_evidence(&mut self, stream: StreamRef, evidence: QuorumEvidence) {
        match evidence {
            // A node that stops leading ends its long polls. Their quorum is as old as the polls.
            QuorumEvidence::Confirmed if self.session.leader_stream() != Some(stream) => {}
            QuorumEvidence::Confirmed => self.confirm_quorum(),
            QuorumEvidence::OtherRefusal => self
                .session
                .clear_suspicion(self.now, self.awaits_response()),
            QuorumEvidence::Nothing => {}
        }
    }
}
