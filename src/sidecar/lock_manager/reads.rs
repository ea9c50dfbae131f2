//! Reads of apps: answered here if possible, else by the cluster, else from the cache.

use super::responses::{CallerResponse, Completion};
use super::state::LockManager;
use crate::cluster_client::frame::{QueryResponse, ReadRefusal, ReadReply, ReadRequest};
use crate::ids::{CallerId, StreamRef};
use crate::reads::pending::{FinishedRead, PendingReads, ReadOutcome};
use crate::service::{Consistency, ReadResult, Unavailable};
use sidelock_platform::clock::Instant;
use sidelock_wire::query_class::QueryClass;

/// The result of a read.
type ReadAnswer = Result<ReadResult<ReadReply>, Unavailable>;

impl LockManager {
    /// Reads something; see [`crate::service::Sidecar::lock`].
    pub fn read(
        &mut self,
        now: Instant,
        request: ReadRequest,
        consistency: Consistency,
    ) -> Completion<ReadAnswer> {
        if let Some(result) = self.local_reads(now).read_from_delegation(&request) {
            return Completion::Ready(Ok(result));
        }
        let is_quorum_lost = self.session.is_quorum_lost(now);
        if is_quorum_lost && let Some(result) = self.local_reads(now).verify_held_token(&request) {
            return Completion::Ready(Ok(result));
        }
        let has_connection = self.session.has_connection();
        if is_quorum_lost && !has_connection {
            let cached = self.read_cached(now, &request, consistency);
            // A caller that waits for a change goes on waiting, in case the cluster comes back.
            if cached.is_some() || !request.waits_for_change() {
                return Completion::Ready(cached.ok_or_else(|| self.unavailable_error()));
            }
        }
        let caller = self.responses.new_caller();
        let class = match &request {
            ReadRequest::Durable(request) => QueryClass::of_request(request),
            ReadRequest::Break { .. } => QueryClass::Claim,
            _ => QueryClass::Read,
        };
        match self.start_query(now, caller, (request, class), consistency) {
            Ok(()) => Completion::Pending(caller),
            Err(error) => Completion::Ready(Err(error)),
        }
    }

    /// Sends a query with the next frame to a node that can answer it.
    pub(super) fn start_query(
        &mut self,
        now: Instant,
        caller: CallerId,
        (request, class): (ReadRequest, QueryClass),
        consistency: Consistency,
    ) -> Result<(), Unavailable> {
        let is_quorum_lost = self.session.is_quorum_lost(now);
        if is_quorum_lost && consistency == Consistency::Linearizable {
            return Err(self.unavailable_error());
        }
        let has_connection = self.session.has_connection();
        let deadline = PendingReads::deadline(now, &request, self.session.no_quorum_after());
        // Before any node has answered, the first one may be the leader.
        let has_leader =
            !is_quorum_lost && (self.session.leader_stream().is_some() || !has_connection);
        if !self
            .reads
            .start(caller, (request, class), consistency, has_leader, deadline)
        {
            return Err(self.overloaded_error());
        }
        if self.reads.awaits_quorum() {
            self.session.suspect_quorum(now);
        }
        Ok(())
    }

    /// A node runs in the same region as this sidecar.
    pub fn prefer_for_reads(&mut self, stream: StreamRef) {
        if self.session.is_current_stream(stream) {
            self.reads.prefer(stream);
        }
    }

    /// A node has answered a read.
    pub(super) fn handle_query_response(
        &mut self,
        now: Instant,
        stream: StreamRef,
        response: QueryResponse,
    ) {
        let proves_quorum = response.linearizable && response.result.is_ok();
        let is_other_refusal = match &response.result {
            Ok(_) | Err(ReadRefusal::NotLeader | ReadRefusal::NoQuorum) => false,
            Err(_) => true,
        };
        let finished = self.reads.handle_response(now, stream, response);
        // This counts even if nobody waits for the response any more.
        if proves_quorum {
            self.confirm_quorum(now);
        } else if is_other_refusal {
            let reads_waiting = self.reads.awaits_quorum();
            self.session.clear_suspicion(now, reads_waiting);
        }
        if let Some((read, outcome)) = finished {
            let answer = self.read_answer(outcome);
            self.finish_query(now, &read, answer);
        }
    }

    fn finish_query(&mut self, now: Instant, read: &FinishedRead, answer: ReadAnswer) {
        let answer = answer.map_err(|error| match read.was_sent {
            true => read.request.error_after_sending(error),
            false => error,
        });
        match self.remove_call(read.caller) {
            Some(call) => self.finish_call(now, read.caller, call, answer),
            None => self
                .responses
                .respond(read.caller, CallerResponse::Read(answer)),
        }
    }

    fn read_answer(&mut self, outcome: ReadOutcome) -> ReadAnswer {
        match outcome {
            ReadOutcome::Answered(result) => Ok(result),
            ReadOutcome::Forbidden => Err(Unavailable::Forbidden),
            ReadOutcome::DelegateUnreachable => Err(Unavailable::DelegateUnreachable {
                retry_after: self.retry_estimator.for_missing_quorum(),
            }),
            ReadOutcome::Overloaded => Err(self.overloaded_error()),
            ReadOutcome::Moved(slot) => Err(Unavailable::Moved {
                slot,
                retry_after: self.retry_estimator.for_held_lock(0),
            }),
            ReadOutcome::UnusableReply(why) => Err(Unavailable::UnusableReply { why }),
        }
    }

    /// The cluster does not answer a read any more: sends the last known state if the app accepts that, or an error.
    pub(super) fn respond_from_cache(&mut self, now: Instant, read: &FinishedRead) {
        let request = read.request.without_wait();
        let cached = self.read_cached(now, &request, read.consistency);
        let answer = cached.ok_or_else(|| self.unavailable_error());
        self.finish_query(now, read, answer);
    }

    fn read_cached(
        &self,
        now: Instant,
        request: &ReadRequest,
        consistency: Consistency,
    ) -> Option<ReadResult<ReadReply>> {
        let own = match request {
            ReadRequest::Lock { name, .. } => self.local_reads(now).own_lock_view(name),
            _ => None,
        };
        self.reads.read_cached(now, request, consistency, own)
    }
}
