//! When a claim leaves the cluster's queue before its wait ends: rule H1 of `docs/internals/protocol.md`.

use std::time::Duration;

use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;

/// How long after the end of a wait the cluster may still decide between a grant and the timeout.
pub(super) const DECISION_GRACE: Duration = Duration::from_millis(100);

/// A withdrawal is always due before its timeout.
const LEAD_MIN: Duration = Duration::from_millis(1);
/// A withdrawn claim misses a lock that becomes free. The reply time may be that of an outage which is over.
const LEAD_MAX: Duration = Duration::from_secs(1);

/// Counts only while the claim is queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Withdrawal {
    /// The claim is cancelled when its wait is over.
    Unplanned,
    /// The withdrawal is sent this long before the wait is over.
    Planned(Duration),
    /// The withdrawal is under way, for a wait that ends at this time.
    Sent(Instant),
    /// The claim has left the queue, for a wait that ends at this time.
    Applied(Instant),
    /// The claim has not joined the queue, and asks to join at this time (rule H5).
    Deferred(Instant),
}

impl Withdrawal {
    /// `reply_time` is how long the cluster takes to reply at present.
    pub fn plan(claims_ahead: u32, wait: Duration, reply_time: Duration) -> Self {
        // The first waiter uses all of its time: one lost grant starts no collapse.
        if claims_ahead == 0 || mutants::is_active(Mutant::TimeoutBeforeWithdrawal) {
            return Self::Unplanned;
        }
        Self::Planned((reply_time * 2).min(wait / 4).clamp(LEAD_MIN, LEAD_MAX))
    }

    /// When to leave the queue, or to join it because the wait lasts longer than expected. `wait_end` is `None` for a wait
    /// without a limit.
    pub fn next_step(self, wait_end: Option<Instant>) -> Option<Instant> {
        match self {
            Self::Planned(lead) => Some(Instant::from_boot(
                wait_end?.since_boot().saturating_sub(lead),
            )),
            Self::Applied(end) | Self::Deferred(end) => {
                wait_end.is_none_or(|it| it > end).then_some(end)
            }
            Self::Unplanned | Self::Sent(_) => None,
        }
    }

    /// Whether the claim has joined its queue, and has not begun to leave it.
    pub fn is_in_queue(self) -> bool {
        matches!(self, Self::Unplanned | Self::Planned(_))
    }

    /// When to report a timeout that is due at `deadline`.
    pub fn timeout_at(self, deadline: Instant) -> Instant {
        match self {
            Self::Sent(end) if end == deadline => deadline + DECISION_GRACE,
            _ => deadline,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_reply_shortens_a_wait_by_at_most_a_second() {
        let [wait, reply_time, lead] = [60, 4, 1].map(Duration::from_secs);
        assert_eq!(
            Withdrawal::plan(1, wait, reply_time),
            Withdrawal::Planned(lead)
        );
    }
}
