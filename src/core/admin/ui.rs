//! The web page `/ui`, and the data that keeps it up to date.

use std::sync::Arc;

use axum::Router;
use axum::extract::FromRequestParts;
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use axum::routing::get;
use serde_json::{Map, Value, json};

use super::authorization::AdminRequest;
use super::cluster_status::cluster_status;
use super::consistent_read::{ALL_LOCKS, ConsistentRead};
use super::context::Server;
use super::problem::unavailable;
use crate::reads::execute::execute;
use sidelock_http::locks::overview_panels;
use sidelock_table::views::locks::Consistency;
use sidelock_ui as ui;
use sidelock_views::fleet::directory::MISSING_FIELD;
use sidelock_views::problem::{Problem, ProblemCode};

pub fn routes<S>() -> Router<S>
where
    S: Clone + Send + Sync + 'static,
    AdminRequest: FromRequestParts<S>,
{
    Router::new()
        .route("/ui", get(static_file))
        .route("/ui/", get(static_file))
        .route("/ui/live", get(live_updates))
        .route("/ui/{*file}", get(static_file))
}

/// Show the index of the API
///
/// The response has the version and the most important paths. Browsers are redirected to `/ui`.
#[utoipa::path(
    get, path = "/", operation_id = "getIndex", tag = "node",
    responses(
        (status = 200, description = "The version and the most important paths", body = serde_json::Value),
        (status = 307, description = "Redirect to `/ui`, if `Accept` contains text/html"),
    ),
)]
pub(super) async fn index(headers: HeaderMap) -> Response {
    let paths = [
        ("cluster", "/v1/cluster"),
        ("locks", "/v1/locks"),
        ("ready", "/readyz"),
        ("metrics", "/metrics"),
        ("openapi", "/openapi.json"),
        ("ui", "/ui"),
    ];
    ui::index(&headers, "sidelock core", &paths)
}

async fn static_file(uri: Uri) -> Result<Response, Problem> {
    let text = "this page does not exist";
    ui::file_response(uri.path()).ok_or_else(|| Problem::new(ProblemCode::NotFound, text))
}

async fn live_updates(request: AdminRequest) -> Result<Response, Problem> {
    let (permits, shutdown) = match &request.server {
        Server::Node(node) => (&node.page_permits, &node.shutdown_token),
        Server::Replay(replay) => (&replay.page_permits, &replay.shutdown_token),
    };
    let permits = Arc::clone(permits);
    let permit = permits.try_acquire_owned().map_err(|_none| {
        let text = "too many web pages are open: close one of them";
        unavailable(ProblemCode::NotReady, text)
    })?;
    let shutdown = shutdown.clone().cancelled_owned();
    let request = Arc::new(request);
    Ok(ui::overview_stream(permit, shutdown, move || {
        let request = Arc::clone(&request);
        async move { page_data(&request).await }
    }))
}

/// Everything that the page shows. Parts that are not available are left out.
async fn page_data(request: &AdminRequest) -> Value {
    let mut data = Map::new();
    data.insert("version".to_owned(), env!("CARGO_PKG_VERSION").into());
    let (name, server) = match &request.server {
        Server::Node(node) => ("cluster", json!(cluster_status(&node.local_node).await)),
        Server::Replay(context) => ("replay", context.status().await),
    };
    data.insert(name.to_owned(), server);
    let read = ConsistentRead::begin(request, ALL_LOCKS, Consistency::Available).await;
    if read
        .as_ref()
        .is_err_and(|problem| problem.code() == ProblemCode::Forbidden)
    {
        data.insert("forbidden".to_owned(), true.into());
    }
    if let Ok(read) = read {
        let missing = read.freshness.missing_names();
        if !missing.is_empty() {
            data.insert(MISSING_FIELD.to_owned(), missing.into());
        }
        for panel in overview_panels() {
            // The panels share the confirmation above.
            let result = execute(
                read.table.source(),
                &panel.query,
                &request.rights,
                Consistency::Cached,
            );
            let Ok((output, _)) = result.await else {
                continue;
            };
            let json = panel.json(read.freshness.clone(), output);
            data.insert(panel.key.to_owned(), json);
        }
    }
    Value::Object(data)
}
