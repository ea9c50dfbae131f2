//! The check for deadlocks skips the waiters of a long queue, and misses no deadlock.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use sidelock_table::Table;
use sidelock_table::claim::{EndCause, Mode};
use sidelock_table::command::*;
use sidelock_table::id::*;
use sidelock_table::reply::*;

use super::hot_locks::leaving;
use super::test_table::*;

/// The steps of the last of so many waiters. Every other one has a priority, and each owner first takes `held`.
fn steps_of_last_waiter(count: u64, held: &[(&str, Mode)], wanted: &[(&str, Mode)]) -> usize {
    let (TestTable { mut table, .. }, session) = TestTable::of_version(4);
    let mut seq = 0;
    let mut claim = |table: &mut Table, owner: u64, locks: &[(&str, Mode)], priority| {
        seq += 1;
        let mut operation = acquire(seq, locks, ClaimOptions { priority, ..WAIT });
        if let Operation::Acquire(acquire) = &mut operation {
            acquire.info.owner = OwnerId::parse(&owner.to_string()).expect("an owner");
        }
        table.apply(seq, &Command::Operate(operate(session, seq, operation)));
    };
    for owner in (0..count).filter(|_| !held.is_empty()) {
        claim(&mut table, owner, held, 0);
    }
    // Others wait for the held lock, and one unrelated owner holds and waits.
    for owner in count..count + count / 2 {
        claim(&mut table, owner, &[("outer", X)], 0);
    }
    for (owner, lock) in [(u64::MAX, "x"), (u64::MAX - 1, "y"), (u64::MAX, "y")] {
        claim(&mut table, owner, &[(lock, X)], 0);
    }
    for owner in 0..count {
        claim(&mut table, owner, wanted, (owner % 2) as u8);
    }
    assert!(
        table
            .lock(&name("hot"))
            .is_some_and(|it| it.queue.len() as u64 >= count - 3)
    );
    assert_eq!(table.abandoned_searches(), 0);
    table.last_command_steps()
}

#[test]
fn joining_ten_thousand_waiters_takes_as_many_steps_as_joining_a_hundred() {
    let pool = [("outer", permits(1, 10_000))];
    for (held, wanted) in [
        (&[][..], &[("hot", X)][..]),
        (&[], &[("hot", X), ("other", X)]),
        (&pool, &[("hot", X)]),
        (&pool, &[("hot", permits(1, 3))]),
    ] {
        let [few, many] = [100, 10_000].map(|count| steps_of_last_waiter(count, held, wanted));
        assert_eq!(few, many, "{held:?}, then {wanted:?}");
    }
}

#[test]
fn a_cycle_through_a_linked_waiter_is_found() {
    let (mut test, session) = TestTable::of_version(4);
    test.granted(session, &[("b", X)], owned("one"));
    test.granted(session, &[("a", X)], WAIT);
    for at in 0..200 {
        test.queued(
            session,
            &[("a", X), ("b", X)][..if at == 150 { 2 } else { 1 }],
            WAIT,
        );
    }
    assert_eq!(
        cycle_of(test.refused(session, &[("a", X)], owned("one"))).len(),
        2
    );
}

/// Returns all replies and grants. The test table checks after each command that no deadlock remains.
fn random_run(seed: u64, version: u32, has_hints: bool) -> (Vec<OperationReply>, Vec<ClaimRef>) {
    const LOCKS: [&str; 4] = ["a", "b", "c", "d"];
    let (mut test, session) = TestTable::of_version(version);
    let (mut rng, mut replies, mut granted) = (StdRng::seed_from_u64(seed), Vec::new(), Vec::new());
    for _ in 0..120 {
        let from = test
            .table
            .counters()
            .last_arrival
            .saturating_sub(rng.random_range(0..20));
        let hints = leaving(
            &LOCKS[rng.random_range(0..2)..],
            from,
            from + rng.random_range(0..12),
        );
        if has_hints {
            test.hint(hints);
        }
        let live: Vec<_> = test
            .table
            .claims_of(session)
            .map(|(claim, _)| claim)
            .collect();
        if let Some(claim) = live.get(rng.random_range(0..30)) {
            granted.extend(test.release(*claim, EndCause::Released));
            continue;
        }
        let count = 1 + usize::from(rng.random_ratio(1, 5));
        let locks = LOCKS.sample(&mut rng, count);
        let locks: Vec<_> = locks
            .map(|it| (*it, [X, S, permits(1, 2)][rng.random_range(0..3)]))
            .collect();
        let owner = ["one", "two", "three", "four"]
            .get(rng.random_range(0..8))
            .copied();
        replies.push(
            test.take(
                session,
                &locks,
                ClaimOptions {
                    owner,
                    priority: rng.random_range(0..2),
                    ..WAIT
                },
            )
            .1,
        );
    }
    assert_eq!(Table::load(test.table.objects()).as_ref(), Ok(&test.table));
    (replies, granted)
}

#[test]
fn the_quick_check_changes_no_result_and_hints_break_no_invariant() {
    let (mut deadlocks, mut reordered) = (0, 0);
    for seed in 0..150 {
        let plain = random_run(seed, 4, false);
        assert_eq!(plain, random_run(seed, 3, false), "seed {seed}");
        reordered += usize::from(random_run(seed, 4, true) != plain);
        deadlocks += plain
            .0
            .iter()
            .filter(|it| matches!(it, OperationReply::Refused(Refusal::Deadlock(_))))
            .count();
    }
    assert!(
        deadlocks > 150 && reordered > 30,
        "{deadlocks} deadlocks, {reordered} reordered runs"
    );
}
