//! Converts durations to the milliseconds of commands, messages and JSON.

use std::time::Duration;

/// Whole milliseconds, rounded down: a remaining time must never be overstated. Saturates.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// [`millis`] for 32-bit fields. Saturates after 49 days.
pub fn millis_u32(duration: Duration) -> u32 {
    u32::try_from(millis(duration)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn millis_round_down() {
        for (nanos, expected) in [(0, 0), (999_999, 0), (1_000_000, 1), (1_999_999, 1)] {
            assert_eq!(millis_u32(Duration::from_nanos(nanos)), expected);
            assert_eq!(millis(Duration::from_nanos(nanos)), u64::from(expected));
        }
    }

    #[test]
    fn millis_saturate() {
        assert_eq!(millis_u32(Duration::from_millis(1 << 32)), u32::MAX);
        assert_eq!(millis(Duration::from_millis(1 << 32)), 1 << 32);
        assert_eq!(millis(Duration::from_secs(1 << 63)), u64::MAX);
    }
}
