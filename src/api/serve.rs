//! The limits of the sidecar's HTTP server.

use std::time::Duration;

use axum::Router;
use axum::http::Method;
use tokio_util::sync::CancellationToken;

use sidelock_config::limits;
use sidelock_http::server::{Listener, Server, ServerLimits};
use sidelock_platform::memory_budget::MemoryBudget;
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

/// Probes, renewals and releases: callers that wait must not cost a holder its claim.
fn fits_reserve(method: &Method, path: &str) -> bool {
    let (is_claim, is_client) = (
        path.starts_with("/v1/claims/"),
        path.starts_with("/v1/clients/"),
    );
    match *method {
        Method::DELETE if is_claim => true,
        Method::POST if is_claim || is_client => path.ends_with("/renew"),
        _ => matches!(path, "/livez" | "/readyz" | "/metrics"),
    }
}

fn connections_exhausted() -> Problem {
    let detail = "all connections that this sidecar's memory budget and its limit of open files allow are in use, \
         so only renewals, releases, /livez, /readyz and /metrics are answered; try again later";
    Problem::new(ProblemCode::Overloaded, detail).with_retry_after(Duration::from_secs(1))
}
