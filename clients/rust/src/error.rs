//! Refusals, outages and losses.

use std::time::Duration;
use std::{fmt, io};

use serde_json::Value;

/// A claim that ends for one of these reasons has held until its safe deadline. A lock that was broken by force has not.
const EXPIRY_REASONS: &[&str] =
    &["deadline-passed", "ttl-expired", "max-hold", "session-expired", "session-lost", "cluster-restored", "not-found"];

/// The sidecar refused a request or did not answer, or you have lost the lock.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockError {
    /// What to decide by: `lock-held`, `wait-timeout`, ..., `claim-lost` for a loss, and `sidecar-unreachable` if nobody
    /// answers.
    pub code: String,
    /// For people.
    pub detail: String,
    /// Whether the same request may succeed later. If [`crate::Client::with_lock`] fails so, its work has not begun. After a
    /// release or a renewal, this is about that call, and not about your work.
    pub retryable: bool,
    /// When, if that is known.
    pub retry_after: Option<Duration>,
    /// Why you have lost the lock: a reason of the sidecar, `deadline-passed`, `not-found` (the sidecar restarted and does
    /// not know the claim), `released` or `resigned`. `None` for all other errors.
    pub reason: Option<String>,
    // Both are boxed, because from 128 bytes on, Clippy warns of each function of an app that returns this error.
    /// The W3C trace id of the request that the sidecar has refused. `None` for an error of this crate.
    pub trace_id: Option<Box<str>>,
    /// With `lock-held` and `wait-timeout`: a claim that holds the lock, unless access rules hide it.
    pub holder: Option<Box<ClaimSummary>>,
    is_tls_failure: bool,
}

/// A claim and the code that has made it; see [`LockError::holder`]. The sidecar may leave out any field.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ClaimSummary {
    /// Unique within its sidecar.
    pub claim_id: Option<String>,
    /// See [`crate::Request::owner`].
    pub owner: Option<String>,
    /// The host or pod name of its sidecar.
    pub identity: Option<String>,
    /// The W3C trace id of its request.
    pub trace_id: Option<String>,
    /// The app's `OTEL_SERVICE_NAME`.
    pub service: Option<String>,
    /// The file name of the program.
    pub program: Option<String>,
    /// The process id, on the holder's host.
    pub pid: Option<u32>,
    /// The thread or task.
    pub thread: Option<String>,
    /// The place in the source code, such as `jobs.rs:17`.
    pub call_site: Option<String>,
}

impl ClaimSummary {
    fn of(claim: &Value) -> Self {
        let (text, app) = (|value: &Value| value.as_str().map(str::to_owned), &claim["app"]);
        Self {
            claim_id: text(&claim["claim_id"]),
            owner: text(&claim["owner"]),
            identity: text(&claim["identity"]),
            trace_id: text(&claim["trace_id"]),
            service: text(&app["service"]),
            program: text(&app["program"]),
            pid: app["pid"].as_u64().and_then(|pid| pid.try_into().ok()),
            thread: text(&app["thread"]),
            call_site: text(&app["call_site"]),
        }
    }
}

impl LockError {
    /// Any error, for mocks of a client. Set the other fields afterwards.
    pub fn new(code: &str, detail: impl fmt::Display, retryable: bool) -> Self {
        Self {
            code: code.into(),
            detail: detail.to_string(),
            retryable,
            retry_after: None,
            reason: None,
            trace_id: None,
            holder: None,
            is_tls_failure: false,
        }
    }

    /// The same error, but not retryable. Use it on an error of your work, such as that of a nested call, so that your caller
    /// does not repeat work that has begun: `client.with_lock(request, work).await?.map_err(LockError::after_work)`.
    #[must_use]
    pub fn after_work(self) -> Self {
        Self { retryable: false, retry_after: None, ..self }
    }

    /// A repeat would only hide a wrong certificate or CA file.
    #[cfg(feature = "tls")]
    pub(crate) fn tls_failure(why: String) -> Self {
        Self { retryable: false, is_tls_failure: true, ..Self::unreachable(why) }
    }

