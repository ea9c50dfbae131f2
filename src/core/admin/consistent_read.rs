//! Reads for the HTTP API of a node or a replay: failures become problems, and responses state how current they are.

use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use serde::Serialize;
use tokio::sync::OwnedMutexGuard;

use super::authorization::AdminRequest;
use super::context::{Server, leader_http_address};
use super::problem::{from_read_error, unavailable};
use super::routing::placement::check_served;
use crate::backup::replayed_table::ReplayedTable;
use crate::reads::execute::{TableSource, execute};
use crate::reads::failure::ReadFailure;
use crate::replica::replicated_table::ReplicatedTable;
use sidelock_http::json::read_response;
use sidelock_http::locks::ReadOutcome;
use sidelock_queries::{Access, AnyOutput, AnyQuery, Scope};
use sidelock_table::views::locks::Consistency;
use sidelock_views::fleet::directory::other_clusters;
use sidelock_views::freshness::Freshness;
use sidelock_views::problem::{Problem, ProblemCode};

/// The right to read every lock.
pub(super) const ALL_LOCKS: Access<'static> = Access::All("");
/// The right to read at least one lock.
pub(super) const ANY_LOCK: Access<'static> = Access::Filtered("");

pub(super) async fn read_query(
    request: &AdminRequest,
    query: &AnyQuery,
    consistency: Consistency,
) -> ReadOutcome<AnyOutput> {
    let table = ServerTable::of(request, query.access()).await?;
    let result = execute(table.source(), query, &request.rights, consistency).await;
    // An operator learns which cluster serves the lock, also for its history. A sidecar asks all clusters for that.
    if let (Scope::Lock(name), Err(ReadFailure::Moved(_))) | (Scope::HistoryOf(name), Ok(_)) =
        (query.scope(), &result)
    {
        table.source().read(|table| check_served(table, name))?;
    }
    let (output, age) = result.map_err(|failure| table.problem(request, &failure))?;
    let mut freshness = table.freshness(request, age);
    if let Scope::Lock(_) = query.scope() {
        // Other clusters can add nothing.
        freshness.missing_clusters.clear();
    }
    Ok((output, freshness))
}

pub(super) enum ServerTable {
    Node(ReplicatedTable),
    /// The replay does not move until this is dropped.
    Replay(OwnedMutexGuard<ReplayedTable>),
}

impl ServerTable {
    /// Only a caller with this access learns that the node belongs to no cluster.
    async fn of(request: &AdminRequest, access: Access<'_>) -> Result<Self, Problem> {
        request.authorize_access(access)?;
        Ok(match &request.server {
            Server::Node(node) => Self::Node(node.table()?),
            Server::Replay(context) => Self::Replay(context.replay.table().await),
        })
    }

    pub(super) fn source(&self) -> TableSource<'_> {
        match self {
            Self::Node(table) => TableSource::Node(table.reader()),
            Self::Replay(table) => TableSource::Replay(table),
        }
    }

    fn freshness(&self, request: &AdminRequest, age: Option<Duration>) -> Freshness {
        let others = self.source().read(other_clusters);
        Freshness {
            linearizable: age.is_none(),
            age: age.unwrap_or_default(),
            mode: request.server.mode(),
            missing_clusters: others.into_iter().map(Arc::from).collect(),
        }
    }

    fn problem(&self, request: &AdminRequest, failure: &ReadFailure) -> Problem {
        match (failure, self) {
            (ReadFailure::Forbidden, _) => request.forbidden_read(),
            (ReadFailure::Replayed, _) => Problem::invalid(failure.to_string()),
            (ReadFailure::Unconfirmed(error), Self::Node(table)) => {
                from_read_error(error, leader_http_address(table.group()))
            }
            _ => unavailable(ProblemCode::NotReady, failure),
        }
    }
}

/// For what no query reads: policies, closures and the fleet.
pub(super) struct ConsistentRead {
    pub(super) table: ServerTable,
    pub(super) freshness: Freshness,
}

impl ConsistentRead {
    /// Checks the caller's right, and confirms that this node leads unless a cached answer was asked for.
    pub(super) async fn begin(
        request: &AdminRequest,
        access: Access<'_>,
        consistency: Consistency,
    ) -> Result<Self, Problem> {
        let table = ServerTable::of(request, access).await?;
        let source = table.source();
        let admitted = source.admit(access, &request.rights, consistency).await;
        let is_confirmed = admitted.map_err(|failure| table.problem(request, &failure))?;
        let freshness = table.freshness(request, (!is_confirmed).then(|| source.age(&[])));
        Ok(Self { table, freshness })
    }

    pub(super) fn response(&self, body: &impl Serialize) -> Response {
        read_response(self.freshness.clone(), body)
    }
}
