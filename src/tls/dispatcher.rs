//! Accepts the connections of one port, and moves each to the runtime that serves it: those of nodes to one, all others to
//! the edge. So a node can connect however busy the edge is. A slow handshake does not delay other clients.
//!
//! Run the dispatcher on a third runtime. It does little for each client, but anybody can make it work.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::stream::{self, Stream};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::server::Acceptor;
use tokio_rustls::server::{StartHandshake, TlsStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::connection::{Connection, ConnectionInfo, PlainOrTls};
use super::credentials::Credentials;
use super::listener::{self, HANDSHAKE_TIMEOUT, ListenerTls, ServerConfigSource};
use super::node_mark::{FIRST_BYTES_MAX, NODE_PROTOCOL, has_plaintext_mark};
use sidelock_platform::accept_loop::accept_connections;
use sidelock_platform::connection_limit::{ConnectionLimit, ConnectionSlot};
use sidelock_platform::delay_gauge::DelayGauge;

/// A client that has not begun to speak HTTP/2 by then is disconnected.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(10);
/// Handshakes that wait in the edge's run queue, in front of renewals. Together they take some 20 ms.
const HANDSHAKES_MAX: usize = 64;
/// A client that waits longer for its turn is disconnected. Sidecars give up after a second, so with a longer queue the edge
/// would work only for clients that have gone.
const HANDSHAKE_QUEUE_TIMEOUT: Duration = Duration::from_millis(500);
/// Without TLS, a client that has not sent its HTTP/2 settings by then goes to the edge. It may wait for the server's.
const MARK_TIMEOUT: Duration = Duration::from_millis(500);
/// Connections that a server has not taken yet. Further ones wait in the dispatcher.
const HANDED_OVER_MAX: usize = 64;

/// A runtime, and the HTTP/2 server on it.
pub struct Destination {
    runtime: Handle,
    connections: mpsc::Sender<Connection>,
}

impl Destination {
    /// Also returns the connections for the server. Poll them on `runtime`.
    pub fn new(runtime: Handle) -> (Self, impl Stream<Item = io::Result<Connection>> + Send) {
        let (connections, receiver) = mpsc::channel::<Connection>(HANDED_OVER_MAX);
        let incoming = stream::unfold(receiver, |mut receiver| async {
            let connection = receiver.recv().await?;
            Some((
                Ok(connection.with_preface_timeout(PREFACE_TIMEOUT)),
                receiver,
            ))
        });
        let destination = Self {
            runtime,
            connections,
        };
        (destination, incoming)
    }

    /// From now on, this runtime polls the socket. A duplicate takes its place, because a TLS stream only lends its socket.
    fn adopt(&self, socket: &mut TcpStream) -> io::Result<()> {
        let duplicate = socket.as_fd().try_clone_to_owned()?;
        let _runtime = self.runtime.enter();
        *socket = TcpStream::from_std(duplicate.into())?;
        Ok(())
    }
}

pub struct ConnectionDispatcher {
    tls: Option<(Credentials, ServerConfigSource)>,
    nodes: Destination,
    edge: Destination,
    handshake_permits: Arc<Semaphore>,
    edge_delay: DelayGauge,
}

impl ConnectionDispatcher {
    /// Without `tls`, connections are not encrypted. `edge_delay` gets the time that clients wait for the edge.
    ///
    /// # Errors
    /// If the credentials contain no certificate for a server.
    pub fn new(
        tls: Option<ListenerTls>,
        nodes: Destination,
        edge: Destination,
        edge_delay: DelayGauge,
    ) -> io::Result<Self> {
        let tls = match tls {
            Some(tls) => Some((tls.credentials.clone(), tls.into_config_source()?)),
            None => None,
        };
        Ok(Self {
            tls,
            nodes,
            edge,
            handshake_permits: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            edge_delay,
        })
    }

    /// Accepts until `closing` is cancelled. A client whose handshake is incomplete can be disconnected to make room for
    /// another one.
    pub async fn run(
        self,
        listener: TcpListener,
        slots: ConnectionLimit,
        closing: CancellationToken,
    ) {
        let dispatcher = Arc::new(self);
        let handle = |socket: TcpStream, slot: Arc<ConnectionSlot>| {
            let dispatcher = Arc::clone(&dispatcher);
            async move {
                let Ok(peer) = socket.peer_addr() else {
                    return; // the client has gone
                };
                // The slot keeps this task's waker, and so its memory, for as long as the connection lasts.
                let dispatch = Box::pin(dispatcher.dispatch(socket, &slot));
                listener::limit_handshake(dispatch, peer, &slot, HANDSHAKE_TIMEOUT).await;
            }
        };
        accept_connections(listener, slots, Duration::ZERO, closing, handle).await;
    }

    async fn dispatch(&self, mut socket: TcpStream, slot: &Arc<ConnectionSlot>) -> io::Result<()> {
        let address = socket.peer_addr()?;
        let (destination, connection) = match &self.tls {
            None => {
                let (first_bytes, is_node) = read_plaintext_mark(&mut socket).await;
                let destination = self.destination(is_node);
                destination.adopt(&mut socket)?;
                let info = ConnectionInfo {
                    address,
                    encrypted: false,
                    identity: None,
                    expires_at: None,
                    chain: None,
                    close_guard: None,
                };
                let connection = Connection::new(PlainOrTls::Left(socket), info, slot);
                (destination, connection.with_unread(first_bytes))
            }
            Some((credentials, config)) => {
                listener::wait_for_first_byte(&socket).await?;
                let hello = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
                let has_mark = has_tls_mark(&hello);
                let mut stream = match has_mark {
                    true => hello.into_stream(config()).await?,
                    false => self.handshake_on_edge(hello, config(), slot).await?,
                };
                let info = listener::client_info(&stream, address);
                // Anybody can send the mark.
                let is_own = info.identity.is_some() && info.identity == credentials.identity();
                let destination = self.destination(has_mark && is_own);
                if has_mark {
                    destination.adopt(stream.get_mut().0)?;
                }
                let stream = PlainOrTls::Right(Box::new(stream.into()));
                let node_chain = info.chain.clone().filter(|_| is_own);
                let mut connection = Connection::new(stream, info, slot);
                // A sidecar keeps its connection, so that its holders keep their locks.
                if let Some(chain) = node_chain {
                    connection.close_when_untrusted(credentials.clone(), chain);
                }
                (destination, connection)
            }
        };
        destination.connections.send(connection).await.ok(); // fails if the server has stopped
        Ok(())
    }

    fn destination(&self, is_node: bool) -> &Destination {
        if is_node { &self.nodes } else { &self.edge }
    }

    async fn handshake_on_edge(
        &self,
        mut hello: StartHandshake<TcpStream>,
        config: Arc<ServerConfig>,
        slot: &Arc<ConnectionSlot>,
    ) -> io::Result<TlsStream<TcpStream>> {
        let arrived = self.edge_delay.now();
        let permit = Arc::clone(&self.handshake_permits).acquire_owned();
        let Ok(Ok(permit)) = timeout(HANDSHAKE_QUEUE_TIMEOUT, permit).await else {
            self.edge_delay.record_since(arrived);
            return Err(io::Error::other("this node has too little processor time"));
        };
        self.edge.adopt(&mut hello.io)?;
        let (edge_delay, slot) = (self.edge_delay.clone(), Arc::clone(slot));
        let handshake = self.edge.runtime.spawn(async move {
            // The socket counts until this task has closed it.
            let _slot = slot;
            edge_delay.record_since(arrived);
            // This call exchanges the keys and signs. The permit does not cover the wait for the client, or a few silent
            // clients would lock out all others.
            let rest = hello.into_stream(config);
            drop(permit);
            rest.await
        });
        let handshake = AbortOnDropHandle::new(handshake).await;
        handshake.map_err(io::Error::other)?
    }
}

fn has_tls_mark(hello: &StartHandshake<TcpStream>) -> bool {
    let protocols = hello.client_hello().alpn();
    protocols.is_some_and(|mut protocols| protocols.any(|name| name == NODE_PROTOCOL))
}

/// Returns the bytes that were read, and whether they have the mark of a node. The server notices a broken connection itself.
async fn read_plaintext_mark(socket: &mut TcpStream) -> (Bytes, bool) {
    let mut bytes = BytesMut::with_capacity(FIRST_BYTES_MAX);
    let read = async {
        while let Ok(1..) = socket.read_buf(&mut bytes).await {
            if let Some(has_mark) = has_plaintext_mark(&bytes) {
                return has_mark;
            }
        }
        false
    };
    let has_mark = timeout(MARK_TIMEOUT, read).await.unwrap_or(false);
    (bytes.freeze(), has_mark)
}
