//! A small map that connections share.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;

/// Has at most `MAX` entries, and forgets the oldest first.
#[derive(Debug)]
pub struct Recent<K, V, const MAX: usize>(Mutex<Entries<K, V>>);

#[derive(Debug)]
struct Entries<K, V> {
    by_key: BTreeMap<K, V>,
    by_age: VecDeque<K>,
}

impl<K, V, const MAX: usize> Default for Recent<K, V, MAX> {
    fn default() -> Self {
        Self(Mutex::new(Entries {
            by_key: BTreeMap::new(),
            by_age: VecDeque::new(),
        }))
    }
}

impl<K: Ord + Clone, V: Clone, const MAX: usize> Recent<K, V, MAX> {
    pub fn insert(&self, key: K, value: V) {
        let mut entries = self.0.lock();
        if entries.by_key.insert(key.clone(), value).is_none() {
            entries.by_age.push_back(key);
        }
        if entries.by_age.len() > MAX
            && let Some(oldest) = entries.by_age.pop_front()
        {
            entries.by_key.remove(&oldest);
        }
    }

    pub fn get(&self, key: &K) -> Option<V> {
        self.0.lock().by_key.get(key).cloned()
    }

    pub fn keys(&self) -> Vec<K> {
        self.0.lock().by_age.iter().cloned().collect()
    }
}
