//! Finds the delegations that stay in use after their recall. Their sidecars are asked to name their claims, as for a read.
//! Otherwise the waiters in other pods could not learn who blocks them.

use std::collections::VecDeque;
use std::time::Duration;

use sidelock_platform::clock::Instant;
use sidelock_table::Table;
use sidelock_table::effect::Effect;
use sidelock_table::id::ClaimRef;

/// A batch of short holds is over by then. Longer holds gain little from a delegation.
const SLOW_AFTER: Duration = Duration::from_millis(100);

/// Oldest first.
#[derive(Debug, Default)]
pub(crate) struct SlowRecalls(VecDeque<(Instant, ClaimRef)>);

impl SlowRecalls {
    pub(crate) fn record(&mut self, now: Instant, table: &Table, effects: &[Effect]) {
        for effect in effects {
            if let Effect::Recalled { claim, .. } = effect {
                self.0.push_back((now + SLOW_AFTER, *claim));
            }
        }
        while self
            .0
            .front()
            .is_some_and(|(_, claim)| !table.is_delegated(*claim))
        {
            self.0.pop_front();
        }
    }

    /// The events for the sidecars. One that has returned its delegation meanwhile ignores the event.
    pub(crate) fn take_requests(&mut self, now: Instant) -> Vec<Effect> {
        let due = self.0.drain(..self.0.partition_point(|(at, _)| *at <= now));
        due.map(|(_, claim)| Effect::ResolveRequested { claim })
            .collect()
    }
}
