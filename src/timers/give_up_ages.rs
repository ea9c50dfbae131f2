//! Learns at which age the waiters of an overloaded lock give up without notice: rule H2 of `docs/internals/protocol.md`.
//!
//! If all apps hang up after one second, the first waiter is always about to leave, and no grant arrives in time. A slightly
//! younger waiter can use the lock. An older one has shown that it stays.

use std::ops::Range;
use std::time::Duration;

use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;

/// Ages are collected in periods of this length, or of [`PERIOD_DELAYS`] if that is longer.
const PERIOD_MIN: Duration = Duration::from_millis(80);
const PERIOD_DELAYS: u32 = 5;
/// A join and a cancellation take up to two delays each, which blurs the ages that the leader measures.
const MARGIN_DELAYS: u32 = 4;
/// Time for the grant to reach the app, and for the app to read it.
const MARGIN_MIN: Duration = Duration::from_millis(15);
/// No waiter is passed for longer.
const WINDOW_MAX: Duration = Duration::from_secs(1);
/// The weight of the last grant in the share of lost grants, and the share at which waiters are passed.
const GRANT_WEIGHT: f32 = 0.1;
const LOST_SHARE_MAX: f32 = 0.2;
/// A lost grant widens the margin by a quarter, the share of lost grants, and this step. Each grant narrows it by a hundredth, so
/// under 5 % are lost.
const MARGIN_STEP: Duration = Duration::from_millis(2);
/// The queue returns to strict order after this time without a waiter that gives up, or after the longer time without a lost grant.
const QUIET_TIME: Duration = Duration::from_secs(2);
const LOSSLESS_TIME: Duration = Duration::from_secs(30);

/// Exists for a lock from its first lost grant until [`Self::is_over`]. In all methods, `delay` is how long a grant takes to reach
/// the waiter's sidecar.
#[derive(Debug)]
pub struct GiveUpAges {
    /// The greatest age at which a waiter gave up, in the current period and in the two before it.
    oldest: [Duration; 3],
    period_start: Instant,
    lost_share: f32,
    last_lost_grant: Instant,
    has_collapsed: bool,
    extra_margin: Duration,
}

impl GiveUpAges {
    pub fn new(now: Instant) -> Self {
        Self {
            oldest: Default::default(),
            period_start: now,
            lost_share: 0.0,
            last_lost_grant: now,
            has_collapsed: false,
            extra_margin: Duration::ZERO,
        }
    }

    /// A waiter got the lock, whether or not the grant will reach it.
    pub fn record_grant(&mut self) {
        self.lost_share *= 1.0 - GRANT_WEIGHT;
        self.extra_margin -= self.extra_margin / 100;
    }

    /// A grant has reached nobody. `first_age` is that of the first claim that still waits.
    pub fn record_lost_grant(
        &mut self,
        now: Instant,
        first_age: Option<Duration>,
        delay: Duration,
    ) {
        // In strict order, each waiter may get the lock just as it leaves, so that none is seen to leave the queue.
        if let Some(age) = first_age.filter(|_| self.leaving_ages(now, delay).is_none()) {
            self.record_give_up(now, age, delay);
        }

        if self.has_collapsed {
            self.extra_margin =
                (self.extra_margin.mul_f32(1.25 + self.lost_share) + MARGIN_STEP).min(WINDOW_MAX);
        }
        self.last_lost_grant = now;
        self.lost_share += GRANT_WEIGHT;
        // One wave of cancellations ends by itself, and is no reason to change the order.
        self.has_collapsed |= self.lost_share > LOST_SHARE_MAX && !self.oldest[2].is_zero();
    }

    /// A waiter of this age has left the queue.
    pub fn record_give_up(&mut self, now: Instant, age: Duration, delay: Duration) {
        if now.since(self.period_start) >= period(delay) {
            self.oldest = [Duration::ZERO, self.oldest[0], self.oldest[1]];
            self.period_start = now;
        }
        self.oldest[0] = self.oldest[0].max(age);
    }

    /// The ages of the waiters that later ones should pass now.
    pub fn leaving_ages(&self, now: Instant, delay: Duration) -> Option<Range<Duration>> {
        let is_current = now.since(self.period_start) < period(delay) * 3;
        if !self.has_collapsed || !is_current || keeps_strict_order() {
            return None;
        }
        let [current, last, earlier] = self.oldest;
        let end = current.max(last).max(earlier) + delay;
        // A stall raises the ages of one period, which must not move the start.
        let start = last
            .min(earlier)
            .saturating_sub(delay * MARGIN_DELAYS + MARGIN_MIN + self.extra_margin);
        Some(start.max(end.saturating_sub(WINDOW_MAX)).max(end / 4)..end)
    }

    pub fn is_over(&self, now: Instant) -> bool {
        now.since(self.period_start.max(self.last_lost_grant)) > QUIET_TIME
            || now.since(self.last_lost_grant) > LOSSLESS_TIME
    }
}

fn period(delay: Duration) -> Duration {
    PERIOD_MIN.max(delay * PERIOD_DELAYS)
}

fn keeps_strict_order() -> bool {
    mutants::is_active(Mutant::LeavingWaitersGranted)
}
