//! The TLS settings of a listener, and the server's side of a handshake.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::server::TlsStream;

use super::connection::ConnectionInfo;
use super::credentials::{CredentialChanges, Credentials};
use super::identity;
pub use super::rustls_config::ClientAuth;
use super::rustls_config::TlsError;
use super::trust::ClientChain;
use sidelock_platform::connection_limit::ConnectionSlot;

/// How long the clients of a node have for their handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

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

/// The settings, and the configuration made from the current files.
struct TlsState {
    settings: ListenerTls,
    changes: CredentialChanges,
    config: Arc<ServerConfig>,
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
            let mut state = state.lock();
            state.current_config()
        }))
    }

    fn server_config(&self) -> Result<ServerConfig, TlsError> {
        let protocol = self.protocol.as_bytes();
        self.credentials.server_config(self.client_auth, protocol)
    }
}

/// Completes a handshake. Returns `None`, and logs the cause, if it fails, takes too long, or its slot is needed.
pub async fn accept_tls(
    config: Arc<ServerConfig>,
    socket: TcpStream,
    peer: SocketAddr,
    slot: &ConnectionSlot,
    time_limit: Duration,
) -> Option<(TlsStream<TcpStream>, ConnectionInfo)> {
    let handshake = async {
        wait_for_first_byte(&socket).await?;
        TlsAcceptor::from(config).accept(socket).await
    };
    let stream = limit_handshake(handshake, peer, slot, time_limit).await?;
    let info = client_info(&stream, peer);
    Some((stream, info))
}

/// Fails with `NotConnected` if the client leaves without having sent anything, as the TCP health check of a load balancer does.
pub(super) async fn wait_for_first_byte(socket: &TcpStream) -> io::Result<()> {
    match socket.peek(&mut [0]).await {
        Ok(0) | Err(_) => Err(io::ErrorKind::NotConnected.into()),
        Ok(_) => Ok(()),
    }
}

/// Returns `None`, and logs the cause, if the handshake fails, takes too long, or its slot is needed.
pub(super) async fn limit_handshake<T>(
    handshake: impl Future<Output = io::Result<T>>,
    peer: SocketAddr,
    slot: &ConnectionSlot,
    time_limit: Duration,
) -> Option<T> {
    let result = tokio::select! {
        // After the handshake, another task may wait for the slot, and only one can.
        biased;
        result = timeout(time_limit, handshake) => result,
        () = slot.close_requested() => {
            tracing::info!(%peer, "closed a connection during its handshake to make room for another one");
            return None;
        }
    };
    match result {
        Ok(Ok(output)) => return Some(output),
        Ok(Err(error)) if error.kind() == io::ErrorKind::NotConnected => {
            tracing::debug!(%peer, "client closed the connection before its handshake");
        }
        Ok(Err(error)) => tracing::info!(%peer, %error, "TLS handshake failed"),
        Err(_elapsed) => tracing::info!(%peer, "TLS handshake timed out"),
    }
    None
}

pub(super) fn client_info(stream: &TlsStream<TcpStream>, peer: SocketAddr) -> ConnectionInfo {
    let certificates = stream.get_ref().1.peer_certificates();
    let leaf = certificates.and_then(<[_]>::first);
    let (identity, expires_at) = leaf.and_then(identity::from_certificate).unzip();
    if leaf.is_some() && identity.is_none() {
        // The client has the same rights as one without a certificate.
        tracing::info!(%peer, "the certificate contains no valid identity, or several");
    }
    ConnectionInfo {
        address: peer,
        encrypted: true,
        chain: certificates
            .filter(|_| identity.is_some())
            .map(|it| Arc::new(ClientChain::from_der(it))),
        identity,
        expires_at: expires_at.map(identity::since_1970),
        close_guard: None,
    }
}
