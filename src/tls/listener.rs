//! Accepts connections and, with TLS, completes their handshakes. A slow handshake does not delay other clients.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::stream::{self, Stream};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::server::TlsStream;

use super::connection::{Connection, ConnectionInfo, PlainOrTls};
use super::credentials::{CredentialChanges, Credentials};
use super::identity;
pub use super::rustls_config::ClientAuth;
use super::rustls_config::TlsError;
use sidelock_platform::accept_loop::{configure_socket, pause_after_error};
use sidelock_platform::connection_limit::{ConnectionLimit, ConnectionSlot};

/// How long the clients of a node have for their handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// An HTTP/2 connection on which nothing arrives for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the configuration for the next handshake. A connection keeps the certificate with which it began.
pub type ServerConfigSource = Box<dyn Fn() -> Arc<ServerConfig> + Send + Sync>;

/// The TLS settings of a listener.
#[derive(Debug)]
pub struct ListenerTls {
    pub credentials: Credentials,
    pub client_auth: ClientAuth,
    /// The ALPN name of the protocol inside: `h2` or `http/1.1`.
    pub protocol: &'static str,
}

pub struct ConnectionListener {
    listener: TcpListener,
    tls: Option<TlsState>,
    connection_limit: ConnectionLimit,
    handshakes: JoinSet<Option<Connection>>,
}

/// The settings, and the configuration made from the current files.
struct TlsState {
    settings: ListenerTls,
    changes: CredentialChanges,
    config: Arc<ServerConfig>,
}

impl ConnectionListener {
    /// Without `tls`, connections are not encrypted. A client whose handshake is incomplete can be disconnected to make room
    /// for another one.
    ///
    /// # Errors
    /// If the credentials contain no certificate for a server.
    pub fn new(
        listener: TcpListener,
        tls: Option<ListenerTls>,
        connection_limit: ConnectionLimit,
    ) -> io::Result<Self> {
        Ok(Self {
            listener,
            tls: tls.map(TlsState::new).transpose()?,
            connection_limit,
            handshakes: JoinSet::new(),
        })
    }

    /// Waits for the next connection. With TLS, its handshake is complete.
    pub async fn accept(&mut self) -> Connection {
        loop {
            tokio::select! {
                Some(result) = self.handshakes.join_next(), if !self.handshakes.is_empty() => {
                    if let Ok(Some(connection)) = result {
                        return connection;
                    }
                }
                accepted = accept_socket(&self.listener, &self.connection_limit) => match accepted {
                    Ok((socket, peer, Some(slot))) => {
                        if let Some(connection) = self.start_connection(socket, peer, slot) {
                            return connection;
                        }
                    }
                    Ok((_, peer, None)) => {
                        tracing::warn!(%peer, "connection refused: all slots are in use; raise the limit of open files");
                    }
                    Err(error) => pause_after_error(&error).await,
                }
            }
        }
    }

    /// An endless stream of connections, for HTTP/2 servers.
    pub fn into_stream(self) -> impl Stream<Item = io::Result<Connection>> + Send + 'static {
        stream::unfold(self, |mut listener| async {
            let connection = listener.accept().await;
            Some((Ok(connection.with_idle_timeout(IDLE_TIMEOUT)), listener))
        })
    }

    /// Returns the connection, or starts its handshake if the listener uses TLS.
    fn start_connection(
        &mut self,
        socket: TcpStream,
        peer: SocketAddr,
        slot: ConnectionSlot,
    ) -> Option<Connection> {
        let Some(tls) = &mut self.tls else {
            return Some(Connection {
                stream: PlainOrTls::Left(socket),
                info: ConnectionInfo {
                    address: peer,
                    encrypted: false,
                    identity: None,
                },
                slot: Arc::new(slot),
                idle_timeout: None,
            });
        };
        self.handshakes
            .spawn(handshake(tls.current_config(), socket, peer, slot));
        None
    }
}

impl TlsState {
    fn new(settings: ListenerTls) -> io::Result<Self> {
        let mut changes = settings.credentials.subscribe();
        changes.take_changed();
        let config = settings.server_config().map_err(io::Error::other)?;
        Ok(Self {
            settings,
            changes,
            config: Arc::new(config),
        })
    }

    /// The configuration for the next handshake. After a change of the files it is a new one, without the sessions of the old
    /// one. Otherwise clients could resume a session although their authority is no longer trusted.
    fn current_config(&mut self) -> Arc<ServerConfig> {
        if self.changes.take_changed() {
            match self.settings.server_config() {
                Ok(config) => self.config = Arc::new(config),
                Err(error) => {
                    tracing::error!(%error, "invalid certificate; the previous one stays in use");
                }
            }
        }
        Arc::clone(&self.config)
    }
}

impl ListenerTls {
    /// # Errors
    /// If the credentials contain no certificate for a server.
    pub fn into_config_source(self) -> io::Result<ServerConfigSource> {
        let state = Mutex::new(TlsState::new(self)?);
        Ok(Box::new(move || {
            let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
            state.current_config()
        }))
    }

    fn server_config(&self) -> Result<ServerConfig, TlsError> {
        let protocol = self.protocol.as_bytes();
        self.credentials.server_config(self.client_auth, protocol)
    }
}

async fn accept_socket(
    listener: &TcpListener,
    slots: &ConnectionLimit,
) -> io::Result<(TcpStream, SocketAddr, Option<ConnectionSlot>)> {
    let permit = slots.acquire_socket().await;
    let (socket, peer) = listener.accept().await?;
    configure_socket(&socket)?;
    Ok((socket, peer, slots.admit(permit)))
}

async fn handshake(
    config: Arc<ServerConfig>,
    socket: TcpStream,
    peer: SocketAddr,
    slot: ConnectionSlot,
) -> Option<Connection> {
    let (stream, info) = accept_tls(config, socket, peer, &slot, HANDSHAKE_TIMEOUT).await?;
    Some(Connection {
        stream: PlainOrTls::Right(Box::new(stream.into())),
        info,
        slot: Arc::new(slot),
        idle_timeout: None,
    })
}

/// Completes a handshake. Returns `None`, and logs the cause, if it fails, takes too long, or its slot is needed.
pub async fn accept_tls(
    config: Arc<ServerConfig>,
    socket: TcpStream,
    peer: SocketAddr,
    slot: &ConnectionSlot,
    time_limit: Duration,
) -> Option<(TlsStream<TcpStream>, ConnectionInfo)> {
    let acceptor = TlsAcceptor::from(config);
    let result = tokio::select! {
        result = timeout(time_limit, acceptor.accept(socket)) => result,
        () = slot.close_requested() => {
            tracing::info!(%peer, "closed a connection during its handshake to make room for another one");
            return None;
        }
    };
    let stream = match result {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => {
            tracing::info!(%peer, %error, "TLS handshake failed");
            return None;
        }
        Err(_elapsed) => {
            tracing::info!(%peer, "TLS handshake timed out");
            return None;
        }
    };
    let certificates = stream.get_ref().1.peer_certificates();
    let leaf = certificates.and_then(<[_]>::first);
    let identity = leaf
        .and_then(identity::from_certificate)
        .map(|(identity, _expires_at)| identity);
    if leaf.is_some() && identity.is_none() {
        // The client has the same rights as one without a certificate.
        tracing::info!(%peer, "the certificate contains no valid identity, or several");
    }
    let info = ConnectionInfo {
        address: peer,
        encrypted: true,
        identity,
    };
    Some((stream, info))
}
