//! Accepts connections and serves HTTP/1.1 on them until the shutdown.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tower::Service;
use tracing::debug;

use super::charged_body::ChargedBody;
use super::connection::ClientConnection;
use super::monitored_socket::MonitoredSocket;
use super::refusal::{refuse_for_lack_of_room, render_rejection};
use super::server_limits::ServerLimits;
use super::socket::{AcceptedSocket, ClientSocket, Listener, enable_keepalive, limit_unsent_bytes};
use sidelock_config::limits;
use sidelock_platform::accept_loop::accept_connections;
use sidelock_platform::connection_limit::{ConnectionLimit, ConnectionSlot, PROBE_RESERVE};
use sidelock_platform::guarded_body::GuardedBody;
use sidelock_platform::memory_budget::MemoryBudget;
use sidelock_tls::connection::ConnectionInfo;
use sidelock_tls::listener::{ServerConfigSource, accept_tls};

/// The size up to which the buffers of a connection may grow, unless a request's head may be larger.
const BUFFER_BYTES_MIN: usize = 16 * 1024;

pub struct Server {
    /// Its middleware must call [`super::check_admitted`].
    pub router: Router,
    pub limits: &'static ServerLimits,
    /// Connections of all listeners together, including those that are reserved for probes.
    pub sockets_max: usize,
    /// Connections and large messages count against it.
    pub memory: MemoryBudget,
    /// Applies to TCP listeners.
    pub tls: Option<ServerTls>,
    /// Starts the shutdown. Event streams end at once, and active requests have `limits.shutdown_grace` to finish.
    pub closing: CancellationToken,
}

pub struct ServerTls {
    pub config: ServerConfigSource,
    pub handshake_timeout: Duration,
}

impl Server {
    /// Returns when the shutdown is complete.
    pub fn serve(self, listeners: Vec<impl Into<Listener>>) -> BoxFuture<'static, ()> {
        self.serve_boxed(listeners.into_iter().map(Into::into).collect())
    }

    /// Not generic, so that hyper's server is compiled once, in this crate.
    #[inline(never)]
    fn serve_boxed(self, listeners: Vec<Listener>) -> BoxFuture<'static, ()> {
        Box::pin(self.accept(listeners))
    }

    async fn accept(self, listeners: Vec<Listener>) {
        let (memory, bytes) = (self.memory.clone(), limits::CONNECTION_BYTES);
        let slots = ConnectionLimit::with_budget(self.sockets_max, PROBE_RESERVE, memory, bytes);
        let server = Arc::new(self);
        let mut accepting = JoinSet::new();
        for listener in listeners {
            let server = Arc::clone(&server);
            accepting.spawn(accept_connections(
                listener,
                slots.clone(),
                server.limits.shutdown_grace,
                server.closing.clone(),
                move |socket, slot| Arc::clone(&server).serve_socket(socket, slot),
            ));
        }
        while accepting.join_next().await.is_some() {}
    }

    async fn serve_socket(self: Arc<Self>, socket: AcceptedSocket, slot: Arc<ConnectionSlot>) {
        let socket = match socket {
            AcceptedSocket::Unix(socket) => {
                return self.serve_connection(socket, None, &slot).await;
            }
            AcceptedSocket::Tcp(socket) => socket,
        };
        let Ok(address) = socket.peer_addr() else {
            return debug!("client reset the connection before its first request");
        };
        if self.memory.limit().is_some()
            && let Err(error) = limit_unsent_bytes(&socket)
        {
            debug!(%error, "cannot limit the send buffer");
        }
        let Some(tls) = &self.tls else {
            let peer = ConnectionInfo {
                address,
                encrypted: false,
                identity: None,
                expires_at: None,
                chain: None,
                close_guard: None,
            };
            return self.serve_connection(socket, Some(peer), &slot).await;
        };
        // Boxed, so that connections without TLS need no memory for its state.
        Box::pin(async {
            let handshake = accept_tls(
                (tls.config)(),
                socket,
                address,
                &slot,
                tls.handshake_timeout,
            );
            if let Some((stream, peer)) =
                self.closing.run_until_cancelled(handshake).await.flatten()
            {
                self.serve_connection(stream, Some(peer), &slot).await;
            }
        })
        .await;
    }

    async fn serve_connection(
        &self,
        socket: impl ClientSocket,
        peer: Option<ConnectionInfo>,
        slot: &ConnectionSlot,
    ) {
        let is_local = socket.is_local();
        if self.limits.keepalive
            && !is_local
            && let Err(error) = enable_keepalive(&socket.descriptor())
        {
            debug!(%error, "cannot enable TCP keepalive");
        }
        let client = Arc::new(ClientConnection::new(self.closing.clone(), is_local, peer));
        let socket = MonitoredSocket::new(socket, client.clone(), self.limits, &self.memory);
        let service = service_fn(|request: hyper::Request<Incoming>| {
            let is_urgent = (self.limits.fits_reserve)(request.method(), request.uri());
            slot.set_renewing(is_urgent && (self.limits.is_renewal)(request.uri()));
            let guards = (client.begin_request(is_urgent), slot.mark_busy());
            let mut request = request.map(Body::new);
            request.extensions_mut().insert(client.clone());
            if slot.is_in_reserve() && !is_urgent {
                refuse_for_lack_of_room(self.limits, &mut request);
            }
            let memory = self.memory.clone();
            // A router is always ready.
            let response = Service::<Request>::call(&mut self.router.clone(), request);
            // Boxed, because hyper returns the socket only if this future can be moved.
            Box::pin(async move {
                let response = response.await?;
                let response = response.map(|body| GuardedBody::new(body, guards));
                Ok::<_, Infallible>(response.map(|body| ChargedBody { body, memory }))
            })
        });
        let mut connection = http1::Builder::new()
            .max_header_size(self.limits.head_bytes_max)
            .max_buf_size(self.limits.head_bytes_max.max(BUFFER_BYTES_MIN))
            .header_read_timeout(None)
            .serve_connection(TokioIo::new(socket), service);
        let mut is_closing = false;
        let result = loop {
            tokio::select! {
                biased;
                result = std::future::poll_fn(|cx| connection.poll_without_shutdown(cx)) => break result,
                () = slot.close_requested() => return debug!("closed an idle connection to make room"),
                () = self.closing.cancelled(), if !is_closing => {
                    is_closing = true;
                    std::pin::Pin::new(&mut connection).graceful_shutdown();
                }
            }
        };
        if let Err(error) = result {
            debug!(%error, "connection ended early");
        }
        let socket = connection.into_parts().io.into_inner();
        let last_bytes = match socket.rejected_status() {
            Some(status) => render_rejection(self.router.clone(), self.limits, status).await,
            None => Vec::new(),
        };
        tokio::select! {
            biased;
            finished = tokio::time::timeout(limits::LINGER_TIMEOUT, socket.finish(&last_bytes)) => {
                if let Ok(Err(error)) = finished {
                    debug!(%error, "client closed the connection first");
                }
            }
            () = slot.close_requested() => {}
        }
    }
}
