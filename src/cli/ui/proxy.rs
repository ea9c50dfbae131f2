//! Serves the page's files, and sends its requests to a node. The secret is the first segment of each path. A cookie would
//! not do: browsers send it to all ports of a host, and so to the servers of other users.

use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, Uri, header};
use axum::response::Response;
use axum::{Router, middleware};
use futures::StreamExt;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::admin_client::Client;
use crate::cli::exit::Failure;
use crate::http::request::body::read_body;
use crate::http::server::{Server, ServerLimits, render_problems};
use crate::platform::memory_budget::MemoryBudget;
use crate::ui::{file_response, is_cross_origin, is_loopback_host};
use crate::views::problem::{Problem, ProblemCode};

/// A browser opens six.
const CONNECTIONS_MAX: usize = 128;
const LIMITS: ServerLimits = ServerLimits {
    // With the cookies of all other servers on this machine.
    head_bytes_max: 128 << 10,
    head_timeout: Duration::from_secs(10),
    idle_timeout: Duration::from_secs(60),
    stall_timeout: Some(Duration::from_secs(60)),
    check_interval: Duration::from_secs(1),
    keepalive: false,
    shutdown_grace: Duration::ZERO,
    is_renewal: |_| false,
    fits_reserve: |_, _| false,
    connections_exhausted: || Problem::new(ProblemCode::NotReady, "too many connections are open"),
};

#[derive(Clone)]
struct ProxyState {
    /// A number, so that the time of a comparison reveals no matching digits.
    secret: u128,
    server: watch::Receiver<Client>,
}

/// Serves until the future is dropped.
pub async fn serve(listener: TcpListener, secret: u128, server: watch::Receiver<Client>) {
    let router = Router::new()
        .fallback(handle)
        .layer(middleware::from_fn(render_problems))
        .with_state(ProxyState { secret, server });
    let server = Server {
        router,
        limits: &LIMITS,
        sockets_max: CONNECTIONS_MAX,
        memory: MemoryBudget::default(),
        tls: None,
        closing: CancellationToken::new(),
    };
    server.serve(vec![listener]).await;
}

async fn handle(
    State(state): State<ProxyState>,
    mut request: Request,
) -> Result<Response, Problem> {
    let forbidden = |text: &'static str| Err(Problem::new(ProblemCode::Forbidden, text));
    let inner = strip_secret(request.uri(), state.secret);
    let has_secret = inner.map(|uri| *request.uri_mut() = uri).is_some();
    let host = request.headers().get(header::HOST);
    if !host.is_some_and(|it| it.to_str().is_ok_and(is_loopback_host)) {
        return forbidden("the header `Host` must be localhost, 127.0.0.1 or [::1]");
    }
    if is_cross_origin(&request) {
        return forbidden("web pages of other sites and ports may not use this API");
    }
    let path = request.uri().path();
    // The page loads its scripts and styles by absolute paths. They are the same for everybody.
    let is_asset = path.starts_with("/ui/") && path.contains('.');
    match file_response(path) {
        Some(file) if is_asset || has_secret && path.starts_with("/ui") => Ok(file),
        _ if !has_secret => forbidden("open the whole URL that `sidelock ui` has printed"),
        _ if is_for_page(request.method(), path) => forward(state.server, request).await,
        _ => forbidden("`sidelock ui` only reads and breaks locks: use another command"),
    }
}

/// The rest of the URI. Dot segments are resolved here, so that the path that is checked is the one that is sent.
fn strip_secret(uri: &Uri, secret: u128) -> Option<Uri> {
    let target = uri.path_and_query()?.as_str().strip_prefix('/')?;
    let (first, rest) = target.split_once('/')?;
    u128::from_str_radix(first, 16)
        .ok()
        .filter(|it| *it == secret)?;
    let resolved = reqwest::Url::parse(&format!("http://localhost/{rest}")).ok()?;
    resolved
        .as_str()
        .strip_prefix("http://localhost")?
        .parse()
        .ok()
}

/// The certificate may also have the right `admin`, which the page does not need.
fn is_for_page(method: &Method, path: &str) -> bool {
    match *method {
        Method::GET => path == "/ui/live" || path.starts_with("/v1/") && path != "/v1/backup",
        Method::POST => path.starts_with("/v1/locks/") && path.ends_with("/break"),
        _ => false,
    }
}

async fn forward(
    mut server: watch::Receiver<Client>,
    request: Request,
) -> Result<Response, Problem> {
    let (method, target) = (request.method().clone(), request.uri().to_string());
    // Nodes trust some headers of an operator, such as `Sidelock-Operator`.
    let headers = request.headers().iter();
    let headers = headers
        .filter(|(name, _)| matches!(name.as_str(), "accept" | "content-type" | "last-event-id"));
    let headers = headers
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    let body = match method {
        Method::POST => read_body(request).await?,
        _ => Default::default(),
    };
    let node = server.borrow_and_update().clone();
    let answer = node.relay(method, &target, headers, body).await;
    let answer = answer.map_err(|error| {
        Problem::new(ProblemCode::CoreUnreachable, Failure::from(error).message)
    })?;
    let (status, mut headers) = (answer.status(), answer.headers().clone());
    headers.remove(header::CONNECTION);
    headers.remove(header::TRANSFER_ENCODING);
    headers.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    let is_stream = headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|it| it == "text/event-stream");
    // The page then connects again, to the new leader.
    let moved = async move { server.changed().await };
    let mut response = Response::new(match is_stream {
        true => Body::from_stream(answer.bytes_stream().take_until(moved)),
        false => Body::from_stream(answer.bytes_stream()),
    });
    (*response.status_mut(), *response.headers_mut()) = (status, headers);
    Ok(response)
}
