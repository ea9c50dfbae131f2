//! The structure in which the leader keeps all its deadlines.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sidelock_platform::clock::Instant;

/// After this time, a command without effect is proposed again.
pub const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// A deadline and a value for each key. A deadline that is due is only postponed, because its command may get lost. The owner
/// removes it once the table shows the command's effect.
#[derive(Debug)]
pub struct Deadlines<K, V> {
    by_key: BTreeMap<K, (Instant, V)>,
    by_time: BTreeSet<(Instant, K)>,
}

impl<K, V> Default for Deadlines<K, V> {
    fn default() -> Self {
        Self {
            by_key: BTreeMap::new(),
            by_time: BTreeSet::new(),
        }
    }
}

impl<K: Ord + Clone, V> Deadlines<K, V> {
    /// Replaces an earlier deadline of the key.
    pub fn insert(&mut self, key: K, due: Instant, value: V) {
        if let Some((earlier, _)) = self.by_key.insert(key.clone(), (due, value)) {
            self.by_time.remove(&(earlier, key.clone()));
        }
        self.by_time.insert((due, key));
    }

    pub fn remove(&mut self, key: &K) {
        if let Some((key, (due, _))) = self.by_key.remove_entry(key) {
            self.by_time.remove(&(due, key));
        }
    }

    pub fn retain(&mut self, keeps: impl Fn(&K) -> bool) {
        self.by_key.retain(|key, _| keeps(key));
        self.by_time.retain(|(_, key)| keeps(key));
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.by_key.get(key).map(|(_, value)| value)
    }

    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.by_key.keys()
    }

    pub fn has_due(&self, now: Instant) -> bool {
        self.by_time.first().is_some_and(|(due, _)| *due <= now)
    }

    /// Passes the earliest deadline to `handle`, which returns how long after `now` it is due again.
    pub fn postpone_first(
        &mut self,
        now: Instant,
        handle: impl FnOnce(&K, Instant, &mut V) -> Duration,
    ) {
        if let Some((_, key)) = self.by_time.pop_first()
            && let Some((due, value)) = self.by_key.get_mut(&key)
        {
            *due = now + handle(&key, *due, value);
            self.by_time.insert((*due, key));
        }
    }
}
