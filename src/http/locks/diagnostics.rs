//! The operations that explain contention: why a lock is held, deadlocks, lock order, waits, sessions.

use std::time::Duration;

use axum::extract::Request;
use axum::response::Response;
use axum::routing::get;
use utoipa::OpenApi;

use super::backend::{Backend, LockServer};
use super::openapi_params::{
    ConsistencyParam, GroupParam, LockNamePath, OrderParam, ScopeParam, SortParam, WindowParam,
};
use crate::json::read_response;
use crate::request::query::{QueryParams, lock_name};
use crate::route::{ResponseFormat, Route};
use sidelock_config::limits;
use sidelock_queries::contention::GetContention;
use sidelock_queries::deadlocks::{ListDeadlockCycles, ListDeadlocks};
use sidelock_queries::explanation::ExplainLock;
use sidelock_queries::held_locks::ListHeldLocks;
use sidelock_queries::held_locks::SortKey;
use sidelock_queries::lock_order::GetLockOrder;
use sidelock_queries::sessions::ListSessions;
use sidelock_queries::waits::GetWaits;
use sidelock_table::id::LOCK_NAME_BYTES_MAX;
use sidelock_table::views::contention::TimeWindow;
use sidelock_table::views::locks::Consistency;
use sidelock_views::contention::{ContentionBody, ContentionScope};
use sidelock_views::explanation::LockExplanationBody;
use sidelock_views::freshness::Freshness;
use sidelock_views::held_locks::HeldLockList;
use sidelock_views::lock_order::LockOrderBody;
use sidelock_views::problem::Problem;
use sidelock_views::sessions::SessionList;
use sidelock_views::waits::{DeadlockList, WaitGraphBody};

pub(super) fn routes<S: LockServer>() -> Vec<Route<S>> {
    vec![
        (
            "/v1/locks/{name}/why",
            ResponseFormat::Json,
            get(explain_lock),
        ),
        ("/v1/held-locks", ResponseFormat::Json, get(list_held_locks)),
        ("/v1/deadlocks", ResponseFormat::Json, get(list_deadlocks)),
        ("/v1/lock-order", ResponseFormat::Json, get(get_lock_order)),
        ("/v1/waits", ResponseFormat::Json, get(get_waits)),
        ("/v1/sessions", ResponseFormat::Json, get(list_sessions)),
        ("/v1/contention", ResponseFormat::Json, get(get_contention)),
    ]
}

#[derive(OpenApi)]
#[openapi(paths(
    explain_lock,
    list_held_locks,
    list_deadlocks,
    get_lock_order,
    get_waits,
    list_sessions,
    get_contention
))]
pub(super) struct Operations;

/// Explain a lock
///
/// The response lists the holders with their pods and times, the waiters with the claims that block them, and the last
/// events.
#[utoipa::path(
    get, path = "/v1/locks/{name}/why", operation_id = "explainLock", tag = "locks",
    params(
        LockNamePath,
        ("consistency" = inline(Option<ConsistencyParam>), Query, description = "How current the result must be; `available` if absent"),
    ),
    responses((status = 200, description = "The state of the lock and its reasons", body = LockExplanationBody)),
)]
async fn explain_lock(Backend(backend): Backend, request: Request) -> Result<Response, Problem> {
    let name = lock_name(request.uri())?;
    let (view, freshness) = backend
        .read(ExplainLock::new(name), consistency_of(request)?)
        .await?;
    let body = LockExplanationBody::new(freshness.clone(), &view);
    Ok(read_response(freshness, &body))
}

