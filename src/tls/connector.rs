//! Connects to nodes of the cluster: with TLS if there are credentials, else without.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::{TlsConnector, TlsStream};
use tokio_util::either::Either;
use tonic::transport::{Channel, Endpoint};
use tower::Service;

use super::address_book::{AddressBook, KnownAddresses};
use super::connection::{HTTP2_PREFACE, PlainOrTls};
use super::credentials::Credentials;
use super::node_mark::NODE_PROTOCOL;
use super::resolver::Resolver;
use sidelock_platform::accept_loop::{probe_when_idle, set_ack_timeout};

/// A node that takes longer to accept a connection counts as unreachable. The look-up of its name has a limit of its own.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A sidecar's connection ends if the node's machine acknowledges nothing for this long. The kernel of a saturated node still
/// does, so this tells a broken way from a slow node. Nodes have no other way to each other, and wait longer.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);
/// A sidecar finds a dead machine behind an idle connection after this time. The node's kernel answers, so no thread wakes.
const IDLE_BEFORE_PROBE: Duration = Duration::from_secs(15);
/// The next address of a name is tried beside the earlier ones after this time, as in RFC 8305.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(200);
/// How long to wait for the name server if an address was learned.
const LOOKUP_TIMEOUT_WITH_FALLBACK: Duration = Duration::from_millis(150);
/// Learned addresses of one name. Nodes tell a sidecar different ones for a while after a restart.
const LEARNED_MAX: usize = 3;
/// A node keeps only the newest. Trying an older address would delay the failover after a leader refuses connections.
const LEARNED_MAX_OF_NODES: usize = 1;
/// Part of every error that the other side reports through TLS.
pub const ALERT_TEXT: &str = "received fatal alert";
/// The first byte of a TLS alert.
const ALERT_RECORD_TYPE: [u8; 1] = [21];
/// The shortest frame that can follow the HTTP/2 preface. A node waits for it.
const EMPTY_SETTINGS: &[u8] = &[0, 0, 0, 4, 0, 0, 0, 0, 0];

/// Clones share the credentials and the known addresses.
#[derive(Debug, Clone, Default)]
pub struct Connector {
    credentials: Option<Credentials>,
    resolver: Arc<Resolver>,
    is_node: bool,
    /// Replaces [`CONNECT_TIMEOUT`].
    connect_timeout: Option<Duration>,
    /// The kernel closes a connection if sent bytes stay unacknowledged for this time.
    ack_timeout: Option<Duration>,
    address_book: Arc<AddressBook>,
}

impl Connector {
    /// Without credentials, connections are not encrypted.
    pub fn new(credentials: Option<Credentials>) -> Self {
        Self {
            credentials,
            resolver: Arc::default(),
            is_node: false,
            connect_timeout: None,
            ack_timeout: None,
            address_book: Arc::default(),
        }
    }

    /// Gives TLS connections the [mark](super::node_mark) of a node. Only for calls between nodes: such a connection does not
    /// reach the services for sidecars.
    #[must_use]
    pub fn with_node_mark(mut self) -> Self {
        self.is_node = true;
        self
    }

