//! Requests that the server refuses before a handler sees them: malformed ones, and those on connections that are reserved
//! for probes. The router's middleware makes the response, so that it has the same headers and metrics as any other error.

use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http_body_util::BodyExt;
use tower::ServiceExt;

use super::server_limits::ServerLimits;
use sidelock_views::problem::{Problem, ProblemCode};

/// Request extension: the response must be this problem.
#[derive(Debug, Clone)]
struct Refusal(Problem);

/// The middleware of every router calls this first.
///
/// # Errors
/// If the server has refused the request.
pub fn check_admitted(request: &Request) -> Result<(), Problem> {
    match request.extensions().get::<Refusal>() {
        Some(Refusal(problem)) => Err(problem.clone()),
        None => Ok(()),
    }
}

/// The outer middleware of a server without traces: applies refusals, and turns problems into responses.
pub async fn render_problems(request: Request, next: Next) -> Response {
    let uri = request.uri().clone();
    let mut response = match check_admitted(&request) {
        Ok(()) => next.run(request).await,
        Err(problem) => problem.into_response(),
    };
    match response.extensions_mut().remove::<Problem>() {
        Some(problem) => problem.render(uri.path(), ""),
        None => response,
    }
}

/// The handler for methods that a path does not have.
pub async fn method_not_allowed(request: Request) -> Problem {
    let lock = request.uri().path().strip_prefix("/v1/locks/");
    let advice = match lock.is_some_and(|name| !name.contains('/')) {
        true => {
            "; to take a lock, send POST /v1/claims to a sidecar, and to release it, DELETE /v1/claims/ID"
        }
        false => "",
    };
    let detail = format!(
        "this path does not support {}; the header `Allow` lists the methods that it supports{advice}",
        request.method()
    );
    Problem::new(ProblemCode::MethodNotAllowed, detail)
}

/// For a request that does not fit a reserved connection. After the refusal, the connection is closed.
pub(super) fn refuse_for_lack_of_room(limits: &ServerLimits, request: &mut Request) {
    let close = HeaderValue::from_static("close");
    let problem = (limits.connections_exhausted)().with_header(header::CONNECTION, close);
    request.extensions_mut().insert(Refusal(problem));
}

/// Renders the complete response to a request that hyper or the socket has rejected.
pub(super) async fn render_rejection(
    router: Router,
    limits: &ServerLimits,
    status: u16,
) -> Vec<u8> {
    let mut request = Request::new(Body::empty());
    // No route has this path.
    *request.uri_mut() = Uri::from_static("*");
    let refusal = Refusal(rejection_problem(limits, status));
    request.extensions_mut().insert(refusal);
    let Ok(response) = router.oneshot(request).await;
    let (mut parts, body) = response.into_parts();
    let body = body.collect().await.map(|body| body.to_bytes());
    let body = body.unwrap_or_default();
    parts
        .headers
        .insert(header::CONTENT_LENGTH, body.len().into());
    parts
        .headers
        .insert(header::CONNECTION, HeaderValue::from_static("close"));
    let mut bytes = format!("HTTP/1.1 {}\r\n", parts.status).into_bytes();
    for (name, value) in &parts.headers {
        bytes.extend_from_slice(name.as_str().as_bytes());
        bytes.extend_from_slice(b": ");
        bytes.extend_from_slice(value.as_bytes());
        bytes.extend_from_slice(b"\r\n");
    }
    bytes.extend_from_slice(b"\r\n");
    bytes.extend_from_slice(&body);
    bytes
}

/// The problem of a request that hyper or the socket rejected with this status before a handler saw it.
fn rejection_problem(limits: &ServerLimits, status: u16) -> Problem {
    match status {
        408 => Problem::new(
            ProblemCode::Timeout,
            format!(
                "the request headers did not arrive within {:?}; send the request again",
                limits.head_timeout
            ),
        ),
        429 => Problem::new(
            ProblemCode::Overloaded,
            "the memory budget has no room for a request of this size; try again later",
        )
        .with_retry_after(Duration::from_secs(1)),
        // A URI that is too long also gets 431: hyper checks the size of the whole head first.
        431 => Problem::new(
            ProblemCode::HeadersTooLarge,
            format!(
                "the request line and headers may have at most {} bytes and 100 headers; send less",
                limits.head_bytes_max
            ),
        ),
        _ => Problem::invalid("this is not a well-formed HTTP/1.1 request"),
    }
}
