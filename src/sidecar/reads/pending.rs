//! Queries that wait for the cluster: reads, and requests about durable claims. Linearizable queries go to the leader, others to
//! any node that answers. Each [`QueryClass`] has its own limit, and the most urgent class goes first in a frame.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::cluster_client::frame::{
    OutgoingQuery, QueryResponse, ReadRefusal, ReadReply, ReadRequest,
};
use crate::ids::{CallerId, StreamRef};
use crate::service::{Consistency, ReadResult};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::fleet::placement::MovedSlot;
use sidelock_table::reply::DurableReply;
use sidelock_wire::convert::durable::DurableRequest;
use sidelock_wire::query_class::QueryClass;

/// With this many pending reads, further ones are refused as overload.
pub const READS_MAX: usize = 10_000;
/// The same for new durable claims, for waits for their grants, and for give-backs.
pub const DURABLE_REQUESTS_MAX: usize = 10_000;
/// The same for renewals and releases, and for the reads before them. Room for the give-backs and for a request on each
/// connection of the sidecar.
pub const UPKEEP_REQUESTS_MAX: usize = 30_000;
/// Most queries in one frame.
const FRAME_QUERIES_MAX: usize = 1_000;

#[derive(Debug)]
struct PendingRead {
    request: ReadRequest,
    class: QueryClass,
    caller: CallerId,
    /// Whether the read needs a linearizable response now.
    linearizable: bool,
    /// The consistency that the app requested.
    consistency: Consistency,
    /// Whether any node may answer if the leader cannot.
    may_fall_back: bool,
    /// The stream on which the query was sent.
    sent_on: Option<StreamRef>,
    /// Whether the query was ever sent.
    was_sent: bool,
    /// Whether it was sent more than once.
    was_resent: bool,
    /// A node that has refused the query. Another one may answer.
    refused_by: Option<StreamRef>,
    deadline: Instant,
}

/// A read that is not pending any more.
#[derive(Debug)]
pub struct FinishedRead {
    /// The caller that waits for the response.
    pub caller: CallerId,
    /// The request.
    pub request: ReadRequest,
    /// The consistency that the app requested.
    pub consistency: Consistency,
    /// Whether a node may have received the request.
    pub was_sent: bool,
}

/// What a node can answer on a stream.
#[derive(Debug, Clone, Copy)]
pub struct StreamRole {
    pub is_leader: bool,
    /// Whether the stream is attached to the session.
    pub is_attached: bool,
    /// Linearizable queries of later callers wait, because an earlier release is still on its way.
    pub query_barrier: Option<CallerId>,
}

/// The reason of [`ReadOutcome::UnusableReply`] if, for example, the node runs an earlier release.
pub const NOT_UNDERSTOOD: &str = "one of the two does not understand the other";

/// How a read ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadOutcome {
    /// A node has answered.
    Answered(ReadResult<ReadReply>),
    /// The sidecar has no right to this read.
    Forbidden,
    /// The sidecar to which the lock is delegated does not answer.
    DelegateUnreachable,
    /// Too many reads of this sidecar are pending at the node.
    Overloaded,
    /// Another cluster serves the lock.
    Moved(MovedSlot),
    /// The response cannot be used.
    UnusableReply(&'static str),
}

/// All pending reads.
#[derive(Debug, Default)]
pub struct PendingReads {
    last_id: u64,
    /// Whether lookups, on which a renewal may depend, ignore [`StreamRole::query_barrier`]. Renewals themselves always do.
    renewals_pass_barrier: bool,
    pending: BTreeMap<u64, PendingRead>,
    ids_by_caller: BTreeMap<CallerId, u64>,
    /// How many of `pending` belong to each class.
    counts: [usize; QueryClass::ALL.len()],
    /// Reads that are not sent yet. In each class, first those that any node can answer (`false`), then those for the leader.
    unsent: BTreeSet<(QueryClass, bool, u64)>,
    /// Reads that need a linearizable response.
    linearizable: BTreeSet<u64>,
    /// Linearizable reads that a quorum answers at once. Reads that wait for a change are not among them: their
    /// silence does not mean that the quorum is lost.
    awaiting_quorum: BTreeSet<u64>,
    by_deadline: BTreeSet<(Instant, u64)>,
    /// Streams to nodes in the region of this sidecar.
    preferred: BTreeSet<StreamRef>,
}

