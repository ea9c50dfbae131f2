//! The locks at this sidecar, with their indexes.

use std::collections::{BTreeMap, BTreeSet};

use super::local_lock::{ClusterRequest, LocalLock, LocalLockState};
use crate::ids::LocalLockId;
use sidelock_platform::clock::Instant;
use sidelock_platform::memory_budget::{MemoryBudget, MemoryUse, Reservation};
use sidelock_table::id::{LockName, Seq};

/// Idle delegations are kept while they and all claims take less than this part of the memory budget.
const IDLE_BUDGET_DIVISOR: usize = 2;

/// All locks that claims of this sidecar hold or wait for without being known to the cluster by name.
#[derive(Debug)]
pub struct LocalLocks {
    by_id: BTreeMap<LocalLockId, Box<LocalLock>>,
    /// One entry for each lock. A semaphore has one for each claim.
    by_name: BTreeSet<(LockName, LocalLockId)>,
    by_seq: BTreeMap<Seq, LocalLockId>,
    /// Retained delegations that nobody uses, oldest first.
    idle: BTreeSet<(Instant, LocalLockId)>,
    last_id: u64,
    memory: Reservation,
}

impl LocalLocks {
    pub fn new(memory: &MemoryBudget) -> Self {
        Self {
            by_id: BTreeMap::new(),
            by_name: BTreeSet::new(),
            by_seq: BTreeMap::new(),
            idle: BTreeSet::new(),
            last_id: 0,
            memory: memory.charge(MemoryUse::Claims, 0),
        }
    }

    /// Whether idle delegations should make room for claims.
    pub fn is_short_of_memory(&self) -> bool {
        self.memory.is_use_beyond(IDLE_BUDGET_DIVISOR)
    }

    /// The memory of a lock may have changed.
    pub fn recharge(&mut self, id: LocalLockId) {
        if let Some(lock) = self.by_id.get_mut(&id) {
            let bytes = lock.footprint();
            let others = self.memory.bytes() - std::mem::replace(&mut lock.charged_bytes, bytes);
            self.memory.resize(others + bytes);
        }
    }

    /// The locks with this name, oldest first. New claims cannot join a turn, so that is left out.
    pub fn find_all<'a>(&'a self, name: &'a LockName) -> impl Iterator<Item = LocalLockId> + 'a {
        self.with_name(name).filter(|id| !self.is_turn(*id))
    }

    pub fn find_turn(&self, name: &LockName) -> Option<&LocalLock> {
        self.get(self.with_name(name).find(|id| self.is_turn(*id))?)
    }

    fn is_turn(&self, id: LocalLockId) -> bool {
        self.get(id).is_some_and(|lock| lock.turn().is_some())
    }

    fn with_name<'a>(&'a self, name: &'a LockName) -> impl Iterator<Item = LocalLockId> + 'a {
        self.by_name
            .range((name.clone(), LocalLockId(0))..)
            .take_while(move |(other, _)| other == name)
            .map(|(_, id)| *id)
    }

    /// The lock with this number in the cluster.
    pub fn find_by_seq(&self, seq: Seq) -> Option<LocalLockId> {
        self.by_seq.get(&seq).copied()
    }

    /// A lock.
    pub fn get(&self, id: LocalLockId) -> Option<&LocalLock> {
        self.by_id.get(&id).map(Box::as_ref)
    }

    /// A lock.
    pub fn get_mut(&mut self, id: LocalLockId) -> Option<&mut LocalLock> {
        self.by_id.get_mut(&id).map(Box::as_mut)
    }

    /// All locks, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (LocalLockId, &LocalLock)> {
        self.by_id.iter().map(|(id, lock)| (*id, lock.as_ref()))
    }

    /// Adds a lock.
    pub fn insert(&mut self, name: LockName) -> LocalLockId {
        self.last_id += 1;
        let id = LocalLockId(self.last_id);
        self.by_name.insert((name.clone(), id));
        self.by_id.insert(id, Box::new(LocalLock::new(name)));
        self.recharge(id);
        id
    }

    /// Removes a lock.
    pub fn remove(&mut self, id: LocalLockId) -> Option<LocalLock> {
        self.forget_seq(id);
        self.set_idle(id, None);
        let lock = self.by_id.remove(&id)?;
        self.memory.shrink(lock.charged_bytes);
        self.by_name.remove(&(lock.name().clone(), id));
        Some(*lock)
    }

    /// The request of a lock was sent.
    pub fn set_requested(&mut self, id: LocalLockId, request: ClusterRequest) {
        if let Some(lock) = self.by_id.get_mut(&id) {
            self.by_seq.insert(request.seq, id);
            lock.state = LocalLockState::Requested(request);
        }
    }

    /// Drops the request or the delegation of a lock. Its waiting claims stay.
    pub fn reset(&mut self, id: LocalLockId) {
        self.forget_seq(id);
        self.set_idle(id, None);
        if let Some(lock) = self.by_id.get_mut(&id) {
            lock.reset();
        }
    }

    /// Sets since when no claim uses the delegation of a lock; `None` if a claim uses it.
    pub fn set_idle(&mut self, id: LocalLockId, since: Option<Instant>) {
        let Some(lock) = self.by_id.get_mut(&id) else {
            return;
        };
        if let Some(before) = std::mem::replace(&mut lock.idle_since, since) {
            self.idle.remove(&(before, id));
        }
        if let Some(since) = since {
            self.idle.insert((since, id));
        }
    }

    /// The delegation that has been idle for longest.
    pub fn longest_idle(&self) -> Option<(Instant, LocalLockId)> {
        self.idle.first().copied()
    }

    fn forget_seq(&mut self, id: LocalLockId) {
        if let Some(seq) = self.get(id).and_then(LocalLock::seq) {
            self.by_seq.remove(&seq);
        }
    }
}
