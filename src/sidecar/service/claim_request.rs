//! What an app sends with a request for a claim.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sidelock_config::limits::WAIT_MS_MAX;
use sidelock_table::claim::{AppInfo, ClaimInfo, LockRequest};
use sidelock_table::id::{ClaimId, OwnerId};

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
    /// Respond as soon as the claim is queued, and keep waiting without a connection.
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
    /// The stream that must renew the claim once it holds. Not saved, because no stream survives a restart.
    pub client: Option<ClientNumber>,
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

    /// See [`AppInfo::is_candidate`].
    pub fn is_candidate(&self) -> bool {
        self.app.as_ref().is_some_and(|app| app.is_candidate)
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
            client: _,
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
    NeedsRenewals(ClientNumber),
}

/// Tells apart the client streams that one sidecar process has served.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientNumber(pub u64);

/// The trace of a request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TraceContext {
    /// W3C trace id, or empty.
    pub trace_id: Arc<str>,
    /// The `traceparent` for operations that the request causes, if the trace is sampled.
    pub traceparent: Option<Arc<str>>,
    pub sampling: Sampling,
}

/// Whether the trace of a request reaches a back end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Sampling {
    /// This sidecar exports no traces, or has restored the claim from its state directory.
    #[default]
    Unknown,
    /// The app or this sidecar exports the trace.
    Sampled,
    NotSampled,
}

impl TraceContext {
    /// The id that the cluster gets. Others link to it, so it is empty if the trace is known not to exist.
    pub fn linkable_id(&self) -> Arc<str> {
        match self.sampling {
            Sampling::Unknown | Sampling::Sampled => Arc::clone(&self.trace_id),
            Sampling::NotSampled => Arc::default(),
        }
    }
}

impl From<Arc<str>> for TraceContext {
    /// A trace to which this sidecar adds no spans.
    fn from(id: Arc<str>) -> Self {
        Self {
            trace_id: id,
            traceparent: None,
            sampling: Sampling::Unknown,
        }
    }
}