impl PendingReads {
    /// Adds a read that ends at the deadline. False if too many of its class are pending.
    #[must_use]
    pub fn start(
        &mut self,
        caller: CallerId,
        (request, class): (ReadRequest, QueryClass),
        consistency: Consistency,
        has_leader: bool,
        deadline: Instant,
    ) -> bool {
        let class = own_class(class);
        if self.counts[class as usize] >= pending_max(&request, class) {
            return false;
        }
        self.counts[class as usize] += 1;
        self.last_id += 1;
        let (linearizable, may_fall_back) = match consistency {
            Consistency::Linearizable => (true, false),
            Consistency::Available => (has_leader, has_leader),
            Consistency::Cached => (false, false),
        };
        if linearizable {
            self.linearizable.insert(self.last_id);
            if !request.waits_for_change() {
                self.awaiting_quorum.insert(self.last_id);
            }
        }
        self.pending.insert(
            self.last_id,
            PendingRead {
                request,
                class,
                caller,
                linearizable,
                consistency,
                may_fall_back,
                sent_on: None,
                was_sent: false,
                was_resent: false,
                refused_by: None,
                deadline,
            },
        );
        self.ids_by_caller.insert(caller, self.last_id);
        self.unsent.insert((class, linearizable, self.last_id));
        self.by_deadline.insert((deadline, self.last_id));
        true
    }

    /// Whether a read waits that a quorum would have answered.
    pub fn awaits_quorum(&self) -> bool {
        !self.awaiting_quorum.is_empty()
    }

    /// Whether a query can be sent on this stream.
    pub fn has_queries_for(&self, stream: StreamRef, role: StreamRole) -> bool {
        !self.unsent.is_empty() && self.queries_for(stream, role).next().is_some()
    }

    fn queries_for(&self, stream: StreamRef, role: StreamRole) -> impl Iterator<Item = u64> {
        let unsent_of = move |class| {
            let range = (class, false, 0)..=(class, role.is_leader, u64::MAX);
            let unsent = self.unsent.range(range);
            let unsent = unsent.filter_map(|(_, _, id)| Some((*id, self.pending.get(id)?)));
            let passes = match class {
                QueryClass::Upkeep => true,
                QueryClass::Lookup => self.renewals_pass_barrier,
                QueryClass::Claim | QueryClass::GrantWait | QueryClass::Read => false,
            };
            let barrier = role.query_barrier.filter(|_| !passes);
            unsent.take_while(move |(_, read)| {
                !read.linearizable || barrier.is_none_or(|it| read.caller < it)
            })
        };
        QueryClass::ALL
            .into_iter()
            .flat_map(unsent_of)
            .filter(move |(_, read)| {
                read.can_be_sent_on(stream, role) && self.may_use(read, stream)
            })
            .map(|(id, _)| id)
    }

    /// A read that any node can answer goes to a preferred one, unless that has refused it.
    fn may_use(&self, read: &PendingRead, stream: StreamRef) -> bool {
        let is_preferred = self.preferred.is_empty() || self.preferred.contains(&stream);
        is_preferred || read.linearizable || read.refused_by.is_some()
    }

    pub fn let_renewals_pass_barrier(&mut self, is_allowed: bool) {
        self.renewals_pass_barrier = is_allowed;
    }

    /// Reads that any node can answer go to this one, or to another preferred one.
    pub fn prefer(&mut self, stream: StreamRef) {
        self.preferred.insert(stream);
    }

    /// Takes the queries that are to be sent on this stream.
    pub fn take_queries(&mut self, stream: StreamRef, role: StreamRole) -> Vec<OutgoingQuery> {
        let fitting = self.queries_for(stream, role);
        let fitting: Vec<u64> = fitting.take(FRAME_QUERIES_MAX).collect();
        let mut queries = Vec::with_capacity(fitting.len());
        for id in fitting {
            if let Some(read) = self.pending.get_mut(&id) {
                self.unsent.remove(&(read.class, read.linearizable, id));
                read.sent_on = Some(stream);
                read.was_resent = std::mem::replace(&mut read.was_sent, true);
                queries.push(OutgoingQuery {
                    id,
                    linearizable: read.linearizable,
                    request: read.request.clone(),
                });
            }
        }
        queries
    }

