//! Answers the queries of a sidecar's stream. Each query gets exactly one reply.

use std::sync::Arc;
use std::time::Duration;

use super::proposer::{Proposer, RequestFailure, RequestOrigin};
use super::table_reader::TableReader;
use crate::auth::access::Rights;
use crate::auth::rules::Right;
use crate::raft::group::{ProposeError, ReadError};
use sidelock_table::command::{BreakLock, Command};
use sidelock_table::id::{LockName, Revision, SessionId, Token};
use sidelock_table::reply::{BreakReply, Reply as TableReply};
use sidelock_table::views::diagnostics::DiagnosticQuery;
use sidelock_table::views::locks::{HistoryQuery, HistorySource, PAGE_MAX};
use sidelock_wire::v1::query::Query;
use sidelock_wire::v1::query_reply::Reply;
use sidelock_wire::{self as wire, ITEM_BYTES_MAX, convert, v1};

/// Bytes of a list in a reply, unless its first item alone is larger.
const LIST_BYTES_MAX: usize = ITEM_BYTES_MAX / 2;
/// Lock classes of one reported cycle in the lock order.
const CYCLE_CLASSES_MAX: usize = 64;

pub(super) type QueryResult = Result<Reply, v1::QueryError>;

/// The sidecar that sends a request about a durable claim.
pub(super) struct DurableCaller<'a> {
    pub(super) rights: &'a Rights,
    /// The name of the sidecar, for requests without a verified identity.
    pub(super) name: &'a Arc<str>,
    /// The session that the sidecar's stream is attached to.
    pub(super) session: Option<SessionId>,
}

impl DurableCaller<'_> {
    /// The identity that votes.
    pub(super) fn identity(&self) -> &Arc<str> {
        self.rights.identity().unwrap_or(self.name)
    }
}

#[derive(Clone)]
pub struct QueryHandler {
    pub reader: TableReader,
    pub proposer: Proposer,
    pub origin: RequestOrigin,
    /// Whether sidecars may break locks through this node, as in `sidelock dev`.
    pub breaks_allowed: bool,
}

impl QueryHandler {
    /// Answers a query as far as `rights` allow. `identity` names the sidecar in the history.
    pub async fn answer(
        self,
        query: v1::Query,
        rights: Rights,
        identity: Arc<str>,
        session: Option<SessionId>,
    ) -> v1::QueryReply {
        // A stale answer to these would be useless.
        let linearizable = query.linearizable
            || matches!(
                query.query,
                Some(Query::Verify(_) | Query::BreakLock(_) | Query::Durable(_))
            );
        let subject = query.query.as_ref().and_then(queried_lock);
        let result = match query.query {
            Some(Query::Durable(request)) => {
                let caller = DurableCaller {
                    rights: &rights,
                    name: &identity,
                    session,
                };
                self.answer_durable(request, &caller).await
            }
            Some(request) if is_allowed(&request, &rights) => {
                self.execute(request, linearizable, &rights, identity).await
            }
            Some(_) => Err(v1::QueryError::Forbidden),
            None => Err(v1::QueryError::Invalid),
        };
        let result = result.and_then(truncate_reply);
        v1::QueryReply {
            id: query.id,
            linearizable,
            age_ms: match &result {
                _ if linearizable => 0,
                Ok(Reply::Lock(lock)) => self.lock_age_ms(std::slice::from_ref(lock)),
                Ok(Reply::Locks(page)) => self.lock_age_ms(&page.locks),
                _ => self.reader.lock_age_ms(subject.as_ref()),
            },
            reply: Some(result.unwrap_or_else(|error| Reply::Error(error.into()))),
        }
    }

    fn lock_age_ms(&self, locks: &[v1::Lock]) -> u32 {
        let names = locks
            .iter()
            .filter_map(|lock| parse_lock_name(&lock.name).ok());
        let names: Vec<LockName> = names.collect();
        self.reader.lock_age_ms(&names)
    }

