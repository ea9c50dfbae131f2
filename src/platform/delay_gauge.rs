//! Collects how long work has waited for its turn.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::clock::{Instant, SharedClock};

/// The longest delay since the last reading. Clones share it, and no method blocks.
#[derive(Clone)]
pub struct DelayGauge {
    clock: SharedClock,
    /// 0 if nothing was recorded.
    longest_us: Arc<AtomicU64>,
}

impl DelayGauge {
    pub fn new(clock: SharedClock) -> Self {
        let longest_us = Arc::default();
        Self { clock, longest_us }
    }

    pub fn now(&self) -> Instant {
        self.clock.now()
    }

    /// Records that work has waited from `start` until now. It may still be waiting.
    pub fn record_since(&self, start: Instant) {
        let micros = self.now().since(start).as_micros();
        let micros = u64::try_from(micros).unwrap_or(u64::MAX);
        self.longest_us.fetch_max(micros, Ordering::Relaxed);
    }

    /// Returns the longest delay that was recorded since the last call.
    pub fn take(&self) -> Option<Duration> {
        let micros = self.longest_us.swap(0, Ordering::Relaxed);
        (micros > 0).then(|| Duration::from_micros(micros))
    }
}
