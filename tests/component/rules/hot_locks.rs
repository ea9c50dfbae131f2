//! Withdrawals, and the leader's hints for grants.

use sidelock_table::claim::EndCause;
use sidelock_table::command::*;
use sidelock_table::effect::Effect;
use sidelock_table::id::*;
use sidelock_table::reply::*;
use sidelock_table::team::TeamClaimId;

use super::durable_claims::{ID, id, request};
use super::test_table::*;

fn withdraw(test: &mut TestTable, claim: ClaimRef) -> PreviousState {
    let operation = Operation::Withdraw {
        claim: claim.seq,
        waited_ms: 9,
    };
    let (OperationReply::Ended { previous_state, .. }, effects) =
        test.operate(claim.session, operation)
    else {
        panic!("unexpected reply to a withdrawal");
    };
    assert!(
        !effects
            .iter()
            .any(|it| matches!(it, Effect::Abandoned { .. }))
    );
    previous_state
}

pub fn leaving(locks: &[&str], from: u64, to: u64) -> GrantHints {
    let leaving = locks.iter().map(|lock| LeavingWaiters {
        lock: name(lock),
        from,
        to,
    });
    GrantHints {
        leaving: leaving.collect(),
        ..GrantHints::default()
    }
}

#[test]
fn a_withdrawal_ends_a_waiter_but_not_a_holder() {
    let (mut test, session) = TestTable::of_version(4);
    let (holder, _) = test.granted(session, &[("a", X)], WAIT);
    let [first, second] = [(); 2].map(|()| test.queued(session, &[("a", X)], WAIT));
    assert_eq!(withdraw(&mut test, first), PreviousState::Waiting);
    assert_eq!(test.release(holder, EndCause::Released), [second]);
    assert_eq!(withdraw(&mut test, second), PreviousState::Held);
    assert!(test.table.claim(second).is_some());
    assert_eq!(withdraw(&mut test, first), PreviousState::Gone);
}

#[test]
fn below_version_4_a_withdrawal_finds_no_claim() {
    let (mut test, session) = TestTable::of_version(3);
    let (holder, _) = test.granted(session, &[("a", X)], WAIT);
    let waiter = test.queued(session, &[("a", X)], WAIT);
    assert_eq!(withdraw(&mut test, waiter), PreviousState::Gone);
    assert_eq!(test.release(holder, EndCause::Released), [waiter]);
}

#[test]
fn leaving_waiters_are_passed_in_one_entry_and_keep_their_places() {
    let (mut test, session) = TestTable::of_version(4);
    let (holder, _) = test.granted(session, &[("a", X)], WAIT);
    let [older, passed, younger, last] = [(); 4].map(|()| test.queued(session, &[("a", X)], WAIT));
    for (released, granted) in [(holder, older), (older, younger)] {
        test.hint(leaving(&["a"], 2, 3));
        assert_eq!(test.release(released, EndCause::Released), [granted]);
    }
    assert_eq!(test.release(younger, EndCause::Released), [passed]);
    test.hint(leaving(&["a"], 0, u64::MAX));
    assert_eq!(test.release(passed, EndCause::Released), [last]);
}

#[test]
fn no_lower_priority_passes_a_leaving_waiter() {
    let (mut test, session) = TestTable::of_version(4);
    let (holder, _) = test.granted(session, &[("a", X)], WAIT);
    let urgent = test.queued(
        session,
        &[("a", X)],
        ClaimOptions {
            priority: 1,
            ..WAIT
        },
    );
    test.queued(session, &[("a", X)], WAIT);
    test.hint(leaving(&["a"], 1, 2));
    assert_eq!(test.release(holder, EndCause::Released), [urgent]);
}

#[test]
fn only_a_ready_sidecar_gets_a_confirmed_grant() {
    for (is_ready, ttl_ms, min_hold_ms, is_contended, number) in [
        (true, 60_000, 0, true, 1),
        (false, 60_000, 0, true, 0),
        (true, 60_001, 0, true, 0),
        (true, 60_000, 1, true, 0),
        (true, 60_000, 0, false, 0),
    ] {
        let (mut test, other) = TestTable::of_version(4);
        let session = test.open(2);
        let (holder, _) = test.granted(other, &[("a", X)], WAIT);
        test.take_durable(Take {
            ttl_ms,
            min_hold_ms,
            ..request(session, ID, "a", 1)
        });
        if is_contended {
            test.queued(other, &[("a", X)], WAIT);
        }
        let ready_sessions = vec![if is_ready { session } else { other }];
        test.hint(GrantHints {
            ready_sessions,
            ..GrantHints::default()
        });
        test.release(holder, EndCause::Released);
        assert_eq!(test.durable(ID).number.0, number);
        test.expire(session, 0);
        assert_eq!(
            test.table
                .durable_claim(&TeamClaimId::without_team(&id(ID)))
                .is_some(),
            number == 1
        );
    }
}
