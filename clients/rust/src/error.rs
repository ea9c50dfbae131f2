//! Refusals, outages and losses.

use std::time::Duration;
use std::{fmt, io};

use serde_json::Value;

/// The sidecar refused a request or did not answer, or you have lost the lock.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LockError {
    /// What to decide by: `lock-held`, `wait-timeout`, ..., `claim-lost` for a loss, and `sidecar-unreachable` if nobody
    /// answers.
    pub code: String,
    /// For people.
    pub detail: String,
    /// Whether the same request may succeed later.
    pub retryable: bool,
    /// When, if that is known.
    pub retry_after: Option<Duration>,
    /// Why you have lost the lock: a reason of the sidecar, `deadline-passed`, `not-found` (the sidecar restarted and does
    /// not know the claim), `released` or `resigned`. `None` for all other errors.
    pub reason: Option<String>,
}

impl LockError {
    pub(crate) fn new(code: &str, detail: impl fmt::Display, retryable: bool) -> Self {
        Self { code: code.into(), detail: detail.to_string(), retryable, retry_after: None, reason: None }
    }

    pub(crate) fn unreachable(why: impl fmt::Display) -> Self {
        Self::new("sidecar-unreachable", why, true)
    }

    pub(crate) fn lost(reason: &str) -> Self {
        Self { reason: Some(reason.into()), ..Self::new("claim-lost", reason, false) }
    }

    pub(crate) fn is_not_found(&self) -> bool {
        self.reason.as_deref() == Some("not-found")
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        self.code == "sidecar-unreachable"
    }

    /// Whether others have kept the claim from getting its locks.
    pub(crate) fn is_contention(&self) -> bool {
        ["lock-held", "lock-delay", "wait-timeout"].contains(&&*self.code)
    }

    /// Whether a sidecar that restarts can cause this.
    pub(crate) fn is_outage(&self) -> bool {
        self.is_unreachable()
            || ["jeopardy", "no-quorum", "core-unreachable", "draining", "session-lost"].contains(&&*self.code)
    }

    pub(crate) fn of(status: &str, body: &[u8]) -> Self {
        let problem: Value = serde_json::from_slice(body).unwrap_or_default();
        let text = |name: &str| problem[name].as_str().unwrap_or_default();
        match text("code") {
            "" => Self::unreachable(format!("{status} without a problem: is this a sidecar?")),
            "not-found" => Self::lost("not-found"),
            "claim-lost" => Self::lost(reason(&problem)),
            code => Self {
                retry_after: problem["retry_after_ms"].as_u64().map(Duration::from_millis),
                ..Self::new(code, text("detail"), problem["retryable"] == true)
            },
        }
    }
}

impl fmt::Display for LockError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.code, self.detail)
    }
}

impl std::error::Error for LockError {}

impl From<io::Error> for LockError {
    fn from(error: io::Error) -> Self {
        Self::unreachable(error)
    }
}

fn reason(claim: &Value) -> &str {
    claim["reason"].as_str().or(claim["state"].as_str()).unwrap_or("claim-lost")
}

/// Why a claim has ended, if it has. Jeopardy needs no handling: the deadline passes first.
pub(crate) fn end_reason(claim: &Value) -> Option<&str> {
    let is_live = matches!(claim["state"].as_str()?, "queued" | "granted" | "jeopardy");
    (claim["claim_id"].is_string() && !is_live).then(|| reason(claim))
}
