//! One budget for all memory that clients can make a server use. Each component estimates what it keeps, and holds a
//! [`Reservation`] for it.
//!
//! A check and its reservation are not one atomic step, so several threads may overshoot by one request each.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// Each use leaves this part of the budget to the others.
const LEFT_TO_OTHERS_DIVISOR: usize = 4;
/// Each use gets this part of the budget even if the others have taken all of it.
const GUARANTEED_DIVISOR: usize = 64;
/// [`Priority::Upkeep`] may exceed the budget by this part.
const UPKEEP_DIVISOR: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemoryUse {
    /// Claims that hold or wait, with their delegations and their records in the state directory.
    Claims,
    /// Open connections, with their streams and their waiting calls.
    Connections,
    /// Large requests and responses.
    Requests,
    /// Subscriptions, transactions and buffers of Redis clients.
    Redis,
    /// What can be forgotten early: ended claims, and results of reads.
    Caches,
}

impl MemoryUse {
    pub const ALL: [Self; 5] = [
        Self::Claims,
        Self::Connections,
        Self::Requests,
        Self::Redis,
        Self::Caches,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Claims => "claims",
            Self::Connections => "connections",
            Self::Requests => "requests",
            Self::Redis => "redis",
            Self::Caches => "caches",
        }
    }

    /// For sentences.
    pub fn description(self) -> &'static str {
        match self {
            Self::Requests => "large requests and responses",
            Self::Redis => "Redis clients",
            Self::Claims | Self::Connections | Self::Caches => self.as_str(),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    Normal,
    /// For what keeps or ends a claim.
    Upkeep,
}

/// The budget has no room.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BudgetFull {
    pub limit_bytes: usize,
    /// The use that has most of the budget, which need not be the one that was refused.
    pub largest_use: MemoryUse,
    pub largest_bytes: usize,
}

/// Clones share the budget. The default has no limit, and only counts.
#[derive(Debug, Clone, Default)]
pub struct MemoryBudget(Arc<Accounts>);

#[derive(Debug, Default)]
struct Accounts {
    /// One more than the limit; 0 if there is none.
    beyond_limit: AtomicUsize,
    used: [AtomicUsize; MemoryUse::ALL.len()],
    refusals: [AtomicU64; MemoryUse::ALL.len()],
}

impl MemoryBudget {
    pub fn new(limit: Option<usize>) -> Self {
        let budget = Self::default();
        budget.set_limit(limit);
        budget
    }

    pub fn limit(&self) -> Option<usize> {
        self.0.beyond_limit.load(Ordering::Relaxed).checked_sub(1)
    }

    /// Reservations above a lower limit stay, and new ones are refused until there is room.
    pub fn set_limit(&self, limit: Option<usize>) {
        let beyond = limit.map_or(0, |limit| limit.saturating_add(1));
        self.0.beyond_limit.store(beyond, Ordering::Relaxed);
    }

    pub fn used(&self, by: MemoryUse) -> usize {
        self.0.used[by as usize].load(Ordering::Relaxed)
    }

    pub fn total_used(&self) -> usize {
        MemoryUse::ALL.map(|by| self.used(by)).iter().sum()
    }

    /// How often something of this use was refused.
    pub fn refusals(&self, of: MemoryUse) -> u64 {
        self.0.refusals[of as usize].load(Ordering::Relaxed)
    }

    /// The budget divided by `divisor`; without a limit, more than anybody can use.
    pub fn share(&self, divisor: usize) -> usize {
        self.limit().map_or(usize::MAX, |limit| limit / divisor)
    }

    pub fn has_room(&self, by: MemoryUse, bytes: usize, priority: Priority) -> bool {
        let Some(limit) = self.limit() else {
            return true;
        };
        let (own, total) = (self.used(by) + bytes, self.total_used() + bytes);
        let is_within = match priority {
            Priority::Normal => total <= limit && own <= limit - limit / LEFT_TO_OTHERS_DIVISOR,
            Priority::Upkeep => total <= limit + limit / UPKEEP_DIVISOR,
        };
        is_within || own <= limit / GUARANTEED_DIVISOR
    }

