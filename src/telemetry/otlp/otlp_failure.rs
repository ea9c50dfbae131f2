//! Decides which failed exports are sent again, and when, by the tables of the OTLP specification.

use std::error::Error;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use http::StatusCode;
use sidelock_platform::clock::unix_nanos;
use sidelock_tls::http_client::root_cause;
use tonic::{Code, Status};
use tonic_types::StatusExt;

static FAILURES: AtomicU64 = AtomicU64::new(0);

/// Counts a failed export of any signal.
pub(crate) fn record() {
    FAILURES.fetch_add(1, Ordering::Relaxed);
}

pub(crate) fn count() -> u64 {
    FAILURES.load(Ordering::Relaxed)
}

pub(crate) struct ExportFailure {
    /// For the log. Never contains the endpoint, which may have a password.
    pub(crate) cause: String,
    pub(crate) retry: Retry,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Retry {
    Never,
    WithBackoff,
    /// The collector has asked for this pause.
    After(Duration),
}

impl ExportFailure {
    pub(crate) fn transient(cause: String) -> Self {
        let retry = Retry::WithBackoff;
        Self { cause, retry }
    }

    pub(crate) fn permanent(cause: String) -> Self {
        let retry = Retry::Never;
        Self { cause, retry }
    }

    pub(crate) fn from_http(status: StatusCode, retry_after: Option<&str>) -> Self {
        let retry = match status.as_u16() {
            429 | 502..=504 => retry_after
                .and_then(parse_retry_after)
                .map_or(Retry::WithBackoff, Retry::After),
            _ => Retry::Never,
        };
        let cause = format!("status {status}");
        Self { cause, retry }
    }
}

impl From<reqwest::Error> for ExportFailure {
    fn from(error: reqwest::Error) -> Self {
        Self::transient(root_cause(&error.without_url()))
    }
}

impl From<Status> for ExportFailure {
    fn from(status: Status) -> Self {
        // Only a failed connection has a source. tonic reports some of those as `Unknown` or `Internal`.
        if status.source().is_some() {
            return Self::transient(root_cause(&status));
        }
        let info = status.get_details_retry_info();
        let requested = info.and_then(|info| info.retry_delay).map(Retry::After);
        let retry = match status.code() {
            Code::Cancelled
            | Code::DeadlineExceeded
            | Code::Aborted
            | Code::OutOfRange
            | Code::Unavailable
            | Code::DataLoss => requested.unwrap_or(Retry::WithBackoff),
            // Without a pause, the request itself is too large.
            Code::ResourceExhausted => requested.unwrap_or(Retry::Never),
            _ => Retry::Never,
        };
        let cause = format!("{:?}: {}", status.code(), status.message());
        Self { cause, retry }
    }
}

/// Seconds, or a date (RFC 9110).
fn parse_retry_after(text: &str) -> Option<Duration> {
    text.parse().map(Duration::from_secs).ok().or_else(|| {
        let now = UNIX_EPOCH + Duration::from_nanos(unix_nanos());
        let date = httpdate::parse_http_date(text).ok()?;
        date.duration_since(now).ok()
    })
}

#[cfg(test)]
mod tests {
    use tonic_types::ErrorDetails;

    use super::*;

    const PAUSE: Duration = Duration::from_secs(30);

    #[test]
    fn only_four_http_statuses_are_retried() {
        let retry = |status, header| {
            ExportFailure::from_http(StatusCode::from_u16(status).unwrap(), header).retry
        };
        for status in [400, 401, 404, 413, 500] {
            assert_eq!(retry(status, Some("30")), Retry::Never);
        }
        for status in [429, 502, 503, 504] {
            assert_eq!(retry(status, Some("30")), Retry::After(PAUSE));
            assert_eq!(retry(status, Some("soon")), Retry::WithBackoff);
        }
        let date = retry(503, Some("Fri, 31 Dec 9999 23:59:59 GMT"));
        assert!(matches!(date, Retry::After(pause) if pause > PAUSE));
    }

    #[test]
    fn resource_exhausted_is_retried_only_with_a_pause() {
        let retry = |status: Status| ExportFailure::from(status).retry;
        assert_eq!(retry(Status::unavailable("")), Retry::WithBackoff);
        assert_eq!(retry(Status::invalid_argument("")), Retry::Never);
        assert_eq!(retry(Status::resource_exhausted("")), Retry::Never);
        let details = ErrorDetails::with_retry_info(Some(PAUSE));
        let throttled = Status::with_error_details(Code::ResourceExhausted, "", details);
        assert_eq!(retry(throttled), Retry::After(PAUSE));
    }
}
