//! Serves the HTTP API and the web page of a replay.

use std::sync::Arc;

use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::admin::context::ReplayContext;
use super::admin::replay::router;
use super::backup::replay::Replay;
use super::listeners::HTTP_LIMITS;
use sidelock_config::limits::LIVE_PAGES_MAX;
use sidelock_http::server::Server;
use sidelock_platform::memory_budget::MemoryBudget;

/// Connections of each listener. A few people look at a replay.
const CONNECTIONS_MAX: usize = 128;

/// Serves until `shutdown` is cancelled.
pub async fn serve(listeners: Vec<TcpListener>, replay: Replay, shutdown: CancellationToken) {
    let router = router(Arc::new(ReplayContext {
        replay,
        shutdown_token: shutdown.clone(),
        page_permits: Arc::new(Semaphore::new(LIVE_PAGES_MAX)),
    }));
    let sockets_max = CONNECTIONS_MAX * listeners.len();
    let server = Server {
        router,
        limits: &HTTP_LIMITS,
        sockets_max,
        memory: MemoryBudget::default(),
        tls: None,
        closing: shutdown,
    };
    server.serve(listeners).await;
}
