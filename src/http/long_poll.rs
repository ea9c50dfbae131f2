//! The parameters of requests that wait for a change.

use std::time::Duration;

use crate::request::query::QueryParams;
use sidelock_config::limits;
use sidelock_views::problem::Problem;

/// A request that waits for a change.
#[derive(Debug, Clone, Copy)]
pub struct LongPoll {
    /// The revision that the client knows; `None` for the current one.
    pub after: Option<u64>,
    /// How long to wait for a later revision.
    pub wait: Duration,
}

/// Parses `wait_revision` and `wait_ms`.
pub fn long_poll(params: &QueryParams) -> Result<LongPoll, Problem> {
    // Revisions are below 2^63, so that clients with signed integers can send them.
    let after = params.number("wait_revision", 0, i64::MAX as u64)?;
    let wait_ms = params.number("wait_ms", 0, limits::WAIT_MS_MAX)?;
    let default_ms = after.map_or(0, |_| limits::LONG_POLL_MS_DEFAULT);
    Ok(LongPoll {
        after,
        wait: Duration::from_millis(wait_ms.unwrap_or(default_ms)),
    })
}
