//! Tokens rise across restores, whichever backups are restored in whichever order.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use sidelock_table::Table;
use sidelock_table::apply::restore::RestorePoint;
use sidelock_table::id::TOKEN_MAX;
use sidelock_table::token_floor::*;

const DAY_MS: u64 = 86_400_000;
const NOW: u64 = CLOCK_RANGE_MS.start + 700 * DAY_MS;

fn backup(greatest: u64, clock_lead: u64, unix_ms: u64) -> UsedNumbers {
    UsedNumbers {
        greatest,
        clock_lead,
        unix_ms,
    }
}

/// One lock that moves between one to three clusters.
struct Fleet {
    clusters: Vec<UsedNumbers>,
    backups: Vec<Vec<UsedNumbers>>,
    owner: usize,
    newest_token: u64,
}

impl Fleet {
    fn new(size: usize, now: u64) -> Self {
        let new = backup(0, 0, now);
        Self {
            clusters: vec![new; size],
            backups: vec![vec![new]; size],
            owner: 0,
            newest_token: 0,
        }
    }

    /// Each cluster idles, or uses as many tokens as it may. The owner grants the lock first and last.
    fn work(&mut self, random: &mut StdRng, seed: u64) {
        let first = self.clusters[self.owner].greatest + 1;
        assert!(
            first > self.newest_token,
            "seed {seed}: {first} follows {}",
            self.newest_token
        );
        let ms = *[1, 900, 100_000, 9 * DAY_MS]
            .choose(random)
            .expect("a valid value");
        for cluster in &mut self.clusters {
            cluster.unix_ms += ms;
            cluster.greatest += [1, ms * TOKENS_PER_MS]
                .choose(random)
                .expect("a valid value");
        }
        self.newest_token = self.clusters[self.owner].greatest;
        assert!(self.newest_token <= TOKEN_MAX, "seed {seed}");
    }

    fn move_lock(&mut self, to: usize) {
        let handed_over = self.clusters[self.owner].greatest;
        self.clusters[to].greatest = self.clusters[to].greatest.max(handed_over);
        self.owner = to;
    }

    fn restore(&mut self, at: usize, from: UsedNumbers, given: Option<u64>) {
        let now = self.clusters.remove(at).unix_ms;
        let start = restore_floor(from, now, given).expect("a valid value");
        assert!(Some(start.floor) >= given);
        let mut restored = backup(start.floor, start.clock_lead, now);
        restored.greatest = rejoin_floor(restored, &self.clusters);
        self.clusters.insert(at, restored);
        if start.clock_lead > from.clock_lead {
            assert!(given.is_some(), "only an operator adds to the lead");
            // The node asks for a new backup.
            self.backups[at] = vec![restored];
        }
    }

    /// Restores the newest state by the rule of table version 1, with that of its `sidelock fleet add`.
    fn restore_with_earlier_release(&mut self, at: usize) {
        let greatest = self
            .clusters
            .iter()
            .map(|it| it.greatest)
            .max()
            .expect("a valid value");
        let by_clock = (self.clusters[at].unix_ms / 1_000) << 20;
        self.clusters[at].greatest = by_clock.max(greatest + (1 << 40)) + (1 << 40);
    }
}

#[test]
fn tokens_rise_across_any_sequence_of_restores() {
    for seed in 0..3_000 {
        let random = &mut StdRng::seed_from_u64(seed);
        let (first, last) = (CLOCK_RANGE_MS.start, CLOCK_RANGE_MS.end - 600 * DAY_MS);
        let start = *[first, last, random.random_range(first..last)]
            .choose(random)
            .unwrap();
        let size = random.random_range(1..=3);
        let upgraded_at = random.random_range(0..30);
        let mut fleet = Fleet::new(size, start);
        for step in 0..60 {
            let at = random.random_range(0..size);
            let from = *fleet.backups[at].choose(random).unwrap();
            match random.random_range(0..12) {
                0..3 => fleet.backups[at].push(fleet.clusters[at]),
                3..6 => fleet.move_lock(at),
                _ if step < upgraded_at => fleet.restore_with_earlier_release(at),
                6 if size == 1 => {
                    let given = fleet.newest_token + random.random_range(0..1_u64 << 42);
                    fleet.restore(at, from, Some(given));
                }
                _ => fleet.restore(at, from, None),
            }
            fleet.work(random, seed);
        }
    }
}

