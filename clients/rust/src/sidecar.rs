//! HTTP to the sidecar: requests on kept connections, and event streams.

use std::future::Future;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Waker};
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
#[cfg(unix)]
use tokio::net::UnixStream;
use tokio::runtime::{self, Handle};

use crate::connection::Connection;
use crate::events::Events;
use crate::real_time::timeout;
use crate::LockError;

/// Until an answer begins; the sidecar holds none back for longer than 3 s.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Between two requests about one claim, at least.
pub(crate) const RETRY: Duration = Duration::from_millis(50);
/// Connections in use have no limit, because each waiter needs one.
const IDLE_CONNECTIONS_MAX: usize = 32;

/// Where the sidecar listens, and the file with the token that it requires, if it does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Sidecar {
    pub(crate) url: String,
    pub(crate) token_file: Option<PathBuf>,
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

    fn headers(&self) -> Result<String, LockError> {
        let mut headers = "Host: localhost\r\n".to_owned();
        if let Some(file) = &self.token_file {
            let unreadable = |error| LockError::new("unauthorized", format!("{}: {error}", file.display()), false);
            let token = std::fs::read_to_string(file).map_err(unreadable)?;
            headers += &header_line("Authorization", &format!("Bearer {}", token.trim()));
        }
        Ok(headers)
    }

    async fn connect(&self) -> Result<Connection, LockError> {
        let unreachable = |error| {
            let url = &self.url;
            LockError::unreachable(format!("no sidecar at {url} ({error}): start it, or set SIDELOCK_URL"))
        };
        #[cfg(unix)]
        if let Some(path) = self.url.strip_prefix("unix:") {
            return Ok(Connection::new(Box::new(UnixStream::connect(path).await.map_err(unreachable)?)));
        }
        let Some(host) = self.url.strip_prefix("http://").map(|rest| rest.trim_end_matches('/')) else {
            let detail = format!("the sidecar's address must be http://HOST:PORT or unix:PATH, not {:?}", self.url);
            return Err(LockError::new("invalid-request", detail, false));
        };
        let socket = TcpStream::connect(host).await.map_err(unreachable)?;
        socket.set_nodelay(true)?;
        Ok(Connection::new(Box::new(socket)))
    }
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
        if head.is_kept && self.is_of_this_runtime() {
            let mut idle = locked(&self.idle);
            if idle.len() < IDLE_CONNECTIONS_MAX {
                idle.push(connection);
            }
        }
        match head.is_success() {
            true if body.is_empty() => Ok(Value::Null),
            true => serde_json::from_slice(&body).map_err(LockError::unreachable),
            false => Err(LockError::of(&head.status, &body)),
        }
    }
}

/// The head of an answer. The sidecar states the length of every body but a stream.
struct Head {
    status: String,
    length: u64,
    is_chunked: bool,
    is_kept: bool,
}

impl Head {
    async fn exchange(connection: &mut Connection, request: &str) -> Result<Self, LockError> {
        connection.write_all(request.as_bytes()).await?;
        let mut lines = connection.lines();
        let status = lines.next_line().await?.ok_or_else(closed_early)?;
        let mut head = Self { is_kept: status.starts_with("HTTP/1.1"), status, length: 0, is_chunked: false };
        loop {
            let line = lines.next_line().await?.ok_or_else(closed_early)?.to_ascii_lowercase();
            match line.split_once(':').map(|(name, value)| (name, value.trim())) {
                Some(("content-length", length)) => head.length = length.parse().map_err(LockError::unreachable)?,
                Some(("connection", "close")) => head.is_kept = false,
                Some(("transfer-encoding", _)) => head.is_chunked = true,
                Some(_) => {}
                None => return Ok(head),
            }
        }
    }

    fn is_success(&self) -> bool {
        self.status.split(' ').nth(1).is_some_and(|code| code.starts_with('2'))
    }

    async fn read_body(&self, connection: &mut Connection) -> Result<Vec<u8>, LockError> {
        if self.is_chunked {
            return Err(LockError::of_other_server(&self.status, "in chunks"));
        }
        let mut body = Vec::new();
        let length = connection.take(self.length).read_to_end(&mut body).await?;
        (length as u64 == self.length).then_some(body).ok_or_else(closed_early)
    }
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
