//! Sets the timeouts of claims, and finds those that are due.

use std::time::Duration;

use super::claim::{Claim, NextTimeout};
use super::parts::callers::WaitingCaller;
use super::parts::withdrawal::Withdrawal;
use super::store::Claims;
use crate::ids::{CallerId, ClaimKey};
use sidelock_platform::clock::Instant;

impl Claims {
    /// See [`Claim::drain_deadline`].
    pub fn set_drain_deadline(&mut self, key: ClaimKey, at: Instant) {
        self.touch(key, |claim| claim.drain_deadline = Some(at));
    }

    pub fn set_withdrawal(&mut self, key: ClaimKey, withdrawal: Withdrawal) {
        self.touch(key, |claim| claim.withdrawal = withdrawal);
    }

    /// A claim has just been queued. See [`Withdrawal::plan`].
    pub fn plan_withdrawal(&mut self, key: ClaimKey, claims_ahead: u32, reply_time: Duration) {
        self.touch(key, |claim| {
            claim.withdrawal = Withdrawal::plan(claims_ahead, claim.request.wait, reply_time);
        });
    }

    /// The next thing that is due for a claim.
    pub fn due_timeout(&self, now: Instant, key: ClaimKey) -> Option<(&Claim, NextTimeout)> {
        let claim = self.get(key)?;
        let (at, timeout) = claim.next_timeout()?;
        (at <= now).then_some((claim, timeout))
    }

    /// Takes the callers that have waited long enough. While the cluster `is_slow`, they wait longer for its reply.
    pub fn take_due_callers(
        &mut self,
        now: Instant,
        key: ClaimKey,
        is_slow: bool,
    ) -> Vec<CallerId> {
        let queued = self.get(key).and_then(Claim::queued_withdrawal);
        let is_due = |caller: &mut WaitingCaller| {
            if is_slow {
                caller.reply_deadline = caller.slow_reply_deadline;
            }
            caller.deadline(queued) <= now
        };
        self.change_callers(key, |callers| callers.take_if(is_due))
    }

    /// Never by zero, or the timeout would be due again at once. The API does not accept such a lease, but a damaged state
    /// file may have one.
    pub fn extend_attendance(&mut self, now: Instant, key: ClaimKey) {
        self.touch(key, |claim| {
            claim.attended_until = now + claim.ttl.max(Duration::from_millis(1));
        });
    }
}
