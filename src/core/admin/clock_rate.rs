//! Compares the rate of the clock that measures leases with that of the raw hardware clock, over the last minute.

use std::collections::VecDeque;
use std::time::Duration;

use sidelock_platform::clock::Instant;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// The samples of one minute.
const SAMPLES_MAX: usize = 13;
/// Over a shorter time, the delay between reading the two clocks would matter.
const SPAN_MIN: Duration = Duration::from_secs(10);
/// No time service changes the rate this much. The machine was suspended, which only one of the clocks counts.
const SUSPEND_PPM: f64 = 200_000.0;

#[derive(Debug, Default)]
pub struct ClockRate {
    /// Pairs of lease clock and raw clock, oldest first.
    readings: VecDeque<(Instant, Instant)>,
}

impl ClockRate {
    /// Records readings of both clocks, taken at the same moment.
    pub fn record(&mut self, lease: Instant, raw: Instant) {
        let due = |last: &(Instant, Instant)| lease.since(last.0) >= SAMPLE_INTERVAL;
        if !self.readings.back().is_none_or(due) {
            return;
        }
        self.readings.push_back((lease, raw));
        if self.readings.len() > SAMPLES_MAX {
            self.readings.pop_front();
        }
        if self.error_ppm().abs() > SUSPEND_PPM {
            self.readings.clear();
        }
    }

    /// By how many parts per million the lease clock is faster than the raw clock; 0 if there are too few readings.
    pub fn error_ppm(&self) -> f64 {
        let (Some(first), Some(last)) = (self.readings.front(), self.readings.back()) else {
            return 0.0;
        };
        let (lease, raw) = (last.0.since(first.0), last.1.since(first.1));
        if raw < SPAN_MIN {
            return 0.0;
        }
        (lease.as_secs_f64() / raw.as_secs_f64() - 1.0) * 1e6
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_boot(Duration::from_millis(ms))
    }

    #[test]
    fn a_slewed_clock_is_seen_within_a_minute() {
        let mut rate = ClockRate::default();
        for second in 0..60_u64 {
            rate.record(at(second * 1_000), at(second * 1_000));
        }
        assert!(rate.error_ppm().abs() < 1.0);
        // From now on, the lease clock is faster by 0.05 %.
        for second in 60..180_u64 {
            rate.record(at(second * 1_000 + (second - 60) / 2), at(second * 1_000));
        }
        assert!(
            (rate.error_ppm() - 500.0).abs() < 50.0,
            "{}",
            rate.error_ppm()
        );
    }

    #[test]
    fn a_suspend_does_not_count_as_a_rate_error() {
        let mut rate = ClockRate::default();
        for second in 0..30_u64 {
            rate.record(at(second * 1_000), at(second * 1_000));
        }
        for second in 30..60_u64 {
            rate.record(at(3_600_000 + second * 1_000), at(second * 1_000));
        }
        assert!(rate.error_ppm().abs() < 1.0);
    }
}
