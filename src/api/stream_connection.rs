//! The connection of a stream to which claims are bound. The claims end with the stream only if the app itself has closed it.
//!
//! A FIN means that the peer closed the connection or ended, even by `kill -9`. A reset within one machine means the same. A reset
//! by another machine, a client that stopped reading, and the end of this process mean that only the connection broke.

use std::sync::Arc;

use axum::extract::Request;
use tokio_util::sync::CancellationToken;

use sidelock_http::server::ClientConnection;

/// A request with one of these headers has come through a proxy.
const PROXY_HEADERS: [&str; 4] = ["forwarded", "via", "x-forwarded-for", "x-forwarded-proto"];

#[derive(Clone)]
pub(crate) struct StreamConnection {
    connection: Arc<ClientConnection>,
    /// A proxy also closes connections for reasons of its own, such as a timeout, while the app works on.
    is_proxied: bool,
}

impl StreamConnection {
    pub(crate) fn of(request: &Request) -> Self {
        let has_header = |name: &&str| request.headers().contains_key(*name);
        Self {
            connection: ClientConnection::of(request),
            is_proxied: PROXY_HEADERS.iter().any(has_header),
        }
    }

    pub(crate) fn is_closed_by_app(&self) -> bool {
        !self.is_proxied && self.connection.closed_by_client()
    }

    /// Cancelled when the server stops.
    pub(crate) fn shutdown_token(&self) -> CancellationToken {
        self.connection.shutdown_token()
    }
}
