//! Computes the safe deadline of a session. No other code does.

use std::time::Duration;

use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;

const MILLION: u64 = 1_000_000;

/// How much clocks may differ, and a reserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockMargin {
    /// By how much the rates of any two clocks may differ, in parts per million (10,000 is 1 %).
    pub drift_max_ppm: u32,
    /// The deadline is earlier by this much, to leave time to act.
    pub reserve: Duration,
}

/// The time until which the cluster certainly keeps a session, after it has acknowledged a renewal (rule L1 in
/// docs/internals/protocol.md). `sent` must be read before the renewal is sent: a later time can lose a lock. Rounds down.
pub fn safe_deadline(sent: Instant, ttl: Duration, margin: ClockMargin) -> Instant {
    let (kept_ppm, reserve) = usable_share(margin);
    let ttl_us = u64::try_from(ttl.as_micros()).unwrap_or(u64::MAX);
    // Divide first, so that no product can overflow.
    let certain_us = (ttl_us / MILLION) * kept_ppm + (ttl_us % MILLION) * kept_ppm / MILLION;
    let certain = Duration::from_micros(certain_us);
    sent + certain.saturating_sub(reserve)
}

/// The share of the TTL that is safe with clocks of different rates, in parts per million, and the reserve.
fn usable_share(margin: ClockMargin) -> (u64, Duration) {
    if mutants::is_active(Mutant::RatesIgnored) {
        return (MILLION, Duration::ZERO);
    }
    let kept_ppm = MILLION.saturating_sub(u64::from(margin.drift_max_ppm));
    (kept_ppm, margin.reserve)
}

/// The time left until a deadline; `None` if it has passed.
pub fn time_left(deadline: Instant, now: Instant) -> Option<Duration> {
    (deadline > now).then(|| deadline.since(now))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// sent, ttl, rho in ppm, margin -> deadline; all times in milliseconds.
    const WORKED: &[(u64, u64, u32, u64, u64)] = &[
        (0, 10_000, 10_000, 100, 9_800),
        (5_000, 10_000, 10_000, 100, 14_800),
        (0, 10_000, 0, 0, 10_000),
        (0, 1_000, 50_000, 0, 950),
        // With a larger reserve than time, the deadline is the time of the send, not earlier.
        (700, 100, 10_000, 500, 700),
        // With impossible rates, no time is safe.
        (700, 10_000, 1_000_000, 0, 700),
        (700, 10_000, u32::MAX, 0, 700),
        (0, 86_400_000, 10_000, 100, 85_535_900),
    ];

    #[test]
    fn the_safe_deadline_matches_worked_examples() {
        for (sent, ttl, rho_ppm, margin, expected) in WORKED.iter().copied() {
            let margin = ClockMargin {
                drift_max_ppm: rho_ppm,
                reserve: Duration::from_millis(margin),
            };
            let sent = Instant::from_boot(Duration::from_millis(sent));
            let until = safe_deadline(sent, Duration::from_millis(ttl), margin);
            assert_eq!(until, Instant::from_boot(Duration::from_millis(expected)));
        }
    }

    #[test]
    fn an_endless_ttl_does_not_overflow() {
        let margin = ClockMargin {
            drift_max_ppm: 10_000,
            reserve: Duration::ZERO,
        };
        let until = safe_deadline(Instant::default(), Duration::MAX, margin);
        assert!(until > Instant::default());
    }
}
