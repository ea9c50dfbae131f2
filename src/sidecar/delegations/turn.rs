//! The part of a delegation that only a turn has: rule S24 of `docs/internals/protocol.md`.

use std::collections::VecDeque;
use std::time::Duration;

use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::claim::Mode;
use sidelock_table::id::Seq;

/// A turn serves no waiter later than this. Its commit then takes under a tenth of the time across zones, and grouped waiters
/// do not keep the others waiting for long.
pub const TURN_TIME_MAX: Duration = Duration::from_millis(100);
/// A holder that is still there by now becomes a plain claim, so that reads no longer depend on this sidecar. At
/// [`TURN_TIME_MAX`], that would delay the release of most turns by a commit.
const LONG_HOLD_AFTER: Duration = TURN_TIME_MAX.saturating_mul(2);

#[derive(Debug)]
pub struct Turn {
    /// The numbers of the claims that have not been served. They wait in the cluster's queue, and some may have left it.
    waiters: VecDeque<(Seq, Mode)>,
    started_at: Instant,
}

impl Turn {
    pub(super) fn new(now: Instant, waiters: Vec<(Seq, Mode)>) -> Self {
        Self {
            waiters: waiters.into(),
            started_at: now,
        }
    }

    pub(super) fn age(&self, now: Instant) -> Duration {
        now.since(self.started_at)
    }

    pub(super) fn long_hold_at(&self) -> Instant {
        self.started_at + LONG_HOLD_AFTER
    }

    /// The mode of the next waiter. `None` once the turn is over.
    pub(super) fn next_mode(&self, now: Instant) -> Option<Mode> {
        let is_over = self.age(now) >= TURN_TIME_MAX && !mutants::is_active(Mutant::EndlessTurn);
        self.waiters.front().filter(|_| !is_over).map(|it| it.1)
    }

    pub(super) fn pop_waiter(&mut self) -> Option<Seq> {
        self.waiters.pop_front().map(|it| it.0)
    }

    pub(super) fn end(&mut self) {
        self.waiters.clear();
    }

    pub(super) fn footprint(&self) -> usize {
        self.waiters.capacity() * size_of::<(Seq, Mode)>()
    }
}
