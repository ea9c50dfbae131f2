//! The history of one lock, and of all locks.

use std::time::Duration;

use axum::extract::Request;
use axum::response::Response;
use axum::routing::get;
use utoipa::OpenApi;

use super::backend::{Backend, LockServer};
use super::history_events::history_events_response;
use super::openapi_params::{ConsistencyParam, LockNamePath};
use crate::json::read_response;
use crate::request::accept::prefers_event_stream;
use crate::request::query::{QueryParams, last_event_id, lock_name};
use crate::route::{ResponseFormat, Route};
use crate::server::ClientConnection;
use sidelock_config::limits;
use sidelock_queries::history::{GetHistory, ListHistory};
use sidelock_table::id::Revision;
use sidelock_table::views::locks::HistorySource;
use sidelock_views::history::HistoryList;
use sidelock_views::problem::Problem;

pub(super) fn routes<S: LockServer>() -> Vec<Route<S>> {
    vec![
        (
            "/v1/locks/{name}/history",
            ResponseFormat::Json,
            get(get_lock_history),
        ),
        (
            "/v1/history",
            ResponseFormat::JsonOrEvents,
            get(list_history),
        ),
    ]
}

#[derive(OpenApi)]
#[openapi(paths(get_lock_history, list_history))]
pub(super) struct Operations;

/// Show the history of a lock
///
/// The history records who got the lock and when, who waited, and why each claim ended. The cluster keeps a limited
/// number of records.
#[utoipa::path(
    get, path = "/v1/locks/{name}/history", operation_id = "getLockHistory", tag = "locks",
    params(
        LockNamePath,
        ("limit" = inline(Option<u64>), Query, description = "Maximum number of items in a page; 100 if absent", minimum = 1, maximum = 1000),
        ("cursor" = inline(Option<String>), Query, description = "`next_cursor` of the previous page", min_length = 1, max_length = 20, pattern = "^[0-9]+$"),
        ("consistency" = inline(Option<ConsistencyParam>), Query, description = "How current the result must be; `available` if absent"),
    ),
    responses((status = 200, description = "A page of records, newest first", body = HistoryList)),
)]
async fn get_lock_history(
    Backend(backend): Backend,
    request: Request,
) -> Result<Response, Problem> {
    let name = lock_name(request.uri())?;
    let params = QueryParams::parse(request.uri(), &["limit", "cursor", "consistency"])?;
    let (limit, before) = params.history_page(limits::PAGE_LIMITS)?;
    drop(request);
    let query = GetHistory {
        name,
        before,
        limit,
    };
    let (page, freshness) = backend.read(query, params.consistency()?).await?;
    let next = page.next().map(|revision| revision.to_string());
    let list = HistoryList::new(&page, next.as_deref()).without(freshness.missing_names());
    Ok(read_response(freshness, &list))
}

/// Show the history of all locks
///
/// The history records who got which lock and when, who waited, and why each claim ended. It contains the locks that
/// the caller may read. If several clusters share their locks, each has a history of its own. With `Accept: text/event-stream`, the response is a stream that goes on with new records: each
/// is an event with the name of its `event`, its revision as `id`, and a `HistoryItem` as data. While the cluster does not
/// answer, there is an event `unavailable` with a `Problem`.
#[utoipa::path(
    get, path = "/v1/history", operation_id = "listHistory", tag = "locks",
    params(
        ("cluster" = inline(Option<String>), Query, description = "Name of a cluster, if several share their locks. Default: the one whose nodes the sidecar was given. A node has only the history of its own cluster"),
        ("source" = inline(Option<String>), Query, description = "`table` if absent. `attempts` lists what changes no lock, as events `left`: refused tries, and waits that ended at a sidecar. The leader keeps the newest 10,000 in memory, numbered in `revision`. A series of tries that goes on gets a new number and keeps its `claim_id`. Not available as a stream", pattern = "^(table|attempts)$"),
        ("prefix" = inline(Option<String>), Query, description = "Only records with a lock whose name starts with this text"),
        ("after_revision" = inline(Option<u64>), Query, description = "Only records after this revision", minimum = 0),
        ("since_ms" = inline(Option<u64>), Query, description = "Only records of the last so many milliseconds, and those whose age is unknown", minimum = 0),
        ("limit" = inline(Option<u64>), Query, description = "Maximum number of items in a page; 100 if absent", minimum = 1, maximum = 1000),
        ("cursor" = inline(Option<String>), Query, description = "`next_cursor` of the previous page", min_length = 1, max_length = 20, pattern = "^[0-9]+$"),
        ("Last-Event-ID" = inline(Option<u64>), Header, description = "Continue a stream after the event with this `id`", minimum = 0),
        ("consistency" = inline(Option<ConsistencyParam>), Query, description = "How current the result must be; `available` if absent"),
    ),
    responses((status = 200, description = "A page of records, oldest first. It can have fewer items than `limit`, also none, and still a `next_cursor`", body = HistoryList)),
)]
async fn list_history(Backend(backend): Backend, request: Request) -> Result<Response, Problem> {
    const KNOWN: &[&str] = &[
        "cluster",
        "source",
        "prefix",
        "after_revision",
        "since_ms",
        "limit",
        "cursor",
        "consistency",
    ];
    let params = QueryParams::parse(request.uri(), KNOWN)?;
    let (mut query, since) = params.history_list(limits::PAGE_LIMITS)?;
    let consistency = params.consistency()?;
    let backend = match params.get("cluster") {
        None => backend,
        Some(name) => backend.of_cluster(name)?,
    };
    let last_event = last_event_id(request.headers())?;
    if prefers_event_stream(request.headers()) {
        if query.source == HistorySource::Attempts {
            return Err(Problem::invalid(
                "source=attempts has no event stream: send `Accept: application/json`",
            ));
        }
        query.after = last_event.map_or(query.after, Revision);
        let shutdown = ClientConnection::of(&request).shutdown_token();
        drop(request);
        return history_events_response(backend, query, since, consistency, shutdown).await;
    }
    drop(request);
    let wait = Duration::ZERO;
    let read = backend.read(ListHistory { query, since, wait }, consistency);
    let (page, freshness) = read.await?;
    let next = page.next().map(|revision| revision.to_string());
    let list = HistoryList::new(&page, next.as_deref()).without(freshness.missing_names());
    Ok(read_response(freshness, &list))
}
