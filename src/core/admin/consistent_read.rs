//! A read of the lock table with the consistency that the caller has asked for. Responses state what they got.

use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use serde::Serialize;

use super::authorization::AdminRequest;
use super::context::{ReplayContext, Server, leader_http_address};
use super::problem::{from_read_error, unavailable};
use super::routing::placement::check_served;
use super::table_source::TableSource;
use crate::auth::access::Rights;
use crate::raft::group::ReadError;
use crate::reads::resolved_read::{ResolvedReadError, read_resolved};
use sidelock_http::json::read_response;
use sidelock_queries::{Access, AnyOutput, AnyQuery};
use sidelock_table::Table;
use sidelock_table::id::LockName;
use sidelock_table::views::locks::Consistency;
use sidelock_views::fleet::directory::other_clusters;
use sidelock_views::freshness::Freshness;
use sidelock_views::problem::{Problem, ProblemCode};

/// The common prefix of all lock names.
pub(super) const ALL_LOCKS: &str = "";

pub(super) struct ConsistentRead {
    pub(super) reader: TableSource,
    pub(super) freshness: Freshness,
    consistency: Consistency,
}

fn missing_clusters(table: &Table) -> Vec<Arc<str>> {
    other_clusters(table).into_iter().map(Arc::from).collect()
}

impl ConsistentRead {
    /// Checks the right to read `subject` (a lock name or a prefix), and confirms that this node leads unless a cached
    /// answer was asked for.
    pub(super) async fn begin(
        request: &AdminRequest,
        subject: &str,
        consistency: Consistency,
    ) -> Result<Self, Problem> {
        request.authorize_read(subject)?;
        Self::begin_authorized(request, consistency).await
    }

    /// Like [`Self::begin`], for a response from which everything is left out that the caller may not read.
    pub(super) async fn begin_filtered(
        request: &AdminRequest,
        prefix: &str,
        consistency: Consistency,
    ) -> Result<Self, Problem> {
        request.authorize_access(Access::Filtered(prefix))?;
        Self::begin_authorized(request, consistency).await
    }

    /// Checks the access that a query needs and that this cluster serves its lock.
    pub(super) async fn begin_query(
        request: &AdminRequest,
        query: &AnyQuery,
        consistency: Consistency,
    ) -> Result<Self, Problem> {
        request.authorize_access(query.access())?;
        let read = Self::begin_authorized(request, consistency).await?;
        if let Some(name) = query.scope().lock() {
            read.reader.read(|table| check_served(table, name))?;
        }
        Ok(read)
    }

    async fn begin_authorized(
        request: &AdminRequest,
        consistency: Consistency,
    ) -> Result<Self, Problem> {
        let context = match &request.server {
            Server::Node(context) => context,
            Server::Replay(context) => {
                return Self::begin_replayed(context, consistency).await;
            }
        };
        let table = context.table()?;
        let reader = table.reader().clone();
        let confirmed = match consistency {
            Consistency::Cached => Err(ReadError::NotLeader),
            Consistency::Available | Consistency::Linearizable => {
                reader.ensure_linearizable().await
            }
        };
        if let (Consistency::Linearizable, Err(error)) = (consistency, &confirmed) {
            let leader = leader_http_address(table.group());
            return Err(from_read_error(error, leader));
        }
        let missing_clusters = reader.read(missing_clusters);
        let mut read = Self {
            reader: TableSource::Node(reader),
            freshness: Freshness {
                linearizable: true,
                age: Duration::ZERO,
                mode: context.mode(),
                missing_clusters,
            },
            consistency,
        };
        if confirmed.is_err() {
            read.mark_stale(&[]);
        }
        Ok(read)
    }

    async fn begin_replayed(
        context: &ReplayContext,
        consistency: Consistency,
    ) -> Result<Self, Problem> {
        if consistency == Consistency::Linearizable {
            let text = "a replay shows the past: leave out consistency=linearizable";
            return Err(Problem::invalid(text));
        }
        let replayed = context.replay.table().await;
        Ok(Self {
            freshness: Freshness {
                missing_clusters: missing_clusters(replayed.table()),
                ..replayed.freshness()
            },
            reader: TableSource::Replay(replayed),
            consistency,
        })
    }

    /// Runs a query. If a sidecar does not report its local claims, the read fails or becomes a cached one.
    pub(super) async fn answer(
        &mut self,
        query: &AnyQuery,
        rights: &Rights,
    ) -> Result<AnyOutput, Problem> {
        if let TableSource::Node(reader) = &self.reader
            && self.freshness.linearizable
        {
            match read_resolved(reader, query, rights).await {
                Ok(output) => return Ok(output),
                Err(ResolvedReadError::Busy(busy)) => {
                    return Err(unavailable(ProblemCode::NotReady, busy));
                }
                Err(_) if self.consistency == Consistency::Linearizable => {
                    let text = "the sidecar with the delegation for this lock does not answer";
                    return Err(unavailable(ProblemCode::NotReady, text));
                }
                Err(ResolvedReadError::Unresolved(_)) => {}
            }
        }
        let output = self.reader.answer(query, rights).await?;
        self.mark_stale(&query.shown_locks(&output));
        Ok(output)
    }

    fn mark_stale(&mut self, locks: &[LockName]) {
        if let TableSource::Node(reader) = &self.reader {
            self.freshness.linearizable = false;
            self.freshness.age = Duration::from_millis(reader.lock_age_ms(locks).into());
        }
    }

    pub(super) fn response(&self, body: &impl Serialize) -> Response {
        read_response(self.freshness.clone(), body)
    }
}
