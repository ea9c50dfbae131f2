//! Pauses between the attempts to take a lock.

use std::time::Duration;

use rand::Rng;

use super::client::{Failure, WAIT};

/// When to retry, for systems without a queue. The pauses are random.
pub(crate) struct RetryDelay {
    left: Duration,
}

impl RetryDelay {
    /// The longest pause between two attempts.
    const PAUSE_MAX: Duration = Duration::from_millis(10);

    pub(crate) fn new() -> Self {
        Self { left: WAIT }
    }

    /// Waits until the next attempt. Returns an error after the longest wait.
    pub(crate) async fn pause(&mut self) -> Result<(), Failure> {
        let pause = Self::PAUSE_MAX.mul_f64(rand::rng().random_range(0.0..1.0));
        let left = self.left.checked_sub(pause);
        self.left = left.ok_or_else(|| Failure::Refused("wait-timeout".to_owned()))?;
        tokio::time::sleep(pause).await;
        Ok(())
    }
}
