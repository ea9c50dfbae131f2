//! The state of a client's connection, for handlers: who the client is, and whether it closed the connection.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use axum::extract::Request;
use tokio_util::sync::CancellationToken;

use sidelock_platform::memory_budget::Priority;
use sidelock_tls::connection::ConnectionInfo;

/// The state of a connection, shared by its socket and the handlers of its requests.
#[derive(Default)]
pub struct ClientConnection {
    peer: Option<ConnectionInfo>,
    /// Whether a request is being answered.
    request_active: AtomicBool,
    /// Whether that request keeps or ends a claim, or is a probe.
    request_urgent: AtomicBool,
    /// The number of requests so far; wraps around.
    request_count: AtomicU32,
    /// Whether the client is a process on this machine.
    is_local: bool,
    closed_by_client: AtomicBool,
    /// Stored here, because cloning the server's own token for each request would take a lock that all connections
    /// share.
    shutdown: CancellationToken,
}

impl ClientConnection {
    pub(super) fn new(
        shutdown: CancellationToken,
        is_local: bool,
        peer: Option<ConnectionInfo>,
    ) -> Self {
        Self {
            peer,
            shutdown,
            is_local,
            ..Self::default()
        }
    }

    /// The connection of a request. A test without a socket gets a connection that never ends.
    pub fn of(request: &Request) -> Arc<Self> {
        let connection = request.extensions().get::<Arc<Self>>();
        connection.cloned().unwrap_or_default()
    }

    /// The address and the identity of the client; `None` on a Unix socket.
    pub fn peer(&self) -> Option<&ConnectionInfo> {
        self.peer.as_ref()
    }

    /// Cancelled when the server stops. Event streams end then.
    pub fn shutdown_token(&self) -> CancellationToken {
        self.shutdown.clone()
    }

    /// Whether the client has closed the connection. False if the connection broke.
    pub fn closed_by_client(&self) -> bool {
        self.closed_by_client.load(Ordering::Relaxed)
    }

    pub(super) fn set_closed_by_client(&self) {
        self.closed_by_client.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_request_active(&self) -> bool {
        self.request_active.load(Ordering::Relaxed)
    }

    pub(super) fn request_priority(&self) -> Priority {
        match self.is_request_active() && self.request_urgent.load(Ordering::Relaxed) {
            true => Priority::Upkeep,
            false => Priority::Normal,
        }
    }

    pub(super) fn request_count(&self) -> u32 {
        self.request_count.load(Ordering::Relaxed)
    }

    /// Marks a request as active until the guard is dropped.
    pub(super) fn begin_request(self: &Arc<Self>, is_urgent: bool) -> ActiveRequest {
        self.request_urgent.store(is_urgent, Ordering::Relaxed);
        self.request_active.store(true, Ordering::Relaxed);
        self.request_count.fetch_add(1, Ordering::Relaxed);
        ActiveRequest(self.clone())
    }

    /// Decides whether the client caused an error of the socket.
    ///
    /// Connections within one machine do not break, so only the client can have reset one. A client on another machine is known
    /// to have closed only if its FIN came. A timeout means that our kernel gave up on a client that reads nothing.
    pub(super) fn handle_socket_error(&self, error: &io::Error) {
        if self.is_local && error.kind() != io::ErrorKind::TimedOut {
            self.set_closed_by_client();
        }
    }
}

/// Marks the request of a connection as active.
pub(super) struct ActiveRequest(Arc<ClientConnection>);

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        self.0.request_active.store(false, Ordering::Relaxed);
    }
}
