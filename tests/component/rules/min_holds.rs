//! The minimum hold of a session claim, which the table keeps after its release.

use sidelock_table::claim::*;
use sidelock_table::command::*;
use sidelock_table::id::*;
use sidelock_table::reply::*;

use super::test_table::*;

fn table(version: u32) -> (TestTable, SessionId, SessionId) {
    let (mut test, sessions) = TestTable::with_sessions(2);
    test.apply(Command::SetTableVersion(version));
    (test, sessions[0], sessions[1])
}

/// Returns whether the table has taken over the hold.
fn keep(test: &mut TestTable, claim: ClaimRef) -> bool {
    let keep = KeepMinHold {
        claim: claim.seq,
        left_ms: 300_000,
        held_ms: 5,
    };
    match test.operate(claim.session, Operation::KeepMinHold(keep)).0 {
        OperationReply::Ended { previous_state, .. } => previous_state == PreviousState::Held,
        other => panic!("{other:?}"),
    }
}

fn ask_to_break(test: &mut TestTable, lock: &str) {
    test.apply(Command::Break(BreakLock {
        lock: name(lock),
        reason: "test".into(),
        force: false,
        operator: "operator".into(),
    }));
}

#[test]
fn the_minimum_hold_of_a_session_claim_outlives_its_session() {
    let kinds: [&[(&str, Mode)]; 4] = [
        &[("a", X)],
        &[("a", S)],
        &[("a", permits(2, 3))],
        &[("b", S), ("a", X)],
    ];
    for locks in kinds {
        let (mut test, one, two) = table(3);
        let (claim, tokens) = test.granted(one, locks, TRY);
        let wanted = locks.last().unwrap().1.limit().map_or(X, |_| permits(2, 3));
        let waiter = test.queued(two, &[("a", wanted)], WAIT);
        assert!(keep(&mut test, claim), "{locks:?}");
        assert_eq!(test.table.claims_of(one).count(), 0);
        assert_eq!(test.release(claim, EndCause::Released), []);
        assert_eq!(grants(&test.expire(one, 0).1), []);
        assert_eq!(test.verify("a", *tokens.last().unwrap()), (true, true));

        let (kept, timer) = test.table.lease_timers().next().unwrap();
        assert_eq!(timer.ttl_ms, 300_000);
        assert_eq!(&*test.table.claim_summary(kept).identity, "pod-1");
        let (_, effects) = test.apply(Command::ExpireLeases(vec![(kept, timer.number)]));
        assert_eq!(grants(&effects), [waiter]);
    }
}

#[test]
fn a_table_of_an_earlier_version_leaves_the_minimum_hold_to_the_sidecar() {
    let (mut test, one, two) = table(2);
    let (claim, _) = test.granted(one, &[("a", X)], TRY);
    let waiter = test.queued(two, &[("a", X)], WAIT);
    assert!(!keep(&mut test, claim));
    assert_eq!(test.release(claim, EndCause::Released), [waiter]);
}

#[test]
fn a_break_ends_a_kept_minimum_hold_whichever_comes_first() {
    let (mut test, one, _) = table(3);
    let (before, _) = test.granted(one, &[("a", X)], TRY);
    assert!(keep(&mut test, before));
    ask_to_break(&mut test, "a");
    assert!(!test.is_held("a"));

    let (after, _) = test.granted(one, &[("a", X)], TRY);
    ask_to_break(&mut test, "a");
    assert!(!keep(&mut test, after));
}

#[test]
fn the_owner_of_a_kept_minimum_hold_can_wait_for_its_lock_again() {
    let (mut test, one, _) = table(3);
    let (claim, _) = test.granted(one, &[("a", X)], owned("job"));
    assert!(keep(&mut test, claim));
    let waiter = test.queued(one, &[("a", X)], owned("job"));
    assert!(
        !keep(&mut test, waiter),
        "a claim that waits has no minimum hold"
    );
}
