//! The HTTP API of a replay: the reads of a node, at the current revision of the replay, and the moves to another one.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method};
use axum::middleware::Next;
use axum::response::Response;
use axum::routing::get;
use axum::{Router, middleware};
use serde::{Deserialize, Serialize};

use super::authorization::check_origin;
use super::context::ReplayContext;
use super::{closures, ui};
use crate::backup::replay::{MoveError, Target};
use sidelock_http::json::{OK, json_response};
use sidelock_http::json_object::parse_document;
use sidelock_http::locks;
use sidelock_http::request::body::read_body;
use sidelock_http::server::{method_not_allowed, render_problems};
use sidelock_table::id::{LockName, Revision};
use sidelock_ui::index;
use sidelock_views::problem::{Problem, ProblemCode};

const PATH: &str = "/v1/replay";

pub(crate) fn router(context: Arc<ReplayContext>) -> Router {
    let mut router = ui::routes();
    for (path, _, methods) in locks::routes::<ReplayContext>() {
        router = router.route(path, methods);
    }
    router
        .route("/", get(list_paths))
        .route(PATH, get(get_status).post(change_revision))
        .route("/v1/closures", get(closures::list_closures))
        .fallback(async || Problem::new(ProblemCode::NotFound, "a replay does not have this path"))
        .method_not_allowed_fallback(method_not_allowed)
        .layer(middleware::from_fn(check_request))
        .layer(middleware::from_fn(render_problems))
        .with_state(context)
}

/// Refuses changes.
async fn check_request(request: Request, next: Next) -> Result<Response, Problem> {
    check_origin(&request)?;
    let is_move = request.uri().path() == PATH && request.method() == Method::POST;
    if !is_move && !request.method().is_safe() {
        let text = "this is a replay of a backup: it only shows the past. Change the running cluster instead";
        return Err(Problem::new(ProblemCode::MethodNotAllowed, text));
    }
    Ok(next.run(request).await)
}

async fn list_paths(headers: HeaderMap) -> Response {
    let paths = [("replay", PATH), ("locks", "/v1/locks"), ("ui", "/ui")];
    index(&headers, "sidelock replay", &paths)
}

async fn get_status(State(context): State<Arc<ReplayContext>>) -> Response {
    json_response(OK, &context.status().await)
}

/// The body has one of these members.
#[derive(Serialize, Deserialize)]
#[serde(
    rename_all = "lowercase",
    expecting = "one of {\"revision\": 42}, {\"next\": \"orders/42\"} and {\"previous\": \"orders/42\"}"
)]
enum MoveBody {
    Revision(u64),
    /// The name of a lock.
    Next(String),
    /// The name of a lock.
    Previous(String),
}

async fn change_revision(
    State(context): State<Arc<ReplayContext>>,
    request: Request,
) -> Result<Response, Problem> {
    let body = read_body(request).await?;
    let target = parse_target(parse_document(&body)?)?;
    let replay = Arc::clone(&context);
    let moved = tokio::task::spawn_blocking(move || replay.replay.move_to(&target)).await;
    moved.expect("a move does not panic")?;
    Ok(json_response(OK, &context.status().await))
}

fn parse_target(body: MoveBody) -> Result<Target, Problem> {
    let lock = |name: &str| {
        LockName::parse(name).map_err(|error| Problem::invalid(format!("the lock name {error}")))
    };
    Ok(match body {
        MoveBody::Revision(revision) => Target::Revision(Revision(revision)),
        MoveBody::Next(name) => Target::NextEvent(lock(&name)?),
        MoveBody::Previous(name) => Target::PreviousEvent(lock(&name)?),
    })
}

impl From<MoveError> for Problem {
    fn from(error: MoveError) -> Self {
        let code = match error {
            MoveError::NoRevision { .. } => ProblemCode::InvalidRequest,
            MoveError::NoEvent { .. } => ProblemCode::NotFound,
            MoveError::Backup(_) => ProblemCode::Internal,
        };
        Self::new(code, error.to_string())
    }
}
