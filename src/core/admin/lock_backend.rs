//! Connects the handlers in `sidelock_http::locks` to the lock table of a node or of a replay.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::http::request::Parts;
use tokio::time::sleep;

use super::authorization::{AdminRequest, authorize_change, operator_name};
use super::consistent_read::{ALL_LOCKS, ANY_LOCK, ConsistentRead, read_query};
use super::context::{AdminContext, ReplayContext, Server};
use super::routing::placement::check_served;
use crate::auth::rules::Right;
use crate::reads::table_reader::copy_policies;
use sidelock_http::locks::{LockBackend, LockServer, ReadOutcome};
use sidelock_platform::clock::{BootClock, Clock};
use sidelock_queries::locks::GetLock;
use sidelock_queries::{AnyOutput, AnyQuery, ListedQuery};
use sidelock_table::command::{BreakLock, Command, PolicySet};
use sidelock_table::fleet::placement::FIRST_CLUSTER;
use sidelock_table::id::{LockName, Revision};
use sidelock_table::reply::{BreakReply, Reply};
use sidelock_table::views::locks::{BreakAnswer, Consistency};
use sidelock_views::problem::{Problem, ProblemCode};

/// A wait returns at once if the node has too many watchers. The next one starts this long after it.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(100);

impl LockServer for AdminContext {
    fn backend(self: &Arc<Self>, request: &Parts) -> Arc<dyn LockBackend> {
        Arc::new(AdminRequest::new(Arc::clone(self).into(), request))
    }
}

impl LockServer for ReplayContext {
    fn backend(self: &Arc<Self>, request: &Parts) -> Arc<dyn LockBackend> {
        Arc::new(AdminRequest::new(Arc::clone(self).into(), request))
    }
}

impl AdminRequest {
    fn node(&self) -> Result<&AdminContext, Problem> {
        let text = "a replay shows the past: send this request to the running cluster";
        match &self.server {
            Server::Node(node) => Ok(node),
            Server::Replay(_) => Err(Problem::invalid(text)),
        }
    }

    /// Returns when the lock has changed, the time is over, or the node stops.
    async fn wait_for_change(
        &self,
        poll: &GetLock,
        after: Revision,
        consistency: Consistency,
    ) -> Result<(), Problem> {
        let (node, start) = (self.node()?, BootClock.now());
        let query = GetLock::now(poll.name.clone()).erase();
        while let Some(left) = poll.wait.checked_sub(BootClock.now().since(start)) {
            // Local claims of a delegated lock change the table only when somebody asks for them.
            read_query(self, &query, consistency).await?;
            let (table, pause) = (node.table()?, sleep(POLL_INTERVAL_MIN.min(left)));
            let change = table.reader().wait_for_change(&poll.name, after, left);
            match node.shutdown_token.run_until_cancelled(change).await {
                Some(()) if !poll.is_news(&table.reader().read(|it| it.lock_view(&poll.name))) => {
                    pause.await
                }
                Some(()) | None => break,
            }
        }
        Ok(())
    }
}

#[async_trait]
impl LockBackend for AdminRequest {
    async fn read_any(
        &self,
        mut query: AnyQuery,
        consistency: Consistency,
    ) -> ReadOutcome<AnyOutput> {
        if let Some(poll) = query.get::<GetLock>()
            && let Some(after) = poll.waits_after()
        {
            // Rights and leadership count as they are after the wait.
            self.wait_for_change(poll, after, consistency).await?;
            query = query.with_wait(Duration::ZERO);
        }
        let pause = sleep(POLL_INTERVAL_MIN.min(query.wait()));
        let (output, freshness) = read_query(self, &query, consistency).await?;
        if !query.wait().is_zero() && !query.is_news(&output) {
            pause.await;
        }
        Ok((output, freshness))
    }

    async fn policies(&self, consistency: Consistency) -> ReadOutcome<Arc<PolicySet>> {
        let read = ConsistentRead::begin(self, ALL_LOCKS, consistency).await?;
        let policies = read.table.source().read(copy_policies);
        Ok((Arc::new(policies), read.freshness))
    }

    fn authorize_break(&self, name: &LockName) -> Result<(), Problem> {
        let right = (Right::Break, name.as_str());
        authorize_change(self.node()?, self.connection.as_ref(), right)
    }

    async fn break_lock(
        &self,
        name: &LockName,
        reason: Arc<str>,
        force: bool,
    ) -> Result<BreakAnswer, Problem> {
        self.authorize_break(name)?;
        let node = self.node()?;
        let reader = node.confirmed_table().await?.reader().clone();
        reader.read(|table| check_served(table, name))?;
        let command = Command::Break(BreakLock {
            lock: name.clone(),
            reason,
            force,
            operator: operator_name(self.connection.as_ref()).into(),
        });
        loop {
            return Ok(match node.propose(command.clone()).await? {
                // One command breaks only so many claims.
                Reply::Broken(BreakReply::Partial) => continue,
                Reply::Broken(BreakReply::NotHeld) => BreakAnswer::NotHeld,
                Reply::Broken(BreakReply::Freed) => BreakAnswer::Freed,
                Reply::Broken(BreakReply::Requested) => {
                    let left_ms = node.table()?.reader().lease_left_ms(name);
                    let lease_left = left_ms.map(|ms| Duration::from_millis(ms.into()));
                    BreakAnswer::Requested { lease_left }
                }
                other => unreachable!("a break has the reply {other:?}"),
            });
        }
    }

    fn of_cluster(&self, name: &str) -> Result<Arc<dyn LockBackend>, Problem> {
        self.authorize_access(ANY_LOCK)?;
        let is_own = self.node()?.table()?.reader().read(|table| {
            let fleet = table.placement().fleet();
            fleet.map_or(FIRST_CLUSTER, |fleet| &*fleet.own_name) == name
        });
        if !is_own {
            let text = "the parameter `cluster` must be the name of this node's cluster; a sidecar reaches all clusters";
            return Err(Problem::invalid(text));
        }
        Ok(Arc::new(self.clone()))
    }

    fn mode(&self) -> &'static str {
        self.server.mode()
    }

    fn check_streams(&self) -> Result<(), Problem> {
        let text = "a replay has no new events: leave out `Accept: text/event-stream`";
        match &self.server {
            Server::Node(node) => node.table().map(drop),
            Server::Replay(_) => Err(Problem::new(ProblemCode::NotAcceptable, text)),
        }
    }
}
