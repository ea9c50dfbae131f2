//! Frames between the lock manager and the cluster nodes, as plain data. `codec.rs` converts them to protobuf.

use std::sync::Arc;
use std::time::Duration;

use crate::service::{BreakAnswer, Unavailable};
use sidelock_platform::clock::Instant;
use sidelock_queries::{AnyOutput, AnyQuery};
use sidelock_table::command::{OpenSession, Operation, Renewal, SequencedOperation};
use sidelock_table::effect::Effect;
use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::fleet::placement::MovedSlot;
use sidelock_table::id::{LockName, RenewalNumber, Seq, SessionId};
use sidelock_table::reply::{DurableReply, SequencedReply};
use sidelock_table::views::contention::{FailedAttempts, LocalQueue, LocalWaits, WaitReport};
use sidelock_table::views::session_snapshot::SessionSnapshot;
use sidelock_wire::convert::durable::DurableRequest;
use sidelock_wire::convert::fleet::FleetView;
use sidelock_wire::convert::policy::PolicyChanges;
use sidelock_wire::query_class::QueryClass;
use sidelock_wire::v1::PolicySubscription;

/// A frame for a node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct OutgoingFrame {
    /// Opens the session, or attaches the stream to it.
    pub open_session: Option<OpenSession>,
    /// Renewals of the session.
    pub renewals: Vec<Renewal>,
    /// Operations in the order of their numbers.
    pub operations: Vec<SequencedOperation>,
    /// All operations are releases whose callers do not wait. They may share a later log entry.
    pub is_async: bool,
    /// A request now waits for such releases, of this frame or of earlier ones.
    pub needs_flush: bool,
    /// The `traceparent` of traced operations that are sent for the first time.
    pub traceparents: Vec<(Seq, Arc<str>)>,
    /// Calls to the leader, the most urgent first.
    pub calls: Vec<OutgoingCall>,
    /// Reads in any order.
    pub queries: Vec<OutgoingQuery>,
    /// For the leader's statistics. They only travel with other messages.
    pub attempts: Vec<FailedAttempts>,
    /// Like `attempts`.
    pub local_waits: Vec<LocalWaits>,
    /// Like `attempts`. They travel with renewals.
    pub local_queues: Vec<LocalQueue>,
    /// See [`StreamExpectation::awaits_event`].
    pub wants_heartbeats: bool,
    /// Comes with `open_session`. The driver sets it.
    pub policy_subscription: Option<PolicySubscription>,
}

impl OutgoingFrame {
    /// Whether the frame has something that only the leader handles.
    pub fn is_for_leader(&self) -> bool {
        !self.renewals.is_empty()
            || !self.operations.is_empty()
            || !self.calls.is_empty()
            || self.queries.iter().any(|query| query.linearizable)
    }

    /// Sets [`sidelock_table::command::DelegationReturn::sent_at_ms`].
    pub fn set_send_time(&mut self, now: Instant) {
        for sequenced in &mut self.operations {
            if let Operation::ReturnDelegation(returned) = &mut sequenced.operation {
                returned.sent_at_ms = now.as_millis();
            }
        }
    }

    /// Whether there is nothing to send.
    pub fn is_empty(&self) -> bool {
        self.open_session.is_none()
            && !self.needs_flush
            && self.renewals.is_empty()
            && self.operations.is_empty()
            && self.calls.is_empty()
            && self.queries.is_empty()
    }
}

/// A read for a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutgoingQuery {
    /// The reply has the same id.
    pub id: u64,
    /// Whether the reply must be linearizable. If not, the node answers from its applied state.
    pub linearizable: bool,
    /// Names have the sidecar's prefix.
    pub query: AnyQuery,
}

/// A call for the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutgoingCall {
    /// The reply has the same id.
    pub id: u64,
    pub request: CallRequest,
}

/// A write that has no number in the session, or a lookup that such writes depend on. Names have the sidecar's prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallRequest {
    /// An operator breaks a lock.
    Break {
        /// The lock.
        name: LockName,
        /// The reason.
        reason: Arc<str>,
        /// Whether to free the lock without asking its holder.
        force: bool,
    },
    /// Anything about a durable claim. The leader carries out a repeated request once.
    Durable(DurableRequest),
}

impl CallRequest {
    pub fn class(&self) -> QueryClass {
        match self {
            Self::Durable(request) => QueryClass::of_request(request),
            Self::Break { .. } => QueryClass::Claim,
        }
    }

    /// The right that the request needs, and the locks that it names.
    pub fn action(&self) -> (&'static str, Vec<&str>) {
        match self {
            Self::Break { name, .. } => ("break", vec![name.as_str()]),
            Self::Durable(DurableRequest::Take(take)) => {
                let locks = take.acquire.locks.iter();
                ("claim", locks.map(|lock| lock.name.as_str()).collect())
            }
            Self::Durable(DurableRequest::Transact(transaction)) => {
                let keys = transaction.compares.iter();
                ("claim", keys.map(|key| key.lock.as_str()).collect())
            }
            Self::Durable(_) => ("claim", Vec::new()),
        }
    }

