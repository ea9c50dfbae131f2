//! Connects the handlers in `sidelock_http::locks` to the sidecar. The cluster checks rights, by the sidecar's identity.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::http::request::Parts;
use axum::response::sse::Event;
use futures::stream::{BoxStream, StreamExt};

use super::context::AppState;
use super::responses::event_stream::mode_changes;
use super::responses::mode::freshness_of;
use super::spans::RequestTrace;
use sidelock_http::locks::{LockBackend, LockFeeds, LockServer, ReadOutcome};
use sidelock_http::server::ClientConnection;
use sidelock_queries::{AnyOutput, AnyQuery};
use sidelock_sidecar::service::{BreakAnswer, ClusterScope, ReadResult, Sidecar};
use sidelock_table::command::PolicySet;
use sidelock_table::id::LockName;
use sidelock_table::views::contention::{ContentionView, TimeWindow};
use sidelock_table::views::locks::Consistency;
use sidelock_telemetry::logging::audit::{self, ActionResult, OperatorAction, PendingAction};
use sidelock_views::freshness::{Freshness, UNKNOWN_AGE_MS};
use sidelock_views::problem::{Problem, ProblemCode};

#[derive(Clone)]
struct SidecarBackend {
    sidecar: Arc<dyn Sidecar>,
    /// The clusters that the request is about.
    scope: Arc<dyn ClusterScope>,
    allows_breaks: bool,
    client: Option<Arc<ClientConnection>>,
    lock_feeds: LockFeeds,
    trace_id: Arc<str>,
}

impl LockServer for AppState {
    fn backend(self: &Arc<Self>, request: &Parts) -> Arc<dyn LockBackend> {
        let trace = request.extensions.get::<RequestTrace>();
        Arc::new(SidecarBackend {
            sidecar: self.sidecar.clone(),
            scope: self.sidecar.clone(),
            allows_breaks: self.config.operator_routes,
            client: request.extensions.get().cloned(),
            lock_feeds: self.lock_feeds.clone(),
            trace_id: trace.map(|it| it.trace_id.clone()).unwrap_or_default(),
        })
    }
}

impl SidecarBackend {
    fn with_freshness<T>(&self, read: ReadResult<T>) -> (T, Freshness) {
        let freshness = freshness_of(&read, self.scope.current_mode());
        (read.value, freshness)
    }
}

#[async_trait]
impl LockBackend for SidecarBackend {
    async fn read_any(&self, query: AnyQuery, consistency: Consistency) -> ReadOutcome<AnyOutput> {
        let read = self.scope.read_any(query, consistency).await?;
        // Only the history is read with less consistency than was requested.
        if consistency == Consistency::Linearizable && !read.linearizable {
            let text = "the cluster cannot confirm that the history is complete; try again later";
            let problem =
                Problem::new(ProblemCode::NoQuorum, text).with_title("Not confirmed in time");
            return Err(problem.with_retry_after(Duration::from_secs(1)));
        }
        Ok(self.with_freshness(read))
    }

    async fn policies(&self, consistency: Consistency) -> ReadOutcome<Arc<PolicySet>> {
        if consistency == Consistency::Linearizable {
            let text = "a sidecar has only a copy of the policies: send consistency=linearizable to a node";
            return Err(Problem::invalid(text));
        }
        Ok(self.with_freshness(ReadResult {
            value: self.scope.policies().await?,
            linearizable: false,
            age: Duration::from_millis(UNKNOWN_AGE_MS.into()),
            missing_clusters: Vec::new(),
        }))
    }

    fn full_name(&self, name: &LockName) -> Option<LockName> {
        self.scope.full_name(name)
    }

    fn authorize_break(&self, name: &LockName) -> Result<(), Problem> {
        if self.allows_breaks {
            return Ok(());
        }
        let detail = "this sidecar does not break locks; send the request to a node, or start the sidecar \
             with --operator-routes";
        // No node learns of this request.
        let name = self.full_name(name).unwrap_or_else(|| name.clone());
        let action = PendingAction::begin(OperatorAction {
            address: self.client.as_ref().and_then(|it| Some(it.peer()?.address)),
            action: audit::BREAK_ACTION.to_owned(),
            object: Some(name.as_str().to_owned()),
            ..OperatorAction::default()
        });
        action.finish(ActionResult::Denied, detail);
        Err(Problem::new(ProblemCode::Forbidden, detail))
    }

    async fn break_lock(
        &self,
        name: &LockName,
        reason: Arc<str>,
        force: bool,
    ) -> Result<BreakAnswer, Problem> {
        self.authorize_break(name)?;
        Ok(self.scope.break_lock(name, reason, force).await?)
    }

    fn of_cluster(&self, name: &str) -> Result<Arc<dyn LockBackend>, Problem> {
        let text = "the parameter `cluster` must be the name of a cluster that `sidelock fleet status` shows";
        let scope = self.sidecar.part_with_cluster(name);
        if scope.is_none() && !self.sidecar.knows_clusters() {
            let text = "this sidecar does not know the clusters yet; try again";
            let problem = Problem::new(ProblemCode::CoreUnreachable, text);
            return Err(problem.with_retry_after(Duration::from_secs(1)));
        }
        Ok(Arc::new(Self {
            scope: scope.ok_or_else(|| Problem::invalid(text))?,
            lock_feeds: LockFeeds::default(),
            ..self.clone()
        }))
    }

    fn mode(&self) -> &'static str {
        self.scope.current_mode().as_str()
    }

    fn mode_events(&self) -> BoxStream<'static, Event> {
        mode_changes(self.scope.clone()).boxed()
    }

    fn lock_feeds(&self) -> LockFeeds {
        self.lock_feeds.clone()
    }

    fn pod_contention(&self, window: TimeWindow, limit: usize) -> Option<ContentionView> {
        Some(self.scope.contention(window, limit))
    }

    fn trace_id(&self) -> &str {
        &self.trace_id
    }
}
