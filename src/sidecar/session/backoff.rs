//! When to send operations again that the cluster could not handle.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use sidelock_platform::backoff::{Backoff, full_jitter};
use sidelock_table::id::Seq;

/// The longest pause after the first refusal.
const RESEND_PAUSE_MIN: Duration = Duration::from_millis(50);
/// The longest pause after several refusals in a row, or when the budget is used up.
const RESEND_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Each operation allows this share of an operation to be sent again, in percent.
const BUDGET_PERCENT: i64 = 20;
/// The largest budget, so that a long quiet time does not allow a storm.
const BUDGET_MAX: i64 = 1_000;

/// Exponential backoff with full jitter (Brooker, 2015), and a budget: one in five operations can be sent again.
#[derive(Debug)]
pub struct ResendBackoff {
    backoff: Backoff,
    /// In hundredths of an operation.
    budget: i64,
    newest_seq: Seq,
}

impl Default for ResendBackoff {
    fn default() -> Self {
        Self {
            backoff: Backoff::new(RESEND_PAUSE_MIN, RESEND_PAUSE_MAX),
            budget: 0,
            newest_seq: Seq::default(),
        }
    }
}

impl ResendBackoff {
    /// An operation is sent, for the first time or again.
    pub fn record_send(&mut self, seq: Seq) {
        if seq > self.newest_seq {
            self.newest_seq = seq;
            self.budget = (self.budget + BUDGET_PERCENT).min(BUDGET_MAX * 100);
        } else {
            self.budget = (self.budget - 100).max(-BUDGET_MAX * 100);
        }
    }

    /// The cluster has answered an operation.
    pub fn record_reply(&mut self) {
        self.backoff.reset();
    }

    /// How long to wait before operations are sent again.
    pub fn next_pause(&mut self, rng: &mut StdRng) -> Duration {
        let longest = if self.budget < 0 {
            RESEND_PAUSE_MAX
        } else {
            self.backoff.pause()
        };
        self.backoff.advance();
        full_jitter(longest, |range| rng.random_range(range))
    }
}
