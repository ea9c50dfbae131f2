//! Estimates when it makes sense to try again, for `Retry-After`.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

/// Earlier retries only add load.
const RETRY_AFTER_MIN: Duration = Duration::from_millis(50);
/// Longer estimates would be guesses.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(5);
/// A lost quorum is back after about one election.
const ELECTION_TIME: Duration = Duration::from_secs(1);
/// The assumed hold time before any claim has ended.
const HOLD_TIME_INITIAL: Duration = Duration::from_millis(200);

/// Knows how long claims of this sidecar hold their locks.
#[derive(Debug)]
pub struct RetryEstimator {
    /// Moving average over about ten claims.
    average_hold_time: Duration,
    rng: StdRng,
}

impl RetryEstimator {
    /// Knows nothing yet.
    pub fn new(rng: StdRng) -> Self {
        Self {
            average_hold_time: HOLD_TIME_INITIAL,
            rng,
        }
    }

    /// A claim has held its locks for this long.
    pub fn record_hold(&mut self, held: Duration) {
        let held = held.min(Duration::from_secs(3_600));
        self.average_hold_time = self.average_hold_time * 9 / 10 + held / 10;
    }

    /// For a lock with this many waiting claims. Each is assumed to hold as long as earlier claims did.
    pub fn for_held_lock(&mut self, waiter_count: u32) -> Duration {
        // On average, the present holder has half of its time left.
        let half_holds = waiter_count.saturating_mul(2).saturating_add(1);
        self.jitter((self.average_hold_time / 2).saturating_mul(half_holds))
    }

    /// For a cluster without a quorum, or a session that may be lost.
    pub fn for_missing_quorum(&mut self) -> Duration {
        self.jitter(ELECTION_TIME)
    }

    /// For too many waiting requests. `delay` is how long each waits at present.
    pub fn for_overload(&mut self, delay: Duration) -> Duration {
        self.jitter(delay)
    }

    /// Between half and one and a half of the estimate, so that callers do not all return at the same time.
    fn jitter(&mut self, estimate: Duration) -> Duration {
        let estimate = estimate.clamp(RETRY_AFTER_MIN, RETRY_AFTER_MAX);
        estimate.mul_f64(self.rng.random_range(0.5..1.5))
    }
}
