//! Limits the rate of log lines, and of spans that bypass the sampler.

use std::time::Duration;

use sidelock_platform::clock::Instant;

/// Events that are admitted at once.
pub(crate) const BURST: u32 = 50;

#[derive(Debug, Clone, Copy)]
pub(crate) struct TokenBucket {
    tokens: u32,
    filled_at: Instant,
    suppressed: u64,
}

impl TokenBucket {
    pub(crate) fn full(now: Instant) -> Self {
        Self {
            tokens: BURST,
            filled_at: now,
            suppressed: 0,
        }
    }

    /// Returns `None` if the event is suppressed, else the number of events suppressed before it. The bucket gains a token
    /// in each `interval`.
    pub(crate) fn admit(&mut self, now: Instant, interval: Duration) -> Option<u64> {
        self.refill(now, interval);
        if self.tokens == 0 {
            self.suppressed += 1;
            return None;
        }
        self.tokens -= 1;
        Some(std::mem::take(&mut self.suppressed))
    }

    fn refill(&mut self, now: Instant, interval: Duration) {
        let passed = now.since(self.filled_at).as_millis() / interval.as_millis();
        let passed = u32::try_from(passed).unwrap_or(u32::MAX);
        if passed > 0 {
            self.tokens = self.tokens.saturating_add(passed).min(BURST);
            self.filled_at = self.filled_at + interval * passed;
        }
    }
}