    /// How long the leader may wait for a change before it answers.
    pub fn wait(&self) -> Duration {
        match self {
            Self::Durable(DurableRequest::Get { wait_ms, .. }) => {
                Duration::from_millis((*wait_ms).into())
            }
            _ => Duration::ZERO,
        }
    }

    /// Whether a node can answer only if the stream is attached to a session.
    pub fn needs_session(&self) -> bool {
        match self {
            Self::Durable(DurableRequest::Take(_)) => true,
            // The leader ends the session's earlier stream, so the request cannot arrive after its give-back.
            Self::Durable(DurableRequest::Release(release)) => release.attempt.is_some(),
            Self::Durable(DurableRequest::Transact(transaction)) => !transaction.changes.is_empty(),
            _ => false,
        }
    }

    /// The error for this request if it was sent and has failed: the outcome of a change is unknown.
    pub fn error_after_sending(&self, error: Unavailable) -> Unavailable {
        let claim_id = match self {
            Self::Durable(DurableRequest::Take(take)) => Some(take.id()),
            Self::Durable(DurableRequest::Renew { id, .. }) => Some(id),
            Self::Durable(DurableRequest::Release(release)) => Some(&release.id),
            Self::Durable(DurableRequest::Transact(it)) if !it.changes.is_empty() => None,
            Self::Durable(DurableRequest::Vote(_)) | Self::Break { .. } => None,
            _ => return error,
        };
        error.with_unknown_outcome(claim_id.cloned())
    }
}

/// A frame of a node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct IncomingFrame {
    /// Whether the node is the leader.
    pub leader_status: Option<LeaderStatus>,
    /// What the node knows of its cluster. Comes with `leader_status`.
    pub node_report: Option<NodeReport>,
    /// The reply to [`OutgoingFrame::open_session`].
    pub session_snapshot: Option<SessionSnapshot>,
    /// Replies to renewals.
    pub renewal_responses: Vec<RenewalResponse>,
    /// Replies to operations.
    pub operation_responses: Vec<OperationResponse>,
    /// Events of claims and of the session. The session of a claim follows from the stream, and is 0 here.
    pub events: Vec<Effect>,
    /// Who blocks the session's waiters.
    pub wait_reports: Vec<WaitReport>,
    /// Replies to calls.
    pub call_responses: Vec<CallResponse>,
    /// Replies to reads.
    pub query_responses: Vec<QueryResponse>,
    /// The driver applies them, and sets `closed_locks`.
    pub policy_changes: Option<PolicyChanges>,
    /// The locks that are closed after the events of this frame, if that may have changed.
    pub closed_locks: Option<ClosedLocks>,
    /// The identity of this sidecar's certificate or token, if the node has sent it.
    pub verified_identity: Option<Arc<str>>,
    /// Where the node runs, if it has sent that.
    pub region: String,
    /// The fleet of the cluster, if there is one and the node sends it.
    pub fleet: Option<Box<FleetView>>,
}

/// The locks whose holders are asked to leave.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClosedLocks {
    /// Prefixes that an operator has closed.
    pub prefixes: Vec<String>,
    /// Hash slots that are about to move.
    pub slots: Vec<HashSlot>,
}

impl ClosedLocks {
    pub fn contains(&self, name: &LockName) -> bool {
        let name = name.as_str();
        self.prefixes.iter().any(|prefix| name.starts_with(prefix))
            || self.slots.contains(&HashSlot::of(name))
    }
}

/// Whether a node is the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderStatus {
    /// The Raft term.
    pub term: u64,
    /// The node is the leader and has committed an entry in its term.
    pub is_leader: bool,
    /// If not: the node has seen no quorum for at least this long.
    pub no_quorum_for: Duration,
    /// A request for the session had no effect, so the stream has none.
    pub has_open_failed: bool,
    /// Only the leader reports this.
    pub slowness: Option<Slowness>,
}

impl LeaderStatus {
    /// The `no_quorum_for` of a simulated outage, which takes effect at once. A node's message cannot hold this value.
    pub const SIMULATED_OUTAGE: Duration = Duration::MAX;
}

/// What is slow in a cluster that has a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Slowness {
    /// The quorum needs the slow disk of the node with this Raft id.
    Disk(u64),
    /// Any other cause, such as load or lost packets.
    Commits,
    /// Commits are quick, but the next quorum may need the slow disk of the node with this Raft id.
    SpareDisk(u64),
}

