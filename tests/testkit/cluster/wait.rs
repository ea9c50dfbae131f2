//! Waits with a time limit.

use std::time::Duration;

use sidelock_platform::clock::{BootClock, Clock};

/// How long a test waits for another process. A busy machine needs some of it.
pub const WAIT_MAX: Duration = Duration::from_secs(30);
/// How long a test waits for a task of its own process. Even on a busy machine, most waits take a hundredth of it.
pub(super) const PATIENCE: Duration = Duration::from_secs(20);
/// The limit for a request or a command that may itself wait for a minute.
pub const CALL_MAX: Duration = Duration::from_secs(90);

pub async fn in_time<T>(future: impl Future<Output = T>) -> T {
    let result = tokio::time::timeout(PATIENCE, future).await;
    result.expect("the result should come in time")
}

/// As [`in_time`], but for at most [`CALL_MAX`].
pub async fn in_call_time<T>(future: impl Future<Output = T>) -> T {
    let result = tokio::time::timeout(CALL_MAX, future).await;
    result.expect("the call should end in time")
}

/// Repeats `look` until it returns a value, for at most [`WAIT_MAX`].
pub async fn until<T>(what: &str, look: impl AsyncFn() -> Option<T>) -> T {
    let seen = tokio::time::timeout(WAIT_MAX, retry(what, look)).await;
    seen.unwrap_or_else(|_| panic!("{what} did not come"))
}

/// As [`until`], but the last attempt may finish late: a call to a paused process lasts until its own timeout.
pub(super) async fn retry<T>(what: &str, look: impl AsyncFn() -> Option<T>) -> T {
    let start = BootClock.now();
    loop {
        if let Some(seen) = look().await {
            return seen;
        }
        let waited = BootClock.now().since(start);
        assert!(waited < WAIT_MAX, "{what} did not come in {waited:?}");
        // There is no event to wait for in another process.
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
}

/// As [`until`], for a test without a runtime.
#[track_caller]
pub fn until_blocking(what: &str, mut has_come: impl FnMut() -> bool) {
    let seen = poll_blocking(WAIT_MAX, || has_come().then_some(()));
    assert!(seen.is_some(), "{what} did not come");
}

pub(super) fn poll_blocking<T>(limit: Duration, mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = BootClock.now() + limit;
    loop {
        let is_last = BootClock.now() >= deadline;
        let seen = look();
        if seen.is_some() || is_last {
            return seen;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}
