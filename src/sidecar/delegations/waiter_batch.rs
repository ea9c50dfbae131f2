//! Limits how long claims wait behind a queued request for a delegation: rule S21 of `docs/internals/protocol.md`.
//!
//! No read finds these claims. But the cluster delegates a lock only if its queue is empty, so a lock that is busy within one pod
//! would never be delegated if the sidecar sent each claim at once.

use std::time::Duration;

use super::local_lock::LocalLockState;
use super::store::Delegations;
use crate::ids::{ClaimKey, LocalLockId};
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
    /// The last entry that the batch has added to [`Delegations::batch_timers`].
    timer: Option<Instant>,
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
}

impl Delegations {
    /// The app of a batched claim waits for the response that the claim is queued. It gets that when the batch has ended.
    pub fn delay_response(
        &mut self,
        now: Instant,
        id: LocalLockId,
        key: ClaimKey,
        wait_end: Option<Instant>,
    ) {
        let state = self.locks.get_mut(id).map(|lock| &mut lock.state);
        if let Some(LocalLockState::Queued { batch, .. }) = state {
            // The claim must reach the cluster's queue before its wait is over.
            let half_wait = wait_end.map_or(Duration::MAX, |end| end.since(now) / 2);
            let due = now + half_wait.min(RESPONSE_DELAY_MAX);
            batch.respond_by = Some(batch.respond_by.map_or(due, |at| at.min(due)));
            batch.unanswered.push(key);
        }
    }

    pub(super) fn fire_batch_timers(&mut self, now: Instant) {
        while let Some(&(_, id)) = self.batch_timers.first().filter(|(at, _)| *at <= now) {
            self.batch_timers.pop_first();
            self.mark_unsettled(id);
        }
    }

    /// Returns whether the batched claims of a lock must go to the cluster now. Otherwise, sets a timer for the next check.
    pub(super) fn check_batch(&mut self, now: Instant, id: LocalLockId) -> bool {
        let Some(lock) = self.locks.get_mut(id).filter(|it| it.waiter_count() > 1) else {
            return false;
        };
        let released_at = self.retention_policy.last_release(lock.name());
        let LocalLockState::Queued { batch, .. } = &mut lock.state else {
            return false;
        };
        if batch.respond_by.is_some_and(|at| at <= now) {
            // The policy pauses after such requests, so that responses are not delayed in vain again and again.
            self.retention_policy.record_recall(lock.name(), 0, now);
            return true;
        }
        let stalls_at = released_at.map_or(now, |at| at + batch.stall_timeout);
        let end = batch.respond_by.map_or(stalls_at, |at| at.min(stalls_at));
        if now < end && batch.timer.is_none_or(|at| at <= now || end < at) {
            batch.timer = Some(end);
            self.batch_timers.insert((end, id));
        }
        end <= now
    }
}
