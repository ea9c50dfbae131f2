//! Measures how long the disk takes: lately, and for the work that it has not finished yet.

use std::collections::VecDeque;
use std::time::Duration;

use crate::timings::STORE_TIMEOUT;
use sidelock_platform::clock::Instant;

/// With five samples, two outliers do not move the median.
const SAMPLES: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DiskDelay {
    /// The median time of the last syncs with their writes, without the wait for the sync before. Zero before the third sync.
    pub recent: Duration,
    /// The age of the oldest write or sync that has not finished, with the wait for the sync before. Zero if there is none.
    pub pending: Duration,
}

/// Follows writes and syncs. Each kind finishes in the order in which it was queued.
#[derive(Default)]
pub(super) struct DelayMeter {
    /// When each unfinished write was queued.
    unwritten: VecDeque<Instant>,
    /// When each caller began to wait for a sync.
    unsynced: VecDeque<Instant>,
    last_write_end: Instant,
    last_sync_end: Instant,
    samples: [Duration; SAMPLES],
}

impl DelayMeter {
    pub fn on_write_queued(&mut self, now: Instant) {
        self.unwritten.push_back(now);
    }

    pub fn on_written(&mut self, now: Instant) {
        self.unwritten.pop_front();
        self.last_write_end = now;
    }

    pub fn on_sync_queued(&mut self, now: Instant) {
        self.unsynced.push_back(now);
    }

    pub fn on_synced(&mut self, now: Instant) {
        let Some(submitted) = self.unsynced.pop_front() else {
            return;
        };
        let queued = self.last_sync_end.since(submitted);
        let own = now.since(submitted.max(self.last_sync_end));
        self.last_sync_end = now;
        // One sync serves many waiters. All but the first seem to take no time after their wait, and are not samples.
        if own >= queued / 4 {
            self.samples.rotate_left(1);
            self.samples[SAMPLES - 1] = own;
        }
    }

    pub fn delay(&self, now: Instant) -> DiskDelay {
        let mut samples = self.samples;
        samples.sort_unstable();
        DiskDelay {
            recent: samples[SAMPLES / 2],
            pending: self
                .oldest()
                .map_or(Duration::ZERO, |oldest| now.since(oldest)),
        }
    }

    /// How long the present write or sync has taken, if that is more than [`STORE_TIMEOUT`]. The wait behind others does not
    /// count: a slow disk that makes progress is not hung.
    pub fn hung_for(&self, now: Instant) -> Option<Duration> {
        let progress = self.last_write_end.max(self.last_sync_end);
        let taken = now.since(self.oldest()?.max(progress));
        (taken > STORE_TIMEOUT).then_some(taken)
    }

    fn oldest(&self) -> Option<Instant> {
        let fronts = [self.unwritten.front(), self.unsynced.front()];
        fronts.into_iter().flatten().min().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_boot(Duration::from_millis(ms))
    }

    #[test]
    fn one_slow_sync_is_pending_but_does_not_move_the_median() {
        let mut meter = DelayMeter::default();
        for start in [0, 100, 200] {
            meter.on_sync_queued(at(start));
            meter.on_synced(at(start + 10));
        }
        meter.on_sync_queued(at(300));
        assert_eq!(meter.delay(at(9_300)).pending, Duration::from_secs(9));
        meter.on_synced(at(9_300));
        let delay = meter.delay(at(9_400));
        assert_eq!(delay.recent, Duration::from_millis(10));
        assert_eq!(delay.pending, Duration::ZERO);
    }

    #[test]
    fn a_disk_is_hung_only_while_it_makes_no_progress() {
        let mut meter = DelayMeter::default();
        assert_eq!(meter.hung_for(at(60_000)), None);
        (0..2).for_each(|_| meter.on_write_queued(at(60_000)));
        meter.on_written(at(64_000));
        assert_eq!(meter.hung_for(at(68_000)), None);
        assert_eq!(meter.hung_for(at(70_000)), Some(Duration::from_secs(6)));
        assert_eq!(meter.delay(at(70_000)).pending, Duration::from_secs(10));
        meter.on_written(at(70_000));
        assert_eq!(meter.hung_for(at(80_000)), None);
    }

    #[test]
    fn a_busy_disk_reports_the_time_of_one_sync() {
        let mut meter = DelayMeter::default();
        (0..9).for_each(|_| meter.on_sync_queued(at(0)));
        for start in (0..10).map(|round| round * 1_000) {
            (1..10).for_each(|waiter| meter.on_sync_queued(at(start + waiter * 100)));
            (0..9).for_each(|_| meter.on_synced(at(start + 1_000)));
        }
        assert_eq!(meter.delay(at(10_000)).recent, Duration::from_secs(1));
    }
}
