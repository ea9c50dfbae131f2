//! Connects to nodes of the cluster: with TLS if there are credentials, else without.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tower::Service;

use super::connection::{HTTP2_PREFACE, PlainOrTls};
use super::credentials::Credentials;
use super::node_mark::NODE_PROTOCOL;
use super::resolver::Resolver;

/// A node that takes longer to accept a connection counts as unreachable. The look-up of its name has a limit of its own.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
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
}

impl Connector {
    /// Without credentials, connections are not encrypted.
    pub fn new(credentials: Option<Credentials>) -> Self {
        Self {
            credentials,
            resolver: Arc::default(),
            is_node: false,
        }
    }

    /// Gives TLS connections the [mark](super::node_mark) of a node. Only for calls between nodes: such a connection does not
    /// reach the services for sidecars.
    #[must_use]
    pub fn with_node_mark(mut self) -> Self {
        self.is_node = true;
        self
    }

    pub fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_ref()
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
        let (host, port) = host_and_port(&uri)?;
        let addresses = self.resolver.resolve(host, port).await?;
        let connected = tokio::time::timeout(CONNECT_TIMEOUT, self.open(host, &addresses));
        Ok(TokioIo::new(connected.await??))
    }

    /// With TLS, verifies that the server is `host`.
    async fn open(&self, host: &str, addresses: &[SocketAddr]) -> io::Result<PlainOrTls> {
        let socket = TcpStream::connect(addresses).await?;
        socket.set_nodelay(true)?;
        let Some(credentials) = &self.credentials else {
            return Ok(PlainOrTls::Left(socket));
        };
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let mut config = credentials.client_config().map_err(io::Error::other)?;
        if self.is_node {
            let protocols = &mut Arc::make_mut(&mut config).alpn_protocols;
            protocols.push(NODE_PROTOCOL.to_vec());
        }
        let stream = TlsConnector::from(config).connect(name, socket).await?;
        Ok(PlainOrTls::Right(Box::new(stream.into())))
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

fn host_and_port(uri: &Uri) -> io::Result<(&str, u16)> {
    let invalid = |reason: &str| {
        let text = format!("{uri}: {reason}");
        io::Error::new(io::ErrorKind::InvalidInput, text)
    };
    let host = uri.host().ok_or_else(|| invalid("no host"))?;
    let port = uri.port_u16().ok_or_else(|| invalid("no port"))?;
    Ok((host.trim_matches(['[', ']']), port))
}