    /// For nodes that are far apart.
    #[must_use]
    pub fn with_connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = Some(timeout);
        self
    }

    /// Connections end if the other machine acknowledges nothing for this time.
    #[must_use]
    pub fn with_ack_timeout(mut self, timeout: Duration) -> Self {
        self.ack_timeout = Some(timeout);
        self
    }

    pub fn connect_timeout(&self) -> Duration {
        self.connect_timeout.unwrap_or(CONNECT_TIMEOUT)
    }

    pub fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_ref()
    }

    /// Another node reports where `HOST:PORT` is. TLS still verifies the name.
    pub fn learn_address(&self, address: &str, socket_address: SocketAddr) {
        let learned_max = match self.is_node {
            true => LEARNED_MAX_OF_NODES,
            false => LEARNED_MAX,
        };
        self.address_book
            .learn(address, socket_address, learned_max);
    }

    /// The last connection to `HOST:PORT` has led to the wrong server. True if the next one tries another address first.
    pub fn avoid_last_address(&self, address: &str) -> bool {
        self.address_book.avoid_last_used(address)
    }

    pub fn known_addresses(&self) -> watch::Receiver<KnownAddresses> {
        self.address_book.subscribe()
    }

    /// A TCP connection to `HOST:PORT`, without TLS.
    ///
    /// # Errors
    /// If no address of the name accepts it in time.
    pub async fn open_socket(&self, address: &str) -> io::Result<TcpStream> {
        let uri = Uri::try_from(format!("http://{address}")).map_err(io::Error::other)?;
        let candidates = self.candidates(&uri).await?;
        timeout(self.connect_timeout(), connect_to_any(candidates)).await?
    }

    /// A channel on a connection that exists already. The channel does not connect again when it breaks.
    ///
    /// # Errors
    /// If the handshake fails.
    pub async fn connect_over(
        &self,
        endpoint: Endpoint,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> Result<Channel, tonic::transport::Error> {
        let (connector, mut stream) = (self.clone(), Some(stream));
        let once = tower::service_fn(move |uri: Uri| {
            let (connector, stream) = (connector.clone(), stream.take());
            async move {
                let stream = stream.ok_or(io::ErrorKind::NotConnected)?;
                let secured = connector.secure(host_and_port(&uri)?.0, stream).await;
                secured.map(TokioIo::new)
            }
        });
        endpoint.connect_with_connector(once).await
    }

    /// Asks a node why it rejects our credentials. With TLS 1.3 the node reports that only after our side of the handshake,
    /// so the failed request itself does not show the reason. This connects once more and waits for the alert.
    pub async fn fetch_tls_alert(&self, address: &str) -> Option<String> {
        let uri = Uri::try_from(format!("http://{address}")).ok()?;
        let connection = self.clone().connect(uri).await.ok()?;
        let mut io = connection.into_inner();
        let first_bytes = [HTTP2_PREFACE, EMPTY_SETTINGS].concat();
        io.write_all(&first_bytes).await.ok()?;
        let mut first_byte = [0];
        match io.read(&mut first_byte).await {
            Err(error) => Some(error.to_string()).filter(|text| text.contains(ALERT_TEXT)),
            Ok(_) if self.credentials.is_none() && first_byte == ALERT_RECORD_TYPE => {
                Some(format!("{ALERT_TEXT}: the node accepts only TLS"))
            }
            Ok(_) => None,
        }
    }

    async fn connect(self, uri: Uri) -> io::Result<TokioIo<PlainOrTls>> {
        let ((host, _), name) = (host_and_port(&uri)?, authority(&uri));
        let candidates = self.candidates(&uri).await?;
        let mut used = None;
        let connect = async {
            let socket = connect_to_any(candidates).await?;
            if let Some(limit) = self.ack_timeout.or((!self.is_node).then_some(ACK_TIMEOUT)) {
                set_ack_timeout(&socket, limit)?;
            }
            if !self.is_node {
                probe_when_idle(&socket, IDLE_BEFORE_PROBE)?;
            }
            let address = socket.peer_addr()?;
            used = Some(address);
            self.address_book.record_use(name, address);
            self.secure(host, socket).await
        };
        let connected = timeout(self.connect_timeout(), connect).await;
        let connected = connected.unwrap_or_else(|_elapsed| Err(io::ErrorKind::TimedOut.into()));
        match (used, &connected) {
            (Some(address), Ok(_)) => self.address_book.publish(name, address),
            // Another server may have got the address.
            (Some(_), Err(_)) => _ = self.address_book.avoid_last_used(name),
            (None, _) => {}
        }
        connected.map(TokioIo::new)
    }

    async fn candidates(&self, uri: &Uri) -> io::Result<Vec<SocketAddr>> {
        let ((host, port), name) = (host_and_port(uri)?, authority(uri));
        let lookup = self.resolver.resolve(host, port);
        let resolved = if self.address_book.has_learned(name) {
            let resolved = timeout(LOOKUP_TIMEOUT_WITH_FALLBACK, lookup).await;
            resolved.ok().and_then(Result::ok).unwrap_or_default()
        } else {
            lookup.await?
        };
        Ok(self.address_book.candidates(name, resolved))
    }

    /// With TLS, verifies that the server is `host`.
    async fn secure<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &str,
        socket: S,
    ) -> io::Result<Either<S, Box<TlsStream<S>>>> {
        let Some(credentials) = &self.credentials else {
            return Ok(Either::Left(socket));
        };
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let mut config = credentials.client_config().map_err(io::Error::other)?;
        if self.is_node {
            let protocols = &mut Arc::make_mut(&mut config).alpn_protocols;
            protocols.push(NODE_PROTOCOL.to_vec());
        }
        let stream = TlsConnector::from(config).connect(name, socket).await?;
        Ok(Either::Right(Box::new(stream.into())))
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<PlainOrTls>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<TokioIo<PlainOrTls>>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().connect(uri))
    }
}

/// Starts the next attempt when one fails, or takes long. Returns the first connection, or the last error.
async fn connect_to_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut untried = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut last_error = io::Error::other("the name has no address");
    loop {
        attempts.extend(untried.next().map(TcpStream::connect));
        tokio::select! {
            ended = attempts.next() => match ended {
                Some(Ok(socket)) => return socket.set_nodelay(true).map(|()| socket),
                Some(Err(error)) => last_error = error,
                None => return Err(last_error),
            },
            () = sleep(NEXT_ADDRESS_DELAY), if untried.len() > 0 => {}
        }
    }
}

/// `HOST:PORT`.
fn authority(uri: &Uri) -> &str {
    uri.authority().map_or("", |authority| authority.as_str())
}

fn host_and_port(uri: &Uri) -> io::Result<(&str, u16)> {
    let invalid = |reason: &str| {
        let text = format!("{uri}: {reason}");
        io::Error::new(io::ErrorKind::InvalidInput, text)
    };
    let host = uri.host().ok_or_else(|| invalid("no host"))?;
    let port = uri.port_u16().ok_or_else(|| invalid("no port"))?;
    Ok((host.trim_matches(['[', ']']), port))
}