/// Search and sort the held locks
///
/// The response has one row for each lock, with a holder, its age and the number of waiters. Many locks are read in
/// parts, so the rows need not be from the same moment. A node runs one such search at a time, and refuses others that would wait long.
#[utoipa::path(
    get, path = "/v1/held-locks", operation_id = "listHeldLocks", tag = "locks",
    params(
        ("search" = inline(Option<String>), Query, description = "List only locks with this text in their name, or in the claim id, owner, identity, service, program or call site of their oldest holder. Case matters", max_length = 512),
        ("sort" = inline(Option<SortParam>), Query, description = "The column to sort by; `age` if absent"),
        ("order" = inline(Option<OrderParam>), Query, description = "The direction; if absent, `desc` for `age` and `waiters`, and otherwise `asc`"),
        ("limit" = inline(Option<u64>), Query, description = "Maximum number of locks; 100 if absent", minimum = 1, maximum = 1000),
        ("consistency" = inline(Option<ConsistencyParam>), Query, description = "How current the result must be; `available` if absent"),
    ),
    responses((status = 200, description = "The first locks in this order", body = HeldLockList)),
)]
async fn list_held_locks(Backend(backend): Backend, request: Request) -> Result<Response, Problem> {
    let known = &["search", "sort", "order", "limit", "consistency"];
    let params = QueryParams::parse(request.uri(), known)?;
    drop(request);
    let short = |text: &str| (text.len() <= LOCK_NAME_BYTES_MAX).then(|| text.to_owned());
    let search = params.parse_with("search", "at most 512 bytes long", short)?;
    let sort = params.parse_with("sort", "age, waiters, name or holder", SortKey::parse)?;
    let sort = sort.unwrap_or(SortKey::Age);
    let direction = |word: &str| matches!(word, "asc" | "desc").then_some(word == "desc");
    let is_descending = params.parse_with("order", "asc or desc", direction)?;
    let is_descending = is_descending.unwrap_or(matches!(sort, SortKey::Age | SortKey::Waiters));
    let limit = params.limit(limits::PAGE_DEFAULT as u32, limits::PAGE_MAX as u32)?;
    let query = ListHeldLocks::new(search.unwrap_or_default(), sort, is_descending, limit);
    let (view, freshness) = backend.read(query, params.consistency()?).await?;
    let body = HeldLockList::new(freshness.clone(), &view);
    Ok(read_response(freshness, &body))
}

/// List recent deadlocks
///
/// Each deadlock has its whole cycle and the claim that was ended to resolve it.
#[utoipa::path(
    get, path = "/v1/deadlocks", operation_id = "listDeadlocks", tag = "cluster",
    params(
        ("limit" = inline(Option<u64>), Query, description = "Maximum number of deadlocks; 20 if absent", minimum = 1, maximum = 100),
        ("consistency" = inline(Option<ConsistencyParam>), Query, description = "How current the result must be; `available` if absent"),
        ("group" = inline(Option<GroupParam>), Query, description = "List only the newest deadlock of each cycle. Cycles are equal if their call sites and lock names are, apart from an id with a digit at the end of a name"),
    ),
    responses((status = 200, description = "The deadlocks, newest first", body = DeadlockList)),
)]
async fn list_deadlocks(Backend(backend): Backend, request: Request) -> Result<Response, Problem> {
    let params = QueryParams::parse(request.uri(), &["limit", "group", "consistency"])?;
    let by_cycle = params.parse_with("group", "cycle", |it| (it == "cycle").then_some(()))?;
    let limit = params.limit(limits::DEADLOCKS_DEFAULT, limits::DEADLOCKS_MAX)?;
    let consistency = params.consistency()?;
    drop(request);
    let (view, freshness) = match by_cycle {
        Some(()) => {
            backend
                .read(ListDeadlockCycles::new(limit), consistency)
                .await?
        }
        None => backend.read(ListDeadlocks::new(limit), consistency).await?,
    };
    let body = DeadlockList::new(freshness.clone(), &view.deadlocks);
    Ok(read_response(freshness, &body))
}

/// Show the order in which locks are taken
///
/// The class of a lock is the first part of its name, up to the slash. The response lists which class was held while a
/// lock of another class was taken. Orders that contradict each other are inversions: they can lead to a deadlock,
/// even if there has been none so far. If the sidecar adds a prefix to lock names, the classes are those of the cluster,
/// with the prefix: `shop/orders`.
#[utoipa::path(
    get, path = "/v1/lock-order", operation_id = "getLockOrder", tag = "cluster",
    params(("consistency" = inline(Option<ConsistencyParam>), Query, description = "How current the result must be; `available` if absent")),
    responses((status = 200, description = "The observed orders and their inversions", body = LockOrderBody)),
)]
async fn get_lock_order(Backend(backend): Backend, request: Request) -> Result<Response, Problem> {
    let (view, freshness) = backend.read(GetLockOrder, consistency_of(request)?).await?;
    let body = LockOrderBody::new(freshness.clone(), &view);
    Ok(read_response(freshness, &body))
}

