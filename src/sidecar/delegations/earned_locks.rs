//! The locks for whose delegation this sidecar asks. The leader decides that: rule S22 of `docs/internals/protocol.md`.

use std::collections::BTreeMap;

use sidelock_platform::clock::Instant;
use sidelock_platform::memory_budget::{MemoryBudget, MemoryUse, Reservation};
use sidelock_table::delegation::lifecycle::IDLE_TIMEOUT;
use sidelock_table::id::LockName;

/// Beyond these bytes, or this part of the memory budget, the sidecar forgets the locks that have rested.
const BYTES_MAX: usize = 4 << 20;
const BUDGET_DIVISOR: usize = 16;
/// Without the name.
const LOCK_BYTES: usize = 112;

#[derive(Debug)]
pub struct EarnedLocks {
    /// When a claim of this sidecar last released each lock.
    released_at: BTreeMap<LockName, Option<Instant>>,
    memory: Reservation,
}

impl EarnedLocks {
    pub fn new(memory: &MemoryBudget) -> Self {
        Self {
            released_at: BTreeMap::new(),
            memory: memory.charge(MemoryUse::Caches, 0),
        }
    }

    /// The leader's verdict is outdated once the lock has rested.
    pub fn should_request(&self, lock: &LockName, now: Instant) -> bool {
        is_recent(now, self.last_release(lock))
    }

    pub fn last_release(&self, lock: &LockName) -> Option<Instant> {
        *self.released_at.get(lock)?
    }

    pub fn record_release(&mut self, lock: &LockName, now: Instant) {
        if let Some(at) = self.released_at.get_mut(lock) {
            *at = Some(now);
        }
    }

    pub fn record_verdict(&mut self, lock: &LockName, now: Instant, is_earned: bool) {
        if !is_earned && self.released_at.remove(lock).is_some() {
            self.memory.shrink(bytes_of(lock));
        } else if is_earned && !self.released_at.contains_key(lock) {
            self.make_room(now);
            self.memory.grow(bytes_of(lock));
            self.released_at.insert(lock.clone(), None);
        }
    }

    /// Frees at least half of the room, so that the scans are rare.
    fn make_room(&mut self, now: Instant) {
        let bytes_max = self.memory.budget().share(BUDGET_DIVISOR).min(BYTES_MAX);
        if self.memory.bytes() >= bytes_max {
            self.memory.resize(0);
            self.released_at.retain(|lock, at| {
                let stays = is_recent(now, *at) && self.memory.bytes() < bytes_max / 2;
                self.memory.grow(usize::from(stays) * bytes_of(lock));
                stays
            });
        }
    }
}

fn is_recent(now: Instant, released_at: Option<Instant>) -> bool {
    released_at.is_some_and(|at| now.since(at) < IDLE_TIMEOUT)
}

fn bytes_of(lock: &LockName) -> usize {
    LOCK_BYTES + lock.as_str().len()
}