/// What a node knows of its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeReport {
    /// Of the node itself.
    pub raft_id: u64,
    /// The Raft term.
    pub term: u64,
    /// Raft id and address of the leader, if the node is in contact with one.
    pub leader: Option<(u64, Arc<str>)>,
    /// Empty if they have not changed.
    pub members: Vec<ClusterMember>,
    /// Why the node no longer accepts this sidecar's token or certificate for anything but the locks that it holds.
    pub lapsed_credential: Option<Arc<str>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterMember {
    pub raft_id: u64,
    /// HOST:PORT.
    pub address: Arc<str>,
    pub is_voter: bool,
}

/// What the lock manager expects of a stream, and of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StreamExpectation {
    /// Requests for the leader go on this stream.
    pub is_leader: bool,
    /// They go on another stream.
    pub has_other_leader: bool,
    /// An answer is due that needs a leader.
    pub awaits_answer: bool,
    /// Somebody would wait for a grant, a change or a recall that the leader may send at any time.
    pub awaits_event: bool,
}

/// Why there is no stream to a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectFailure {
    /// HOST:PORT.
    pub address: Arc<str>,
    /// Of the node that has last answered at the address.
    pub raft_id: Option<u64>,
    /// The error, for people.
    pub why: Arc<str>,
    pub cause: FailureCause,
}

/// The cause that best explains an outage comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FailureCause {
    /// The node and the sidecar do not accept each other's certificate or token.
    Credentials,
    /// The node leads, and lacks a commit that the sidecar has seen.
    ChangesLost,
    /// The sidecar cannot choose a cluster.
    NodesDisagree,
    Other,
}

/// The reply to a renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RenewalResponse {
    /// The session.
    pub session: SessionId,
    /// The renewal.
    pub number: RenewalNumber,
    /// The outcome.
    pub outcome: RenewalOutcome,
}

/// The outcome of a renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RenewalOutcome {
    /// The session is valid for this long, counted from when the renewal was sent.
    Renewed(Duration),
    /// The same, and the session needs no further renewal until it is used again.
    Resting(Duration),
    /// The cluster does not know the session.
    UnknownSession,
    /// A later renewal was applied before.
    Superseded,
    /// The outcome is unknown. A new renewal must be sent.
    NotLeader,
}

/// The reply to an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OperationResponse {
    /// Number of the operation.
    pub seq: Seq,
    /// The reply. `None` if the outcome is unknown and the operation must be sent again.
    pub reply: Option<SequencedReply>,
    /// For a claim: whether the next claim on its lock should ask for the delegation.
    pub earns_delegation: bool,
}

pub type QueryResponse = NodeResponse<AnyOutput>;
pub type CallResponse = NodeResponse<CallReply>;

/// The reply to a read or a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeResponse<T> {
    /// The id of the request.
    pub id: u64,
    /// Whether the reply is linearizable.
    pub linearizable: bool,
    /// If not: the greatest possible age of the reply.
    pub age: Duration,
    /// The result.
    pub result: Result<T, NodeRefusal>,
}

/// What a response shows about the quorum.
#[derive(Debug, Clone, Copy)]
pub enum QuorumEvidence {
    Confirmed,
    /// The request has failed for a reason other than the quorum.
    OtherRefusal,
    Nothing,
}

impl<T> NodeResponse<T> {
    pub fn quorum_evidence(&self) -> QuorumEvidence {
        match &self.result {
            Ok(_) if self.linearizable => QuorumEvidence::Confirmed,
            Err(refusal) if !refusal.needs_leader() => QuorumEvidence::OtherRefusal,
            Ok(_) | Err(_) => QuorumEvidence::Nothing,
        }
    }
}

/// The result of a [`CallRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallReply {
    Break(BreakAnswer),
    Durable(Box<DurableReply>),
}

impl CallReply {
    pub fn into_durable(self) -> Option<DurableReply> {
        match self {
            Self::Durable(reply) => Some(*reply),
            Self::Break(_) => None,
        }
    }
}

/// Why a node did not answer a read or a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeRefusal {
    /// The node is not the leader.
    NotLeader,
    /// The node has no quorum.
    NoQuorum,
    /// The sidecar has no right to this request.
    Forbidden,
    /// The sidecar to which the lock is delegated does not answer.
    DelegateUnreachable,
    /// Too many requests of this sidecar are pending at the node.
    Overloaded,
    /// Another cluster serves the lock.
    Moved(MovedSlot),
    /// The reply is too large for a message.
    TooLarge,
    /// The node does not understand the request, or its reply was malformed.
    Invalid,
    /// The reply belongs to another kind of request.
    WrongReply,
}

impl NodeRefusal {
    /// Whether a leader with a quorum may answer the same request.
    pub fn needs_leader(&self) -> bool {
        matches!(self, Self::NotLeader | Self::NoQuorum)
    }
}
