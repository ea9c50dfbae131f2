//! Step 2 of a claim's path: the trait through which the HTTP API calls the sidecar, with its requests, views and
//! errors.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::watch;

pub use super::claim_state::{ClaimReason, ClaimState};
pub use super::outage::{Outage, OutageKind};
use sidelock_config::duration::HumanDuration;
use sidelock_config::limits::WAIT_MS_MAX;
use sidelock_platform::clock::Instant;
use sidelock_platform::memory_budget::{BudgetFull, MemoryBudget};
use sidelock_table::claim::{AppInfo, ClaimInfo, ClaimSummary, LockRequest, WaitEdge};
use sidelock_table::command::{PolicySet, Transaction};
use sidelock_table::durable::key_view::KeysReply;
use sidelock_table::durable::pending_consent::PendingConsent;
use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::fleet::placement::MovedSlot;
use sidelock_table::id::{ClaimId, LockName, OwnerId, Revision, Token};
use sidelock_table::reply::VoteReply;
pub use sidelock_table::views::contention::{ContentionView, TimeWindow};
use sidelock_table::views::diagnostics::is_complete_cycle;
pub use sidelock_table::views::diagnostics::{DiagnosticQuery, DiagnosticResult};
pub use sidelock_table::views::locks::{
    Consistency, HistoryQuery, HistoryView, HolderView, LockStateFilter, LockView, TokenStatus,
    WaiterView,
};
use sidelock_telemetry::sidecar_metrics::SidecarMetrics;

/// A request for a claim. Its values are already checked.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClaimRequest {
    /// At least one lock. The names are distinct.
    pub locks: Vec<LockRequest>,
    /// The app's lease.
    pub ttl: Duration,
    /// Whether the app has stated no lease, so that a policy may set another one.
    pub is_default_ttl: bool,
    /// The claim ends after this time, however often it is renewed: the shortest of `stated_hold_max` and the policies' limits.
    pub hold_max: Option<Duration>,
    /// The app's own limit.
    pub stated_hold_max: Option<Duration>,
    /// How many claims a policy allows in the queue of the lock.
    pub waiters_max: Option<u32>,
    /// How long to wait. Zero means: try once.
    pub wait: Duration,
    /// Respond "queued" at once, and keep waiting without a connection.
    pub queue: bool,
    /// Owner for the detection of deadlocks. By default, the claim itself.
    pub owner: Option<OwnerId>,
    /// Free text, for people.
    pub metadata: BTreeMap<String, String>,
    /// A value that others can read while the claim holds.
    pub value: Option<Arc<str>>,
    /// 0 to 9, higher goes first.
    pub priority: u8,
    /// An earlier release takes effect only after this time, as with ShedLock's `lockAtLeastFor`.
    pub min_hold: Duration,
    /// The cluster keeps the lease, whatever happens to this sidecar.
    pub is_durable: bool,
    /// The caller repeats the request after a restart of the sidecar, so a later process keeps its place in the queue.
    pub is_resumable: bool,
    /// The sidecar has made the claim id for this request, so no cluster can know it.
    pub has_new_id: bool,
    pub app: Option<Arc<AppInfo>>,
}

impl ClaimRequest {
    /// The `wait` that has no limit: a century, which can still be added to an instant.
    pub const FOREVER: Duration = Duration::from_hours(100 * 365 * 24);

    /// Whether `wait` is [`Self::FOREVER`], or what is left of it.
    pub fn waits_forever(&self) -> bool {
        self.wait > Self::FOREVER / 2
    }

    /// Whether the app has stated no limit, so that a policy may set one.
    pub fn has_default_wait(&self) -> bool {
        self.waits_forever() || self.queue && self.wait == Duration::from_millis(WAIT_MS_MAX)
    }

    pub fn has_implicit_owner(&self) -> bool {
        self.owner.as_ref().is_some_and(OwnerId::is_implicit)
    }

    fn stated_owner(&self) -> Option<&OwnerId> {
        self.owner.as_ref().filter(|owner| !owner.is_implicit())
    }

