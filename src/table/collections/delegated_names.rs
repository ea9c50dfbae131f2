//! The delegated locks by name, so that a team's read does not pass over the delegations of other teams.

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::claim::LockRequest;
use crate::id::LockName;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DelegatedNames {
    counts: BTreeMap<LockName, usize>,
    total: usize,
}

impl DelegatedNames {
    pub fn add(&mut self, locks: &[LockRequest]) {
        self.total += 1;
        for lock in locks {
            *self.counts.entry(lock.name.clone()).or_default() += 1;
        }
    }

    pub fn remove(&mut self, locks: &[LockRequest]) {
        self.total -= 1;
        for lock in locks {
            if let Some((name, count @ 2..)) = self.counts.remove_entry(&lock.name) {
                self.counts.insert(name, count - 1);
            }
        }
    }

    pub fn delegation_count(&self) -> usize {
        self.total
    }

    /// A shared lock appears once for each delegation.
    pub fn under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a LockName> {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        self.counts
            .range::<str, _>(from)
            .take_while(move |(name, _)| name.as_str().starts_with(prefix))
            .flat_map(|(name, count)| std::iter::repeat_n(name, *count))
    }
}
