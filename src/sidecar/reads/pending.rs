//! Queries that wait for the cluster. Linearizable ones go to the leader, others to any node that answers.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::cluster_client::frame::{NodeRefusal, OutgoingQuery, QueryResponse};
use crate::cluster_client::pending_requests::{
    PendingRequest, PendingRequests, RequestKind, StreamRole,
};
use crate::ids::{CallerId, StreamRef};
use crate::service::{Consistency, ReadResult};
use sidelock_platform::clock::Instant;
use sidelock_queries::{AnyOutput, AnyQuery};

/// With this many pending reads, further ones are refused as overload.
pub const READS_MAX: usize = 10_000;

/// Which node may answer a read now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadTarget {
    AnyNode,
    Leader,
}

#[derive(Debug)]
pub struct ReadRequest {
    pub query: AnyQuery,
    /// The consistency that the app requested.
    pub consistency: Consistency,
}

pub type PendingRead = PendingRequest<ReadTarget, ReadRequest>;

/// All pending reads.
#[derive(Debug)]
pub struct PendingReads {
    requests: PendingRequests<ReadTarget, ReadRequest>,
    /// The reads with [`ReadTarget::Leader`].
    linearizable: BTreeSet<u64>,
    /// Streams to nodes in the region of this sidecar.
    preferred: BTreeSet<StreamRef>,
}

impl Default for PendingReads {
    fn default() -> Self {
        Self {
            requests: PendingRequests::new(RequestKind::Query),
            linearizable: BTreeSet::new(),
            preferred: BTreeSet::new(),
        }
    }
}

impl PendingReads {
    /// Adds a read that ends at the deadline.
    pub fn start(
        &mut self,
        caller: CallerId,
        query: AnyQuery,
        consistency: Consistency,
        has_leader: bool,
        deadline: Instant,
    ) {
        let target = match consistency {
            Consistency::Linearizable => ReadTarget::Leader,
            Consistency::Available if has_leader => ReadTarget::Leader,
            Consistency::Available | Consistency::Cached => ReadTarget::AnyNode,
        };
        let awaits_quorum = target == ReadTarget::Leader && query.wait().is_zero();
        let request = ReadRequest { query, consistency };
        let id = self
            .requests
            .insert(caller, target, request, deadline, awaits_quorum);
        if target == ReadTarget::Leader {
            self.linearizable.insert(id);
        }
    }

    pub fn count(&self) -> usize {
        self.requests.count()
    }

    /// Whether a query can be sent on this stream.
    pub fn has_queries_for(&self, stream: StreamRef, role: StreamRole) -> bool {
        self.requests.has_unsent() && self.queries_for(stream, role).next().is_some()
    }

    /// A read that any node can answer goes to a preferred one, unless that has refused it.
    fn queries_for(&self, stream: StreamRef, role: StreamRole) -> impl Iterator<Item = u64> {
        let is_preferred = self.preferred.is_empty() || self.preferred.contains(&stream);
        let for_any = self.requests.unsent(ReadTarget::AnyNode);
        let for_any = for_any.filter(move |(_, read)| is_preferred || read.refused_by.is_some());
        let for_leader = self.requests.unsent(ReadTarget::Leader);
        let for_leader =
            for_leader.take_while(move |(_, read)| role.is_leader && !role.holds_back(read.caller));
        for_any
            .chain(for_leader)
            .filter(move |(_, read)| read.refused_by != Some(stream))
            .map(|(id, _)| id)
    }

    /// Reads that any node can answer go to this one, or to another preferred one.
    pub fn prefer(&mut self, stream: StreamRef) {
        self.preferred.insert(stream);
    }

    /// Takes up to `limit` queries that are to be sent on this stream.
    pub fn take_queries(
        &mut self,
        stream: StreamRef,
        role: StreamRole,
        limit: usize,
    ) -> Vec<OutgoingQuery> {
        let ids: Vec<u64> = self.queries_for(stream, role).take(limit).collect();
        let queries = ids.into_iter().filter_map(|id| {
            let read = self.requests.mark_sent(id, stream)?;
            Some(OutgoingQuery {
                id,
                linearizable: read.lane == ReadTarget::Leader,
                query: match read.may_wait() {
                    true => read.request.query.clone(),
                    false => read.request.query.with_wait(Duration::ZERO),
                },
            })
        });
        queries.collect()
    }

