//! The entry to all operations.

use std::borrow::Cow;
use std::collections::HashMap;
use std::future::Future;
use std::panic::Location;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use serde_json::{json, Value};

use crate::acquire::Acquisition;
use crate::api_token::ApiToken;
use crate::hold::Hold;
use crate::http::{header_line, segment};
use crate::lock::{accept_renewal, renew_claim};
use crate::session::Session;
use crate::sidecar::Sidecar;
use crate::{block, test_servers, Election, Lock, LockError, LockState, Request};

/// Takes locks from one sidecar. It is cheap to make: clients with the same address share their connections.
#[derive(Debug, Clone)]
pub struct Client {
    sidecar: Sidecar,
    has_stated_url: bool,
    has_stated_token_file: bool,
    holder_info: bool,
    trace_context: fn(&mut HashMap<String, String>),
}

impl Default for Client {
    fn default() -> Self {
        Self::new()
    }
}

impl Client {
    /// The sidecar at `SIDELOCK_URL`, or else at `http://127.0.0.1:5625`, with the token in the file
    /// `SIDELOCK_API_TOKEN_FILE`, or else in `SIDELOCK_API_TOKEN`. In a test, the [`crate::testing::TestServer`].
    pub fn new() -> Self {
        let url = variable("SIDELOCK_URL");
        let has_stated_url = url.as_deref().is_some_and(test_servers::has_test_set);
        let url = url.unwrap_or_else(|| "http://127.0.0.1:5625".into());
        let token_file = variable("SIDELOCK_API_TOKEN_FILE").map(|path| ApiToken::File(path.into()));
        let api_token = token_file.or_else(|| variable("SIDELOCK_API_TOKEN").map(ApiToken::Text));
        Self {
            sidecar: Sidecar { url, api_token, ca_file: variable("SIDELOCK_API_CA_FILE").map(PathBuf::from) },
            has_stated_url,
            has_stated_token_file: false,
            holder_info: !matches!(variable("SIDELOCK_HOLDER_INFO").as_deref(), Some("0" | "false")),
            trace_context: |_| {},
        }
    }

    pub(crate) fn of(sidecar: Sidecar) -> Self {
        Self { sidecar, has_stated_url: true, ..Self::new() }
    }

    /// Another address: `http://HOST:PORT`, `unix:PATH`, or with the feature `tls`, `https://HOST[:PORT]`.
    pub fn url(mut self, url: impl Into<String>) -> Self {
        self.sidecar.url = url.into();
        self.has_stated_url = true;
        self
    }

