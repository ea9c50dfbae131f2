//! The locks for whose delegation this sidecar asks. The leader decides that: rule S22 of `docs/internals/protocol.md`.

use std::collections::BTreeMap;

use sidelock_platform::clock::Instant;
use sidelock_platform::memory_budget::{MemoryBudget, MemoryUse, Reservation};
use sidelock_table::delegation::lifecycle::{BURST_CLAIMS, BURST_MEMORY, IDLE_TIMEOUT};
use sidelock_table::id::LockName;

/// Beyond these bytes, or this part of the memory budget, the sidecar forgets the locks that have rested.
const BYTES_MAX: usize = 4 << 20;
const BUDGET_DIVISOR: usize = 16;
/// Without the name.
const LOCK_BYTES: usize = 128;

#[derive(Debug)]
pub struct EarnedLocks {
    releases: BTreeMap<LockName, OwnReleases>,
    memory: Reservation,
}

/// The releases of this sidecar since it has earned a lock.
#[derive(Debug, Default)]
struct OwnReleases {
    count: u64,
    last: Option<Instant>,
}

impl EarnedLocks {
    pub fn new(memory: &MemoryBudget) -> Self {
        Self {
            releases: BTreeMap::new(),
            memory: memory.charge(MemoryUse::Caches, 0),
        }
    }

    /// The leader's verdict is outdated once the lock has rested, and later after a burst.
    pub fn should_request(&self, lock: &LockName, now: Instant) -> bool {
        self.releases.get(lock).is_some_and(|it| it.is_recent(now))
    }

    pub fn last_release(&self, lock: &LockName) -> Option<Instant> {
        self.releases.get(lock)?.last
    }

    pub fn record_release(&mut self, lock: &LockName, now: Instant) {
        if let Some(releases) = self.releases.get_mut(lock) {
            releases.count += 1;
            releases.last = Some(now);
        }
    }

    pub fn record_verdict(&mut self, lock: &LockName, now: Instant, is_earned: bool) {
        if !is_earned && self.releases.remove(lock).is_some() {
            self.memory.shrink(bytes_of(lock));
        } else if is_earned && !self.releases.contains_key(lock) {
            self.make_room(now);
            self.memory.grow(bytes_of(lock));
            self.releases.insert(lock.clone(), OwnReleases::default());
        }
    }

    /// Frees at least half of the room, so that the scans are rare.
    fn make_room(&mut self, now: Instant) {
        let bytes_max = self.memory.budget().share(BUDGET_DIVISOR).min(BYTES_MAX);
        if self.memory.bytes() >= bytes_max {
            self.memory.resize(0);
            self.releases.retain(|lock, releases| {
                let stays = releases.is_recent(now) && self.memory.bytes() < bytes_max / 2;
                self.memory.grow(usize::from(stays) * bytes_of(lock));
                stays
            });
        }
    }
}

impl OwnReleases {
    fn is_recent(&self, now: Instant) -> bool {
        let memory = match self.count >= BURST_CLAIMS {
            true => BURST_MEMORY,
            false => IDLE_TIMEOUT,
        };
        self.last.is_some_and(|at| now.since(at) < memory)
    }
}

fn bytes_of(lock: &LockName) -> usize {
    LOCK_BYTES + lock.as_str().len()
}
