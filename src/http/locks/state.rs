//! The state of locks: a list, one lock, and its changes.

use std::time::Duration;

use axum::extract::Request;
use axum::response::Response;
use axum::routing::get;
use utoipa::OpenApi;

use super::backend::{Backend, LockServer};
use super::lock_events::lock_events_response;
use super::openapi_params::{ConsistencyParam, LockNamePath, LockStateParam};
use crate::json::read_response;
use crate::long_poll::long_poll;
use crate::request::query::{QueryParams, last_event_id, lock_name};
use crate::route::{ResponseFormat, Route};
use crate::server::ClientConnection;
use sidelock_config::limits;
use sidelock_queries::locks::{GetLock, ListLocks};
use sidelock_table::id::Revision;
use sidelock_views::locks::{LockBody, LockList};
use sidelock_views::problem::Problem;

pub(super) fn routes<S: LockServer>() -> Vec<Route<S>> {
    vec![
        ("/v1/locks", ResponseFormat::Json, get(list_locks)),
        ("/v1/locks/{name}", ResponseFormat::Json, get(get_lock)),
        (
            "/v1/locks/{name}/events",
            ResponseFormat::Events,
            get(stream_lock_events),
        ),
    ]
}

#[derive(OpenApi)]
#[openapi(paths(list_locks, get_lock, stream_lock_events))]
pub(super) struct Operations;

/// List the locks that are in use
///
/// The list contains locks that are held, waited for or closed. Free locks are not listed.
#[utoipa::path(
    get, path = "/v1/locks", operation_id = "listLocks", tag = "locks",
    params(
        ("prefix" = inline(Option<String>), Query, description = "Only locks whose names start with this text"),
        ("state" = inline(Option<LockStateParam>), Query, description = "Only locks in this state"),
        ("limit" = inline(Option<u64>), Query, description = "Maximum number of items in a page; 100 if absent", minimum = 1, maximum = 1000),
        ("cursor" = inline(Option<String>), Query, description = "`next_cursor` of the previous page", min_length = 1, max_length = 512),
        ("consistency" = inline(Option<ConsistencyParam>), Query, description = "How current the result must be; `available` if absent"),
        ("max_age_ms" = inline(Option<u64>), Query, description = "The greatest age that the result may have. An older one is the error `stale`", minimum = 0, maximum = 86400000),
    ),
    responses((status = 200, description = "A page of locks, sorted by name", body = LockList)),
)]
async fn list_locks(Backend(backend): Backend, request: Request) -> Result<Response, Problem> {
    const KNOWN: &[&str] = &[
        "prefix",
        "state",
        "limit",
        "cursor",
        "consistency",
        "max_age_ms",
    ];
    let params = QueryParams::parse(request.uri(), KNOWN)?;
    let query = params.lock_list(limits::PAGE_LIMITS)?;
    let (consistency, max_age) = (params.consistency()?, params.max_age()?);
    drop(request);
    let (page, freshness) = backend.read(ListLocks::from(query), consistency).await?;
    freshness.check_age(max_age)?;
    let list = LockList::new(freshness.clone(), &page.items, page.next_cursor.as_deref());
    Ok(read_response(freshness, &list))
}

/// Show a lock
///
/// A lock that nobody uses is free. With `wait_revision`, the response comes when the lock has a later revision, or
/// after `wait_ms`.
#[utoipa::path(
    get, path = "/v1/locks/{name}", operation_id = "getLock", tag = "locks",
    params(
        LockNamePath,
        ("wait_revision" = inline(Option<u64>), Query, description = "Wait for a revision greater than this one", minimum = 0),
        ("wait_ms" = inline(Option<u64>), Query, description = "How long to wait at most; with `wait_revision`, 25000 if absent", minimum = 0, maximum = 3600000),
        ("consistency" = inline(Option<ConsistencyParam>), Query, description = "How current the result must be; `available` if absent"),
        ("max_age_ms" = inline(Option<u64>), Query, description = "The greatest age that the result may have. An older one is the error `stale`", minimum = 0, maximum = 86400000),
    ),
    responses((status = 200, description = "The lock", body = LockBody)),
)]
async fn get_lock(Backend(backend): Backend, request: Request) -> Result<Response, Problem> {
    let name = lock_name(request.uri())?;
    let known = &["wait_revision", "wait_ms", "consistency", "max_age_ms"];
    let params = QueryParams::parse(request.uri(), known)?;
    let (poll, consistency) = (long_poll(&params)?, params.consistency()?);
    let max_age = params.max_age()?;
    drop(request);
    let mut after = poll.after.map(Revision);
    if after.is_none() && poll.wait > Duration::ZERO {
        let current = backend.read(GetLock::now(name.clone()), consistency);
        after = Some(current.await?.0.revision);
    }
    let query = GetLock {
        name,
        after,
        wait: poll.wait,
    };
    let (lock, freshness) = backend.read(query, consistency).await?;
    freshness.check_age(max_age)?;
    Ok(read_response(
        freshness.clone(),
        &LockBody::new(freshness, &lock),
    ))
}

/// Stream the changes of a lock
///
/// The first event reports the current state. Each change is an event with the name of the new state (`free`, `held`
/// or `closed`) and a `Lock` as data. While the lock cannot be read, there is an event `unavailable` with a `Problem`.
/// A caller that may not read the lock gets the error `forbidden` instead of a stream. If a lock keeps changing, its changes
/// are merged into 1 to 20 events a second.
#[utoipa::path(
    get, path = "/v1/locks/{name}/events", operation_id = "streamLockEvents", tag = "locks",
    params(
        LockNamePath,
        ("Last-Event-ID" = inline(Option<u64>), Header, description = "Continue after the event with this `id`", minimum = 0),
    ),
    responses((status = 200, description = "The events", content_type = "text/event-stream", body = String)),
)]
async fn stream_lock_events(
    Backend(backend): Backend,
    request: Request,
) -> Result<Response, Problem> {
    let name = lock_name(request.uri())?;
    QueryParams::parse(request.uri(), &[])?;
    let after = last_event_id(request.headers())?;
    let shutdown = ClientConnection::of(&request).shutdown_token();
    drop(request);
    lock_events_response(backend, name, after, shutdown).await
}