    async fn execute(
        &self,
        query: Query,
        linearizable: bool,
        rights: &Rights,
        identity: Arc<str>,
    ) -> QueryResult {
        if let Query::BreakLock(request) = query {
            return self.break_lock(request, identity).await;
        }
        if linearizable {
            let confirmed = self.reader.ensure_linearizable().await;
            confirmed.map_err(read_error)?;
        }
        if let Some(moved) = lock_in_use(&query).and_then(|name| self.reader.moved_lock(&name)) {
            return Ok(Reply::Moved(moved));
        }
        match query {
            Query::GetLock(request) => self.get_lock(request, linearizable).await,
            Query::ListLocks(request) => self.list_locks(request, linearizable).await,
            Query::GetHistory(request) => self.get_history(request, linearizable, rights).await,
            Query::ListHistory(request) => self.list_history(request, linearizable, rights).await,
            Query::Verify(request) => self.verify_token(request).await,
            Query::Diagnostic(request) => self.run_diagnostic(request, linearizable, rights).await,
            Query::BreakLock(_) | Query::Durable(_) => {
                unreachable!("commands are handled before reads")
            }
        }
    }

    async fn get_lock(&self, request: v1::GetLock, linearizable: bool) -> QueryResult {
        let name = parse_lock_name(&request.name)?;
        if linearizable {
            self.resolve_delegations(std::slice::from_ref(&name))
                .await?;
        }
        let view = match request.wait_ms {
            0 => self.reader.lock_view(&name),
            wait_ms => {
                let wait = Duration::from_millis(wait_ms.into());
                let after = Revision(request.after_revision);
                self.reader.wait_for_change(&name, after, wait).await
            }
        };
        if let Some(moved) = self.reader.moved_lock(&name) {
            // The lock has left during the wait.
            return Ok(Reply::Moved(moved));
        }
        Ok(Reply::Lock((&view).into()))
    }

    async fn list_locks(&self, request: v1::ListLocks, linearizable: bool) -> QueryResult {
        let query = convert::decode_list_query(request).map_err(|_| v1::QueryError::Invalid)?;
        let (mut locks, mut next) = self.reader.list_locks(&query);
        if linearizable {
            let names: Vec<LockName> = locks.into_iter().map(|lock| lock.name).collect();
            self.resolve_delegations(&names).await?;
            (locks, next) = self.reader.list_locks(&query);
        }
        Ok(Reply::Locks(v1::Locks {
            locks: locks.iter().map(Into::into).collect(),
            next_after: next.map(|name| name.to_string()).unwrap_or_default(),
        }))
    }

    async fn get_history(
        &self,
        request: v1::GetHistory,
        linearizable: bool,
        rights: &Rights,
    ) -> QueryResult {
        let name = parse_lock_name(&request.name)?;
        if linearizable {
            self.resolve_delegations(std::slice::from_ref(&name))
                .await?;
        }
        let before = (request.before > 0).then_some(Revision(request.before));
        let limit = (request.limit as usize).clamp(1, PAGE_MAX);
        let (records, next) = self.reader.history(rights, &name, before, limit);
        Ok(Reply::History(v1::History {
            records: records.iter().map(Into::into).collect(),
            next_before: next.map_or(0, |revision| revision.0),
        }))
    }

    async fn list_history(
        &self,
        request: v1::ListHistory,
        linearizable: bool,
        rights: &Rights,
    ) -> QueryResult {
        let query = HistoryQuery {
            source: match request.attempts {
                true => HistorySource::Attempts,
                false => HistorySource::Table,
            },
            prefix: request.prefix,
            after: Revision(request.after),
            limit: (request.limit as usize).clamp(1, PAGE_MAX),
        };
        if linearizable && request.after == 0 && !request.attempts {
            let locks = self.reader.readable_locks(rights, &query.prefix);
            self.resolve_delegations(&locks).await?;
        }
        let since = (request.since_ms > 0).then(|| Duration::from_millis(request.since_ms));
        let query = self.reader.limit_age(query, since);
        let wait = Duration::from_millis(request.wait_ms.into());
        let page = self.reader.history_after(rights, query, wait).await;
        Ok(Reply::History(v1::History {
            records: page.records.iter().map(Into::into).collect(),
            next_before: page.next().map_or(0, |revision| revision.0),
        }))
    }

    async fn verify_token(&self, request: v1::Verify) -> QueryResult {
        let name = parse_lock_name(&request.name)?;
        let token = Token::new(request.token).ok_or(v1::QueryError::Invalid)?;
        self.resolve_delegations(std::slice::from_ref(&name))
            .await?;
        let status = self.reader.verify_token(&name, token);
        Ok(Reply::Verified((&status).into()))
    }

