//! What the shared handlers need from a server.

use std::convert::Infallible;
use std::sync::Arc;

use async_trait::async_trait;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::response::sse::Event;
use futures::stream::{self, BoxStream, StreamExt};

use super::lock_feeds::LockFeeds;
use sidelock_queries::{AnyOutput, AnyQuery, ListedQuery};
use sidelock_table::command::PolicySet;
use sidelock_table::id::LockName;
use sidelock_table::views::contention::{ContentionView, TimeWindow};
use sidelock_table::views::locks::{BreakAnswer, Consistency};
use sidelock_views::freshness::Freshness;
use sidelock_views::problem::Problem;

/// A result, and how current it is.
pub type ReadOutcome<T> = Result<(T, Freshness), Problem>;

/// The locks as the caller of one request may see them. Every call checks the caller's current rights, and leaves out the
/// names that the caller may not read: handlers do neither.
#[async_trait]
pub trait LockBackend: Send + Sync {
    /// Handlers call `read`, which keeps the type of the output.
    async fn read_any(&self, query: AnyQuery, consistency: Consistency) -> ReadOutcome<AnyOutput>;

    async fn policies(&self, consistency: Consistency) -> ReadOutcome<Arc<PolicySet>>;

    /// The name that the cluster uses for a caller's lock. `None` if it would be too long.
    fn full_name(&self, name: &LockName) -> Option<LockName> {
        Some(name.clone())
    }

    /// Lets the handler refuse a break before it looks at the body.
    fn authorize_break(&self, name: &LockName) -> Result<(), Problem>;

    async fn break_lock(
        &self,
        name: &LockName,
        reason: Arc<str>,
        force: bool,
    ) -> Result<BreakAnswer, Problem>;

    /// The same for one cluster of a fleet.
    fn of_cluster(&self, name: &str) -> Result<Arc<dyn LockBackend>, Problem>;

    /// The value of `sidelock_mode`.
    fn mode(&self) -> &'static str;

    /// An event for each change of the mode, if the server reports them.
    fn mode_events(&self) -> BoxStream<'static, Event> {
        stream::pending().boxed()
    }

    /// The reads that the caller's event streams share. Only callers with the same rights may get the same feeds.
    fn lock_feeds(&self) -> LockFeeds {
        LockFeeds::default()
    }

    /// Fails if the server cannot learn of changes. Open streams end then.
    fn check_streams(&self) -> Result<(), Problem> {
        Ok(())
    }

    /// The waits of the server's own claims; `None` unless it is a sidecar.
    fn pod_contention(&self, _window: TimeWindow, _limit: usize) -> Option<ContentionView> {
        None
    }

    /// The W3C trace id of the request; empty if the server has no traces.
    fn trace_id(&self) -> &str {
        ""
    }
}

impl dyn LockBackend + '_ {
    pub(super) async fn read<Q: ListedQuery>(
        &self,
        query: Q,
        consistency: Consistency,
    ) -> ReadOutcome<Q::Output> {
        let (output, freshness) = self.read_any(query.erase(), consistency).await?;
        Ok((output.take::<Q>(), freshness))
    }
}

/// The state of a server that has the shared routes.
pub trait LockServer: Send + Sync + 'static {
    fn backend(self: &Arc<Self>, request: &Parts) -> Arc<dyn LockBackend>;
}

/// Extracts the backend for the caller.
pub(super) struct Backend(pub(super) Arc<dyn LockBackend>);

impl<S: LockServer> FromRequestParts<Arc<S>> for Backend {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, server: &Arc<S>) -> Result<Self, Infallible> {
        Ok(Self(server.backend(parts)))
    }
}
