//! Exponential backoff and jitter (Brooker, 2015). The caller sleeps, and supplies the random numbers.

use std::ops::Range;
use std::time::Duration;

/// A pause that starts at `min` and doubles up to `max`.
#[derive(Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    pause: Duration,
}

impl Backoff {
    pub fn new(min: Duration, max: Duration) -> Self {
        debug_assert!(!min.is_zero() && min <= max);
        let pause = min;
        Self { min, max, pause }
    }

    pub fn pause(&self) -> Duration {
        self.pause
    }

    /// Returns the current pause, and doubles the next one.
    pub fn advance(&mut self) -> Duration {
        let next = self.pause.saturating_mul(2).min(self.max);
        std::mem::replace(&mut self.pause, next)
    }

    pub fn reset(&mut self) {
        self.pause = self.min;
    }
}

/// Between zero and `pause`. `draw` picks a number from a range, like `rand::random_range`.
pub fn full_jitter(pause: Duration, draw: impl FnOnce(Range<f64>) -> f64) -> Duration {
    pause.mul_f64(draw(0.0..1.0))
}

/// Like [`full_jitter`], but at least half of `pause`.
pub fn equal_jitter(pause: Duration, draw: impl FnOnce(Range<f64>) -> f64) -> Duration {
    pause.mul_f64(draw(0.5..1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn next_seconds<const N: usize>(backoff: &mut Backoff) -> [u64; N] {
        std::array::from_fn(|_| backoff.advance().as_secs())
    }

    #[test]
    fn pauses_double_up_to_the_maximum() {
        let mut backoff = Backoff::new(SECOND, 10 * SECOND);
        assert_eq!(next_seconds(&mut backoff), [1, 2, 4, 8, 10, 10]);
    }

    #[test]
    fn reset_starts_again_at_the_minimum() {
        let mut backoff = Backoff::new(SECOND, 10 * SECOND);
        backoff.advance();
        assert_eq!(backoff.pause(), 2 * SECOND);
        backoff.reset();
        assert_eq!(next_seconds(&mut backoff), [1, 2, 4]);
    }

    #[test]
    fn jitter_stays_within_its_bounds() {
        assert_eq!(full_jitter(SECOND, |range| range.start), Duration::ZERO);
        assert_eq!(full_jitter(SECOND, |range| range.end), SECOND);
        assert_eq!(equal_jitter(SECOND, |range| range.start), SECOND / 2);
        assert_eq!(equal_jitter(SECOND, |range| range.end), SECOND);
    }

    #[test]
    fn the_longest_pause_does_not_overflow() {
        let mut backoff = Backoff::new(SECOND, Duration::MAX);
        next_seconds::<100>(&mut backoff);
        assert_eq!(backoff.pause(), Duration::MAX);
        let highest = |range: Range<f64>| range.end - f64::EPSILON / 2.0;
        assert!(full_jitter(Duration::MAX, highest) > Duration::MAX / 2);
        assert!(equal_jitter(Duration::MAX, highest) > Duration::MAX / 2);
    }
}
