//! Estimates how long ago the lock table reached a revision. The table itself knows no time; this node samples its
//! revisions with the clock, starting when it loads the table.

use std::collections::VecDeque;
use std::time::Duration;

use sidelock_config::limits::HISTORY_AGE_MAX;
use sidelock_platform::clock::Instant;
use sidelock_table::id::Revision;

/// By how much the age of a young revision can be too small.
pub const SAMPLING_ERROR_MAX: Duration = Duration::from_millis(100);
/// Precision of ages, and up to which age it applies. There are at most two samples for each interval, some 20,000 in
/// total.
const RESOLUTIONS: [(Duration, Duration); 4] = [
    (SAMPLING_ERROR_MAX, Duration::from_mins(1)),
    (Duration::from_secs(1), Duration::from_hours(1)),
    (Duration::from_mins(1), Duration::from_hours(24)),
    (
        Duration::from_mins(10),
        HISTORY_AGE_MAX.saturating_add(Duration::from_hours(24)),
    ),
];

/// Samples have their times this much later than the clock, so that those from before the boot have one too. Longer than any timer.
const TIME_OFFSET: Duration = Duration::from_hours(64 * 24);
/// Other samples are merged only if one of them is older by more than this. Nodes that keep up differ by less.
const MERGE_GAIN_MIN: Duration = Duration::from_millis(250);

/// Least ages of some revisions, oldest first.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct AgeSamples {
    /// When the revisions had these ages.
    pub at: Instant,
    pub ages: Vec<(Revision, Duration)>,
}

impl AgeSamples {
    pub fn last_revision(&self) -> Revision {
        self.ages
            .last()
            .map_or(Revision(0), |(revision, _)| *revision)
    }
}

#[derive(Debug, Default)]
pub struct RevisionAges {
    /// When the table reached which revision; one list for each of [`RESOLUTIONS`], oldest sample first.
    samples: [VecDeque<(Instant, Revision)>; RESOLUTIONS.len()],
}

impl RevisionAges {
    /// Records the revision after an applied entry.
    pub fn record(&mut self, now: Instant, revision: Revision) {
        self.push(now + TIME_OFFSET, revision);
    }

    /// Takes over the ages that another node or an earlier process has measured, where they are greater. Returns whether that has
    /// changed anything.
    pub fn merge(&mut self, other: &AgeSamples) -> bool {
        let is_gain = |(revision, age): &(Revision, Duration)| {
            *age > self.min_age(other.at, *revision) + MERGE_GAIN_MIN
        };
        if !other.ages.iter().any(is_gain) {
            return false;
        }
        let at = (other.at + TIME_OFFSET).since_boot();
        let others = other.ages.iter();
        let others =
            others.map(|(revision, age)| (Instant::from_boot(at.saturating_sub(*age)), *revision));
        let mut all: Vec<_> = self
            .samples
            .iter()
            .flatten()
            .copied()
            .chain(others)
            .collect();
        all.sort_unstable();
        *self = Self::default();
        for (at, revision) in all {
            self.push(at, revision);
        }
        true
    }

    fn push(&mut self, now: Instant, revision: Revision) {
        for (samples, (interval, age_max)) in self.samples.iter_mut().zip(RESOLUTIONS) {
            if samples.back().is_some_and(|(_, last)| revision <= *last) {
                continue;
            }
            // This sample replaces the last one if the one before that is still recent. So the last revision before a
            // pause and the first one after it both keep their exact time.
            let before = samples.len().checked_sub(2).and_then(|at| samples.get(at));
            if before.is_some_and(|(at, _)| now.since(*at) < interval) {
                samples.pop_back();
            }
            samples.push_back((now, revision));
            // One older sample remains. It shows that everything after it is known.
            while samples
                .get(1)
                .is_some_and(|(at, _)| now.since(*at) > age_max)
            {
                samples.pop_front();
            }
        }
    }

    /// The greatest possible age of the revision; `None` if it is older than the first sample.
    pub fn max_age(&self, now: Instant, revision: Revision) -> Option<Duration> {
        let now = now + TIME_OFFSET;
        let lists = self.samples.iter().zip(RESOLUTIONS);
        lists.into_iter().find_map(|(samples, (interval, _))| {
            let next = samples.partition_point(|(_, sampled)| *sampled < revision);
            let (before, _) = samples.get(next.checked_sub(1)?)?;
            let at = samples.get(next).map_or(now, |(at, _)| *at);
            // A sample within the interval may have replaced earlier ones.
            let is_exact = at.since(*before) >= interval;
            Some(now.since(if is_exact { at } else { *before }))
        })
    }

    /// The least possible age of the revision.
    pub fn min_age(&self, now: Instant, revision: Revision) -> Duration {
        let now = now + TIME_OFFSET;
        let reached_at = |samples: &VecDeque<(Instant, Revision)>| {
            let first = samples.partition_point(|(_, sampled)| *sampled < revision);
            // If the revision is older than all samples of this list, a coarser list knows more.
            (first > 0).then(|| samples.get(first).map_or(now, |(at, _)| *at))
        };
        let known = self.samples.iter().find_map(reached_at);
        let mut coarsest_first = self.samples.iter().rev();
        let oldest = coarsest_first.find_map(|samples| samples.front());
        let at = known.or_else(|| oldest.map(|(at, _)| *at)).unwrap_or(now);
        now.since(at)
    }

