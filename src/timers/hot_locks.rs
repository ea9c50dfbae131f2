//! Follows the locks that change hands, and decides which hints a log entry gets and how long it may wait for the next release:
//! rules H2, H3 and H6 of `docs/internals/protocol.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::arrival_times::ArrivalTimes;
use crate::give_up_ages::GiveUpAges;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::claim::{LockRequest, Mode};
use sidelock_table::command::{Command, LeavingWaiters};
use sidelock_table::effect::Effect;
use sidelock_table::id::LockName;
use sidelock_table::state::lock_table::Table;

/// After a hand-over, changes of the lock's queue wait for four commit times, within these bounds. If the hold is longer, one
/// entry ahead of its release costs under a fifth of the rate.
const LINGER_COMMITS: u32 = 4;
const LINGER_MIN: Duration = Duration::from_millis(25);
const LINGER_MAX: Duration = Duration::from_millis(80);
/// An asynchronous release waits for one commit time, within these bounds. A request that comes later would not have had to
/// wait for the release's own entry.
const RELEASE_LINGER_MIN: Duration = Duration::from_millis(1);
const RELEASE_LINGER_MAX: Duration = Duration::from_millis(20);
/// Entries in each of the maps. With the longest names, the leaving waiters of a log entry stay below 140 KiB.
const TRACKED_MAX: usize = 256;

#[derive(Debug, Default)]
pub struct HotLocks {
    /// When locks last went to a waiter, within the last [`LINGER_MAX`].
    hand_overs: BTreeMap<LockName, Instant>,
    overloaded: BTreeMap<LockName, GiveUpAges>,
    arrivals: ArrivalTimes,
    /// A moving average.
    commit_time: Duration,
}

impl HotLocks {
    /// `table` is the state after the entry.
    pub fn apply_effects(&mut self, now: Instant, table: &Table, effects: &[Effect]) {
        self.arrivals.record(now, table.counters().last_arrival);
        self.hand_overs.retain(|_, at| now.since(*at) < LINGER_MAX);
        self.overloaded.retain(|_, ages| !ages.is_over(now));
        // An entry counts once for a lock, however many readers or permits it concerns.
        let (mut granted, mut lost) = (BTreeSet::new(), BTreeSet::new());
        for effect in effects {
            match effect {
                Effect::Granted(_) | Effect::Delegated(_) => {
                    let claim = effect.claim().and_then(|it| table.claim(it));
                    granted.extend(claim.into_iter().flat_map(|it| names(&it.locks)));
                }
                Effect::Abandoned {
                    locks,
                    arrival: None,
                } => {
                    // A reader that has left keeps no other reader waiting.
                    let blocking = locks.iter().filter(|it| it.mode != Mode::Shared);
                    lost.extend(blocking.map(|it| &it.name));
                }
                Effect::Abandoned {
                    locks,
                    arrival: Some(arrival),
                } => self.record_give_up(now, locks, *arrival),
                _ => {}
            }
        }
        for name in granted {
            if has_room(&self.hand_overs, name) {
                self.hand_overs.insert(name.clone(), now);
            }
            if lost.contains(name) && has_room(&self.overloaded, name) {
                let first = table.lock(name).and_then(|lock| lock.queue.first());
                let first_age = first.and_then(|it| self.arrivals.age(now, it.position.arrival));
                let ages = self.overloaded.entry(name.clone());
                ages.or_insert_with(|| GiveUpAges::new(now))
                    .record_lost_grant(now, first_age, self.commit_time);
            }
            if let Some(ages) = self.overloaded.get_mut(name) {
                ages.record_grant();
            }
        }
    }

    fn record_give_up(&mut self, now: Instant, locks: &[LockRequest], arrival: u64) {
        for name in names(locks) {
            if let Some(ages) = self.overloaded.get_mut(name)
                && let Some(age) = self.arrivals.age(now, arrival)
            {
                ages.record_give_up(now, age, self.commit_time);
            }
        }
    }

    /// An entry took this long from its proposal to its replies.
    pub fn record_commit(&mut self, took: Duration) {
        self.commit_time = (self.commit_time * 7 + took) / 8;
    }

    /// The waiters that an entry passes over, if it is proposed now.
    pub fn leaving_waiters(&self, now: Instant) -> Vec<LeavingWaiters> {
        let leaving = self.overloaded.iter().filter_map(|(lock, ages)| {
            let ages = ages.leaving_ages(now, self.commit_time)?;
            Some(LeavingWaiters {
                lock: lock.clone(),
                from: self.arrivals.first_younger_than(now, ages.end),
                to: self.arrivals.first_younger_than(now, ages.start),
            })
        });
        leaving.collect()
    }

    /// How long asynchronous releases may wait for the next entry. `None` if a claim waits for one of their locks.
    pub fn release_linger_time(&self, table: &Table, commands: &[Command]) -> Option<Duration> {
        let can_wait = |it| table.is_uncontended_release(it) || matches!(it, Command::Renew(_));
        let linger = self
            .commit_time
            .clamp(RELEASE_LINGER_MIN, RELEASE_LINGER_MAX);
        (commands.iter().all(can_wait) && !mutants::is_active(Mutant::AsyncReleaseTakesEntry))
            .then_some(linger)
    }

    /// How much longer these commands may wait for the release of a hot lock. `None` if one of them is due.
    pub fn linger_time(
        &self,
        now: Instant,
        table: &Table,
        commands: &[Command],
    ) -> Option<Duration> {
        let mut since = *self.hand_overs.values().max().filter(|_| lingers())?;
        for command in commands
            .iter()
            .filter(|it| !matches!(it, Command::Renew(_)))
        {
            let locks = table.queues_changed_by(command)?;
            if !locks.is_empty() {
                since = since.min(
                    *names(locks)
                        .filter_map(|it| self.hand_overs.get(it))
                        .max()?,
                );
            }
        }
        let linger = (self.commit_time * LINGER_COMMITS).clamp(LINGER_MIN, LINGER_MAX);
        Some((since + linger).since(now)).filter(|left| !left.is_zero())
    }
}

fn names(locks: &[LockRequest]) -> impl Iterator<Item = &LockName> {
    locks.iter().map(|it| &it.name)
}

fn has_room<K: Ord, V>(map: &BTreeMap<K, V>, key: &K) -> bool {
    map.len() < TRACKED_MAX || map.contains_key(key)
}

fn lingers() -> bool {
    !mutants::is_active(Mutant::JoinsTakeEntries)
}
