//! Reads of apps: answered here if possible, else by the cluster, else from the cache.

use super::node_responses::QuorumEvidence;
use super::responses::{CallerResponse, Completion, ReadAnswer};
use super::state::LockManager;
use crate::cluster_client::frame::QueryResponse;
use crate::ids::StreamRef;
use crate::reads::pending::{PendingRead, READS_MAX};
use crate::service::{Consistency, ReadResult};
use sidelock_platform::clock::Instant;
use sidelock_wire::queries::{Access, AnyOutput, AnyQuery};
use sidelock_wire::query_class::QueryClass;

impl LockManager {
    /// Answers a query, or sends it with the next frame to a node that can. Names have the sidecar's prefix.
    pub fn read(
        &mut self,
        now: Instant,
        query: AnyQuery,
        consistency: Consistency,
    ) -> Completion<ReadAnswer> {
        if let Some(result) = self.local_reads(now).read_from_delegation(&query) {
            return Completion::Ready(Ok(result));
        }
        let is_quorum_lost = self.session.is_quorum_lost(now);
        if is_quorum_lost && let Some(result) = self.local_reads(now).verify_held_token(&query) {
            return Completion::Ready(Ok(result));
        }
        let has_connection = self.session.has_connection();
        if is_quorum_lost && !has_connection {
            let cached = self.read_cached(now, &query, consistency);
            let cached = cached.filter(|it| query.wait().is_zero() || query.is_news(&it.value));
            // A caller that waits for a change goes on waiting, in case the cluster comes back.
            if cached.is_some() || query.wait().is_zero() {
                return Completion::Ready(cached.ok_or_else(|| self.unavailable_error()));
            }
        }
        if is_quorum_lost && consistency == Consistency::Linearizable {
            return Completion::Ready(Err(self.unavailable_error()));
        }
        if !self.has_room_for_read() {
            return Completion::Ready(Err(self.overloaded_error()));
        }
        let caller = self.responses.new_caller();
        let deadline = now + query.wait() + self.session.no_quorum_after();
        // Before any node has answered, the first one may be the leader.
        let has_leader =
            !is_quorum_lost && (self.session.leader_stream().is_some() || !has_connection);
        self.reads
            .start(caller, query, consistency, has_leader, deadline);
        self.expect_response(now);
        Completion::Pending(caller)
    }

    /// Nodes count long polls for durable claims as reads.
    pub(super) fn has_room_for_read(&self) -> bool {
        self.reads.count() + self.call_queue.count(QueryClass::Read) < READS_MAX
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
        let evidence = QuorumEvidence::of(&response);
        let finished = self.reads.handle_response(stream, response);
        self.record_evidence(now, stream, evidence);
        if let Some((pending, result)) = finished {
            if let Ok(read) = &result {
                self.read_cache.insert_output(now, read);
            }
            let answer = result.map_err(|refusal| {
                let (Access::All(name) | Access::Filtered(name) | Access::ReadOrClaim(name)) =
                    pending.request.query.access();
                self.node_refusal_error(refusal, ("read", vec![name]))
            });
            let answer = answer.map_err(|error| self.explain_denial(error));
            self.responses
                .respond(pending.caller, CallerResponse::Read(answer));
        }
    }

    /// The cluster does not answer a read any more: sends the last known state if the app accepts that, or an error.
    pub(super) fn respond_from_cache(&mut self, now: Instant, read: &PendingRead) {
        let cached = self.read_cached(now, &read.request.query, read.request.consistency);
        let answer = cached.ok_or_else(|| self.unavailable_error());
        self.responses
            .respond(read.caller, CallerResponse::Read(answer));
    }

    fn read_cached(
        &self,
        now: Instant,
        query: &AnyQuery,
        consistency: Consistency,
    ) -> Option<ReadResult<AnyOutput>> {
        if consistency == Consistency::Linearizable {
            return None;
        }
        self.read_cache
            .answer(now, query, |name| self.local_reads(now).own_lock_view(name))
    }
}