    /// The file with the token, if the sidecar requires one. The client reads it for each request, so you can replace the
    /// token at any time.
    pub fn token_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.sidecar.api_token = Some(ApiToken::File(path.into()));
        self.has_stated_token_file = true;
        self
    }

    /// The API token itself. It takes precedence over the environment, but not over [`Self::token_file`].
    pub fn api_token(mut self, token: impl Into<String>) -> Self {
        if !self.has_stated_token_file {
            self.sidecar.api_token = Some(ApiToken::Text(token.into()));
        }
        self
    }

    /// For an `https://` address: trusts only the PEM certificates in this file. The default is the file
    /// `SIDELOCK_API_CA_FILE`, or else the system's roots. The certificate and the host name are always verified.
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.sidecar.ca_file = Some(path.into());
        self
    }

    /// Whether claims name their program, process, task and call site for operators. On, unless `SIDELOCK_HOLDER_INFO` is 0.
    pub fn holder_info(self, holder_info: bool) -> Self {
        Self { holder_info, ..self }
    }

    /// Puts claims into your traces. The hook runs in the task of each claim, and inserts `traceparent` and `tracestate`, as a
    /// propagator of OpenTelemetry does.
    pub fn trace_context(self, hook: fn(&mut HashMap<String, String>)) -> Self {
        Self { trace_context: hook, ..self }
    }

    /// Claims a lock, and waits for it if the request says so. Dropping the future ends the wait, and leaves no lock behind.
    #[track_caller]
    pub fn lock(&self, request: impl Into<Request>) -> impl Future<Output = Result<Lock, LockError>> + Send + '_ {
        let (request, call_site) = (request.into(), Location::caller());
        async move {
            if request.is_reentrant {
                return Err(LockError::new("invalid-request", "only `with_lock` can be re-entrant", false));
            }
            self.acquire(request, call_site).await
        }
    }

    /// As [`Self::lock`], but `None` if others have the lock.
    #[track_caller]
    pub fn try_lock(
        &self,
        request: impl Into<Request>,
    ) -> impl Future<Output = Result<Option<Lock>, LockError>> + Send + '_ {
        let lock = self.lock(request.into());
        async move {
            match lock.await {
                Err(error) if error.is_contention() => Ok(None),
                lock => lock.map(Some),
            }
        }
    }

    /// Runs `work` under a lock, and releases the lock unless it is durable. If the lock is lost, the future of `work` is
    /// dropped, and the result is the loss. If nested blocks of several tasks wait for each other, one gets the error `deadlock`.
    ///
    /// Work that ends before the [`Lock::deadline`] succeeds, and a release that fails is only logged. So a retryable error
    /// means that the work has not begun. For errors in the work's own output, see [`LockError::after_work`].
    ///
    /// If another task releases the lock, the future is polled once more, so that work which awaits [`Lock::lost`] can return.
    /// Otherwise it is dropped, and the result is `claim-lost` with the reason `released`. The lock is freed then,
    /// or after 5 seconds if the block is not polled or blocks its thread.
    ///
    /// If you drop this future, or `work` leaves a clone of its lock behind, [`Lock::lost`] completes with the reason
    /// `released`. After a drop, the lock stays until its last clone is dropped.
    #[track_caller]
    pub fn with_lock<F: Future>(
        &self,
        request: impl Into<Request>,
        work: impl FnOnce(Arc<Lock>) -> F,
    ) -> impl Future<Output = Result<F::Output, LockError>> {
        let (client, request, call_site) = (self.clone(), request.into(), Location::caller());
        async move { block::run(&client, request, call_site, work).await }
    }

    pub(crate) async fn acquire(&self, request: Request, call_site: &Location<'_>) -> Result<Lock, LockError> {
        self.acquisition(request, call_site)?.run().await
    }

    pub(crate) fn acquisition(&self, mut request: Request, call_site: &Location<'_>) -> Result<Acquisition, LockError> {
        if self.holder_info {
            request.body.entry("app").or_insert_with(|| describe_app(call_site));
        }
        let mut context = HashMap::new();
        (self.trace_context)(&mut context);
        let line = |name: &str| header_line(name, context.get(name).map_or("", String::as_str));
        let preference = if request.is_candidate { "Prefer: candidate\r\n" } else { "" };
        let headers = line("traceparent") + &line("tracestate") + preference;
        Ok(Acquisition::new(self.session()?, request, headers))
    }

    /// Takes over a durable lock, which any process may have taken. Renews it for `ttl` from now, or for as long as before.
    pub async fn renew(&self, claim_id: &str, ttl: Option<Duration>) -> Result<Lock, LockError> {
        let (session, asked) = (self.session()?, Instant::now());
        let claim = renew_claim(&session, claim_id, ttl).await?;
        let hold = Arc::new(Hold::new(claim_id));
        accept_renewal(&session, &hold, asked, &claim).await;
        Ok(Lock::new(session, hold, &claim, true))
    }

    /// Gives a durable lock back, which any process may have taken. A repeat does nothing.
    ///
    /// If this runtime has a [`Lock`] of the claim, its work is stopped first, as by [`Lock::try_release`] from another task.
    pub async fn release(&self, claim_id: &str) -> Result<(), LockError> {
        let session = self.session()?;
        let mut holds = session.holds(claim_id);
        holds.retain(|hold| !block::is_inside(hold));
        holds.iter().for_each(|hold| hold.stop("released"));
        for hold in holds {
            if !hold.stop_blocks("released").await {
                hold.leave(); // or the block would take this release for a loss
            }
        }
        session.release_by_id(claim_id).await
    }

    /// Who holds a lock now. Fails rather than answer from a cache.
    pub async fn read(&self, lock: &str) -> Result<LockState, LockError> {
        let target = format!("GET /v1/locks/{}?consistency=linearizable", segment(lock));
        Ok(LockState::of(&self.session()?.pool.request(&target, None).await?))
    }

    /// Whether the claim with this fencing token holds the lock now.
    pub async fn verify(&self, lock: &str, token: u64) -> Result<bool, LockError> {
        let target = format!("POST /v1/locks/{}/verify", segment(lock));
        let answer = self.session()?.pool.request(&target, Some(&json!({ "token": token }))).await?;
        Ok(answer["current"] == true && answer["held"] == true)
    }

    /// The election whose leader is the holder of this lock.
    pub fn election(&self, lock: impl Into<String>) -> Election {
        Election::new(self.clone(), lock.into())
    }

    /// Ends the thread and the connections to this sidecar in the background, as soon as no call and no [`Lock`] needs them.
    /// They also end by themselves, 10 seconds after the last call. No lock and no wait ends, and the client stays usable.
    pub fn close(&self) {
        Session::close_unused(self.sidecar().as_deref().unwrap_or(&self.sidecar));
    }

    fn session(&self) -> Result<Arc<Session>, LockError> {
        Session::of(&*self.sidecar()?)
    }

    /// Where the next call goes.
    pub(crate) fn sidecar(&self) -> Result<Cow<'_, Sidecar>, LockError> {
        match test_servers::choose(&self.sidecar.url) {
            Some(server) if !self.has_stated_url => server.map(Cow::Owned),
            _ => Ok(Cow::Borrowed(&self.sidecar)),
        }
    }
}

pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn describe_app(call_site: &Location<'_>) -> Value {
    static SERVICE: LazyLock<Option<String>> = LazyLock::new(|| variable("OTEL_SERVICE_NAME"));
    static PROGRAM: LazyLock<Option<String>> = LazyLock::new(|| file_name(&std::env::current_exe().ok()?));
    let task = tokio::task::try_id().map(|id| format!("task {id}"));
    json!({
        "service": *SERVICE,
        "program": *PROGRAM,
        "pid": std::process::id(),
        "thread": task.or_else(|| std::thread::current().name().map(str::to_owned)),
        "call_site": file_name(Path::new(call_site.file())).map(|file| format!("{file}:{}", call_site.line())),
    })
}

fn file_name(path: &Path) -> Option<String> {
    Some(path.file_name()?.to_string_lossy().into_owned())
}