    /// The data that describes a claim with this request, as the cluster gets it.
    pub fn claim_info(&self, claim_id: &ClaimId, trace_id: &Arc<str>) -> ClaimInfo {
        let owner = self.owner.clone();
        ClaimInfo {
            claim_id: claim_id.clone(),
            owner: owner.unwrap_or_else(|| OwnerId::of(claim_id)),
            priority: self.priority,
            trace_id: trace_id.clone(),
            app: self.app.clone(),
        }
    }

    /// The part of a request that is in [`Self::claim_info`]. The rest is empty.
    pub fn from_claim_info(info: ClaimInfo, is_owner_named: bool) -> Self {
        let ClaimInfo {
            claim_id: _,
            owner,
            priority,
            trace_id: _,
            app,
        } = info;
        Self {
            owner: is_owner_named.then_some(owner),
            priority,
            app,
            ..Self::default()
        }
    }

    /// Whether a repeated request means the same claim. How long to wait is not part of what is claimed.
    pub fn is_same_claim(&self, other: &Self) -> bool {
        let Self {
            locks,
            ttl,
            is_default_ttl,
            hold_max: _,
            stated_hold_max,
            waiters_max: _,
            wait: _,
            queue: _,
            owner: _,
            metadata,
            value,
            priority,
            min_hold,
            is_durable,
            is_resumable: _,
            has_new_id: _,
            app: _,
        } = self;
        let has_same_ttl = *ttl == other.ttl || *is_default_ttl && other.is_default_ttl;
        *locks == other.locks
            && has_same_ttl
            && self.stated_owner() == other.stated_owner()
            && *metadata == other.metadata
            && *value == other.value
            && *priority == other.priority
            && *min_hold == other.min_hold
            && *stated_hold_max == other.stated_hold_max
            && *is_durable == other.is_durable
    }
}

/// What an open stream does for the lease of a claim that is bound to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Binding {
    /// The claim needs no renewal.
    KeepsAlive,
    /// The lease runs out unless the client extends it, so a frozen app loses the claim.
    NeedsRenewals,
}

/// A claim, as the app sees it. Times count from the response and are never too long.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimView {
    /// The id.
    pub claim_id: ClaimId,
    /// The id under which others see a durable claim, once the cluster has named it.
    pub shown_id: Option<ClaimId>,
    /// The state.
    pub state: ClaimState,
    /// The reason for the state, if the app did not cause it.
    pub reason: Option<ClaimReason>,
    /// The locks, in the order of the request.
    pub locks: Vec<LockRequest>,
    /// One token for each lock, once the claim is granted.
    pub tokens: Vec<Token>,
    /// Time left of the app's lease, while the claim is live.
    pub expires_in: Option<Duration>,
    /// How long the claim certainly holds, even if the cluster does not answer any more. Only while granted.
    pub safe_for: Option<Duration>,
    /// The same as an instant of this kernel's CLOCK_BOOTTIME. Only while granted.
    pub safe_until: Option<Instant>,
    /// How long the claim has waited.
    pub waited: Duration,
    /// Whether the claim was granted without a request to the cluster.
    pub granted_locally: bool,
    /// Whether the claim existed before the request.
    pub replayed: bool,
    /// See [`ClaimRequest::is_durable`].
    pub is_durable: bool,
    /// Set while the claim awaits consent: how many validators must agree, and who has agreed.
    pub consents: Option<(u32, Vec<Arc<str>>)>,
    /// Set if an operator has closed the lock.
    pub leave_notice: Option<LeaveNotice>,
    /// Counts the events of the claim, from 1.
    pub revision: u64,
    /// The reason why the claim had to wait, if it had to.
    pub queue_entry: Option<Arc<QueueEntry>>,
    /// The owner.
    pub owner: OwnerId,
    /// The mode of the sidecar.
    pub mode: SidecarMode,
}

/// An operator has closed the lock, and asks the holder to leave.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaveNotice {
    /// The reason.
    pub reason: Arc<str>,
    /// When the grace is over.
    pub deadline: Instant,
}

/// The reason why a claim had to wait when it was queued.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueEntry {
    /// When it was queued.
    pub queued_at: Instant,
    /// Number of claims that were ahead.
    pub claims_ahead: u32,
    /// One of these claims, if known.
    pub blocked_by: Option<ClaimSummary>,
}

