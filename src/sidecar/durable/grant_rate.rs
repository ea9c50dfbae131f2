//! Decides whether the sidecar confirms durable grants in advance: rule H4 of `docs/internals/protocol.md`.

use std::time::Duration;

use sidelock_platform::clock::Instant;

/// A pod that gets so many contended locks within [`WINDOW`] may die with a lease at any time. A confirmation in advance adds
/// little to that risk.
const GRANTS_MIN: usize = 4;
const WINDOW: Duration = Duration::from_secs(1);

/// When durable claims were last granted after a wait, oldest first.
#[derive(Debug, Default)]
pub struct GrantRate([Option<Instant>; GRANTS_MIN]);

impl GrantRate {
    pub fn record_grant(&mut self, now: Instant) {
        self.0[0] = Some(now);
        self.0.rotate_left(1);
    }

    pub fn is_high(&self, now: Instant) -> bool {
        self.0[0].is_some_and(|oldest| now.since(oldest) < WINDOW)
    }
}