    /// A node has answered. `None` if the read continues at another node.
    pub fn handle_response(
        &mut self,
        stream: StreamRef,
        response: QueryResponse,
    ) -> Option<(FinishedRead, ReadOutcome)> {
        let read = self.pending.get_mut(&response.id)?;
        if read.sent_on != Some(stream) {
            return None;
        }
        let outcome = match response.result {
            // The node was asked for a linearizable response.
            Ok(_) if read.linearizable && !response.linearizable => {
                self.retry_elsewhere(response.id, stream);
                return None;
            }
            Ok(value) => ReadOutcome::Answered(ReadResult {
                value: if read.was_resent {
                    without_queue_time(value)
                } else {
                    value
                },
                linearizable: response.linearizable,
                age: response.age,
                missing_clusters: Vec::new(),
            }),
            Err(ReadRefusal::NotLeader | ReadRefusal::NoQuorum) => {
                self.retry_elsewhere(response.id, stream);
                return None;
            }
            Err(ReadRefusal::Forbidden) => ReadOutcome::Forbidden,
            Err(ReadRefusal::DelegateUnreachable) if read.may_fall_back => {
                self.retry_elsewhere(response.id, stream);
                return None;
            }
            Err(ReadRefusal::DelegateUnreachable) => ReadOutcome::DelegateUnreachable,
            Err(ReadRefusal::Overloaded) => ReadOutcome::Overloaded,
            Err(ReadRefusal::Moved(slot)) => ReadOutcome::Moved(slot),
            Err(ReadRefusal::TooLarge) => {
                ReadOutcome::UnusableReply("it has more bytes than a message may have")
            }
            Err(ReadRefusal::Invalid) => ReadOutcome::UnusableReply(NOT_UNDERSTOOD),
        };
        self.finish(response.id).map(|read| (read, outcome))
    }

    /// A stream has ended. Its reads go to other nodes.
    pub fn remove_stream(&mut self, stream: StreamRef) {
        self.preferred.remove(&stream);
        for (id, read) in &mut self.pending {
            if read.sent_on == Some(stream) {
                read.sent_on = None;
                self.unsent.insert((read.class, read.linearizable, *id));
            }
        }
    }

    /// A node leads (again) and can answer what it has refused before.
    pub fn allow_retry_on(&mut self, stream: StreamRef) {
        for (_, _, id) in &self.unsent {
            if let Some(read) = self.pending.get_mut(id) {
                read.refused_by = read.refused_by.filter(|by| *by != stream);
            }
        }
    }

    /// There is no quorum. Reads that accept it are sent to any node; the others end and are returned.
    pub fn handle_quorum_loss(&mut self) -> Vec<FinishedRead> {
        let mut refused = Vec::new();
        self.awaiting_quorum.clear();
        for id in std::mem::take(&mut self.linearizable) {
            let Some(read) = self.pending.get_mut(&id) else {
                continue;
            };
            if read.may_fall_back {
                self.unsent.remove(&(read.class, true, id));
                read.fall_back();
                self.unsent.insert((read.class, false, id));
            } else {
                refused.push(id);
            }
        }
        refused
            .into_iter()
            .filter_map(|id| self.finish(id))
            .collect()
    }

    /// The next read whose deadline has passed by `extension`.
    pub fn pop_due(&mut self, now: Instant, extension: Duration) -> Option<FinishedRead> {
        let (_, id) = *self
            .by_deadline
            .first()
            .filter(|(at, _)| *at + extension <= now)?;
        self.finish(id)
    }