/// The cluster idles, so that a lead that is derived from each backup would shrink from one restore to the next.
#[test]
fn tokens_rise_across_restores_of_a_cluster_that_was_created_above_a_floor() {
    for given in [1, 1 << 40, 3_000_000_000_000_000, OPERATOR_FLOOR_MAX] {
        for created_at in [0, NOW] {
            let start = creation_floor(given, created_at);
            assert_eq!(start.floor, given);
            let mut newest = given + 5;
            for (step, day) in (1..).zip([1, 9, 1]) {
                let from = backup(given + 5, start.clock_lead, NOW + day * DAY_MS);
                let restored = restore_floor(from, NOW + 10 * DAY_MS + step, None).unwrap();
                assert!(restored.floor > newest, "{given}, restore {step}");
                newest = restored.floor;
            }
        }
    }
}

#[test]
fn the_floor_of_the_creation_is_not_an_operators_floor_for_a_restore() {
    let table = Table::above(creation_floor(500, NOW));
    assert_eq!(table.origin().floor_for_restore(Some(500)), None);
    assert_eq!(table.origin().floor_for_restore(Some(501)), Some(501));
    let plain = Table::default();
    assert_eq!(plain.origin().floor_for_restore(Some(0)), Some(0));
}

#[test]
fn a_wrong_clock_is_refused_unless_an_operator_gives_a_floor() {
    let never_restored = backup(5, 0, NOW);
    let floor = restore_floor(never_restored, NOW, None).unwrap().floor;
    let restored = backup(floor + 5, 0, NOW + 1_000);
    for (now, error) in [
        (0, FloorError::WrongYear { year: 1970 }),
        (
            CLOCK_RANGE_MS.end + 2 * DAY_MS,
            FloorError::WrongYear { year: 2100 },
        ),
        (NOW - DAY_MS, FloorError::ClockBehind),
    ] {
        assert_eq!(restore_floor(restored, now, None), Err(error));
        for given in [0, floor + (1 << 30)] {
            let start = restore_floor(restored, now, Some(given)).unwrap();
            assert!(start.floor >= given.max(restored.greatest));
        }
    }
    assert!(restore_floor(never_restored, NOW - DAY_MS, None).is_ok());
}

#[test]
fn the_same_restore_ahead_of_the_clock_rises_each_time() {
    let high = OPERATOR_FLOOR_MAX;
    for (from, given) in [
        (backup(5, 0, NOW), Some(high)),
        (backup(high, 0, NOW), None),
    ] {
        let [first, second] = [1, 2].map(|ms| restore_floor(from, NOW + ms, given).unwrap().floor);
        assert!(first > high);
        assert_eq!(second, first + TOKENS_PER_MS);
    }
}

#[test]
fn a_cluster_rejoins_above_one_that_is_ahead_of_the_clock() {
    let floor = restore_floor(backup(5, 0, NOW), NOW, None).unwrap().floor;
    let (restored, lead) = (backup(floor, 0, NOW), 1 << 45);
    let idle = backup(floor + lead - DAY_MS * TOKENS_PER_MS, lead, NOW);
    assert_eq!(rejoin_floor(restored, &[idle]), floor + lead);
    let unrecorded = backup(floor + lead, 0, NOW);
    assert_eq!(
        rejoin_floor(restored, &[unrecorded]),
        floor + lead + NUMBERS_SKIPPED
    );
}

#[test]
fn a_restore_without_room_below_the_greatest_token_is_refused() {
    for greatest in [FLOOR_MAX, u64::MAX] {
        let start = restore_floor(backup(greatest, 0, NOW), NOW, None);
        assert_eq!(start, Err(FloorError::Exhausted));
    }
}

#[test]
fn the_first_ancestor_is_never_forgotten() {
    let mut table = Table::default();
    for number in 1..=40_u64 {
        table.restore(&RestorePoint {
            predecessor: number.to_string().into(),
            floor: number << 20,
            clock_lead: 0,
            quarantine_ms: 0,
        });
    }
    let known = &table.origin().predecessors;
    assert_eq!((known.len(), &*known[0], &*known[15]), (16, "1", "40"));
}