/// The trace of a request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TraceContext {
    /// W3C trace id, or empty.
    pub trace_id: Arc<str>,
    /// The `traceparent` for operations that the request causes, if the trace is sampled.
    pub traceparent: Option<Arc<str>>,
}

impl From<Arc<str>> for TraceContext {
    /// A trace that is not sampled.
    fn from(id: Arc<str>) -> Self {
        Self {
            trace_id: id,
            traceparent: None,
        }
    }
}

/// The response to a claim request that was not refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimAnswer {
    /// The claim was granted.
    Granted(ClaimView),
    /// The claim had been granted before.
    AlreadyGranted(ClaimView),
    /// The claim waits. Only for requests with `queue`.
    Queued(ClaimView),
}

/// The response to a release.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReleaseAnswer {
    /// The claim has ended.
    Released,
    /// The cluster has not confirmed the release yet. The sidecar sends it until it does.
    Accepted,
}

/// The mode of the sidecar: how much of its service is available. The worst mode is the last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SidecarMode {
    /// Everything works.
    Normal,
    /// The session is past its safe deadline, and may be lost.
    Jeopardy,
    /// No quorum was seen for too long.
    ReadOnly,
}

impl SidecarMode {
    /// The text for clients and logs.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Normal => "normal",
            Self::Jeopardy => "jeopardy",
            Self::ReadOnly => "read-only",
        }
    }
}

/// Why the sidecar cannot do everything at present.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ModeReason {
    /// The cluster has decided nothing for too long.
    Outage(OutageKind),
    /// The session's safe deadline has passed, and the cluster has not confirmed the session yet.
    Jeopardy,
    /// The session was lost, and the next one is not open yet.
    SessionLost,
    /// The sidecar stops.
    Draining,
    /// Too many claims wait for the cluster.
    Overloaded,
}

impl ModeReason {
    /// The text for clients and logs.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Outage(kind) => kind.as_str(),
            Self::Jeopardy => "jeopardy",
            Self::SessionLost => "session-lost",
            Self::Draining => "draining",
            Self::Overloaded => "overloaded",
        }
    }
}

/// The mode and its reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ModeStatus {
    /// The mode.
    pub mode: SidecarMode,
    /// The reason. `None` if everything works.
    pub reason: Option<ModeReason>,
}

/// The mode of the sidecar for one cluster of a fleet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterMode {
    /// The name of the cluster.
    pub name: Arc<str>,
    /// The mode for the locks of this cluster.
    pub status: ModeStatus,
}

/// For `GET /v1/mode`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModeView {
    /// The mode and its reason.
    pub status: ModeStatus,
    /// Why the cluster does not answer, while the sidecar waits for it. In the mode `normal`, the wait is not long yet.
    pub outage: Option<Outage>,
    /// How long the mode has not changed.
    pub unchanged_for: Duration,
    /// How long ago a quorum was last seen.
    pub last_quorum_ago: Option<Duration>,
    /// The session with each cluster in use.
    pub sessions: Vec<SessionView>,
    /// The clusters in use, by name. Empty without a fleet.
    pub clusters: Vec<ClusterMode>,
}

/// The session of this sidecar.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionView {
    /// The id of the session, once it is open.
    pub session_id: Option<u64>,
    /// Time left until the safe deadline. Zero if it has passed.
    pub safe_for: Duration,
}

/// For `GET /v1/status`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatusView {
    /// The mode and the session.
    pub mode: ModeView,
    /// Claims that hold.
    pub granted: u64,
    /// Claims that wait.
    pub queued: u64,
    /// Operations that the cluster has not answered yet.
    pub operations_in_flight: u64,
    /// Frames sent to cluster nodes.
    pub frames_sent: u64,
    /// Operations sent to the cluster.
    pub operations_sent: u64,
    /// Claims that were granted without a request to the cluster.
    pub granted_locally: u64,
    /// Locks that are delegated to this sidecar.
    pub delegations: u64,
    /// The cluster nodes.
    pub cores: Vec<NodeConnectionView>,
    /// How long the sidecar has run.
    pub uptime: Duration,
}