    /// When the next read ends.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.by_deadline.first().map(|(at, _)| *at)
    }

    /// The caller has left.
    pub fn cancel(&mut self, caller: CallerId) {
        if let Some(id) = self.ids_by_caller.get(&caller) {
            self.finish(*id);
        }
    }

    /// Whether a node may have received the pending request of this caller.
    pub fn was_sent(&self, caller: CallerId) -> bool {
        let read = self
            .ids_by_caller
            .get(&caller)
            .and_then(|id| self.pending.get(id));
        read.is_some_and(|read| read.was_sent)
    }

    /// How long the cluster may wait for a change before it answers.
    fn wait_time(request: &ReadRequest) -> Duration {
        match request {
            ReadRequest::Lock { wait, .. } => *wait,
            ReadRequest::Durable(DurableRequest::Get { wait_ms, .. }) => {
                Duration::from_millis((*wait_ms).into())
            }
            ReadRequest::HistoryAfter(read) => read.wait,
            ReadRequest::Locks { .. }
            | ReadRequest::History { .. }
            | ReadRequest::Verify { .. }
            | ReadRequest::Diagnostics(_)
            | ReadRequest::Durable(_)
            | ReadRequest::Break { .. } => Duration::ZERO,
        }
    }

    /// When a read that starts now ends, if the cluster does not answer for `timeout`.
    pub fn deadline(now: Instant, request: &ReadRequest, timeout: Duration) -> Instant {
        now + Self::wait_time(request) + timeout
    }

    fn retry_elsewhere(&mut self, id: u64, stream: StreamRef) {
        let Some(read) = self.pending.get_mut(&id) else {
            return;
        };
        read.sent_on = None;
        if read.linearizable && read.may_fall_back {
            read.fall_back();
            self.linearizable.remove(&id);
            self.awaiting_quorum.remove(&id);
        } else {
            read.refused_by = Some(stream);
        }
        self.unsent.insert((read.class, read.linearizable, id));
    }

    fn finish(&mut self, id: u64) -> Option<FinishedRead> {
        let read = self.pending.remove(&id)?;
        self.counts[read.class as usize] -= 1;
        self.unsent.remove(&(read.class, read.linearizable, id));
        self.linearizable.remove(&id);
        self.awaiting_quorum.remove(&id);
        self.by_deadline.remove(&(read.deadline, id));
        self.ids_by_caller.remove(&read.caller);
        Some(FinishedRead {
            was_sent: read.was_sent,
            caller: read.caller,
            request: read.request,
            consistency: read.consistency,
        })
    }
}

impl PendingRead {
    fn can_be_sent_on(&self, stream: StreamRef, role: StreamRole) -> bool {
        self.sent_on.is_none()
            && self.refused_by != Some(stream)
            && (role.is_attached || !self.request.needs_session())
    }

    fn fall_back(&mut self) {
        self.linearizable = false;
        self.may_fall_back = false;
        self.sent_on = None;
        self.refused_by = None;
    }
}

fn pending_max(request: &ReadRequest, class: QueryClass) -> usize {
    match (class, request) {
        // Each new claim can cause a give-back. Those are repeated, and must leave room for the apps.
        (_, ReadRequest::Durable(DurableRequest::Release(it))) if it.attempt.is_some() => {
            DURABLE_REQUESTS_MAX
        }
        (QueryClass::Upkeep | QueryClass::Lookup, _) => UPKEEP_REQUESTS_MAX,
        (QueryClass::Claim | QueryClass::GrantWait, _) => DURABLE_REQUESTS_MAX,
        (QueryClass::Read, _) => READS_MAX,
    }
}

/// The first copy of a resent request may have begun the lease, before the leader had the copy that it has answered.
fn without_queue_time(mut reply: ReadReply) -> ReadReply {
    if mutants::is_active(Mutant::ResentTakeCredited) {
        return reply;
    }
    if let ReadReply::Durable(durable) = &mut reply
        && let DurableReply::Found(claim) = &mut **durable
    {
        claim.queued_ms = 0;
    }
    reply
}

/// Each class has its own limit and its own place in a frame.
fn own_class(class: QueryClass) -> QueryClass {
    if mutants::is_active(Mutant::RenewalsCountAsReads) {
        return QueryClass::Read;
    }
    class
}

#[cfg(test)]
mod tests {
    use super::*;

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
            let request = ReadRequest::Locks {
                prefix: "".into(),
                state: None,
                limit: 1,
                after_name: "".into(),
            };
            let deadline = Instant::from_boot(Duration::from_secs(1));
            let request = (request, QueryClass::Read);
            assert!(reads.start(CallerId(1), request, consistency, true, deadline));
        };
        start(&mut reads, Consistency::Cached);
        assert!(!reads.has_queries_for(far, role(true)));
        assert_eq!(reads.take_queries(near, role(false)).len(), 1);
        start(&mut reads, Consistency::Linearizable);
        assert!(!reads.has_queries_for(near, role(false)));
        assert_eq!(reads.take_queries(far, role(true)).len(), 1);
        // Without a node nearby, any other one answers.
        reads.remove_stream(near);
        assert_eq!(reads.take_queries(far, role(true)).len(), 1);
    }
}
