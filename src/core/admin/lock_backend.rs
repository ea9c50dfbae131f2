//! Connects the handlers in `sidelock_http::locks` to the lock table of a node or of a replay. Every read begins with a
//! `ConsistentRead`, which checks the caller's rights.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::http::request::Parts;
use tokio::time::sleep;

use super::authorization::{AdminRequest, authorize_change, operator_name};
use super::consistent_read::{ALL_LOCKS, ConsistentRead};
use super::context::{AdminContext, ReplayContext, Server};
use super::routing::placement::check_served;
use super::table_source::TableSource;
use crate::auth::rules::Right;
use sidelock_http::locks::{BreakOutcome, LockBackend, LockServer, Paged, ReadOutcome};
use sidelock_platform::clock::{BootClock, Clock};
use sidelock_table::command::{BreakLock, Command, PolicySet};
use sidelock_table::fleet::placement::FIRST_CLUSTER;
use sidelock_table::id::{LockName, Revision, Token};
use sidelock_table::reply::{BreakReply, Reply};
use sidelock_table::views::diagnostics::{DiagnosticQuery, DiagnosticResult};
use sidelock_table::views::locks::{
    Consistency, HistoryPage, HistoryQuery, HistorySource, HistoryView, ListQuery, LockView,
    TokenStatus,
};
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

    async fn read_lock(
        &self,
        name: &LockName,
        consistency: Consistency,
    ) -> Result<ConsistentRead, Problem> {
        let read = ConsistentRead::begin(self, name.as_str(), consistency).await?;
        read.reader.read(|table| check_served(table, name))?;
        read.resolve_delegations(slice::from_ref(name)).await
    }

    /// Returns when the lock has changed, the time is over, or the node stops.
    async fn wait_for_change(
        &self,
        name: &LockName,
        consistency: Consistency,
        after: Revision,
        wait: Duration,
    ) -> Result<(), Problem> {
        let (node, start) = (self.node()?, BootClock.now());
        while let Some(left) = wait.checked_sub(BootClock.now().since(start)) {
            // Local claims of a delegated lock change the table only when somebody asks for them.
            self.read_lock(name, consistency).await?;
            let (table, pause) = (node.table()?, sleep(POLL_INTERVAL_MIN.min(left)));
            let change = table.reader().wait_for_change(name, after, left);
            match node.shutdown_token.run_until_cancelled(change).await {
                Some(lock) if lock.revision <= after => pause.await,
                Some(_) | None => break,
            }
        }
        Ok(())
    }
}

#[async_trait]
impl LockBackend for AdminRequest {
    async fn lock(
        &self,
        name: &LockName,
        consistency: Consistency,
        after: Option<Revision>,
        wait: Duration,
    ) -> ReadOutcome<LockView> {
        if let Some(after) = after.filter(|_| !wait.is_zero()) {
            self.wait_for_change(name, consistency, after, wait).await?;
        }
        // Rights and leadership count as they are after the wait.
        let read = self.read_lock(name, consistency).await?.complete();
        Ok((read.reader.lock_view(name), read.freshness))
    }

    async fn locks(
        &self,
        query: ListQuery,
        consistency: Consistency,
    ) -> ReadOutcome<Paged<LockView>> {
        let read = ConsistentRead::begin(self, &query.prefix, consistency).await?;
        let (locks, _) = read.reader.list_locks(&query);
        let names: Vec<LockName> = locks.into_iter().map(|lock| lock.name).collect();
        let read = read.resolve_delegations(&names).await?;
        let (locks, next) = read.reader.list_locks(&query);
        Ok(((locks, next.map(|name| name.to_string())), read.freshness))
    }

    async fn lock_history(
        &self,
        name: &LockName,
        before: Option<Revision>,
        limit: usize,
        consistency: Consistency,
    ) -> ReadOutcome<Paged<HistoryView>> {
        let read = self.read_lock(name, consistency).await?;
        let (records, next) = read.history(name, before, limit);
        Ok(((records, next.map(|next| next.to_string())), read.freshness))
    }

    async fn history(
        &self,
        query: HistoryQuery,
        since: Option<Duration>,
        wait: Duration,
        consistency: Consistency,
    ) -> ReadOutcome<HistoryPage> {
        let read = ConsistentRead::begin_filtered(self, &query.prefix, consistency).await?;
        let locks = match (&read.reader, query.after) {
            (TableSource::Node(reader), Revision(0)) if query.source == HistorySource::Table => {
                reader.readable_locks(&self.rights, &query.prefix)
            }
            _ => Vec::new(),
        };
        let read = read.resolve_delegations(&locks).await?;
        let query = read.reader.limit_age(query, since);
        let pause = sleep(POLL_INTERVAL_MIN.min(wait));
        let page = read.reader.history_after(&self.rights, query, wait).await;
        if page.records.is_empty() && !page.has_more {
            pause.await;
        }
        Ok((page, read.freshness))
    }

    async fn diagnose(
        &self,
        query: DiagnosticQuery,
        consistency: Consistency,
    ) -> ReadOutcome<DiagnosticResult> {
        let read = match &query {
            DiagnosticQuery::LockExplanation(name) => {
                self.read_lock(name, consistency).await?.complete()
            }
            _ => ConsistentRead::begin(self, ALL_LOCKS, consistency).await?,
        };
        Ok((read.diagnose(&query), read.freshness))
    }

    async fn policies(&self, consistency: Consistency) -> ReadOutcome<Arc<PolicySet>> {
        let read = ConsistentRead::begin(self, ALL_LOCKS, consistency).await?;
        Ok((Arc::new(read.reader.policies()), read.freshness))
    }

    async fn verify_token(&self, name: &LockName, token: Token) -> Result<TokenStatus, Problem> {
        let read = ConsistentRead::begin_verify(self, name).await?;
        let read = read.resolve_delegations(slice::from_ref(name)).await?;
        read.reader.read(|table| {
            check_served(table, name)?;
            Ok(table.verify_token(name, token))
        })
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
    ) -> Result<BreakOutcome, Problem> {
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
                Reply::Broken(BreakReply::NotHeld) => BreakOutcome::NotHeld,
                Reply::Broken(BreakReply::Freed) => BreakOutcome::Freed,
                Reply::Broken(BreakReply::Requested) => {
                    let left_ms = node.table()?.reader().lease_left_ms(name);
                    let lease_left = left_ms.map(|ms| Duration::from_millis(ms.into()));
                    BreakOutcome::Requested { lease_left }
                }
                other => unreachable!("a break has the reply {other:?}"),
            });
        }
    }

    fn of_cluster(&self, name: &str) -> Result<Arc<dyn LockBackend>, Problem> {
        self.authorize_some_reads(ALL_LOCKS)?;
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
        self.node().map_or("replay", AdminContext::mode)
    }

    fn check_streams(&self) -> Result<(), Problem> {
        let text = "a replay has no new events: leave out `Accept: text/event-stream`";
        match &self.server {
            Server::Node(node) => node.table().map(drop),
            Server::Replay(_) => Err(Problem::new(ProblemCode::NotAcceptable, text)),
        }
    }
}