impl StatusView {
    /// Whether no claim and no delegation needs the session.
    pub fn is_unused(&self) -> bool {
        self.granted + self.queued + self.delegations + self.operations_in_flight == 0
    }
}

/// Progress of a drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DrainView {
    /// Claims that need this sidecar and have not ended yet, and grants that it has yet to give back.
    pub live_claims: u64,
    /// How much longer the sidecar waits for them.
    pub time_left: Duration,
}

/// A cluster node, as the sidecar sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeConnectionView {
    /// HOST:PORT.
    pub address: String,
    /// Whether a stream to the node is open.
    pub connected: bool,
    /// Whether the node is the leader.
    pub leader: bool,
    /// HOST:PORT of the node that carries the connection, if it is a tunnel.
    pub through: Option<String>,
}

/// The result of a read, and how current it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadResult<T> {
    /// The result.
    pub value: T,
    /// Whether the result was current at some time during the call.
    pub linearizable: bool,
    /// The greatest possible age, if the result is not linearizable.
    pub age: Duration,
    /// The clusters of a fleet that the result does not cover.
    pub missing_clusters: Vec<Arc<str>>,
}

impl<T> ReadResult<T> {
    /// Converts the value.
    pub fn map<U>(self, make: impl FnOnce(T) -> U) -> ReadResult<U> {
        ReadResult {
            value: make(self.value),
            linearizable: self.linearizable,
            age: self.age,
            missing_clusters: self.missing_clusters,
        }
    }
}

/// A page of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page<T> {
    /// The items, in the order of the list.
    pub items: Vec<T>,
    /// Cursor of the next page. Apps must not interpret it.
    pub next_cursor: Option<String>,
}

/// Which locks to list.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LockQuery {
    /// Only names that start with this.
    pub prefix: String,
    /// Only locks in this state.
    pub state: Option<LockStateFilter>,
    /// Maximum number of items.
    pub limit: usize,
    /// Cursor from an earlier page.
    pub cursor: Option<String>,
    /// How current the result must be.
    pub consistency: Consistency,
}

/// Which history records of all locks to read, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HistoryRead {
    /// The selection.
    pub query: HistoryQuery,
    /// Only records of this last time.
    pub since: Option<Duration>,
    /// How long to wait for the first record.
    pub wait: Duration,
}

/// For `break`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BreakAnswer {
    /// Nobody held the lock.
    NotHeld,
    /// The lock is free. With `force`, the old holder may still be working.
    Freed,
    /// The holder's sidecar has received the request to end the claim.
    Requested {
        /// What is left of the lease of a durable claim that holds the lock. Its renewals are refused.
        lease_left: Option<Duration>,
    },
}

/// An event of a claim's stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimEvent {
    /// Number of the event, which is its `id:` in a stream.
    pub revision: u64,
    /// The kind of the event.
    pub kind: ClaimEventKind,
    /// The claim after the event. It has the time left of the lease only if the state is still the same.
    pub view: ClaimView,
}

/// The kind of a claim's event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimEventKind {
    /// The present state. First event of a stream that does not resume.
    State,
    /// The claim waits.
    Queued,
    /// The claim was granted.
    Granted,
    /// The lease was renewed.
    Renewed,
    /// Somebody else wants the lock.
    RecallRequested,
    /// The safe deadline has passed.
    Jeopardy,
    /// The claim was not lost, and has the same tokens.
    Safe,
    /// The session was lost, and the claim with it.
    Lost,
    /// Released by the app.
    Released,
    /// The app's lease has ended, or the app has closed the bound stream.
    Expired,
    /// The claim ended while it waited.
    Cancelled,
    /// An operator broke the lock.
    Revoked,
}

