//! The limits of the sidecar's HTTP server.

use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::{Method, Uri};
use tokio_util::sync::CancellationToken;

use crate::client_streams::ClientStreams;
use sidelock_config::limits;
use sidelock_http::server::{Listener, Server, ServerLimits};
use sidelock_platform::memory_budget::MemoryBudget;
use sidelock_table::id::ClaimId;
use sidelock_views::problem::{Problem, ProblemCode};

const LIMITS: ServerLimits = ServerLimits {
    head_bytes_max: limits::HEAD_BYTES_MAX,
    head_timeout: limits::HEAD_READ_TIMEOUT,
    idle_timeout: limits::IDLE_TIMEOUT,
    stall_timeout: Some(Duration::from_secs(30)),
    check_interval: limits::TIMEOUT_CHECK_INTERVAL,
    // A claim can be bound to a connection, and must end when its machine disappears.
    keepalive: true,
    shutdown_grace: limits::SHUTDOWN_GRACE,
    fits_reserve,
    connections_exhausted,
    is_renewal: |uri| uri.path().starts_with("/v1/clients/") && uri.path().ends_with("/renew"),
};

/// Serves until `shutdown` completes. Active requests then have `limits::SHUTDOWN_GRACE` to finish, while event streams
/// and waiting requests end at once. All listeners together have at most `sockets_max` connections.
pub async fn serve(
    listeners: Vec<Listener>,
    sockets_max: usize,
    memory: MemoryBudget,
    router: Router,
    shutdown: impl Future<Output = ()>,
) {
    let closing = CancellationToken::new();
    let server = Server {
        router,
        limits: &LIMITS,
        sockets_max: sockets_max.min(limits::CONNECTIONS_MAX),
        memory,
        tls: None,
        closing: closing.clone(),
    };
    let close = async {
        shutdown.await;
        closing.cancel();
    };
    tokio::join!(server.serve(listeners), close);
}

/// Probes, and all that a holder must send: callers that wait must not cost a holder its claim.
fn fits_reserve(method: &Method, uri: &Uri) -> bool {
    let mut parts = uri
        .path()
        .strip_prefix("/v1/")
        .unwrap_or_default()
        .split('/');
    let (collection, name, action) = (parts.next(), parts.next(), parts.next());
    match (
        method.as_str(),
        collection.filter(|_| name.is_some()),
        action,
    ) {
        // With a query, the read would wait.
        ("GET", Some("claims"), None) => uri.query().is_none(),
        ("DELETE", Some("claims"), None)
        | ("POST", Some("claims" | "clients"), Some("renew"))
        | ("POST", Some("locks"), Some("verify")) => true,
        // A client cannot renew without a stream. If the reserve needs the connection back, the claims keep their leases.
        ("GET", Some("clients"), Some("events")) => true,
        _ => matches!(uri.path(), "/livez" | "/readyz" | "/metrics"),
    }
}

/// Such a request fits the reserve too. The package for Rust before 0.6.0 sends it to learn its deadline after a wait.
pub(crate) fn repeats_bound_claim(clients: &ClientStreams, request: &Request) -> bool {
    let uri = request.uri();
    let client = uri
        .query()
        .and_then(|it| clients.get(it.strip_prefix("client=")?).ok());
    let id = uri
        .path()
        .strip_prefix("/v1/claims/")
        .and_then(|it| ClaimId::parse(it).ok());
    request.method() == Method::PUT
        && client
            .zip(id)
            .is_some_and(|(client, id)| client.has_claim(&id))
}

fn connections_exhausted() -> Problem {
    let detail = "all connections that this sidecar's memory budget and its limit of open files allow are in use, \
         so only the requests of holders, /livez, /readyz and /metrics are answered; try again later";
    Problem::new(ProblemCode::Overloaded, detail).with_retry_after(Duration::from_secs(1))
}
