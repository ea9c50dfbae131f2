//! JSON about the sidecar itself: its mode, its status and its shutdown.

use serde::Serialize;
use utoipa::ToSchema;

use sidelock_platform::memory_budget::{MemoryBudget, MemoryUse};
use sidelock_sidecar::service::{
    ClusterMode, DrainView, ModeReason, ModeView, NodeConnectionView, SessionView, StatusView,
};
use sidelock_table::duration::millis;

/// Explains the reason of a mode to people.
fn describe_reason(reason: ModeReason, view: &ModeView) -> String {
    let text = match reason {
        ModeReason::Outage(kind) => match &view.outage {
            Some(outage) => return outage.to_string(),
            None => kind.title(),
        },
        ModeReason::Jeopardy => {
            "the session's safe deadline has passed, and the cluster has not confirmed the session yet"
        }
        ModeReason::SessionLost => "the session was lost, and the next one is not open yet",
        ModeReason::Draining => "the sidecar is stopping",
        ModeReason::Overloaded => "too many claims wait to be sent to the cluster",
    };
    text.to_owned()
}

/// The mode of the sidecar: what it can do at the moment.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Mode)]
pub(crate) struct ModeBody {
    /// Open enum: normal, jeopardy, read-only.
    #[schema(example = "normal")]
    mode: &'static str,
    /// The same as `mode`, under the name that it has in all responses.
    #[schema(example = "normal")]
    sidelock_mode: &'static str,
    /// How long the sidecar has been in this mode.
    since_ms: u64,
    /// Why the sidecar cannot do everything; absent if it can. Open enum: no-quorum, node-cut-off, leader-unreachable,
    /// leader-silent, slow, core-unreachable, credentials-refused, jeopardy, session-lost, draining, overloaded.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, example = "no-quorum")]
    reason: Option<&'static str>,
    /// The reason, as a sentence.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    detail: Option<String>,
    /// How long ago the sidecar last knew of a quorum.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    quorum_seen_ms_ago: Option<u64>,
    /// The sessions of this sidecar: one with each cluster in use.
    sessions: Vec<SessionStatusBody>,
    /// The mode for the locks of each cluster in use; absent if there is only one cluster. `mode` is the worst of them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    clusters: Vec<ClusterModeBody>,
}

/// What the sidecar can do with the locks of one cluster.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ClusterMode)]
pub(crate) struct ClusterModeBody {
    /// The name of the cluster.
    #[schema(example = "eu-1")]
    name: String,
    /// Open enum: normal, jeopardy, read-only.
    #[schema(example = "normal")]
    mode: &'static str,
    /// As `reason` of the sidecar.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, example = "no-quorum")]
    reason: Option<&'static str>,
}

/// A session: the lease of this sidecar with the cluster.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Session)]
pub(crate) struct SessionStatusBody {
    /// The number of the session in the cluster, once it is open.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    session: Option<u64>,
    /// The time until the safe deadline of the session. 0 if it has passed, or if an unused session was not renewed in time for this response.
    safe_for_ms: u64,
    /// Deprecated: always 0.
    #[schema(deprecated)]
    shard: u32,
}

impl From<&ModeView> for ModeBody {
    fn from(view: &ModeView) -> Self {
        Self {
            mode: view.status.mode.as_str(),
            sidelock_mode: view.status.mode.as_str(),
            since_ms: millis(view.unchanged_for),
            reason: view.status.reason.map(ModeReason::as_str),
            detail: view
                .status
                .reason
                .map(|reason| describe_reason(reason, view)),
            quorum_seen_ms_ago: view.last_quorum_ago.map(millis),
            sessions: view.sessions.iter().map(SessionStatusBody::from).collect(),
            clusters: view.clusters.iter().map(ClusterModeBody::from).collect(),
        }
    }
}

impl From<&ClusterMode> for ClusterModeBody {
    fn from(cluster: &ClusterMode) -> Self {
        Self {
            name: cluster.name.to_string(),
            mode: cluster.status.mode.as_str(),
            reason: cluster.status.reason.map(ModeReason::as_str),
        }
    }
}

impl From<&SessionView> for SessionStatusBody {
    fn from(view: &SessionView) -> Self {
        Self {
            session: view.session_id,
            safe_for_ms: millis(view.safe_for),
            shard: 0,
        }
    }
}