/// Why a claim was not granted, or is not there.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClaimError {
    /// Another claim holds the lock, and the caller did not want to wait.
    #[error("lock {:?} is held", .0.lock)]
    Held(LockContention),
    /// The lock was not free in time.
    #[error("still waiting for {:?} after {}", .contention.lock, HumanDuration(*.waited))]
    WaitTimeout {
        /// How long the claim has waited.
        waited: Duration,
        /// The reason why the claim waited.
        contention: LockContention,
    },
    /// The lock is closed because its holder has died.
    #[error("lock {lock:?} is closed for {} after its holder died", HumanDuration(*.delay))]
    LockDelay {
        /// The lock.
        lock: LockName,
        /// The lock-delay.
        delay: Duration,
    },
    /// The claim was chosen to resolve a deadlock.
    #[error("{}", describe_deadlock(.0))]
    Deadlock(Vec<WaitEdge>),
    /// The semaphore has another limit.
    #[error("semaphore {lock:?} has the limit {limit}")]
    SemaphoreLimit {
        /// The lock.
        lock: LockName,
        /// The present limit.
        limit: u32,
    },
    /// Too many claims wait for the lock.
    #[error("{waiters_max} claims wait for {lock:?} already")]
    QueueFull {
        /// The lock.
        lock: LockName,
        /// The greatest number of waiting claims.
        waiters_max: u32,
        /// Prefix of the policy with this limit; empty for the built-in limit.
        policy: Arc<str>,
    },
    /// These clusters of the fleet each have a claim with the id.
    #[error("the clusters {} each have a claim with this id", .0.join(" and "))]
    AmbiguousId(Vec<Arc<str>>),
    /// A validator has denied the claim.
    #[error("{by} has denied the claim: {reason}")]
    ConsentDenied {
        /// The validator.
        by: Arc<str>,
        /// Its reason.
        reason: Arc<str>,
    },
    /// The validators have not decided in time.
    #[error("the validators have not decided in time")]
    ConsentTimeout,
    /// The lock is closed for maintenance.
    #[error("{prefix:?} is closed: {reason}")]
    Closed {
        /// The lock.
        lock: LockName,
        /// The closed prefix.
        prefix: Arc<str>,
        /// The reason.
        reason: Arc<str>,
    },
    /// The identity of this sidecar has as many live claims as the policy allows.
    #[error("{claims_max} claims are live under {policy:?} already")]
    TooManyClaims {
        /// The greatest number of live claims.
        claims_max: u32,
        /// Prefix of the policy.
        policy: Arc<str>,
    },
    /// The quota of the cluster's lock table has no room for more of this sidecar's identity.
    #[error("the lock table is full")]
    TableFull {
        quota_bytes: u64,
        /// What the identity uses.
        own_bytes: u64,
        own_claims: u32,
    },
    /// As many claims await consent as the cluster allows in total.
    #[error("{consents_max} claims await consent already")]
    TooManyConsents {
        /// The lock.
        lock: LockName,
        /// The greatest number of claims that await consent.
        consents_max: u32,
    },
    /// The owner holds a lock that a policy puts after the requested one.
    #[error("{lock:?} must be taken before {held:?}")]
    LockOrder {
        /// The requested lock.
        lock: LockName,
        /// The lock that is in the way.
        held: LockName,
        /// Prefix of the policy.
        policy: Arc<str>,
    },
    /// A policy does not allow a field of the request.
    #[error("`{field}` must be at most {max}")]
    BeyondPolicy {
        /// The field.
        field: &'static str,
        /// The greatest value.
        max: u32,
        /// Prefix of the policy.
        policy: Arc<str>,
    },
    /// The sidecar has no right to claim the lock.
    #[error("this sidecar may not claim {lock:?}")]
    Denied {
        /// The lock.
        lock: LockName,
    },
    /// The locks are in different clusters of the fleet: the locks of each.
    #[error("the locks are in {} clusters", .0.len())]
    SpansClusters(BTreeMap<Arc<str>, Vec<LockName>>),
    /// A claim with this id and another body exists.
    #[error("claim {0} exists with another body")]
    Conflict(ClaimId),
    /// The claim has ended. The view has the reason.
    #[error("claim {} has ended", .0.claim_id)]
    Ended(Box<ClaimView>),
    /// There is no claim with this id.
    #[error("no claim {0}")]
    NotFound(ClaimId),
    /// The session's safe deadline has passed, and the claim may be lost.
    #[error("claim {} is in jeopardy", .0.claim_id)]
    Jeopardy(Box<ClaimView>),
    /// The request is not valid.
    #[error("{0}")]
    Invalid(String),
    /// The cluster cannot decide at present.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
}

