//! Deadlocks are found in the log entry that closes them.

use sidelock_table::id::*;
use sidelock_table::{claim::*, effect::*, reply::*};

use crate::test_table::*;

#[test]
fn a_deadlock_is_found_in_the_log_entry_that_closes_it() {
    let (mut test, s) = TestTable::with_sessions(3);
    let locks = ["a", "b", "c"];
    for (at, owner) in ["anna", "bert", "carl"].into_iter().enumerate() {
        test.granted(s[at], &[(locks[at], X)], owned(owner));
    }
    test.queued(s[0], &[("b", X)], owned("anna"));
    test.queued(s[1], &[("c", X)], owned("bert"));
    let cycle = cycle_of(test.refused(s[2], &[("a", X)], owned("carl")));
    let waits: Vec<_> = cycle
        .iter()
        .map(|edge| (edge.waiter.info.owner.as_str(), edge.lock.as_str()))
        .collect();
    assert_eq!(waits, [("carl", "a"), ("anna", "b"), ("bert", "c")]);
}

#[test]
fn an_owner_that_waits_for_itself_is_a_deadlock() {
    let (mut test, s) = TestTable::with_sessions(1);
    test.granted(s[0], &[("a", X)], owned("anna"));
    assert_eq!(
        cycle_of(test.refused(s[0], &[("a", S)], owned("anna"))).len(),
        1
    );
}

#[test]
fn deadlocks_are_found_between_owners_not_between_claims() {
    let (mut test, s) = TestTable::with_sessions(2);
    test.granted(s[0], &[("a", X)], WAIT);
    test.granted(s[1], &[("b", X)], WAIT);
    test.queued(s[0], &[("b", X)], WAIT);
    test.queued(s[1], &[("a", X)], WAIT); // each claim is its own owner: each holder can finish
}

#[test]
fn a_semaphore_deadlocks_only_if_nobody_can_free_enough_permits() {
    let (mut test, s) = TestTable::with_sessions(3);
    let pool = [("p", permits(1, 3))];
    for owner in ["anna", "bert", "carl"] {
        test.granted(s[0], &pool, owned(owner));
    }
    test.queued(s[0], &pool, owned("anna"));
    test.queued(s[0], &pool, owned("bert")); // carl can still free enough
    cycle_of(test.refused(s[0], &pool, owned("carl")));
}

#[test]
fn a_claim_also_waits_for_the_claims_before_it_in_the_queue() {
    let (mut test, s) = TestTable::with_sessions(3);
    test.granted(s[2], &[("q", S)], owned("carl"));
    test.granted(s[1], &[("r", X)], owned("bert"));
    test.queued(s[0], &[("q", X)], owned("anna"));
    test.queued(s[1], &[("q", S)], owned("bert")); // fits beside carl, but anna goes first
    let cycle = cycle_of(test.refused(s[2], &[("r", X)], owned("carl")));
    assert!(
        cycle.iter().any(|edge| !edge.blocker_holds),
        "one edge is between two waiters"
    );
}

#[test]
fn the_youngest_waiting_claim_of_a_deadlock_is_refused() {
    let (mut test, s) = TestTable::with_sessions(3);
    test.granted(s[1], &[("l", X)], owned("bert"));
    test.granted(s[2], &[("m", S)], owned("carl"));
    test.queued(s[0], &[("l", X)], owned("anna"));
    let youngest = test.queued(s[1], &[("m", X)], owned("bert"));
    // anna's shared claim goes before bert's exclusive one by priority, so it is granted, and bert waits for anna too.
    let urgent = ClaimOptions {
        priority: 1,
        ..owned("anna")
    };
    let seq = test.seqs[&s[0]] + 1;
    let (reply, effects) = test.operate(s[0], acquire(seq, &[("m", S)], urgent));
    assert!(
        matches!(reply, OperationReply::Granted(_)),
        "a granted claim is never the victim"
    );
    let victims: Vec<ClaimRef> = effects
        .iter()
        .filter_map(|effect| match effect {
            Effect::ClaimEnded {
                claim,
                cause: EndCause::Deadlock,
                cycle,
                ..
            } if cycle.len() == 2 => Some(*claim),
            _ => None,
        })
        .collect();
    assert_eq!(victims, [youngest]);
}
