//! The mode of the sidecar, and its state for operators.

use std::sync::Arc;
use std::time::Duration;

use crate::outage::{Outage, OutageKind};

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
    /// Time left until the safe deadline. Zero if it has passed, and while the session rests.
    pub safe_for: Duration,
    /// The session's TTL, if it rests.
    pub resting_ttl: Option<Duration>,
}

/// For `GET /v1/status`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatusView {
    /// The value of `--name-prefix`.
    pub name_prefix: String,
    /// Names with these prefixes get no name prefix.
    pub shared_prefixes: Vec<String>,
    /// The mode and the session.
    pub mode: ModeView,
    /// Claims that hold.
    pub granted: u64,
    /// Claims that wait.
    pub queued: u64,
    /// The candidates among `queued`.
    pub standbys: u64,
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
