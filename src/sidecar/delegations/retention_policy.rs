//! Decides whether to keep a delegation after the last local release, from how earlier ones were used.

use std::collections::BTreeMap;
use std::time::Duration;

use sidelock_platform::clock::Instant;
use sidelock_platform::memory_budget::{MemoryBudget, MemoryUse, Reservation};
use sidelock_table::id::LockName;

/// A lock is retained only if a claim here has used it within this time. Most locks are used once, and others should
/// not have to recall them.
const RECENT_USE_WINDOW: Duration = Duration::from_secs(10);
/// Size of the first block of tokens.
pub const FIRST_BLOCK_TOKENS: u32 = 256;
/// After this many recalls in a row of unused delegations, a lock is not retained for a while. The first shows that
/// others want the lock, the second that they need it more.
const UNUSED_RECALLS_MAX: u32 = 2;
/// The first such pause. Each further one is twice as long.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The longest pause, because the use of a lock can change.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// A lock that others read is not retained for this long, so that they see its changes.
const EXTERNAL_READ_PAUSE: Duration = Duration::from_secs(2);
/// With more locks than this, the policy forgets everything and starts again.
const LOCKS_MAX: usize = 20_000;
/// The same if the locks take more than this part of the memory budget.
const BUDGET_DIVISOR: usize = 16;
/// Without the name.
const LOCK_BYTES: usize = 160;

/// The policy and its statistics of each lock.
#[derive(Debug)]
pub struct RetentionPolicy {
    enabled: bool,
    locks: BTreeMap<LockName, LockUsage>,
    memory: Reservation,
}

#[derive(Debug, Clone, Copy, Default)]
struct LockUsage {
    unused_recalls: u32,
    pause: Duration,
    paused_until: Option<Instant>,
    /// Others are assumed to read the lock until then.
    external_read_until: Option<Instant>,
    /// When a claim of this sidecar last released the lock.
    last_released: Option<Instant>,
}

impl RetentionPolicy {
    /// Knows nothing yet. If not enabled, no lock is ever retained.
    pub fn new(enabled: bool, memory: &MemoryBudget) -> Self {
        Self {
            enabled,
            locks: BTreeMap::new(),
            memory: memory.charge(MemoryUse::Caches, 0),
        }
    }

    /// Whether locks can be retained at all.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Whether to retain a lock: claims here have used it recently, and others do not need it more.
    pub fn should_retain(&self, lock: &LockName, now: Instant) -> bool {
        let Some(usage) = self.locks.get(lock).filter(|_| self.enabled) else {
            return false;
        };
        let used = usage
            .last_released
            .is_some_and(|at| now.since(at) < RECENT_USE_WINDOW);
        let paused_until = usage.paused_until.max(usage.external_read_until);
        used && paused_until.is_none_or(|until| until <= now)
    }

    /// A claim of this sidecar has released a lock.
    pub fn record_release(&mut self, lock: &LockName, now: Instant) {
        if !self.enabled {
            return;
        }
        match self.locks.get_mut(lock) {
            Some(usage) => usage.last_released = Some(now),
            None => self.add(lock).last_released = Some(now),
        }
    }

    /// When a claim of this sidecar last released a lock, unless the policy has forgotten that.
    pub fn last_release(&self, lock: &LockName) -> Option<Instant> {
        self.locks.get(lock)?.last_released
    }

    /// Somebody outside of this sidecar has read a lock.
    pub fn record_external_read(&mut self, lock: &LockName, now: Instant) {
        let usage = self.usage_mut(lock);
        usage.external_read_until = Some(now + EXTERNAL_READ_PAUSE);
    }

    /// A delegation was recalled after it had served this many claims.
    pub fn record_recall(&mut self, lock: &LockName, served_claims: u64, now: Instant) {
        if served_claims > 0 {
            if let Some(usage) = self.locks.get_mut(lock) {
                *usage = LockUsage {
                    last_released: usage.last_released,
                    ..LockUsage::default()
                };
            }
            return;
        }
        let usage = self.usage_mut(lock);
        usage.unused_recalls += 1;
        if usage.unused_recalls >= UNUSED_RECALLS_MAX {
            usage.pause = (usage.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
            usage.paused_until = Some(now + usage.pause);
            // After the pause, a single useless delegation is enough for the next one.
            usage.unused_recalls = UNUSED_RECALLS_MAX - 1;
        }
    }

    fn usage_mut(&mut self, lock: &LockName) -> &mut LockUsage {
        match self.locks.contains_key(lock) {
            true => self.locks.entry(lock.clone()).or_default(),
            false => self.add(lock),
        }
    }

    fn add(&mut self, lock: &LockName) -> &mut LockUsage {
        let bytes_max = self.memory.budget().share(BUDGET_DIVISOR);
        if self.locks.len() >= LOCKS_MAX || self.memory.bytes() >= bytes_max {
            self.locks.clear();
            self.memory.resize(0);
        }
        self.memory.grow(LOCK_BYTES + lock.as_str().len());
        self.locks.entry(lock.clone()).or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    #[test]
    fn a_lock_that_others_need_more_is_not_retained_for_a_while() {
        let lock = LockName::parse("a").expect("a name");
        let mut policy = RetentionPolicy::new(true, &MemoryBudget::default());
        assert!(
            !policy.should_retain(&lock, at(0)),
            "it may never be used again"
        );
        policy.record_release(&lock, at(0));
        assert!(policy.should_retain(&lock, at(0)));
        policy.record_recall(&lock, 0, at(0));
        assert!(
            policy.should_retain(&lock, at(0)),
            "one recall is not enough"
        );
        policy.record_recall(&lock, 0, at(0));
        assert!(!policy.should_retain(&lock, at(0)));
        assert!(policy.should_retain(&lock, at(1)));
        policy.record_recall(&lock, 0, at(1));
        assert!(
            !policy.should_retain(&lock, at(2)),
            "the second pause is twice as long"
        );
        assert!(policy.should_retain(&lock, at(3)));
        policy.record_recall(&lock, 7, at(3));
        policy.record_recall(&lock, 0, at(3));
        assert!(
            policy.should_retain(&lock, at(3)),
            "a useful delegation resets the policy"
        );
    }

    #[test]
    fn an_unused_lock_is_not_retained() {
        let lock = LockName::parse("a").expect("a name");
        let mut policy = RetentionPolicy::new(true, &MemoryBudget::default());
        policy.record_release(&lock, at(0));
        assert!(policy.should_retain(&lock, at(9)));
        assert!(!policy.should_retain(&lock, at(10)));
    }

    #[test]
    fn a_disabled_policy_retains_nothing() {
        let lock = LockName::parse("a").expect("a name");
        let mut policy = RetentionPolicy::new(false, &MemoryBudget::default());
        policy.record_release(&lock, at(0));
        assert!(!policy.should_retain(&lock, at(0)));
    }
}