    pub(crate) fn unreachable(why: impl fmt::Display) -> Self {
        Self::new("sidecar-unreachable", why, true)
    }

    /// Not retryable, or a wait would take this for an outage, and never end.
    pub(crate) fn runtime_ended() -> Self {
        Self { retryable: false, ..Self::unreachable("the runtime in which this call began has shut down") }
    }

    /// A response that no sidecar sends.
    fn of_other_server(status_line: &str) -> Self {
        let retryable = is_proxy_outage(status_line);
        Self { retryable, ..Self::unreachable(format!("{status_line} without a problem: is this a sidecar?")) }
    }

    /// A loss, for mocks of a client.
    pub fn lost(reason: &str) -> Self {
        Self { reason: Some(reason.into()), ..Self::new("claim-lost", reason, false) }
    }

    pub(crate) fn is_not_found(&self) -> bool {
        self.reason.as_deref() == Some("not-found")
    }

    pub(crate) fn is_expired(&self) -> bool {
        self.reason.as_deref() == Some("ttl-expired")
    }

    /// Whether this is a loss that may have come before the safe deadline.
    pub(crate) fn is_early_loss(&self) -> bool {
        self.reason.as_deref().is_some_and(|reason| !EXPIRY_REASONS.contains(&reason))
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        self.code == "sidecar-unreachable"
    }

    /// For releases and observers, which also outlast the refusal of a proxy.
    pub(crate) fn is_worth_repeating(&self) -> bool {
        self.retryable || self.is_unreachable() && !self.is_tls_failure
    }

    /// Whether others have kept the claim from getting its locks.
    pub(crate) fn is_contention(&self) -> bool {
        ["lock-held", "lock-delay", "wait-timeout"].contains(&&*self.code)
    }

    pub(crate) fn of(status_line: &str, body: &[u8]) -> Self {
        let problem: Value = serde_json::from_slice(body).unwrap_or_default();
        // The JSON of a proxy may have a `code` too.
        let is_from_proxy = is_proxy_outage(status_line) && !problem["retryable"].is_boolean();
        Self::of_problem(&problem).filter(|_| !is_from_proxy).unwrap_or_else(|| Self::of_other_server(status_line))
    }

    pub(crate) fn of_problem(problem: &Value) -> Option<Self> {
        let text = |name: &str| problem[name].as_str().unwrap_or_default();
        let error = match text("code") {
            "" => return None,
            "not-found" => Self::lost("not-found"),
            "claim-lost" => Self::lost(reason(problem)),
            code => Self {
                retry_after: problem["retry_after_ms"].as_u64().map(Duration::from_millis),
                ..Self::new(code, text("detail"), problem["retryable"] == true)
            },
        };
        let holder = problem.get("holder").filter(|holder| holder.is_object());
        Some(Self {
            trace_id: problem["trace_id"].as_str().map(Box::from),
            holder: holder.map(|holder| Box::new(ClaimSummary::of(holder))),
            ..error
        })
    }
}

impl fmt::Display for LockError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code, self.detail)?;
        self.trace_id.as_ref().map_or(Ok(()), |trace_id| write!(f, " (trace {trace_id})"))
    }
}

impl std::error::Error for LockError {}

impl From<io::Error> for LockError {
    fn from(error: io::Error) -> Self {
        Self::unreachable(error)
    }
}

fn is_proxy_outage(status_line: &str) -> bool {
    status_line.split(' ').nth(1).is_some_and(|status| status == "429" || status.starts_with('5'))
}

fn reason(claim: &Value) -> &str {
    claim["reason"].as_str().or(claim["state"].as_str()).unwrap_or("claim-lost")
}

/// Why a claim has ended, if it has. Jeopardy needs no handling: the deadline passes first.
pub(crate) fn end_reason(claim: &Value) -> Option<&str> {
    let is_live = matches!(claim["state"].as_str()?, "queued" | "granted" | "jeopardy");
    (claim["claim_id"].is_string() && !is_live).then(|| reason(claim))
}