/// Describes a deadlock.
fn describe_deadlock(cycle: &[WaitEdge]) -> String {
    match is_complete_cycle(cycle) {
        true => format!("deadlock over {} claims", cycle.len()),
        false => "deadlock over more claims than are shown".to_owned(),
    }
}

/// The reason why a claim has to wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockContention {
    /// The first lock that was not free.
    pub lock: LockName,
    /// One of the holders, or the first waiting claim.
    pub holder: Option<Box<ClaimSummary>>,
    /// Number of waiting claims.
    pub waiters: u32,
    /// When trying again may make sense.
    pub retry_after: Duration,
    /// The policy of the lock, which tells people whom to ask.
    pub policy: Option<Arc<PolicyNote>>,
}

/// What a policy says to those who wait for a lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PolicyNote {
    /// The prefix of the policy.
    pub prefix: Arc<str>,
    /// What the locks are for.
    pub description: Arc<str>,
    /// Who answers questions about them.
    pub owner: Arc<str>,
}

/// Why the cluster cannot decide at present. Nothing was changed, except with [`Self::OutcomeUnknown`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    /// The cluster does not answer.
    #[error("{cause}")]
    Outage {
        /// Why, as far as the sidecar knows.
        cause: Outage,
        /// When trying again may make sense.
        retry_after: Duration,
    },
    /// The session is past its safe deadline.
    #[error("the session's safe deadline has passed")]
    Jeopardy {
        /// When trying again may make sense.
        retry_after: Duration,
    },
    /// The sidecar to which the lock is delegated does not answer. Only that sidecar knows the holder.
    #[error("the sidecar to which the lock is delegated does not answer")]
    DelegateUnreachable {
        /// When trying again may make sense.
        retry_after: Duration,
    },
    /// The session was lost while the request waited.
    #[error("the session was lost")]
    SessionLost {
        /// When trying again may make sense.
        retry_after: Duration,
    },
    /// The sidecar stops.
    #[error("the sidecar is draining")]
    Draining,
    /// The sidecar has no right to do this.
    #[error("this sidecar has no right to do this")]
    Forbidden,
    /// A cluster node has sent a reply that cannot be used.
    #[error("the reply of the cluster cannot be used: {why}")]
    UnusableReply {
        /// The problem.
        why: &'static str,
    },
    /// Another cluster of the fleet serves the lock, or will soon.
    #[error("the lock is moving to another cluster")]
    Moved {
        /// Where the lock is.
        slot: MovedSlot,
        /// When trying again may make sense.
        retry_after: Duration,
    },
    /// Too many requests wait for the cluster.
    #[error("too many requests are waiting")]
    Overloaded {
        /// When trying again may make sense.
        retry_after: Duration,
    },
    /// The request needs more memory than the budget has left.
    #[error("the sidecar's memory budget is full")]
    MemoryFull(BudgetFull),
    /// The change cannot be saved for a later process.
    #[error("a write to the sidecar's state directory hangs")]
    StateDirStalled,
    /// A change was sent, and the cluster has not answered. It may have been applied, or be applied later.
    #[error("{cause}, and the outcome is unknown")]
    OutcomeUnknown {
        /// Why there is no answer.
        cause: Box<Unavailable>,
        /// The claim that the change is about.
        claim_id: Option<ClaimId>,
    },
}

impl Unavailable {
    pub(crate) const WRONG_REPLY: Self = Self::UnusableReply {
        why: "it belongs to another request",
    };

    /// The same error for a change that may have reached the cluster.
    #[must_use]
    pub fn with_unknown_outcome(self, claim_id: Option<ClaimId>) -> Self {
        match self {
            Self::OutcomeUnknown { .. } | Self::Moved { .. } | Self::Forbidden => self,
            cause => Self::OutcomeUnknown {
                cause: Box::new(cause),
                claim_id,
            },
        }
    }