    /// The samples of the revisions after this one.
    pub fn samples_after(&self, now: Instant, after: Revision) -> AgeSamples {
        let later = self.samples.iter().flat_map(|samples| {
            samples.range(samples.partition_point(|(_, sampled)| *sampled <= after)..)
        });
        let mut samples: Vec<_> = later.collect();
        samples.sort_unstable();
        samples.dedup();
        let age = |at: Instant| (now + TIME_OFFSET).since(at);
        let ages = samples
            .into_iter()
            .map(|(at, revision)| (*revision, age(*at)));
        AgeSamples {
            at: now,
            ages: ages.collect(),
        }
    }

    /// The newest revision that is certainly older than `age`.
    pub fn newest_older_than(&self, now: Instant, age: Duration) -> Option<Revision> {
        let now = now + TIME_OFFSET;
        let newest = |samples: &VecDeque<(Instant, Revision)>| {
            let older = samples.partition_point(|(at, _)| now.since(*at) > age);
            let (_, revision) = samples.get(older.checked_sub(1)?)?;
            Some(*revision)
        };
        self.samples.iter().filter_map(newest).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_boot(Duration::from_millis(ms))
    }

    #[test]
    fn revisions_before_and_after_a_pause_have_exact_ages() {
        let mut ages = RevisionAges::default();
        ages.record(at(0), Revision(5)); // when the table was loaded
        ages.record(at(1_000), Revision(7));
        ages.record(at(1_050), Revision(8));
        ages.record(at(1_090), Revision(9)); // replaces the sample before
        ages.record(at(2_000), Revision(9));
        ages.record(at(9_000), Revision(10));
        let age = |revision| ages.min_age(at(10_000), Revision(revision)).as_millis();
        assert_eq!(age(6), 9_000);
        assert_eq!(age(7), 9_000);
        assert_eq!(age(8), 8_910, "not younger than the next sample");
        assert_eq!(age(9), 8_910);
        assert_eq!(age(10), 1_000);
        assert_eq!(age(11), 0, "the table has not reached it yet");
        assert_eq!(age(3), 10_000, "not younger than the loaded table");
        let max_age = |revision| {
            let age = ages.max_age(at(10_000), Revision(revision));
            age.map(|age| age.as_millis())
        };
        assert_eq!(max_age(7), Some(9_000));
        assert_eq!(max_age(8), Some(9_000), "not older than the last sample");
        assert_eq!(max_age(10), Some(1_000));
        assert_eq!(max_age(3), None, "the loaded table had it already");
    }

    #[test]
    fn a_node_that_has_just_booted_takes_over_greater_ages() {
        let day = 24 * 60 * 60 * 1_000;
        let mut peer = RevisionAges::default();
        for (now, revision) in [(0, 1), (day, 5), (3 * day, 9), (3 * day + 9_000, 12)] {
            peer.record(at(now), Revision(revision));
        }
        let mut late = RevisionAges::default();
        late.record(at(1_000), Revision(12));
        let samples = AgeSamples {
            at: at(2_500),
            ..peer.samples_after(at(3 * day + 10_000), Revision(0))
        };
        assert!(late.merge(&samples));
        assert!(!late.merge(&samples));
        late.record(at(3_000), Revision(13));
        let age = |revision| late.min_age(at(3_500), Revision(revision)).as_millis() as u64;
        assert_eq!(
            [1, 4, 9].map(age),
            [3 * day, 2 * day, 0].map(|it| it + 11_000)
        );
        assert_eq!([12, 13].map(age), [2_500, 500], "its own are greater");
    }

    #[test]
    fn the_newest_old_revision_is_found() {
        let mut ages = RevisionAges::default();
        let day = 24 * 60 * 60 * 1_000;
        let older =
            |ages: &RevisionAges, now| ages.newest_older_than(at(now), Duration::from_hours(24));
        ages.record(at(0), Revision(1));
        ages.record(at(60_000), Revision(2));
        ages.record(at(120_000), Revision(3));
        assert_eq!(older(&ages, day), None);
        assert_eq!(older(&ages, day + 1), Some(Revision(1)));
        assert_eq!(older(&ages, day + 60_001), Some(Revision(2)));
        ages.record(at(day + 60_001), Revision(4));
        assert_eq!(older(&ages, day + 60_001), Some(Revision(2)));
        assert_eq!(older(&ages, 3 * day), Some(Revision(4)));
    }

    #[test]
    fn ages_are_bounds_and_lose_precision_with_time() {
        let mut ages = RevisionAges::default();
        ages.record(at(0), Revision(0));
        let day = 24 * 60 * 60 * 1_000;
        for now in (0..=day).step_by(53) {
            ages.record(at(now), Revision(now)); // the revision is its own time
        }
        for (age, error_max) in [(30_000, 153), (1_800_000, 1_053), (40_000_000, 60_053)] {
            let min = ages.min_age(at(day), Revision(day - age)).as_millis();
            let error = u128::from(age).checked_sub(min);
            assert!(
                error.is_some_and(|error| error <= error_max),
                "{min} for {age}"
            );
            let max = ages.max_age(at(day), Revision(day - age));
            let max = max.expect("it was sampled").as_millis();
            let error = max.checked_sub(u128::from(age));
            assert!(
                error.is_some_and(|error| error <= error_max),
                "{max} for {age}"
            );
        }
        let samples: usize = ages.samples.iter().map(VecDeque::len).sum();
        assert!(samples < 11_700, "{samples} samples of one day");
    }
}