    async fn run_diagnostic(
        &self,
        request: v1::DiagnosticQuery,
        linearizable: bool,
        rights: &Rights,
    ) -> QueryResult {
        let query = DiagnosticQuery::try_from(request).map_err(|_| v1::QueryError::Invalid)?;
        if let DiagnosticQuery::LockExplanation(name) = &query
            && linearizable
        {
            self.resolve_delegations(std::slice::from_ref(name)).await?;
        }
        let result = self.reader.run_diagnostic(rights, &query);
        Ok(Reply::Diagnostic((&result).into()))
    }

    async fn resolve_delegations(&self, names: &[LockName]) -> Result<(), v1::QueryError> {
        let resolved = self.reader.resolve_delegations(names).await;
        resolved.map_err(|_unresolved| v1::QueryError::DelegateUnreachable)
    }

    async fn break_lock(&self, request: v1::BreakLock, operator: Arc<str>) -> QueryResult {
        if !self.breaks_allowed {
            return Err(v1::QueryError::Forbidden);
        }
        let name = parse_lock_name(&request.name)?;
        if let Some(moved) = self.reader.moved_lock(&name) {
            return Ok(Reply::Moved(moved));
        }
        let command = Command::Break(BreakLock {
            lock: name.clone(),
            reason: request.reason.into(),
            force: request.force,
            operator,
        });
        loop {
            return match self.proposer.propose(command.clone(), &self.origin).await {
                // One command breaks only so many claims.
                Ok(TableReply::Broken(BreakReply::Partial)) => continue,
                Ok(TableReply::Broken(reply)) => Ok(Reply::Broken(v1::Broken {
                    lease_left_ms: self.reader.lease_left_ms(&name),
                    ..v1::Broken::from(&reply)
                })),
                Ok(other) => unreachable!("a break has the reply {other:?}"),
                Err(error) => Err(proposal_error(&error)),
            };
        }
    }
}

/// The reply to a query that was not executed.
pub fn error_reply(id: u64, error: v1::QueryError) -> v1::QueryReply {
    v1::QueryReply {
        id,
        reply: Some(Reply::Error(error.into())),
        ..v1::QueryReply::default()
    }
}

/// Shortens lists so that the reply fits into a frame. A shortened reply contains the total number, or where the next page
/// starts.
fn truncate_reply(mut reply: Reply) -> QueryResult {
    match &mut reply {
        Reply::Lock(lock) => truncate_lock(lock),
        Reply::Locks(page) => {
            page.locks.iter_mut().for_each(truncate_lock);
            if wire::truncate_to_bytes(&mut page.locks, LIST_BYTES_MAX) {
                page.next_after = page
                    .locks
                    .last()
                    .map_or_else(String::new, |lock| lock.name.clone());
            }
        }
        Reply::History(page) => {
            if wire::truncate_to_bytes(&mut page.records, LIST_BYTES_MAX) {
                page.next_before = page.records.last().map_or(0, |record| record.revision);
            }
        }
        Reply::Diagnostic(result) => truncate_diagnostics(result),
        Reply::Verified(_)
        | Reply::Broken(_)
        | Reply::Durable(_)
        | Reply::Moved(_)
        | Reply::Error(_) => {}
    }
    if reply.encoded_len() > ITEM_BYTES_MAX {
        tracing::error!(bytes = reply.encoded_len(), "query reply too large");
        return Err(v1::QueryError::TooLarge);
    }
    Ok(reply)
}

fn truncate_lock(lock: &mut v1::Lock) {
    wire::truncate_to_bytes(&mut lock.holders, LIST_BYTES_MAX / 2);
    wire::truncate_to_bytes(&mut lock.queue, LIST_BYTES_MAX / 2);
}