    /// Whether the cluster may have applied the request, or may still apply it.
    pub fn may_have_effect(&self) -> bool {
        matches!(
            self,
            Self::OutcomeUnknown { .. } | Self::UnusableReply { .. }
        )
    }
}

/// The sidecar. Each call returns after its wait plus the time for which requests are held without a quorum.
#[async_trait]
pub trait Sidecar: Send + Sync + 'static {
    /// Requests a claim. Times in the view count from the grant. An app that counts them from when it sent the request
    /// stops too early, never too late. If the future is dropped while it waits, the claim is cancelled, unless it has
    /// `queue` or other callers.
    async fn claim(
        &self,
        id: ClaimId,
        request: ClaimRequest,
        trace: TraceContext,
    ) -> Result<ClaimAnswer, ClaimError>;

    /// The hash slot to name in the id of a new claim, so that every sidecar finds it. `None` if all locks are in one cluster.
    fn slot_for_id(&self, _request: &ClaimRequest) -> Option<HashSlot> {
        None
    }

    /// The policies of the cluster. Waits for the first connection to a leader, who sends them.
    async fn policies(&self) -> Result<Arc<PolicySet>, Unavailable>;

    /// The claims that await the consent of this sidecar's identity, without their ids.
    async fn consents(&self) -> Result<Vec<PendingConsent>, ClaimError>;

    /// As [`Self::consents`], as far as the clusters of a fleet answer. Also returns the names of the others.
    async fn known_consents(&self) -> Result<(Vec<PendingConsent>, Vec<Arc<str>>), ClaimError> {
        Ok((self.consents().await?, Vec::new()))
    }

    /// Agrees to a claim that awaits consent, or denies it. `id` is the shown id.
    async fn vote(
        &self,
        id: &ClaimId,
        approves: bool,
        reason: Arc<str>,
    ) -> Result<VoteReply, ClaimError>;

    /// The caller has left without reading the response with its grant. The claim ends, unless another caller knows of
    /// the grant.
    fn release_unread_grant(&self, id: &ClaimId);

    /// Reads a claim. Waits up to `wait` for a revision greater than `after`.
    async fn claim_view(
        &self,
        id: &ClaimId,
        after: Option<u64>,
        wait: Duration,
    ) -> Result<ClaimView, ClaimError>;

    /// Renews the app's lease, and publishes a value if there is one. Only the value needs the cluster.
    async fn renew(
        &self,
        id: &ClaimId,
        ttl: Option<Duration>,
        value: Option<Arc<str>>,
    ) -> Result<ClaimView, ClaimError>;

    /// Reads and changes keys; see [`Transaction`]. The node sets the session. If the call fails or its future is dropped,
    /// the keys that it may have taken are given back.
    ///
    /// # Errors
    /// The cluster refuses a change, or does not answer.
    async fn transact(&self, transaction: Transaction) -> Result<KeysReply, ClaimError>;

    /// As [`Self::transact`]. The keys that it takes get their spans in this trace.
    async fn transact_traced(
        &self,
        transaction: Transaction,
        _trace: TraceContext,
    ) -> Result<KeysReply, ClaimError> {
        self.transact(transaction).await
    }

    /// Releases or cancels.
    async fn release(&self, id: &ClaimId) -> Result<ReleaseAnswer, ClaimError>;

    /// As [`Self::release`], but does not wait for the cluster unless the claim is durable. Later requests of this sidecar take
    /// effect after the release.
    async fn release_async(&self, id: &ClaimId) -> Result<ReleaseAnswer, ClaimError> {
        self.release(id).await
    }

    /// As [`Self::release`], for a claim whose grant has not reached the app. Its minimum hold does not apply.
    async fn release_unused(&self, id: &ClaimId) -> Result<ReleaseAnswer, ClaimError>;

    /// The live claims of this sidecar, by id. Durable claims have their shown id, because the whole one is a secret.
    fn claims(&self, limit: usize, cursor: Option<&str>) -> Page<ClaimView>;

    /// The events of a claim after `after`, oldest first. Waits until there is one. If `after` is `None`, returns the
    /// present state at once. An empty result means that the claim has ended and no events are left.
    async fn claim_events(
        &self,
        id: &ClaimId,
        after: Option<u64>,
    ) -> Result<Vec<ClaimEvent>, ClaimError>;

    /// Binds the claim to an open stream. Durable claims count as not found.
    fn bind_stream(&self, id: &ClaimId, binding: Binding) -> Result<(), ClaimError>;

    /// Starts the lease of a bound claim anew. Unlike a renewal, this makes no event and no state record.
    fn extend_bound_lease(&self, id: &ClaimId);

    /// A bound stream has ended. If the app has closed it, the claim ends. If the connection broke, the claim keeps its
    /// whole lease from now on.
    fn unbind_stream(&self, id: &ClaimId, binding: Binding, closed_by_app: bool);

    /// Reads a lock. Waits up to `wait` for a revision greater than `after`.
    async fn lock(
        &self,
        name: &LockName,
        consistency: Consistency,
        after: Option<Revision>,
        wait: Duration,
    ) -> Result<ReadResult<LockView>, Unavailable>;

    /// Lists the locks in use.
    async fn locks(&self, query: LockQuery) -> Result<ReadResult<Page<LockView>>, Unavailable>;

    /// The history of a lock, newest first.
    async fn history(
        &self,
        name: &LockName,
        limit: usize,
        cursor: Option<String>,
    ) -> Result<ReadResult<Page<HistoryView>>, Unavailable>;

    /// The history of all locks, oldest first.
    async fn history_after(
        &self,
        read: HistoryRead,
    ) -> Result<ReadResult<Page<HistoryView>>, Unavailable>;

    /// Runs a diagnostic query. The result has the type that belongs to the query.
    async fn diagnose(
        &self,
        query: DiagnosticQuery,
        consistency: Consistency,
    ) -> Result<ReadResult<DiagnosticResult>, Unavailable>;

    /// Checks a fencing token. The result is always linearizable.
    async fn verify_token(&self, name: &LockName, token: Token)
    -> Result<TokenStatus, Unavailable>;

    /// Breaks a lock for an operator.
    async fn break_lock(
        &self,
        name: &LockName,
        reason: Arc<str>,
        force: bool,
    ) -> Result<BreakAnswer, Unavailable>;

    /// The mode.
    fn mode_view(&self) -> ModeView;

    /// The mode alone. Each response has it in a header, so this must be cheap.
    fn current_mode(&self) -> SidecarMode {
        self.mode_view().status.mode
    }

    /// The part of the sidecar that serves a claim, if there are several clusters. Its mode is the one that counts for the claim.
    fn part_with_claim(&self, _id: &ClaimId) -> Option<Arc<dyn Sidecar>> {
        None
    }

    /// The part of the sidecar that uses one cluster of a fleet. `None` if the fleet has no cluster of this name.
    fn part_with_cluster(&self, _name: &str) -> Option<Arc<dyn Sidecar>> {
        None
    }

    /// Whether a node has reported which clusters there are.
    fn knows_clusters(&self) -> bool {
        true
    }

    /// Reports the mode and its reason after every change.
    fn subscribe_mode(&self) -> watch::Receiver<ModeStatus>;

    /// Whether the sidecar accepts no new claims because it stops.
    fn is_draining(&self) -> bool;

    /// Accepts no new claims from now on, refuses those that wait, and stops when no claim holds or the drain timeout
    /// has passed. Further calls return the progress.
    fn drain(&self) -> DrainView;

    /// The mode, counts and connections, for operators.
    fn status(&self) -> StatusView;

    /// The locks for which claims of this sidecar have waited most.
    fn contention(&self, window: TimeWindow, limit: usize) -> ContentionView;

    /// Counts as contention that a Redis client could not take a key. `token` is that of the holder, or 0.
    fn record_refused_key(&self, _lock: &LockName, _info: ClaimInfo, _token: u64) {}

    /// The name that the cluster uses for an app's lock. `None` if it would be too long.
    fn full_name(&self, name: &LockName) -> Option<LockName> {
        Some(name.clone())
    }

    /// Everything that apps can make the sidecar keep counts against this budget.
    fn memory_budget(&self) -> &MemoryBudget;

    /// The metrics.
    fn metrics(&self) -> &SidecarMetrics;
}
