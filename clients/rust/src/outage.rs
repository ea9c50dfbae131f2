//! Which errors a waiting call rides through, and how long it pauses between its attempts.

use std::time::{Duration, Instant};

use crate::warning::RareWarning;
use crate::LockError;

/// After these refusals, the request has left no session claim behind.
pub(crate) const FINAL_CODES: &[&str] = &["draining", "closed", "session-lost"];
const OTHER_CODES: &[&str] =
    &["no-quorum", "core-unreachable", "credentials-refused", "delegate-unreachable", "jeopardy", "overloaded"];
/// How an outage can end a claim before its caller has the lock.
const END_REASONS: &[&str] = &[
    "not-found",
    "ttl-expired",
    "stream-closed",
    "caller-gone",
    "unattended",
    "refused",
    "draining",
    "session-expired",
    "session-lost",
    "cluster-restored",
];
const STALE_REPEATS_MAX: u32 = 5;
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Without a failure.
const OVER_AFTER: Duration = Duration::from_secs(10);
const WARN_AFTER: Duration = Duration::from_secs(2);

static OUTAGE: RareWarning = RareWarning::new();

pub(crate) fn is_outage(error: &LockError) -> bool {
    match error.reason.as_deref() {
        Some(reason) => END_REASONS.contains(&reason),
        None if error.is_unreachable() => error.retryable, // not if a proxy refuses the request
        None => FINAL_CODES.contains(&&*error.code) || OTHER_CODES.contains(&&*error.code),
    }
}

/// The failed attempts of one call.
#[derive(Default)]
pub(crate) struct Outage {
    first_and_last_failure: Option<(Instant, Instant)>,
    stale_repeats: u32,
}

impl Outage {
    /// The time until the next attempt, or `None` if the call fails. `is_stale` means that only the connection or the stream
    /// may be out of date, so even a call without a wait tries again.
    pub(crate) fn pause(&mut self, error: &LockError, wait_left: Duration, is_stale: bool) -> Option<Duration> {
        if wait_left.is_zero() {
            self.stale_repeats += 1;
            return (is_stale && self.stale_repeats <= STALE_REPEATS_MAX).then_some(PAUSE_MIN / 2);
        }
        // The sidecar spreads the repetitions of a crowd.
        if let Some(stated) = error.retry_after.filter(|it| error.code == "overloaded" && *it > PAUSE_MAX) {
            OUTAGE.warn(format_args!("waiting for an outage to end: {error}"));
            return Some(stated.min(wait_left));
        }
        let now = Instant::now();
        let began = match self.first_and_last_failure {
            Some((first, last)) if now - last <= OVER_AFTER => first,
            _ => now,
        };
        self.first_and_last_failure = Some((began, now));
        if now - began >= WARN_AFTER {
            OUTAGE.warn(format_args!("waiting for an outage to end: {error}"));
        }
        let random = f64::from(getrandom::u32().unwrap_or_default()) / f64::from(u32::MAX);
        let longest = (PAUSE_MIN + (now - began) / 2).min(PAUSE_MAX);
        Some(longest.mul_f64(1.0 - random / 2.0).min(wait_left))
    }
}
