//! Limits how long claims wait behind a queued request for a delegation: rule S21 of `docs/internals/protocol.md`.
//!
//! No read finds these claims. But the cluster delegates a lock only if its queue is empty, so a lock that is busy within one pod
//! would never be delegated if the sidecar sent each claim at once.

use std::time::Duration;

use crate::ids::ClaimKey;
use sidelock_platform::clock::Instant;

/// If hand-overs are further apart than this, a delegation would save little.
const STALL_TIMEOUT_MIN: Duration = Duration::from_millis(100);
/// A hand-over takes up to two commits, whose times vary.
const STALL_COMMITS: u32 = 4;
/// How long a batch can delay the response to a claim with `queue`. The cluster serves some hundreds of short holds meanwhile.
const RESPONSE_DELAY_MAX: Duration = Duration::from_millis(500);

/// The state of the claims that wait behind the one that a queued request names.
#[derive(Debug)]
pub struct WaiterBatch {
    /// The batch ends if no claim of this sidecar has released the lock for this long.
    stall_timeout: Duration,
    /// The claims with `queue`, oldest first.
    unanswered: Vec<ClaimKey>,
    /// When the batch must end for their sake.
    respond_by: Option<Instant>,
    /// The last timer that the batch has asked for.
    timer: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
pub enum BatchStatus {
    /// The claims stay here. The caller sets this timer for the next check, unless an earlier one is still running.
    Open { timer: Option<Instant> },
    /// The lock is no longer busy within this pod, or a response is due.
    Over,
}

impl WaiterBatch {
    /// `reply_delay` is how long the cluster's replies take at present.
    pub fn new(reply_delay: Duration) -> Self {
        Self {
            stall_timeout: STALL_TIMEOUT_MIN + reply_delay * STALL_COMMITS,
            unanswered: Vec::new(),
            respond_by: None,
            timer: None,
        }
    }

    /// Some of these claims may have ended.
    pub fn into_unanswered(self) -> impl Iterator<Item = ClaimKey> {
        self.unanswered.into_iter()
    }

    /// The app of a claim waits for the response that the claim is queued. It gets that when the batch has ended.
    pub fn delay_response(&mut self, now: Instant, key: ClaimKey, wait_end: Option<Instant>) {
        // The claim must reach the cluster's queue before its wait is over.
        let half_wait = wait_end.map_or(Duration::MAX, |end| end.since(now) / 2);
        let due = now + half_wait.min(RESPONSE_DELAY_MAX);
        self.respond_by = Some(self.respond_by.map_or(due, |at| at.min(due)));
        self.unanswered.push(key);
    }

    /// `released_at` is when a claim of this sidecar last released the lock.
    pub fn check(&mut self, now: Instant, released_at: Option<Instant>) -> BatchStatus {
        let stalls_at = released_at.map_or(now, |at| at + self.stall_timeout);
        let end = self.respond_by.map_or(stalls_at, |at| at.min(stalls_at));
        if end <= now {
            return BatchStatus::Over;
        }
        let timer = self
            .timer
            .is_none_or(|at| at <= now || end < at)
            .then_some(end);
        self.timer = timer.or(self.timer);
        BatchStatus::Open { timer }
    }
}
