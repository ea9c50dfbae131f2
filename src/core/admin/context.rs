//! The state that all handlers of the operators' HTTP API share.

use std::sync::Arc;

use axum::extract::State;
use serde_json::Value;
use tokio::sync::{Mutex, Semaphore};
use tokio_util::sync::CancellationToken;

use super::metrics::MetricsCollector;
use super::problem::{from_propose_error, from_read_error, unavailable};
use crate::auth::access::AccessControl;
use crate::backup::replay::Replay;
use crate::membership::local_node::LocalNode;
use crate::raft::group::RaftGroup;
use crate::replica::replicated_table::{CurrentTable, ReplicatedTable};
use crate::settings::eligibility::Obstacle;
use sidelock_table::command::Command;
use sidelock_table::reply::Reply;
use sidelock_views::fleet::directory::FleetDirectory;
use sidelock_views::problem::{Problem, ProblemCode};

#[derive(Clone)]
pub struct AdminContext {
    pub table: CurrentTable,
    pub access_control: AccessControl,
    pub local_node: LocalNode,
    /// The name that the cluster gets if it becomes the first of a fleet.
    pub fleet_name: Option<String>,
    /// Without certificates, gives other machines the right `admin` too.
    pub allow_remote_admin: bool,
    pub metrics_collector: MetricsCollector,
    /// Cancelled when the node stops, so that streams end.
    pub shutdown_token: CancellationToken,
    /// One permit for each web page that gets live updates.
    pub page_permits: Arc<Semaphore>,
    /// A node writes one backup at a time.
    pub backup_permit: Arc<Semaphore>,
    /// Held while policies or closures change, because the commands and the audit records depend on the present ones.
    pub rule_changes: Arc<Mutex<LastRuleChange>>,
}

/// What this node knows about its last change of policies or closures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LastRuleChange {
    #[default]
    Settled,
    /// Its log entry may still be applied.
    InDoubt,
}

/// The state of a server that replays a backup.
pub(crate) struct ReplayContext {
    pub(crate) replay: Replay,
    /// Cancelled when the server stops, so that streams end.
    pub(crate) shutdown_token: CancellationToken,
    /// One permit for each web page that gets live updates.
    pub(crate) page_permits: Arc<Semaphore>,
}

impl ReplayContext {
    /// The body of `GET /v1/replay`.
    pub(super) async fn status(&self) -> Value {
        let current = self.replay.table().await.revision();
        self.replay.status(current)
    }
}

/// The server that answers a read.
#[derive(Clone)]
pub(super) enum Server {
    Node(Arc<AdminContext>),
    Replay(Arc<ReplayContext>),
}

impl Server {
    /// The value of `sidelock_mode`.
    pub(super) fn mode(&self) -> &'static str {
        match self {
            Self::Node(node) => node.mode(),
            Self::Replay(_) => "replay",
        }
    }
}

impl From<Arc<AdminContext>> for Server {
    fn from(context: Arc<AdminContext>) -> Self {
        Self::Node(context)
    }
}

impl From<Arc<ReplayContext>> for Server {
    fn from(context: Arc<ReplayContext>) -> Self {
        Self::Replay(context)
    }
}

pub(super) type AdminState = State<Arc<AdminContext>>;

impl AdminContext {
    /// The lock table on this node; a problem if the node belongs to no cluster.
    pub(super) fn table(&self) -> Result<ReplicatedTable, Problem> {
        self.table.borrow().clone().ok_or_else(not_in_cluster)
    }

    /// The lock table with all acknowledged changes; a problem unless this node leads.
    pub(super) async fn confirmed_table(&self) -> Result<ReplicatedTable, Problem> {
        let table = self.table()?;
        let confirmed = table.reader().ensure_linearizable().await;
        confirmed.map_err(|error| from_read_error(&error, leader_http_address(table.group())))?;
        Ok(table)
    }

    pub(super) fn fleet_directory(&self) -> Result<FleetDirectory, Problem> {
        let table = self.table()?;
        let id = table.group().cluster_id();
        Ok(table.reader().read(|it| FleetDirectory::new(it, id)))
    }

    /// Why this node answers only probes and scrapers.
    pub(super) fn refusal(&self) -> Option<Obstacle> {
        let obstacle = self.local_node.settings().obstacle()?;
        let group = self.local_node.group();
        let must_hand_over = group.is_some_and(|group| group.leads_without_permit());
        (obstacle.stops_serving() || must_hand_over).then_some(obstacle)
    }

    /// The value of `sidelock_mode`.
    pub(super) fn mode(&self) -> &'static str {
        let group = self.local_node.group();
        match group.is_some_and(|group| group.leadership().borrow().leader.is_some()) {
            true => "normal",
            false => "read-only",
        }
    }

    /// Changes the lock table. A problem if this node does not lead.
    pub(super) async fn propose(&self, command: Command) -> Result<Reply, Problem> {
        let reply = self.propose_entry(vec![command]).await?.pop();
        Ok(reply.expect("each command has a reply"))
    }

    /// Proposes commands as one log entry, so that no claim and no read comes between them.
    pub(super) async fn propose_entry(
        &self,
        commands: Vec<Command>,
    ) -> Result<Vec<Reply>, Problem> {
        let group = self.local_node.group().ok_or_else(not_in_cluster)?;
        let replies = group.propose(commands).await;
        replies.map_err(|error| from_propose_error(&error, leader_http_address(&group)))
    }
}

pub(super) fn not_in_cluster() -> Problem {
    unavailable(ProblemCode::NoQuorum, "this node belongs to no cluster yet")
}

/// The leader's address for operators, if another node leads.
pub(super) fn leader_http_address(group: &RaftGroup) -> Option<String> {
    let leader = group.leadership().borrow().leader.clone();
    leader
        .filter(|(id, _)| *id != group.raft_id())
        .map(|(_, member)| member.http_address)
}
