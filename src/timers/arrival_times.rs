//! Converts between the arrival numbers of waiters and their ages, to a few milliseconds.

use std::collections::VecDeque;
use std::time::Duration;

use sidelock_platform::clock::Instant;

const RESOLUTION: Duration = Duration::from_millis(4);
/// 768 KiB, for over two minutes. Waiters that stay longer give up too rarely to matter, because a queue is limited.
const SAMPLES_MAX: usize = 32_768;

#[derive(Debug, Default)]
pub(crate) struct ArrivalTimes {
    /// A time, and the first number that arrived then. Oldest first.
    samples: VecDeque<(Instant, u64)>,
    /// `None` before the first entry.
    last_arrival: Option<u64>,
}

impl ArrivalTimes {
    /// Records the last arrival number after an entry.
    pub(crate) fn record(&mut self, now: Instant, last_arrival: u64) {
        let before = self.last_arrival.replace(last_arrival);
        if let Some(before) = before.filter(|it| *it < last_arrival)
            && self
                .samples
                .back()
                .is_none_or(|(at, _)| now.since(*at) >= RESOLUTION)
        {
            if self.samples.len() == SAMPLES_MAX {
                self.samples.pop_front();
            }
            self.samples.push_back((now, before + 1));
        }
    }

    /// `None` if the arrival is older than all samples.
    pub(crate) fn age(&self, now: Instant, arrival: u64) -> Option<Duration> {
        let later = self.samples.partition_point(|(_, first)| *first <= arrival);
        Some(now.since(self.samples[later.checked_sub(1)?].0))
    }

    pub(crate) fn first_younger_than(&self, now: Instant, age: Duration) -> u64 {
        let younger = self
            .samples
            .partition_point(|(at, _)| now.since(*at) >= age);
        self.samples
            .get(younger)
            .map_or(u64::MAX, |(_, first)| *first)
    }
}
