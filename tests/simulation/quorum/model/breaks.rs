//! When each break by an operator can take effect.

use std::time::Duration;

use sidelock::table::id::LockName;

use super::claim::{Kind, ModelClaim, NEVER, at_most_us};
use crate::settings::TTL_MS;

/// A node may read the frames of a closed stream for two seconds.
const UNANSWERED_US: u64 = 2_500_000;

#[derive(Default)]
pub struct Breaks(Vec<Break>);

pub struct Break {
    pub lock: LockName,
    pub is_forced: bool,
    pub sent_at: u64,
    /// When the request failed with an unknown outcome.
    pub failed_at: u64,
    /// The table does not apply the break after this time.
    pub ended_at: u64,
}

impl Break {
    /// A sidecar that has not learned of a forced break uses its delegation until its safe deadline.
    fn may_be_unnoticed(&self, now: u64) -> bool {
        self.is_forced && now <= self.ended_at + at_most_us(Duration::from_millis(TTL_MS))
    }
}

impl Breaks {
    /// Returns the number of the break.
    pub(super) fn add(&mut self, now: u64, lock: LockName, is_forced: bool) -> usize {
        self.0.push(Break {
            lock,
            is_forced,
            sent_at: now,
            failed_at: NEVER,
            ended_at: NEVER,
        });
        self.0.len() - 1
    }

    pub fn get_mut(&mut self, number: usize) -> &mut Break {
        &mut self.0[number]
    }

    pub fn end_unanswered(&mut self, now: u64, all_served_since: u64) {
        for it in &mut self.0 {
            if it.failed_at.max(all_served_since) + UNANSWERED_US < now {
                it.ended_at = it.ended_at.min(now);
            }
        }
    }

    /// Records the earlier breaks that can still hit a new claim.
    pub(super) fn expose(&self, claim: &mut ModelClaim) {
        let now = claim.requested_at;
        for it in &self.0 {
            let is_open =
                now <= it.ended_at || claim.kind == Kind::Session && it.may_be_unnoticed(now);
            if is_open && claim.mode_on(&it.lock).is_some() {
                claim.expose_to_break(now, it.is_forced);
            }
        }
    }
}
