//! When the lock table had which revision, as the node knew it that wrote the backup.

use std::time::Duration;

use sidelock_table::id::Revision;

/// Pairs of a revision and a Unix time in milliseconds, oldest first. For revisions between two of them, only bounds are
/// known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevisionTimes(Vec<(Revision, u64)>);

impl FromIterator<(u64, u64)> for RevisionTimes {
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(times: I) -> Self {
        let times = times.into_iter();
        Self(
            times
                .map(|(revision, ms)| (Revision(revision), ms))
                .collect(),
        )
    }
}

impl RevisionTimes {
    /// The table had this revision at this Unix time, in milliseconds, or somewhat earlier. `None` if nothing is known.
    pub fn latest(&self, revision: Revision) -> Option<u64> {
        let next = self.0.partition_point(|(known, _)| *known < revision);
        let (known, ms) = self.0.get(next)?;
        (next > 0 || *known == revision).then_some(*ms)
    }

    /// Like [`Self::latest`], for the event that led to this revision. `None` if it can be much older than the first known time.
    pub fn latest_event(&self, revision: Revision) -> Option<u64> {
        let (first, _) = self.0.first()?;
        self.latest(revision).filter(|_| revision > *first)
    }

    /// The table reached this revision at this Unix time, in milliseconds, or somewhat later.
    pub fn earliest(&self, revision: Revision) -> Option<u64> {
        let next = self.0.partition_point(|(known, _)| *known <= revision);
        let (_, ms) = self.0.get(next.checked_sub(1)?)?;
        Some(*ms)
    }

    /// How long ago the table reached `revision` when it had reached `now`, at least.
    pub fn min_age(&self, now: Revision, revision: Revision) -> Duration {
        let times = self.earliest(now).zip(self.latest(revision));
        let age = times.map_or(0, |(now, then)| now.saturating_sub(then));
        Duration::from_millis(age)
    }

    /// The newest known revision that was at least this old when the table reached `now`.
    pub fn newest_older_than(&self, now: Revision, age: Duration) -> Option<Revision> {
        let age = u64::try_from(age.as_millis()).ok()?;
        let since = self.earliest(now)?.checked_sub(age)?;
        let older = self.0.partition_point(|(_, ms)| *ms < since);
        let (revision, _) = self.0.get(older.checked_sub(1)?)?;
        Some(*revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_between_samples_are_bounds() {
        let times: RevisionTimes = [(4, 1_000), (10, 2_000), (20, 9_000)].into_iter().collect();
        let latest = |revision| times.latest(Revision(revision));
        let earliest = |revision| times.earliest(Revision(revision));
        assert_eq!(latest(3), None, "the node did not know the table yet");
        assert_eq!((latest(4), earliest(4)), (Some(1_000), Some(1_000)));
        assert_eq!(times.latest_event(Revision(4)), None, "perhaps much older");
        assert_eq!(times.latest_event(Revision(5)), Some(2_000));
        assert_eq!((latest(5), earliest(5)), (Some(2_000), Some(1_000)));
        assert_eq!((latest(10), earliest(10)), (Some(2_000), Some(2_000)));
        assert_eq!((latest(21), earliest(21)), (None, Some(9_000)));
        let age = |now, revision| times.min_age(Revision(now), Revision(revision)).as_millis();
        assert_eq!(age(20, 10), 7_000);
        assert_eq!(age(20, 5), 7_000);
        assert_eq!(age(19, 10), 0);
        let older = |seconds| times.newest_older_than(Revision(20), Duration::from_secs(seconds));
        assert_eq!(older(6), Some(Revision(10)));
        assert_eq!(older(7), Some(Revision(4)));
        assert_eq!(older(60), None);
    }
}