    /// As [`Self::has_room`], and counts a refusal.
    pub fn check(&self, by: MemoryUse, bytes: usize, priority: Priority) -> Result<(), BudgetFull> {
        match self.has_room(by, bytes, priority) {
            true => Ok(()),
            false => Err(self.record_refusal(by)),
        }
    }

    pub fn record_refusal(&self, of: MemoryUse) -> BudgetFull {
        self.0.refusals[of as usize].fetch_add(1, Ordering::Relaxed);
        let largest = MemoryUse::ALL.into_iter().max_by_key(|by| self.used(*by));
        let largest_use = largest.unwrap_or(of);
        BudgetFull {
            limit_bytes: self.share(1),
            largest_use,
            largest_bytes: self.used(largest_use),
        }
    }

    pub fn reserve(&self, by: MemoryUse, bytes: usize) -> Result<Reservation, BudgetFull> {
        self.check(by, bytes, Priority::Normal)?;
        Ok(self.charge(by, bytes))
    }

    /// Counts memory that cannot be refused.
    pub fn charge(&self, by: MemoryUse, bytes: usize) -> Reservation {
        let mut reservation = Reservation {
            budget: self.clone(),
            by,
            bytes: 0,
        };
        reservation.grow(bytes);
        reservation
    }
}

/// Counts against its budget until it is dropped.
#[derive(Debug)]
pub struct Reservation {
    budget: MemoryBudget,
    by: MemoryUse,
    bytes: usize,
}

impl Reservation {
    pub fn budget(&self) -> &MemoryBudget {
        &self.budget
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether all reservations of this use together exceed the budget divided by `divisor`.
    pub fn is_use_beyond(&self, divisor: usize) -> bool {
        self.budget.used(self.by) > self.budget.share(divisor)
    }

    /// Does not check the budget.
    pub fn grow(&mut self, bytes: usize) {
        self.resize(self.bytes + bytes);
    }

    pub fn shrink(&mut self, bytes: usize) {
        self.resize(self.bytes.saturating_sub(bytes));
    }

    /// Does not check the budget.
    pub fn resize(&mut self, bytes: usize) {
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        if change != 0 {
            // The addition wraps, and so subtracts if the reservation has shrunk.
            self.budget.0.used[self.by as usize].fetch_add(change, Ordering::Relaxed);
        }
    }

    /// Changes nothing if the growth does not fit.
    pub fn try_resize(&mut self, bytes: usize, priority: Priority) -> Result<(), BudgetFull> {
        if bytes > self.bytes {
            self.budget.check(self.by, bytes - self.bytes, priority)?;
        }
        self.resize(bytes);
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::MemoryUse::{Claims, Connections, Requests};
    use super::*;

    #[test]
    fn one_use_leaves_room_for_the_others() {
        let budget = MemoryBudget::new(Some(6_400));
        let claims = budget.reserve(Claims, 4_800).unwrap();
        let full = budget.reserve(Claims, 1).unwrap_err();
        assert_eq!((full.largest_use, full.largest_bytes), (Claims, 4_800));
        let connections = budget.reserve(Connections, 1_600).unwrap();
        assert!(!budget.has_room(Connections, 1, Priority::Normal));
        assert!(budget.has_room(Requests, 100, Priority::Normal));
        assert!(!budget.has_room(Requests, 101, Priority::Normal));
        assert!(budget.has_room(Claims, 800, Priority::Upkeep));
        assert!(!budget.has_room(Claims, 801, Priority::Upkeep));
        drop((claims, connections));
        assert_eq!((budget.total_used(), budget.refusals(Claims)), (0, 1));
    }

    #[test]
    fn a_refused_growth_changes_nothing_and_shrinking_always_works() {
        let budget = MemoryBudget::new(Some(400));
        let mut held = budget.charge(Requests, 900);
        assert!(held.try_resize(901, Priority::Upkeep).is_err());
        assert_eq!(budget.used(Requests), 900);
        held.try_resize(800, Priority::Normal).unwrap();
        assert_eq!(budget.used(Requests), 800);
        assert!(MemoryBudget::default().reserve(Claims, 1 << 40).is_ok());
    }
}
