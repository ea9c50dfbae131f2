//! Writes the audit trail of the operators' HTTP API. This is the outermost middleware, and it takes every request that is not
//! a read for an action. So a new route is covered without any code of its own.

use std::sync::Arc;

use axum::RequestExt;
use axum::extract::{RawPathParams, Request, State};
use axum::http::Method;
use axum::middleware::Next;
use axum::response::Response;

use super::context::AdminContext;
use super::problem::task_ended;
use super::routing::forward::forwarded_operator;
use sidelock_http::server::ClientConnection;
use sidelock_telemetry::logging::audit::{ActionResult, OperatorAction, PendingAction};
use sidelock_views::problem::{Problem, ProblemCode};

/// Reads that only operators may make.
const RECORDED_READS: &[&str] = &["/v1/backup"];
/// Routes that only read, whatever their method.
const READING_ROUTES: &[&str] = &["/v1/locks/{name}/verify"];
/// Changes that wait, and that an operator cancels by hanging up.
const CANCELLABLE_ROUTES: &[&str] = &["/v1/fleet/slots/{slot}/give-away"];

#[derive(Clone)]
pub(super) struct AuditedApi {
    pub(super) admin: Arc<AdminContext>,
    /// The paths with their placeholders. Axum's `MatchedPath` would cost each request of a sidecar an allocation too.
    pub(super) routes: Arc<[&'static str]>,
}

pub(super) async fn record_actions(
    State(api): State<AuditedApi>,
    mut request: Request,
    next: Next,
) -> Response {
    let uri = request.uri().clone();
    let route = route_of(uri.path(), &api.routes);
    if !is_action(request.method(), route) {
        return next.run(request).await;
    }
    let parameters = request.extract_parts::<RawPathParams>().await.ok();
    let action = describe(&api.admin, &request, route, parameters.as_ref());
    // For the records of `rule_changes.rs`.
    request.extensions_mut().insert(action.clone());
    let action = PendingAction::begin(action);
    request.extensions_mut().insert(action.body().clone());
    let ends_with_caller = request.method().is_safe() || CANCELLABLE_ROUTES.contains(&route);
    let recorded = async move {
        let response = next.run(request).await;
        let (result, detail) = result_of(&response);
        action.finish(result, &detail);
        response
    };
    if ends_with_caller {
        return recorded.await;
    }
    // The change goes on if the caller leaves, so that the record has its result.
    let response = tokio::spawn(recorded).await;
    response.unwrap_or_else(|error| task_ended(error).render(uri.path(), ""))
}

/// The route that serves a path, or else the path itself.
fn route_of<'a>(path: &'a str, routes: &[&'static str]) -> &'a str {
    let fits = |(pattern, segment): (&str, &str)| {
        pattern == segment || (pattern.starts_with('{') && !segment.is_empty())
    };
    let matching = routes.iter().copied().filter(|route| {
        let (patterns, segments) = (route.split('/'), path.split('/'));
        patterns.clone().count() == segments.clone().count() && patterns.zip(segments).all(fits)
    });
    let closest = matching.min_by_key(|route| route.matches('{').count());
    closest.unwrap_or(path)
}

fn is_action(method: &Method, route: &str) -> bool {
    match method.is_safe() {
        true => RECORDED_READS.contains(&route),
        false => !READING_ROUTES.contains(&route),
    }
}

/// `parameters` is `None` if the path cannot be decoded.
fn describe(
    admin: &AdminContext,
    request: &Request,
    route: &str,
    parameters: Option<&RawPathParams>,
) -> OperatorAction {
    let connection = ClientConnection::of(request);
    let identity = connection.peer().and_then(|peer| peer.identity.clone());
    let (caller, via) = match forwarded_operator(admin, request) {
        Ok(Some(operator)) => (Some(operator), identity.map(|it| format!("node {it}"))),
        Ok(None) | Err(_) => (identity, None),
    };
    let object = match parameters {
        Some(parameters) => Vec::from_iter(parameters.iter().map(|(_, value)| value)).join(" "),
        None => request.uri().path().to_owned(),
    };
    OperatorAction {
        caller,
        address: connection.peer().map(|peer| peer.address),
        via,
        action: format!("{} {route}", request.method()),
        object: Some(object).filter(|object| !object.is_empty()),
        query: request.uri().query().map(str::to_owned),
    }
}

fn result_of(response: &Response) -> (ActionResult, String) {
    let Some(problem) = response.extensions().get::<Problem>() else {
        return match response.status() {
            status if status.is_success() => (ActionResult::Succeeded, String::new()),
            status => (ActionResult::Failed, status.to_string()),
        };
    };
    result_of_problem(problem)
}

pub(super) fn result_of_problem(problem: &Problem) -> (ActionResult, String) {
    let result = match problem.code() {
        ProblemCode::Forbidden | ProblemCode::Unauthorized => ActionResult::Denied,
        ProblemCode::NotLeader | ProblemCode::WrongCluster => ActionResult::Redirected,
        // These can follow a change, or a part of it.
        code if code.status().is_server_error() => ActionResult::Unknown,
        _ => ActionResult::Failed,
    };
    let detail = format!("{}: {}", problem.code().as_str(), problem.detail());
    (result, detail)
}
