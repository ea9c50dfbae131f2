//! The claims that wait for one lock at this sidecar, and which of them is next.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::ids::ClaimKey;
use sidelock_platform::clock::Instant;
use sidelock_table::apply::queue_scheduler::OVERTAKES_MAX;
use sidelock_table::claim::Mode;
use sidelock_timers::give_up_ages::GiveUpAges;

/// About the time in which a local grant is written to its connection.
const GRANT_DELAY: Duration = Duration::from_millis(1);

/// A claim that waits here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalWaiter {
    /// The claim.
    pub key: ClaimKey,
    /// The mode in which it wants the lock.
    pub mode: Mode,
    /// Its priority.
    pub priority: u8,
    /// How often a later claim with a higher priority got the lock first.
    times_passed: u32,
    since: Instant,
}

/// The waiting claims. Their keys are in the order of arrival.
#[derive(Debug, Default)]
pub struct WaitQueue {
    by_arrival: BTreeMap<ClaimKey, LocalWaiter>,
    by_priority: BTreeSet<(Reverse<u8>, ClaimKey)>,
    /// Claims that were passed too often. They are next.
    promoted: BTreeSet<ClaimKey>,
    exclusive_count: usize,
    /// Set while grants reach nobody.
    give_up_ages: Option<Box<GiveUpAges>>,
}

impl WaitQueue {
    /// Adds a claim at the end.
    pub fn push(&mut self, now: Instant, key: ClaimKey, mode: Mode, priority: u8) {
        let waiter = LocalWaiter {
            key,
            mode,
            priority,
            times_passed: 0,
            since: now,
        };
        self.exclusive_count += usize::from(mode == Mode::Exclusive);
        self.by_arrival.insert(key, waiter);
        self.by_priority.insert((Reverse(priority), key));
    }

    /// Removes a claim.
    pub fn remove(&mut self, key: ClaimKey) {
        if let Some(waiter) = self.by_arrival.remove(&key) {
            self.exclusive_count -= usize::from(waiter.mode == Mode::Exclusive);
            self.by_priority.remove(&(Reverse(waiter.priority), key));
            self.promoted.remove(&key);
        }
    }

    /// Removes the claim that gets the lock. It has passed earlier claims with lower priorities.
    pub fn take(&mut self, waiter: LocalWaiter) {
        self.remove(waiter.key);
        if let Some(ages) = &mut self.give_up_ages {
            ages.record_grant();
        }
        let Some(lower) = waiter.priority.checked_sub(1) else {
            return;
        };
        for (_, key) in self.by_priority.range((Reverse(lower), ClaimKey(0))..) {
            if *key < waiter.key
                && let Some(passed) = self.by_arrival.get_mut(key)
            {
                passed.times_passed += 1;
                if passed.times_passed >= OVERTAKES_MAX {
                    self.promoted.insert(*key);
                }
            }
        }
    }

    /// The next claim: the first that was passed too often, or else the first with the highest priority.
    pub fn next_waiter(&self) -> Option<LocalWaiter> {
        let promoted = self.promoted.first();
        let key = promoted.or_else(|| self.by_priority.first().map(|(_, key)| key))?;
        self.get(*key)
    }

    /// As [`Self::next_waiter`], but passes waiters that are about to give up if a later one has the same priority.
    pub fn next_staying_waiter(&mut self, now: Instant) -> Option<LocalWaiter> {
        self.give_up_ages.take_if(|ages| ages.is_over(now));
        let first = self.next_waiter()?;
        let Some(leaving) = self
            .give_up_ages
            .as_ref()
            .and_then(|it| it.leaving_ages(now, GRANT_DELAY))
        else {
            return Some(first);
        };
        let priority = Reverse(first.priority);
        let keys = self
            .by_priority
            .range((priority, first.key)..=(priority, ClaimKey(u64::MAX)));
        let mut waiters = keys.filter_map(|(_, key)| self.get(*key));
        waiters
            .find(|it| !leaving.contains(&now.since(it.since)))
            .or(Some(first))
    }