    /// A node has answered. `None` if the read continues at another node.
    pub fn handle_response(
        &mut self,
        stream: StreamRef,
        response: QueryResponse,
    ) -> Option<(PendingRead, Result<ReadResult<AnyOutput>, NodeRefusal>)> {
        let read = self.requests.sent_on(response.id, stream)?;
        let needs_other_node = match &response.result {
            Ok(_) => read.lane == ReadTarget::Leader && !response.linearizable,
            Err(NodeRefusal::DelegateUnreachable) => may_fall_back(read),
            Err(refusal) => refusal.needs_leader(),
        };
        if needs_other_node {
            match may_fall_back(read) {
                true => self.fall_back(response.id),
                false => self.requests.retry_elsewhere(response.id),
            }
            return None;
        }
        let read = self.finish(response.id)?;
        let result = match response.result {
            Ok(value) if read.request.query.accepts(&value) => Ok(ReadResult {
                value,
                linearizable: response.linearizable,
                age: response.age,
                missing_clusters: Vec::new(),
            }),
            Ok(_another) => Err(NodeRefusal::WrongReply),
            Err(refusal) => Err(refusal),
        };
        Some((read, result))
    }

    /// There is no quorum. Reads that accept it are sent to any node; the others end and are returned.
    pub fn handle_quorum_loss(&mut self) -> Vec<PendingRead> {
        let mut refused = Vec::new();
        for id in std::mem::take(&mut self.linearizable) {
            match self.requests.get(id).is_some_and(may_fall_back) {
                true => self.fall_back(id),
                false => refused.extend(self.finish(id)),
            }
        }
        refused
    }

    /// The caller has left.
    pub fn cancel(&mut self, caller: CallerId) {
        if let Some(id) = self.requests.id_of(caller) {
            self.finish(id);
        }
    }

    pub fn pop_due(&mut self, now: Instant, extension: Duration) -> Option<PendingRead> {
        self.finish(self.requests.next_due(now, extension)?)
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.requests.next_deadline()
    }

    pub fn awaits_quorum(&self) -> bool {
        self.requests.awaits_quorum()
    }

    pub fn remove_stream(&mut self, stream: StreamRef) {
        self.preferred.remove(&stream);
        self.requests.remove_stream(stream);
    }

    /// Reads that wait at another node are sent again, because that node may be cut off. Only a cached read may stay behind.
    pub fn follow_leader(&mut self, leader: StreamRef) {
        self.requests
            .resend(|on, read| on != leader && read.request.consistency != Consistency::Cached);
    }

    pub fn allow_retry_on(&mut self, stream: StreamRef) {
        self.requests.allow_retry_on(stream);
    }

    fn fall_back(&mut self, id: u64) {
        self.linearizable.remove(&id);
        self.requests.fall_back(id, ReadTarget::AnyNode);
    }

    fn finish(&mut self, id: u64) -> Option<PendingRead> {
        self.linearizable.remove(&id);
        self.requests.remove(id)
    }
}

/// Whether any node may answer if the leader cannot.
fn may_fall_back(read: &PendingRead) -> bool {
    read.lane == ReadTarget::Leader && read.request.consistency == Consistency::Available
}

#[cfg(test)]
mod tests {
    use super::*;
    use sidelock_queries::ListedQuery;
    use sidelock_queries::locks::ListLocks;

    #[test]
    fn reads_that_any_node_can_answer_go_to_one_nearby() {
        let [near, far] = [0, 1].map(|node| StreamRef { node, number: 1 });
        let role = |is_leader| StreamRole {
            is_leader,
            is_attached: false,
            query_barrier: None,
        };
        let mut reads = PendingReads::default();
        reads.prefer(near);
        let start = |reads: &mut PendingReads, consistency| {
            let query = ListLocks::default().erase();
            let deadline = Instant::from_boot(Duration::from_secs(1));
            reads.start(CallerId(1), query, consistency, true, deadline);
        };
        start(&mut reads, Consistency::Cached);
        assert!(!reads.has_queries_for(far, role(true)));
        assert_eq!(reads.take_queries(near, role(false), 10).len(), 1);
        start(&mut reads, Consistency::Linearizable);
        assert!(!reads.has_queries_for(near, role(false)));
        assert_eq!(reads.take_queries(far, role(true), 10).len(), 1);
        // Without a node nearby, any other one answers.
        reads.remove_stream(near);
        assert_eq!(reads.take_queries(far, role(true), 10).len(), 1);
    }
}
