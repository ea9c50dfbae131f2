//! Pauses between the attempts to take a lock.

use std::time::Duration;

use rand::RngExt;
use sidelock::platform::clock::{BootClock, Clock, Instant};

use super::client::{Failure, WAIT, WaitLimit};

/// The longest first pause.
pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(10);
/// Waiters with a limit come in thousands, and would use all CPU with short pauses. They back off to a mean of 100 ms,
/// which is the pause of redis-py.
const BACKOFF_MAX: Duration = Duration::from_millis(200);

/// When to retry, for systems without a queue. The pauses are random.
pub(crate) struct RetryDelay {
    deadline: Instant,
    pause_max: Duration,
    backs_off: bool,
}

impl RetryDelay {
    pub(crate) fn new(limit: Option<WaitLimit>) -> Self {
        Self {
            deadline: BootClock.now() + limit.map_or(WAIT, |limit| limit.after),
            pause_max: PAUSE_MAX,
            backs_off: limit.is_some(),
        }
    }

    pub(crate) fn with_pause_max(self, pause_max: Duration) -> Self {
        Self { pause_max, ..self }
    }

    /// Waits until the next attempt. Returns an error after the longest wait.
    pub(crate) async fn pause(&mut self) -> Result<(), Failure> {
        let left = self.deadline.since(BootClock.now());
        if left.is_zero() {
            return Err(Failure::timeout());
        }
        let pause = self.pause_max.mul_f64(rand::rng().random_range(0.0..1.0));
        if self.backs_off {
            self.pause_max = BACKOFF_MAX.min(2 * self.pause_max);
        }
        tokio::time::sleep(pause.min(left)).await;
        Ok(())
    }
}