fn truncate_diagnostics(result: &mut v1::DiagnosticResult) {
    use v1::diagnostic_result::View;
    match &mut result.view {
        Some(View::Deadlocks(list)) => {
            _ = wire::truncate_to_bytes(&mut list.deadlocks, LIST_BYTES_MAX)
        }
        Some(View::LockOrder(order)) => {
            let edges = order.edges.iter_mut();
            edges.for_each(|edge| edge.closed_cycle.truncate(CYCLE_CLASSES_MAX));
            let total = order.edges.len();
            wire::truncate_to_bytes(&mut order.edges, LIST_BYTES_MAX);
            order.missed_edges += (total - order.edges.len()) as u64;
        }
        Some(View::Waits(waits)) => {
            waits.truncated |= wire::truncate_to_bytes(&mut waits.edges, LIST_BYTES_MAX)
        }
        Some(View::Sessions(list)) => {
            list.truncated |= wire::truncate_to_bytes(&mut list.sessions, LIST_BYTES_MAX);
        }
        Some(View::LockExplanation(explanation)) => {
            wire::truncate_to_bytes(&mut explanation.holders, LIST_BYTES_MAX / 2);
            wire::truncate_to_bytes(&mut explanation.queue, LIST_BYTES_MAX / 2);
        }
        Some(View::Contention(view)) => {
            _ = wire::truncate_to_bytes(&mut view.locks, LIST_BYTES_MAX)
        }
        None => {}
    }
}

/// Queries about the whole cluster need the right to read all locks.
fn is_allowed(query: &Query, rights: &Rights) -> bool {
    match query {
        Query::GetLock(get) => rights.allows(Right::Read, &get.name),
        Query::ListLocks(list) => rights.allows(Right::Read, &list.prefix),
        Query::GetHistory(get) => rights.allows(Right::Read, &get.name),
        // Records that the sidecar may not see are left out.
        Query::ListHistory(list) => rights.allows_some_reads(&list.prefix),
        // A resource that checks tokens needs no more rights than the apps that send them.
        Query::Verify(verify) => {
            rights.allows(Right::Read, &verify.name) || rights.allows(Right::Claim, &verify.name)
        }
        Query::BreakLock(request) => rights.allows(Right::Break, &request.name),
        Query::Diagnostic(request) => rights.allows(Right::Read, diagnosed_lock(request)),
        // The rights to the claim's locks are checked with the claim.
        Query::Durable(_) => true,
    }
}

/// The lock of a query that only the cluster with this lock can answer. History stays where it was made.
fn lock_in_use(query: &Query) -> Option<LockName> {
    let name = match query {
        Query::GetLock(get) => &get.name,
        Query::Verify(verify) => &verify.name,
        Query::Diagnostic(request) => diagnosed_lock(request),
        Query::GetHistory(_)
        | Query::ListLocks(_)
        | Query::ListHistory(_)
        | Query::BreakLock(_)
        | Query::Durable(_) => return None,
    };
    parse_lock_name(name).ok()
}

/// The lock of a query for history or an explanation.
fn queried_lock(query: &Query) -> Option<LockName> {
    let name = match query {
        Query::GetHistory(get) => &get.name,
        Query::Diagnostic(request) => diagnosed_lock(request),
        Query::GetLock(_)
        | Query::ListLocks(_)
        | Query::ListHistory(_)
        | Query::Verify(_)
        | Query::BreakLock(_)
        | Query::Durable(_) => "",
    };
    parse_lock_name(name).ok()
}

/// The lock that a diagnostic query is about, or "", the common prefix of all names.
fn diagnosed_lock(request: &v1::DiagnosticQuery) -> &str {
    match &request.query {
        Some(v1::diagnostic_query::Query::LockExplanation(name)) => name,
        _ => "",
    }
}

fn parse_lock_name(text: &str) -> Result<LockName, v1::QueryError> {
    LockName::parse(text).map_err(|_| v1::QueryError::Invalid)
}

pub(super) fn proposal_error(failure: &RequestFailure) -> v1::QueryError {
    match failure {
        RequestFailure::Overloaded => v1::QueryError::Overloaded,
        RequestFailure::Proposal(ProposeError::NotLeader) => v1::QueryError::NotLeader,
        RequestFailure::Proposal(ProposeError::UnknownOutcome | ProposeError::Stopped(_)) => {
            v1::QueryError::NoQuorum
        }
    }
}

pub(super) fn read_error(error: ReadError) -> v1::QueryError {
    match error {
        ReadError::NotLeader => v1::QueryError::NotLeader,
        ReadError::NoQuorum | ReadError::Stopped(_) => v1::QueryError::NoQuorum,
    }
}
