//! The time that a leader leaves for renewals that it may not have read yet.

use std::time::Duration;

use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;

/// A longer time between two ticks means that this process stalled. It has not read the renewals of that time yet.
pub const STALL_THRESHOLD: Duration = Duration::from_millis(500);
/// If messages wait longer for the edge, the node is overloaded. A sidecar that connects waits some four times, and gives up
/// after one or two seconds.
pub const OVERLOAD_THRESHOLD: Duration = Duration::from_millis(250);
/// An overload lasts this long after the last long delay. That is a sidecar's longest pause between two attempts to connect.
const OVERLOAD_HOLD: Duration = Duration::from_secs(1);
/// Under overload, a grace period takes this many times as long: twice the TTL instead of a third.
pub const OVERLOAD_SLOWDOWN: u32 = 6;

/// Measures the time in which this node could read renewals.
#[derive(Debug, Default)]
pub struct GracePeriod {
    /// The term in which this node serves; `None` if it does not.
    term: Option<u64>,
    last_tick: Option<Instant>,
    was_last_tick_late: bool,
    overloaded_until: Instant,
    /// Total time in which this node served without a stall. Overloaded time counts in part.
    serving_time: Duration,
    /// The last start of a term or end of a stall or an overload, and `serving_time` at that moment.
    resumed_at: (Instant, Duration),
    stalls: u64,
}

impl GracePeriod {
    /// How often this process stalled or became overloaded.
    pub fn stall_count(&self) -> u64 {
        self.stalls
    }

    /// Reports how long a message or a new connection has waited for the threads that serve sidecars.
    pub fn record_edge_delay(&mut self, now: Instant, delay: Duration) {
        if mutants::is_active(Mutant::OverloadedLeaderExpires) {
            return;
        }
        if delay > OVERLOAD_THRESHOLD {
            self.stalls += u64::from(now >= self.overloaded_until);
            self.overloaded_until = now + OVERLOAD_HOLD;
        }
    }

    /// Whether messages have recently waited long for the edge.
    pub fn is_overloaded(&self, now: Instant) -> bool {
        now < self.overloaded_until
    }

    /// Counts the time since the last tick. Returns true if the node has just begun to lead, or has just stalled.
    pub fn tick(&mut self, now: Instant, serving_term: Option<u64>) -> bool {
        let elapsed = self
            .last_tick
            .map_or(Duration::ZERO, |last| now.since(last));
        let is_late = elapsed > STALL_THRESHOLD;
        // If every tick is late, the node is slow, and nothing would ever expire after a stall.
        let is_late_again = std::mem::replace(&mut self.was_last_tick_late, is_late) && is_late;
        let has_stalled = is_late && !is_late_again;
        let is_overloaded = is_late_again || self.is_overloaded(now);
        let is_new_leader = serving_term.is_some() && serving_term != self.term;
        self.last_tick = Some(now);
        self.term = serving_term;
        self.stalls += u64::from(is_late);
        let resumes = has_stalled && stall_needs_grace() || is_new_leader && new_term_needs_grace();
        if !resumes && serving_term.is_some() {
            self.serving_time += match is_overloaded {
                true => elapsed.min(STALL_THRESHOLD) / OVERLOAD_SLOWDOWN,
                false => elapsed,
            };
        }
        if resumes || is_overloaded {
            self.resumed_at = (now, self.serving_time);
        }
        resumes
    }

    /// How much longer something lives although its timer has expired. A timer that ended at most `grace` after the last
    /// election, stall or overload waits until this node has served for `grace`. `grace_end` is set when the timer expires.
    pub fn remaining(
        &self,
        due: Instant,
        grace: Duration,
        grace_end: &mut Option<Duration>,
    ) -> Duration {
        let (resumed_at, serving_time_then) = self.resumed_at;
        let grace_end = *grace_end.get_or_insert_with(|| {
            if resumed_at + grace > due {
                serving_time_then + grace
            } else {
                Duration::ZERO
            }
        });
        grace_end.saturating_sub(self.serving_time)
    }
}

/// After a stall, sessions get a grace period.
fn stall_needs_grace() -> bool {
    !mutants::is_active(Mutant::StalledLeaderExpires)
}

/// A new leader gives sessions a grace period.
fn new_term_needs_grace() -> bool {
    !mutants::is_active(Mutant::NewLeaderExpires)
}
