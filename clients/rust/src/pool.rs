//! Requests on kept connections.

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Waker};
use std::time::Instant;

use serde_json::Value;
use tokio::io::AsyncBufRead;
use tokio::runtime::{self, Handle};

use crate::connection::Connection;
use crate::connection_limit::ConnectionLimit;
use crate::http::Head;
use crate::mutex::locked;
use crate::sidecar::{in_time, Sidecar};
use crate::LockError;

const IDLE_CONNECTIONS_MAX: usize = 32;
const CLAIM_CONNECTIONS_MAX: usize = 256;
const DEADLINE_CONNECTIONS_MAX: usize = 256;
const RELEASE_CONNECTIONS_MAX: usize = 1_024;

/// The kept connections to a sidecar.
#[derive(Debug)]
pub(crate) struct Pool {
    pub(crate) sidecar: Sidecar,
    /// A socket works only while its runtime runs, so other runtimes connect anew.
    runtime: runtime::Id,
    idle: Mutex<Vec<Connection>>,
    /// A connection of an earlier generation may lead to another sidecar.
    generation: AtomicU64,
    // Each kind has its own limit, so that a holder never waits behind new claims.
    pub(crate) claims: ConnectionLimit,
    /// For the requests that learn the deadline after a grant.
    deadlines: ConnectionLimit,
    releases: ConnectionLimit,
}

impl Pool {
    pub(crate) fn new(sidecar: Sidecar, runtime: &Handle) -> Self {
        Self {
            sidecar,
            runtime: runtime.id(),
            idle: Mutex::default(),
            generation: AtomicU64::new(0),
            claims: ConnectionLimit::new(CLAIM_CONNECTIONS_MAX),
            deadlines: ConnectionLimit::new(DEADLINE_CONNECTIONS_MAX),
            releases: ConnectionLimit::new(RELEASE_CONNECTIONS_MAX),
        }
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

    /// While requests wait for slots, every connection is about to be used again.
    pub(crate) fn keep(&self, connection: Connection) {
        let mut idle = locked(&self.idle);
        idle.push(connection);
        if ![&self.claims, &self.deadlines, &self.releases].iter().any(|limit| limit.is_reached()) {
            idle.truncate(IDLE_CONNECTIONS_MAX);
        }
    }

    /// Also closes the connections that are in use, after their responses.
    pub(crate) fn close_idle(&self) {
        self.generation.fetch_add(1, Ordering::Relaxed);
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
        in_time(self.exchange(target, "", body)).await
    }

    /// Sends a `DELETE` when it has a slot. Each of the headers ends with CRLF.
    pub(crate) async fn release(self: &Arc<Self>, target: String, headers: &'static str) -> Result<(), LockError> {
        let pool = self.clone();
        let request = async move { pool.exchange(&target, headers, None).await };
        in_time(async { self.releases.run(Box::pin(request)).await?.map(drop) }).await
    }

    /// Asks for the deadline of a grant when it has a slot. Also returns when the request was sent.
    pub(crate) async fn ask_deadline(
        self: &Arc<Self>,
        target: String,
        body: Option<Value>,
    ) -> Result<(Value, Instant), LockError> {
        let pool = self.clone();
        let request = async move {
            let asked = Instant::now();
            Ok((pool.exchange(&target, "", body.as_ref()).await?, asked))
        };
        in_time(async { self.deadlines.run(Box::pin(request)).await? }).await
    }

    async fn exchange(&self, target: &str, headers: &str, body: Option<&Value>) -> Result<Value, LockError> {
        if let Some(kept) = self.take_idle() {
            match self.send(kept, target, headers, body).await {
                Err(error) if error.is_unreachable() => {}
                answer => return answer,
            }
        }
        self.send(self.sidecar.connect().await?, target, headers, body).await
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
        let generation = self.generation.load(Ordering::Relaxed);
        let head = Head::exchange(&mut connection, &request).await?;
        let body = head.read_body(&mut connection).await?;
        let answer = match head.is_success() {
            true if body.is_empty() => Ok(Value::Null),
            true => serde_json::from_slice(&body).map_err(LockError::unreachable),
            false => Err(LockError::of(&head.status, &body)),
        };
        // A full sidecar would refuse every further claim on a connection on which it has refused one.
        let is_refused = answer.as_ref().is_err_and(|error| error.code == "overloaded");
        let is_current = generation == self.generation.load(Ordering::Relaxed);
        if head.is_kept && !is_refused && is_current && self.is_of_this_runtime() {
            self.keep(connection);
        }
        answer
    }
}
