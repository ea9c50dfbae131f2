//! HTTP to the sidecar: requests on kept connections, and event streams.

use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Waker};
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
#[cfg(unix)]
use tokio::net::UnixStream;
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio::runtime::{self, Handle};

use crate::api_token::ApiToken;
use crate::connection::Connection;
use crate::events::Events;
use crate::real_time::timeout;
use crate::{open_files, LockError};

/// Until an answer begins; the sidecar holds none back for longer than 3 s.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Between two requests about one claim, at least.
pub(crate) const RETRY: Duration = Duration::from_millis(50);
/// The connections in use are limited by [`crate::wait_queue`].
const IDLE_CONNECTIONS_MAX: usize = 32;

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
            true => Ok(Events::new(connection, head.is_chunked)),
            false => Err(LockError::of(&head.status, &head.read_body(&mut connection).await?)),
        }
    }

    /// The host and port, if the address begins with this scheme.
    fn authority(&self, scheme: &str) -> Option<&str> {
        Some(self.url.strip_prefix(scheme)?.trim_end_matches('/'))
    }

    fn headers(&self) -> Result<String, LockError> {
        let headers = match self.authority("https://") {
            // A TLS tunnel adds no header. Without one, the sidecar would take a cut stream for the death of this process.
            Some(authority) => header_line("Host", authority) + "X-Forwarded-Proto: https\r\n",
            None => header_line("Host", "localhost"),
        };
        Ok(headers + &self.api_token.as_ref().map(ApiToken::header).transpose()?.unwrap_or_default())
    }

    async fn connect(&self) -> Result<Connection, LockError> {
        #[cfg(unix)]
        if let Some(path) = self.url.strip_prefix("unix:") {
            let socket = UnixStream::connect(path).await.map_err(|error| self.not_connected(&error))?;
            return Ok(Connection::new(Box::new(socket)));
        }
        if let Some(authority) = self.authority("http://") {
            return Ok(Connection::new(Box::new(self.connect_tcp(authority).await?)));
        }
        let Some((host, port)) = self.authority("https://").and_then(https_host_and_port) else {
            let forms = "http://HOST:PORT, https://HOST[:PORT] or unix:PATH";
            let detail = format!("the sidecar's address must be {forms}, not {:?}", self.url);
            return Err(LockError::new("invalid-request", detail, false));
        };
        // Boxed, because the state of a handshake would enlarge the future of every request.
        Box::pin(self.connect_tls(host, port)).await
    }

    async fn connect_tcp(&self, address: impl ToSocketAddrs) -> Result<TcpStream, LockError> {
        let socket = TcpStream::connect(address).await.map_err(|error| self.not_connected(&error))?;
        socket.set_nodelay(true)?;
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

/// The kept connections to a sidecar.
#[derive(Debug)]
pub(crate) struct Pool {
    pub(crate) sidecar: Sidecar,
    /// A socket works only while its runtime runs, so other runtimes connect anew.
    runtime: runtime::Id,
    idle: Mutex<Vec<Connection>>,
}

impl Pool {
    pub(crate) fn new(sidecar: Sidecar, runtime: &Handle) -> Self {
        Self { sidecar, runtime: runtime.id(), idle: Mutex::default() }
    }

    pub(crate) fn is_of_this_runtime(&self) -> bool {
        Handle::current().id() == self.runtime
    }

    pub(crate) async fn connection(&self) -> Result<Connection, LockError> {
        match self.take_idle() {
            Some(connection) => Ok(connection),
            None => in_time(self.sidecar.connect()).await,
        }
    }

    pub(crate) fn close_idle(&self) {
        locked(&self.idle).clear();
    }

    fn take_idle(&self) -> Option<Connection> {
        while self.is_of_this_runtime() {
            let mut connection = locked(&self.idle).pop()?;
            // An idle connection is readable only if it was closed.
            if Pin::new(&mut connection).poll_fill_buf(&mut Context::from_waker(Waker::noop())).is_pending() {
                return Some(connection);
            }
        }
        None
    }

    /// Sends a request that can be repeated and that the sidecar answers at once. `target` is the method and the path.
    pub(crate) async fn request(&self, target: &str, body: Option<&Value>) -> Result<Value, LockError> {
        self.request_with_headers(target, "", body).await
    }

    /// As [`Self::request`]. Each of the headers ends with CRLF.
    pub(crate) async fn request_with_headers(
        &self,
        target: &str,
        headers: &str,
        body: Option<&Value>,
    ) -> Result<Value, LockError> {
        in_time(async {
            if let Some(kept) = self.take_idle() {
                match self.send(kept, target, headers, body).await {
                    Err(error) if error.is_unreachable() => {}
                    answer => return answer,
                }
            }
            self.send(self.sidecar.connect().await?, target, headers, body).await
        })
        .await
    }

    /// Sends a request once. Dropping the future closes the connection.
    pub(crate) async fn send(
        &self,
        mut connection: Connection,
        target: &str,
        headers: &str,
        body: Option<&Value>,
    ) -> Result<Value, LockError> {
        let body = body.map(Value::to_string).unwrap_or_default();
        let request = format!(
            "{target} HTTP/1.1\r\n{}{headers}Accept: application/json\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n{body}",
            self.sidecar.headers()?,
            body.len(),
        );
        let head = Head::exchange(&mut connection, &request).await?;
        let body = head.read_body(&mut connection).await?;
        let answer = match head.is_success() {
            true if body.is_empty() => Ok(Value::Null),
            true => serde_json::from_slice(&body).map_err(LockError::unreachable),
            false => Err(LockError::of(&head.status, &body)),
        };
        // A full sidecar would refuse every further claim on a connection on which it has refused one.
        let is_refused = answer.as_ref().is_err_and(|error| error.code == "overloaded");
        if head.is_kept && !is_refused && self.is_of_this_runtime() {
            let mut idle = locked(&self.idle);
            if idle.len() < IDLE_CONNECTIONS_MAX {
                idle.push(connection);
            }
        }
        answer
    }
}

/// The head of an answer. The sidecar states the length of every body but a stream, while a proxy may not.
struct Head {
    status: String,
    length: Option<u64>,
    is_chunked: bool,
    is_kept: bool,
}

impl Head {
    async fn exchange(connection: &mut Connection, request: &str) -> Result<Self, LockError> {
        connection.write_all(request.as_bytes()).await?;
        connection.flush().await?;
        let status = read_line(connection).await?;
        let length = (status.split(' ').nth(1) == Some("204")).then_some(0);
        let mut head = Self { is_kept: status.starts_with("HTTP/1.1"), status, length, is_chunked: false };
        loop {
            let line = read_line(connection).await?.to_ascii_lowercase();
            match line.split_once(':').map(|(name, value)| (name, value.trim())) {
                Some(("content-length", length)) => head.length = Some(length.parse().map_err(LockError::unreachable)?),
                Some(("connection", "close")) => head.is_kept = false,
                Some(("transfer-encoding", _)) => head.is_chunked = true,
                Some(_) => {}
                None => break,
            }
        }
        head.is_kept &= head.is_chunked || head.length.is_some();
        Ok(head)
    }

    fn is_success(&self) -> bool {
        self.status.split(' ').nth(1).is_some_and(|code| code.starts_with('2'))
    }

    async fn read_body(&self, connection: &mut Connection) -> Result<Vec<u8>, LockError> {
        let mut body = Vec::new();
        match self.length {
            _ if self.is_chunked => read_chunks(connection, &mut body).await?,
            Some(length) => read_exactly(connection, length, &mut body).await?,
            None => match connection.read_to_end(&mut body).await {
                // TLS has ended without `close_notify`. If that has cut the body, it is not valid JSON.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof && !body.is_empty() => {}
                read => read.map(drop)?,
            },
        }
        Ok(body)
    }
}

async fn read_chunks(connection: &mut Connection, body: &mut Vec<u8>) -> Result<(), LockError> {
    loop {
        let header = read_line(connection).await?;
        let size = header.split(';').next().unwrap_or_default().trim();
        let size = u64::from_str_radix(size, 16).map_err(LockError::unreachable)?;
        read_exactly(connection, size, body).await?;
        // Trailers may follow the last chunk.
        while !read_line(connection).await?.is_empty() {}
        if size == 0 {
            return Ok(());
        }
    }
}

async fn read_exactly(connection: &mut Connection, length: u64, body: &mut Vec<u8>) -> Result<(), LockError> {
    let read = connection.take(length).read_to_end(body).await?;
    (read as u64 == length).then_some(()).ok_or_else(closed_early)
}

async fn read_line(connection: &mut Connection) -> Result<String, LockError> {
    connection.lines().next_line().await?.ok_or_else(closed_early)
}

fn closed_early() -> LockError {
    LockError::unreachable("the connection closed before the answer")
}

/// Waits for something that the sidecar answers at once.
pub(crate) async fn in_time<T>(answer: impl Future<Output = Result<T, LockError>>) -> Result<T, LockError> {
    let slow = |_| LockError::unreachable(format!("the sidecar has not answered within {ANSWER_MAX:?}"));
    timeout(ANSWER_MAX, answer).await.map_err(slow)?
}

/// Empty if the value cannot be in a header.
pub(crate) fn header_line(name: &str, value: &str) -> String {
    match value.is_empty() || value.contains(char::is_control) {
        true => String::new(),
        false => format!("{name}: {value}\r\n"),
    }
}

/// Any text as one segment of a path.
pub(crate) fn segment(text: &str) -> String {
    let mut escaped = String::new();
    for byte in text.bytes() {
        match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            true => escaped.push(byte.into()),
            false => escaped += &format!("%{byte:02X}"),
        }
    }
    escaped
}

pub(crate) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
