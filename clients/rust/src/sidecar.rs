//! Connects to the sidecar's address.

use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

#[cfg(unix)]
use tokio::net::UnixStream;
use tokio::net::{TcpStream, ToSocketAddrs};

use crate::api_token::ApiToken;
use crate::connection::Connection;
use crate::events::Events;
use crate::http::{header_line, Head};
use crate::real_time::response_timeout;
use crate::{keep_alive, open_files, LockError};

/// Until an answer begins; the sidecar holds none back for over 3 s unless the nodes' disks are slow.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Between two requests about one claim, at least.
pub(crate) const RETRY: Duration = Duration::from_millis(50);

/// Where the sidecar listens, and the credentials for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Sidecar {
    pub(crate) url: String,
    pub(crate) api_token: Option<ApiToken>,
    pub(crate) ca_file: Option<PathBuf>,
}

impl Sidecar {
    /// Each of the headers ends with CRLF.
    pub(crate) async fn events(&self, path: &str, headers: &str) -> Result<Events, LockError> {
        let request = format!("GET {path} HTTP/1.1\r\n{}{headers}Accept: text/event-stream\r\n\r\n", self.headers()?);
        let mut connection = self.connect().await?;
        let head = Head::exchange(&mut connection, &request).await?;
        match head.is_success() {
            true => Ok(Events::new(connection, head)),
            false => Err(LockError::of(&head.status, &head.read_body(&mut connection).await?)),
        }
    }

    /// The host and port, if the address has this scheme and no path.
    fn authority(&self, scheme: &str) -> Option<&str> {
        Some(self.url.strip_prefix(scheme)?.trim_end_matches('/')).filter(|rest| !rest.contains('/'))
    }

    pub(crate) fn headers(&self) -> Result<String, LockError> {
        let headers = match self.authority("https://") {
            // A TLS tunnel adds no header. Without one, the sidecar would take a cut stream for the death of this process.
            Some(authority) => header_line("Host", authority) + "X-Forwarded-Proto: https\r\n",
            None => header_line("Host", "localhost"),
        };
        Ok(headers + &self.api_token.as_ref().map(ApiToken::header).transpose()?.unwrap_or_default())
    }

    pub(crate) async fn connect(&self) -> Result<Connection, LockError> {
        #[cfg(unix)]
        if let Some(path) = self.url.strip_prefix("unix:") {
            let socket = UnixStream::connect(path).await.map_err(|error| self.not_connected(&error))?;
            return Ok(Connection::new(Box::new(socket)));
        }
        if let Some(authority) = self.authority("http://") {
            return Ok(Connection::new(Box::new(self.connect_tcp(authority).await?)));
        }
        let Some((host, port)) = self.authority("https://").and_then(https_host_and_port) else {
            let forms = "http://HOST:PORT or https://HOST[:PORT] without a path, or unix:PATH";
            let detail = format!("the sidecar's address must be {forms}, not {:?}", self.url);
            return Err(LockError::new("invalid-request", detail, false));
        };
        // Boxed, because the state of a handshake would enlarge the future of every request.
        Box::pin(self.connect_tls(host, port)).await
    }

    async fn connect_tcp(&self, address: impl ToSocketAddrs) -> Result<TcpStream, LockError> {
        let socket = TcpStream::connect(address).await.map_err(|error| self.not_connected(&error))?;
        socket.set_nodelay(true)?;
        keep_alive::enable(&socket).ok(); // a sandbox may lack the options, and locks are safe without them
        Ok(socket)
    }

    #[cfg(feature = "tls")]
    async fn connect_tls(&self, host: &str, port: u16) -> Result<Connection, LockError> {
        let tls = crate::tls::Tls::trusting(self.ca_file.as_deref())?;
        tls.handshake(host, self.connect_tcp((host, port)).await?).await
    }

    #[cfg(not(feature = "tls"))]
    async fn connect_tls(&self, _host: &str, _port: u16) -> Result<Connection, LockError> {
        let detail = format!("{} needs the feature `tls` of the crate sidelock-client", self.url);
        Err(LockError::new("invalid-request", detail, false))
    }

    fn not_connected(&self, error: &io::Error) -> LockError {
        let detail = format!("no sidecar at {} ({error}): start it, or set SIDELOCK_URL", self.url);
        open_files::exhaustion(error).unwrap_or_else(|| LockError::unreachable(detail))
    }
}

/// An IPv6 address loses its brackets.
fn https_host_and_port(authority: &str) -> Option<(&str, u16)> {
    let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok()?),
        None => (authority, 443),
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let is_valid = !host.is_empty() && host.chars().all(|it| it.is_ascii_alphanumeric() || "-._:".contains(it));
    is_valid.then_some((host, port))
}

/// Waits for something that the sidecar answers at once.
pub(crate) async fn in_time<T>(answer: impl Future<Output = Result<T, LockError>>) -> Result<T, LockError> {
    let slow = |_| LockError::unreachable(format!("the sidecar has not answered within {ANSWER_MAX:?}"));
    response_timeout(ANSWER_MAX, answer).await.map_err(slow)?
}
