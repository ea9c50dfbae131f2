//! Derives from recent commits how closely entries may follow each other: rule P1 of `docs/internals/protocol.md`.
//!
//! As in TCP Vegas, the quickest commit shows what links and disks take, and the rest of a usual commit is spent in queues. More
//! entries would only make those queues longer.

use std::time::Duration;

use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;

/// The usual commit is the median of so many.
const SAMPLES: usize = 15;
/// The quickest commit is forgotten after one or two such periods, because the nearest follower can change.
const PERIOD: Duration = Duration::from_secs(30);
/// Entries are this many queueing delays apart. So they stop overlapping when a commit spends half of its time in queues.
const QUEUEING_FACTOR: u32 = 2;
/// An entry takes some 0.3 ms of CPU time on each node.
const SPACING_MIN: Duration = Duration::from_millis(1);
pub const ENTRIES_IN_FLIGHT_MAX: u32 = 12;

#[derive(Debug, Default)]
pub(super) struct EntrySpacing {
    recent: [Duration; SAMPLES],
    usual: Duration,
    /// Of the current period and of the one before.
    quickest: [Option<Duration>; 2],
    period_end: Instant,
}

impl EntrySpacing {
    pub(super) fn record_commit(&mut self, now: Instant, took: Duration) {
        if now >= self.period_end {
            (self.quickest, self.period_end) = ([None, self.quickest[0]], now + PERIOD);
        }
        self.quickest[0] = Some(self.quickest[0].map_or(took, |it| it.min(took)));
        self.recent.rotate_right(1);
        self.recent[0] = took;
        let mut sorted = self.recent;
        sorted.sort_unstable();
        self.usual = sorted[SAMPLES / 2];
    }

    /// Zero during the first commits of a leader.
    pub(super) fn usual_commit(&self) -> Duration {
        self.usual
    }

    /// The time from one entry to the next. `None` if each entry waits for the commit of the last.
    pub(super) fn spacing(&self) -> Option<Duration> {
        let quickest = self.quickest.into_iter().flatten().min()?;
        let queueing = match mutants::is_active(Mutant::BusyLeaderOverlapsEntries) {
            true => Duration::ZERO,
            false => self.usual.saturating_sub(quickest),
        };
        let spacing = (queueing * QUEUEING_FACTOR).max(self.usual / ENTRIES_IN_FLIGHT_MAX);
        Some(spacing.max(SPACING_MIN)).filter(|it| *it < self.usual)
    }
}
