//! The places in a queue that are reserved for claims that wait at a sidecar.

use sidelock_table::{Table, claim::*, command::*, id::*, reply::*};

use crate::delegations::{delegate, recalls, return_delegation};
use crate::test_table::{ClaimOptions, TestTable, WAIT, X, acquire, grants, name};

fn table_of_version(version: u32) -> (TestTable, SessionId, SessionId) {
    let (mut test, pods) = TestTable::with_sessions(2);
    test.apply(Command::SetTableVersion(version));
    (test, pods[0], pods[1])
}

/// Queues a claim on `a`. Returns it, and whether the same command has recalled it.
fn queue(
    test: &mut TestTable,
    session: SessionId,
    wrap: impl FnOnce(Acquire) -> Operation,
) -> (ClaimRef, bool) {
    let seq = Seq(test.seqs.get(&session).map_or(1, |last| last + 1));
    let Operation::Acquire(acquire) = acquire(seq.0, &[("a", X)], WAIT) else {
        unreachable!("acquire() returns Operation::Acquire")
    };
    let (reply, effects) = test.operate(session, wrap(acquire));
    assert!(matches!(reply, OperationReply::Queued { .. }), "{reply:?}");
    let claim = ClaimRef { session, seq };
    (claim, recalls(&effects).contains(&(claim, false)))
}

fn queue_request(test: &mut TestTable, session: SessionId) -> (ClaimRef, bool) {
    queue(test, session, |acquire| Operation::Delegate {
        acquire,
        block_size: 10,
    })
}

fn queue_reserved(test: &mut TestTable, by: ClaimRef) -> ClaimRef {
    queue(test, by.session, |acquire| Operation::AcquireReserved {
        acquire,
        request: by.seq,
        waited_ms: 0,
    })
    .0
}

fn order(test: &TestTable) -> Vec<ClaimRef> {
    let lock = test.table.lock(&name("a")).expect("claims wait for it");
    lock.queue.claims().copied().collect()
}

#[test]
fn local_waiters_keep_their_places_when_a_delegation_is_recalled() {
    let (mut test, a, b) = table_of_version(2);
    let (delegation, _) = delegate(&mut test, a, "a", X);
    let later = test.queued(b, &[("a", X)], WAIT);
    let urgent = test.queued(
        b,
        &[("a", X)],
        ClaimOptions {
            priority: 1,
            ..WAIT
        },
    );
    let first = queue_reserved(&mut test, delegation);
    test.table = Table::load(test.table.objects()).expect("a table");
    let second = queue_reserved(&mut test, delegation);
    let (_, effects) = test.operate(a, return_delegation(delegation, None, Vec::new()));
    assert_eq!(grants(&effects), [urgent]);
    let after_return = queue_reserved(&mut test, delegation);
    assert_eq!(order(&test), [first, second, later, after_return]);
}

#[test]
fn a_waiting_request_is_recalled_by_the_next_claim_of_its_priority() {
    let (mut test, a, b) = table_of_version(2);
    test.granted(b, &[("a", X)], WAIT);
    let (request, is_recalled) = queue_request(&mut test, a);
    assert!(!is_recalled);
    for (id, priority, expected) in [
        (2, 1, vec![]),
        (3, 0, vec![(request, false)]),
        (4, 0, vec![]),
    ] {
        let (_, effects) = test.operate(
            b,
            acquire(id, &[("a", X)], ClaimOptions { priority, ..WAIT }),
        );
        assert_eq!(recalls(&effects), expected);
    }
    let waiter = queue_reserved(&mut test, request);
    assert_eq!(order(&test)[1..3], [request, waiter]);
}

#[test]
fn a_request_that_a_policy_forbids_is_recalled_as_soon_as_it_waits() {
    let (mut test, a, b) = table_of_version(2);
    test.policy(
        "a",
        Policy {
            claims_max: Some(5),
            ..Policy::default()
        },
    );
    test.granted(b, &[("a", X)], WAIT);
    assert!(queue_request(&mut test, a).1);
}

#[test]
fn a_lock_with_further_waiters_is_not_delegated() {
    let (mut test, a, b) = table_of_version(2);
    let (holder, _) = test.granted(b, &[("a", X)], WAIT);
    let (request, _) = queue_request(&mut test, a);
    queue_reserved(&mut test, request);
    assert_eq!(test.release(holder, EndCause::Released), [request]);
    assert_eq!(test.table.delegation_state(request), None);
}

#[test]
fn no_place_is_reserved_for_another_lock_or_before_table_version_2() {
    for (version, delegated_lock) in [(2, "other"), (1, "a")] {
        let (mut test, a, b) = table_of_version(version);
        let (delegation, _) = delegate(&mut test, a, delegated_lock, X);
        test.take(b, &[("a", X)], WAIT);
        let earlier = test.queued(b, &[("a", X)], WAIT);
        let waiter = queue_reserved(&mut test, delegation);
        assert!(order(&test).ends_with(&[earlier, waiter]));
    }
}
