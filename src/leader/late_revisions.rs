//! The revisions that this node applied while it caught up. When it did so says nothing about when they happened.

use std::collections::BTreeMap;
use std::time::Duration;

use sidelock_platform::clock::Instant;
use sidelock_table::id::Revision;

/// Followers have their table confirmed once a second.
const DELAY_MAX: Duration = Duration::from_secs(2);
/// Beyond this, the oldest ranges are joined.
const RANGES_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub struct LateRevisions {
    /// By the last revision of each range, the revision before it.
    ranges: BTreeMap<Revision, Revision>,
    /// When the table was last known to be complete.
    confirmed_at: Option<Instant>,
}

impl LateRevisions {
    pub fn record_confirmed(&mut self, at: Instant) {
        self.confirmed_at = self.confirmed_at.max(Some(at));
    }

    /// Whether an entry that a follower applies now may be old.
    pub fn is_late_entry(&self, now: Instant, entry_age: Option<Duration>) -> bool {
        let age = entry_age.or(self.confirmed_at.map(|at| now.since(at)));
        age.is_none_or(|age| age > DELAY_MAX)
    }

    pub fn confirmed_at(&self) -> Option<Instant> {
        self.confirmed_at
    }

    /// Adds the revisions after `before`, up to `last`.
    pub fn insert(&mut self, before: Revision, last: Revision) {
        if last <= before {
            return;
        }
        let before = self.ranges.remove(&before).unwrap_or(before);
        self.ranges.insert(last, before);
        if self.ranges.len() > RANGES_MAX
            && let Some((_, oldest)) = self.ranges.pop_first()
            && let Some(mut next) = self.ranges.first_entry()
        {
            next.insert(oldest);
        }
    }

    pub fn last(&self) -> Revision {
        self.ranges.keys().next_back().copied().unwrap_or_default()
    }

    pub fn contains(&self, revision: Revision) -> bool {
        let range = self.ranges.range(revision..).next();
        range.is_some_and(|(_, before)| *before < revision)
    }

    /// The revision up to which this node has applied everything late, because it has joined the cluster since.
    pub fn joined_at(&self) -> Revision {
        match self.ranges.first_key_value() {
            Some((last, Revision(0))) => *last,
            _ => Revision(0),
        }
    }
}
