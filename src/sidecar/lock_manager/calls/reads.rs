//! Reads of apps: answered here if possible, else by the cluster, else from the cache.

use crate::cluster_client::frame::QueryResponse;
use crate::ids::StreamRef;
use crate::lock_manager::responses::{CallerResponse, Completion, ReadAnswer};
use crate::lock_manager::step::Step;
use crate::reads::local_reads::LocalReads;
use crate::reads::pending::{PendingRead, READS_MAX};
use crate::service::{Consistency, ReadResult};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_queries::{Access, AnyOutput, AnyQuery};
use sidelock_wire::query_class::QueryClass;

impl Step<'_> {
    pub fn start_read(
        &mut self,
        query: AnyQuery,
        consistency: Consistency,
    ) -> Completion<ReadAnswer> {
        let is_quorum_lost = self.session.is_quorum_lost(self.now);
        let accepts_cached = match consistency {
            Consistency::Cached => true,
            Consistency::Available => is_quorum_lost,
            Consistency::Linearizable => false,
        };
        if (accepts_cached || mutants::is_active(Mutant::StaleReadLinearizable))
            && let Some(result) = self.local_reads().read_from_delegation(&query)
        {
            return Completion::Ready(Ok(result));
        }
        if is_quorum_lost && let Some(result) = self.local_reads().verify_without_quorum(&query) {
            return Completion::Ready(Ok(result));
        }
        let has_connection = self.session.has_connection();
        if is_quorum_lost && !has_connection {
            let cached = self.read_cached(&query, consistency);
            let cached = cached.filter(|it| query.wait().is_zero() || query.is_news(&it.value));
            // A caller that waits for a change goes on waiting, in case the cluster comes back.
            if cached.is_some() || query.wait().is_zero() {
                return Completion::Ready(cached.ok_or_else(|| self.errors.outage(self.session)));
            }
        }
        if is_quorum_lost && consistency == Consistency::Linearizable {
            return Completion::Ready(Err(self.errors.outage(self.session)));
        }
        if !self.has_room_for_read() {
            return Completion::Ready(Err(self.errors.overloaded(self.session)));
        }
        let caller = self.responses.new_caller();
        let deadline = self.now + query.wait() + self.session.no_quorum_after();
        // Before any node has answered, the first one may be the leader.
        let has_leader =
            !is_quorum_lost && (self.session.leader_stream().is_some() || !has_connection);
        self.reads
            .start(caller, query, consistency, has_leader, deadline);
        self.expect_response();
        Completion::Pending(caller)
    }

    /// Nodes count long polls for durable claims as reads.
    pub fn has_room_for_read(&self) -> bool {
        self.reads.count() + self.calls.count(QueryClass::Read) < READS_MAX
    }

    /// A node has answered a read.
    pub fn handle_query_response(&mut self, stream: StreamRef, response: QueryResponse) {
        let evidence = response.quorum_evidence();
        let finished = self.reads.handle_response(stream, response);
        self.record_evidence(stream, evidence);
        if let Some((pending, result)) = finished {
            if let Ok(read) = &result {
                self.read_cache.insert_output(self.now, read);
            }
            let answer = result.map_err(|refusal| {
                let (Access::All(name) | Access::Filtered(name) | Access::ReadOrClaim(name)) =
                    pending.request.query.access();
                self.errors
                    .of_node(self.session, refusal, ("read", vec![name]))
            });
            let answer = answer.map_err(|error| self.errors.explain_denial(self.session, error));
            self.responses
                .respond(pending.caller, CallerResponse::Read(answer));
        }
    }

    /// The cluster does not answer a read any more: sends the last known state if the app accepts that, or an error.
    pub fn respond_from_cache(&mut self, read: &PendingRead) {
        let cached = self.read_cached(&read.request.query, read.request.consistency);
        let answer = cached.ok_or_else(|| self.errors.outage(self.session));
        self.responses
            .respond(read.caller, CallerResponse::Read(answer));
    }

    fn read_cached(
        &self,
        query: &AnyQuery,
        consistency: Consistency,
    ) -> Option<ReadResult<AnyOutput>> {
        if consistency == Consistency::Linearizable {
            return None;
        }
        self.read_cache.answer(self.now, query, |name| {
            self.local_reads().own_lock_view(name)
        })
    }

    /// The locks that this sidecar can read without the cluster.
    fn local_reads(&self) -> LocalReads<'_> {
        LocalReads {
            now: self.now,
            name_prefix: self.name_prefix,
            claims: self.claims,
            delegations: self.delegations,
            session: self.session,
        }
    }
}
