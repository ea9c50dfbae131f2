//! The keys that Redis clients of this sidecar hold. Knowing them saves a read before a release.

use std::collections::BTreeMap;

use super::known_key::KnownKey;
use sidelock_platform::clock::Instant;
use sidelock_platform::memory_budget::{MemoryBudget, MemoryUse, Reservation};
use sidelock_table::durable::key_view::KeyView;
use sidelock_table::id::LockName;

/// Keys that this sidecar remembers.
const KNOWN_KEYS_MAX: usize = 65_536;
/// They also take at most this part of the memory budget.
const BUDGET_DIVISOR: usize = 16;

pub struct RememberedKeys {
    keys: BTreeMap<LockName, KnownKey>,
    memory: Reservation,
}

impl RememberedKeys {
    pub fn new(memory: &MemoryBudget) -> Self {
        Self {
            keys: BTreeMap::new(),
            memory: memory.charge(MemoryUse::Caches, 0),
        }
    }

    pub fn get(&self, lock: &LockName) -> Option<&KnownKey> {
        self.keys.get(lock)
    }

    /// The cluster has reported these keys.
    pub fn record(&mut self, keys: Vec<KeyView>, now: Instant) {
        for key in keys {
            let lock = key.lock.clone();
            let before = match key.holder.as_ref().is_some_and(|it| it.id.is_some()) {
                true => {
                    let known = KnownKey::remembered(key, now);
                    self.memory.grow(known.memory_bytes(&lock));
                    self.keys.insert(lock.clone(), known)
                }
                false => self.keys.remove(&lock),
            };
            self.memory
                .shrink(before.map_or(0, |it| it.memory_bytes(&lock)));
        }
        if self.exceeds_part(1) {
            self.retain(|key| !key.has_expired(now));
            if self.exceeds_part(2) {
                self.retain(|_| false);
            }
        }
    }

    fn exceeds_part(&self, divisor: usize) -> bool {
        let bytes_max = self.memory.budget().share(BUDGET_DIVISOR * divisor);
        self.keys.len() > KNOWN_KEYS_MAX / divisor || self.memory.bytes() > bytes_max
    }

    fn retain(&mut self, is_kept: impl Fn(&KnownKey) -> bool) {
        self.keys.retain(|_, key| is_kept(key));
        let sizes = self.keys.iter().map(|(lock, key)| key.memory_bytes(lock));
        self.memory.resize(sizes.sum());
    }
}
