//! Searches for deadlocks in the background. A command searches only for a limited time; this finishes the search in small
//! steps.

use std::time::Duration;

use crate::storage::state_machine::AppliedTable;
use sidelock_table::deadlock::background_search::BackgroundSearch;
use sidelock_table::deadlock::found_deadlock::FoundDeadlock;

/// Pause between two steps. A step takes less time, so that a search leaves most of a processor core to others.
pub const SEARCH_PAUSE: Duration = Duration::from_millis(10);
/// Work of one step: a few milliseconds. While the table is copied, nothing is applied for this time.
const STEP_BUDGET: usize = 16_384;

#[derive(Default)]
pub struct DeadlockSearch {
    /// This many abandoned searches are finished.
    completed: u64,
    running: Option<RunningSearch>,
}

struct RunningSearch {
    /// Number of searches that commands had abandoned when this one began.
    abandoned_count: u64,
    search: BackgroundSearch,
    is_copied: bool,
}

impl DeadlockSearch {
    /// Whether the next step should follow soon.
    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Does one step, and returns the deadlocks found.
    pub fn step(&mut self, table: &AppliedTable) -> Vec<FoundDeadlock> {
        let Some(running) = &mut self.running else {
            self.running = table.read(|table, _| {
                let abandoned_count = table.abandoned_searches();
                (abandoned_count > self.completed).then(|| RunningSearch {
                    abandoned_count,
                    search: BackgroundSearch::begin(table),
                    is_copied: false,
                })
            });
            return Vec::new();
        };
        table.read(|table, _| running.search.follow_changes(table));
        if !running.is_copied {
            running.is_copied = table.read(|table, _| running.search.copy(table, STEP_BUDGET));
            return Vec::new();
        }
        let Some(found) = running.search.search(STEP_BUDGET) else {
            return Vec::new();
        };
        // After a deadlock there may be more, so another search follows.
        let search_again = u64::from(!found.is_empty());
        self.completed = running.abandoned_count - search_again;
        self.running = None;
        found
    }
}
