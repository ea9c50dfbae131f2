//! A deadlock that the background search has found has a victim only while it exists.

use sidelock_table::deadlock::background_search::BackgroundSearch;
use sidelock_table::id::*;
use sidelock_table::team::Team;
use sidelock_table::{claim::*, command::*, effect::*};

use crate::large_table::*;
use crate::test_table::{X, permits};

/// Too many for the search within a command.
const OWNERS: usize = 3_000;

/// Each owner holds one lock, and waits for that of the next one. The first lock is a semaphore of one, and a durable claim
/// with a minimum hold has the second.
struct Ring {
    test: LargeTable,
    session: SessionId,
    locks: Vec<LockRequest>,
    holders: Vec<ClaimRef>,
    waiters: Vec<ClaimRef>,
}

fn ring() -> Ring {
    let (mut test, sessions) = LargeTable::with_sessions(1);
    let session = sessions[0];
    let mut locks = locks("ring", OWNERS, X);
    locks[0].mode = permits(1, 1);
    let of = |lock: usize, owner: usize| waits(&locks[lock..=lock]).of(&format!("o{owner}"));
    let mut take = durable_request(session, "durable", of(1, 1));
    take.min_hold_ms = 1_000;
    test.apply(&Command::Take(take));
    let holders = (0..OWNERS).filter(|at| *at != 1);
    let holders = holders
        .map(|at| test.granted(session, of(at, at)))
        .collect();
    let waiters = (0..OWNERS).map(|at| test.queued(session, of((at + 1) % OWNERS, at)));
    let waiters = waiters.collect();
    Ring {
        test,
        session,
        locks,
        holders,
        waiters,
    }
}

fn victims(effects: &[Effect]) -> Vec<ClaimRef> {
    let victims = effects.iter().filter_map(|effect| match effect {
        Effect::ClaimEnded { claim, cause, .. } if *cause == EndCause::Deadlock => Some(*claim),
        _ => None,
    });
    victims.collect()
}

#[test]
fn each_way_out_of_a_deadlock_saves_its_victim() {
    type WayOut = fn(&mut Ring);
    let ways_out: [(&str, WayOut); 5] = [
        ("a release", |ring| _ = ring.test.release(ring.holders[700])),
        ("a timeout", |ring| _ = ring.test.release(ring.waiters[700])),
        ("another owner", |ring| {
            let claim = ring.waiters[700].seq;
            let info = ClaimInfo::new(ClaimId::parse("other").unwrap());
            let reassign = Operation::ReassignWaiter { claim, info };
            ring.test.operate(ring.session, reassign);
        }),
        ("a minimum hold", |ring| {
            ring.test.apply(&Command::ReleaseDurable(DurableRelease {
                team: Team::default(),
                id: ClaimId::parse("durable").unwrap(),
                attempt: None,
                cause: EndCause::Released,
                is_unused: false,
                checked_claim: None,
            }));
        }),
        ("more permits", |ring| {
            let policy = Some(Policy {
                semaphore_limit: Some(2),
                ..Policy::default()
            });
            let prefix = "ring/0".into();
            ring.test.apply(&Command::SetPolicy { prefix, policy });
        }),
    ];
    for (name, way_out) in ways_out {
        let mut ring = ring();
        let deadlock = ring.test.find_deadlocks().pop().expect("a deadlock");
        way_out(&mut ring);
        assert!(ring.test.find_deadlocks().is_empty(), "{name} ends it");
        assert_eq!(ring.test.command_for(deadlock), None, "after {name}");
    }
}

#[test]
fn claims_that_come_and_go_beside_a_deadlock_do_not_keep_it_alive() {
    let mut ring = ring();
    let deadlock = ring.test.find_deadlocks().pop().expect("a deadlock");
    for at in 0..100 {
        let passing = ring.test.queued(ring.session, waits(&ring.locks[at..=at]));
        ring.test.release(passing);
        let own = waits(&locks("own", 1, X)).of(&format!("o{at}"));
        let own = ring.test.granted(ring.session, own);
        ring.test.release(own);
    }
    let command = ring.test.command_for(deadlock).expect("it still exists");
    let effects = ring.test.apply(&command).1;
    assert_eq!(victims(&effects), [ring.waiters[OWNERS - 1]]);
}

#[test]
fn a_semaphore_that_gets_another_limit_during_the_copy_shows_no_deadlock() {
    let (mut test, s) = LargeTable::with_sessions(1);
    let pool = |count, limit| waits(&locks("pool", 1, permits(count, limit)));
    let first = test.granted(s[0], pool(2, 2));
    let copied = test.queued(s[0], pool(1, 2));
    let mut search = BackgroundSearch::begin(&test.table);
    assert!(!search.copy(&test.table, 1));

    test.release(copied);
    test.release(first);
    let other = waits(&locks("other", 1, X));
    test.granted(s[0], other.clone().of("waiter"));
    test.granted(s[0], pool(1, 5).of("holder"));
    test.queued(s[0], other.of("holder"));
    // The waiter gets its two permits when these three are released.
    test.granted(s[0], pool(3, 5));
    test.queued(s[0], pool(2, 5).of("waiter"));

    search.follow_changes(&test.table);
    assert!(search.copy(&test.table, 1_000));
    let found = search.search(1_000).expect("a small graph");
    let commands = found.into_iter().filter_map(|it| test.command_for(it));
    assert_eq!(commands.count(), 0);
}

#[test]
fn a_deadlock_has_no_victim_if_another_entry_follows_the_check() {
    let mut ring = ring();
    let deadlock = ring.test.find_deadlocks().pop().expect("a deadlock");
    let command = ring.test.command_for(deadlock).expect("it still exists");
    ring.test.release(ring.waiters[700]);
    assert_eq!(victims(&ring.test.apply(&command).1), []);
}

#[test]
fn before_the_upgrade_is_finished_the_leader_proposes_what_all_nodes_know() {
    let mut test = LargeTable::default();
    test.apply(&Command::SetTableVersion(1));
    let session = test.open(1);
    let ring = locks("ring", OWNERS, X);
    let of = |lock: usize, owner: usize| waits(&ring[lock..=lock]).of(&format!("o{owner}"));
    (0..OWNERS).for_each(|at| _ = test.granted(session, of(at, at)));
    let waiters = (0..OWNERS).map(|at| test.queued(session, of((at + 1) % OWNERS, at)));
    let youngest = waiters.last().expect("waiters");
    let deadlock = test.find_deadlocks().pop().expect("a deadlock");
    let command = test.command_for(deadlock).expect("a command");
    assert!(matches!(command, Command::ResolveDeadlock { .. }));

    let mut upgraded = test.clone();
    assert_eq!(victims(&test.apply(&command).1), [youngest]);

    upgraded.apply(&Command::SetTableVersion(2));
    assert_eq!(victims(&upgraded.apply(&command).1), []);
    assert_eq!(victims(&upgraded.search_deadlocks()), [youngest]);
}