/// Show which claims wait for each other
///
/// The response is the current wait-for graph. A waiting claim has edges only to the claims directly before it.
#[utoipa::path(
    get, path = "/v1/waits", operation_id = "getWaits", tag = "cluster",
    params(("consistency" = inline(Option<ConsistencyParam>), Query, description = "How current the result must be; `available` if absent")),
    responses((status = 200, description = "The wait-for graph, with at most 1000 edges", body = WaitGraphBody)),
)]
async fn get_waits(Backend(backend): Backend, request: Request) -> Result<Response, Problem> {
    let query = GetWaits::with_local_waiters();
    let (view, freshness) = backend.read(query, consistency_of(request)?).await?;
    let body = WaitGraphBody::new(freshness.clone(), &view);
    Ok(read_response(freshness, &body))
}

/// List the sidecars of the cluster
///
/// Each sidecar is listed with its session and the number of its claims. A caller who may read only some locks sees the
/// sidecars that claim one of them, or whose name prefix leads only to such locks.
#[utoipa::path(
    get, path = "/v1/sessions", operation_id = "listSessions", tag = "cluster",
    params(("consistency" = inline(Option<ConsistencyParam>), Query, description = "How current the result must be; `available` if absent")),
    responses((status = 200, description = "The sessions of the sidecars, at most 1000", body = SessionList)),
)]
async fn list_sessions(Backend(backend): Backend, request: Request) -> Result<Response, Problem> {
    let (view, freshness) = backend.read(ListSessions, consistency_of(request)?).await?;
    let body = SessionList::new(freshness.clone(), &view);
    Ok(read_response(freshness, &body))
}

/// Show the most contended locks
///
/// The response lists the locks for which claims waited longest, in this sidecar or in the whole cluster. Metrics do not
/// contain the names of locks; this operation does. A wait counts from its beginning. It no longer counts if the claim
/// gives up.
#[utoipa::path(
    get, path = "/v1/contention", operation_id = "getContention", tag = "cluster",
    params(
        ("window" = inline(Option<WindowParam>), Query, description = "The length of the window, which ends now; `1m` if absent"),
        ("scope" = inline(Option<ScopeParam>), Query, description = "Sidecars whose waits are counted; `pod` if absent. A node has only `cluster`"),
        ("limit" = inline(Option<u64>), Query, description = "Maximum number of locks; 20 if absent", minimum = 1, maximum = 100),
        ("consistency" = inline(Option<ConsistencyParam>), Query, description = "How current the result must be; `available` if absent"),
    ),
    responses((status = 200, description = "The most contended locks, the longest total wait first", body = ContentionBody)),
)]
async fn get_contention(Backend(backend): Backend, request: Request) -> Result<Response, Problem> {
    let params = QueryParams::parse(request.uri(), &["window", "scope", "limit", "consistency"])?;
    let limit = params.limit(limits::CONTENDED_DEFAULT, limits::CONTENDED_MAX)?;
    let window = params.parse_with("window", "1m, 10m or 1h", TimeWindow::parse)?;
    let window = window.unwrap_or(TimeWindow::Minute);
    let scope = params.parse_with("scope", "pod or cluster", ContentionScope::parse)?;
    drop(request);
    let consistency = params.consistency()?;
    let pod_view = match scope {
        Some(ContentionScope::Cluster) => None,
        Some(ContentionScope::Pod) | None => backend.pod_contention(window, limit as usize),
    };
    let Some(view) = pod_view else {
        if scope == Some(ContentionScope::Pod) {
            let text = "the parameter `scope` must be cluster, the only scope of a core node";
            return Err(Problem::invalid(text));
        }
        let query = GetContention { window, limit };
        let (view, freshness) = backend.read(query, consistency).await?;
        let body = ContentionBody::new(freshness.clone(), ContentionScope::Cluster, &view);
        return Ok(read_response(freshness, &body));
    };
    let freshness = Freshness {
        linearizable: true,
        age: Duration::ZERO,
        mode: backend.mode(),
        missing_clusters: Vec::new(),
    };
    let body = ContentionBody::new(freshness.clone(), ContentionScope::Pod, &view);
    Ok(read_response(freshness, &body))
}

/// For a request whose only parameter is `consistency`.
fn consistency_of(request: Request) -> Result<Consistency, Problem> {
    Ok(QueryParams::parse(request.uri(), &["consistency"])?.consistency()?)
}