    /// The app of a claim has given up without notice. If the claim no longer waits, its grant has reached nobody.
    pub fn record_give_up(&mut self, now: Instant, key: ClaimKey) {
        let first_age = self.next_waiter().map(|it| now.since(it.since));
        match (self.get(key), &mut self.give_up_ages) {
            (Some(waiter), Some(ages)) => {
                ages.record_give_up(now, now.since(waiter.since), GRANT_DELAY)
            }
            (Some(_), None) => {}
            (None, ages) => ages
                .get_or_insert_with(|| Box::new(GiveUpAges::new(now)))
                .record_lost_grant(now, first_age, GRANT_DELAY),
        }
    }

    /// The highest priority.
    pub fn highest_priority(&self) -> u8 {
        let highest = self.by_priority.first();
        highest.map_or(0, |(Reverse(priority), _)| *priority)
    }

    /// Whether any claim wants the lock for itself.
    pub fn has_exclusive(&self) -> bool {
        self.exclusive_count > 0
    }

    /// A claim, if it waits.
    pub fn get(&self, key: ClaimKey) -> Option<LocalWaiter> {
        self.by_arrival.get(&key).copied()
    }

    /// All claims in order of arrival.
    pub fn iter(&self) -> impl Iterator<Item = LocalWaiter> + '_ {
        self.by_arrival.values().copied()
    }

    /// Number of claims.
    pub fn len(&self) -> usize {
        self.by_arrival.len()
    }

    /// Whether no claim waits.
    pub fn is_empty(&self) -> bool {
        self.by_arrival.is_empty()
    }

    /// Number of claims that arrived before this one. Does not count for the last one, which is the usual case.
    pub fn count_before(&self, key: ClaimKey) -> usize {
        let last = self.by_arrival.last_key_value().map(|(last, _)| *last);
        if last.is_some_and(|last| last <= key) {
            return self.len() - usize::from(last == Some(key));
        }
        self.by_arrival.range(..key).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The same rules on a simple list.
    #[derive(Default)]
    struct SimpleList(Vec<LocalWaiter>);

    impl SimpleList {
        fn next_waiter(&self) -> Option<LocalWaiter> {
            let passed = self
                .0
                .iter()
                .find(|waiter| waiter.times_passed >= OVERTAKES_MAX);
            let first = |priority| self.0.iter().find(|waiter| waiter.priority == priority);
            let highest = self.0.iter().map(|waiter| waiter.priority).max();
            passed.or_else(|| first(highest?)).copied()
        }

        fn take(&mut self, taken: LocalWaiter) {
            self.0.retain(|waiter| waiter.key != taken.key);
            for waiter in &mut self.0 {
                let lower = waiter.priority < taken.priority && waiter.key < taken.key;
                waiter.times_passed += u32::from(lower);
            }
        }
    }

    #[test]
    fn has_the_order_of_a_simple_list() {
        let (mut queue, mut list) = (WaitQueue::default(), SimpleList::default());
        let mut promoted = 0;
        let mut random = 7_u64;
        for step in 1..20_000 {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            let dice = (random >> 33) % 100;
            if dice < 45 {
                // The lowest priority is rare, so that these claims wait long.
                let priority = [2, 2, 2, 1, 0][usize::try_from(dice % 5).expect("small")];
                queue.push(
                    Instant::default(),
                    ClaimKey(step),
                    Mode::Exclusive,
                    priority,
                );
                list.0.push(queue.get(ClaimKey(step)).expect("it waits"));
            } else if dice < 50 {
                let key = ClaimKey(step.saturating_sub(dice % 40));
                queue.remove(key);
                list.0.retain(|waiter| waiter.key != key);
            } else if let Some(next) = queue.next_waiter() {
                promoted += u32::from(next.times_passed >= OVERTAKES_MAX);
                queue.take(next);
                list.take(next);
            }
            assert_eq!(queue.next_waiter(), list.next_waiter());
            assert!(queue.iter().eq(list.0.iter().copied()));
            let highest = list.0.iter().map(|waiter| waiter.priority).max();
            assert_eq!(queue.highest_priority(), highest.unwrap_or(0));
            let somewhere = ClaimKey(step.saturating_sub(dice));
            let before = list.0.iter().filter(|waiter| waiter.key < somewhere);
            assert_eq!(queue.count_before(somewhere), before.count());
            assert_eq!(queue.is_empty(), list.0.is_empty());
        }
        assert!(promoted > 0, "no claim was passed too often");
    }
}