/// The status of the sidecar, for operators.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Status)]
pub(crate) struct StatusBody<'a> {
    /// The version of the sidecar.
    version: &'static str,
    #[serde(flatten)]
    mode: ModeBody,
    /// The number of claims that hold their locks.
    claims_granted: u64,
    /// The number of claims that wait.
    claims_queued: u64,
    /// The number of operations that the cluster has not answered yet.
    in_flight: u64,
    /// How long the sidecar has been running.
    uptime_ms: u64,
    /// The text that the sidecar puts before every lock name; empty if there is none.
    #[schema(required = false, example = "shop/")]
    name_prefix: &'a str,
    /// Lock names that start with one of these get no `name_prefix`, so other teams share them; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    shared_prefixes: Vec<String>,
    /// The memory that apps make the sidecar use.
    memory: MemoryBody,
    /// The nodes of the cluster.
    cores: Vec<CoreNodeBody<'a>>,
}

/// The memory budget of the sidecar, and an estimate of what is in use.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Memory)]
pub(crate) struct MemoryBody {
    /// The budget; absent if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    budget_bytes: Option<u64>,
    /// The sum of all uses.
    used_bytes: u64,
    /// What the memory is used for. Each use can have three quarters of the budget.
    uses: Vec<MemoryUseBody>,
}

/// One use of the sidecar's memory.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = MemoryUse)]
pub(crate) struct MemoryUseBody {
    /// Open enum: claims, connections, requests, redis, caches.
    #[schema(example = "claims")]
    name: &'static str,
    /// The estimated memory.
    bytes: u64,
    /// How often the budget had no room for more, since the sidecar started.
    refusals: u64,
}

impl From<&MemoryBudget> for MemoryBody {
    fn from(budget: &MemoryBudget) -> Self {
        let uses = MemoryUse::ALL.map(|by| MemoryUseBody {
            name: by.as_str(),
            bytes: budget.used(by) as u64,
            refusals: budget.refusals(by),
        });
        Self {
            budget_bytes: budget.limit().map(|bytes| bytes as u64),
            used_bytes: uses.iter().map(|it| it.bytes).sum(),
            uses: uses.into(),
        }
    }
}

/// The sidecar's connection to a node.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = NodeConnection)]
pub(crate) struct CoreNodeBody<'a> {
    /// The address of the node, as HOST:PORT.
    address: &'a str,
    /// Whether the sidecar is connected to the node.
    connected: bool,
    /// Whether the node reports that it is the leader.
    leader: bool,
    /// The address of the node that carries this connection; absent if it is direct. The direct way has an entry of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    through: Option<&'a str>,
}

impl<'a> StatusBody<'a> {
    pub(crate) fn new(view: &'a StatusView, memory: &MemoryBudget) -> Self {
        Self {
            memory: memory.into(),
            version: env!("CARGO_PKG_VERSION"),
            mode: ModeBody::from(&view.mode),
            claims_granted: view.granted,
            claims_queued: view.queued,
            in_flight: view.operations_in_flight,
            uptime_ms: millis(view.uptime),
            name_prefix: &view.name_prefix,
            shared_prefixes: view.shared_prefixes.clone(),
            cores: view.cores.iter().map(CoreNodeBody::from).collect(),
        }
    }
}

impl<'a> From<&'a NodeConnectionView> for CoreNodeBody<'a> {
    fn from(view: &'a NodeConnectionView) -> Self {
        Self {
            address: &view.address,
            connected: view.connected,
            leader: view.leader,
            through: view.through.as_deref(),
        }
    }
}

/// The progress of a shutdown.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Drain)]
pub(crate) struct DrainBody {
    /// Open enum: draining.
    #[schema(example = "draining")]
    status: &'static str,
    /// The number of claims that still hold their locks. The sidecar waits for them.
    claims_granted: u64,
    /// How much longer the sidecar waits at most.
    stops_in_ms: u64,
}

impl From<DrainView> for DrainBody {
    fn from(view: DrainView) -> Self {
        Self {
            status: "draining",
            claims_granted: view.live_claims,
            stops_in_ms: millis(view.time_left),
        }
    }
}
