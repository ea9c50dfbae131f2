//! Semaphore permits under delegations. Delegated permits that nobody uses fix no limit.

use sidelock_table::id::*;
use sidelock_table::{claim::*, command::*, effect::*, reply::*};

use crate::delegations::{claim_info, delegate, recalls, return_delegation};
use crate::test_table::{TRY, TestTable, WAIT, acquire, grants, permits};

const OF_TWO: fn() -> Mode = || permits(1, 2);
const OF_FIVE: fn() -> Mode = || permits(1, 5);

fn in_use(delegation: Seq) -> Operation {
    Operation::ReportInUse {
        delegation,
        info: claim_info("local"),
    }
}

fn limits_refused(effects: &[Effect]) -> Vec<(ClaimRef, u32)> {
    let refused = effects.iter().filter_map(|effect| match effect {
        Effect::Refused {
            claim,
            refusal: Refusal::SemaphoreLimit { limit, .. },
            ..
        } => Some((*claim, *limit)),
        _ => None,
    });
    refused.collect()
}

#[test]
fn permits_are_delegated_one_claim_at_a_time() {
    let (mut test, pods) = TestTable::with_sessions(2);
    let (one, _) = delegate(&mut test, pods[0], "pool", OF_TWO());
    test.granted(pods[1], &[("pool", OF_TWO())], TRY);
    let waits = acquire(2, &[("pool", OF_TWO())], WAIT);
    let (_, effects) = test.operate(pods[1], waits);
    assert_eq!(recalls(&effects), [(one, false)]);
    let (_, effects) = test.operate(pods[0], return_delegation(one, None, Vec::new()));
    assert_eq!(grants(&effects).len(), 1);
}

#[test]
fn a_claim_for_permits_that_does_not_wait_learns_whether_delegated_ones_are_in_use() {
    let (mut test, pods) = TestTable::with_sessions(3);
    test.granted(pods[1], &[("pool", OF_TWO())], TRY);
    let (delegation, _) = delegate(&mut test, pods[0], "pool", OF_TWO());
    // The delegated permit may be idle. One permit is enough for one claim, but not for a claim for two.
    let two = test.refused(pods[2], &[("pool", permits(2, 2))], TRY);
    assert!(matches!(two, Refusal::Held { .. }));
    let tries = acquire(2, &[("pool", OF_TWO())], TRY);
    let (reply, effects) = test.operate(pods[2], tries);
    assert!(matches!(reply, OperationReply::Queued { .. }));
    assert_eq!(recalls(&effects), [(delegation, true)]);
    let (_, effects) = test.operate(pods[0], return_delegation(delegation, None, Vec::new()));
    assert_eq!(grants(&effects).len(), 1);
}

#[test]
fn unused_delegated_permits_do_not_fix_the_semaphore_limit() {
    let (mut test, pods) = TestTable::with_sessions(2);
    let (delegation, _) = delegate(&mut test, pods[0], "pool", OF_TWO());
    let other = acquire(1, &[("pool", OF_FIVE())], WAIT);
    let (reply, effects) = test.operate(pods[1], other);
    assert!(matches!(reply, OperationReply::Queued { .. }), "{reply:?}");
    assert_eq!(recalls(&effects), [(delegation, true)]);
    let (_, effects) = test.operate(pods[0], return_delegation(delegation, None, Vec::new()));
    assert_eq!(grants(&effects).len(), 1);
    let refused = test.refused(pods[0], &[("pool", OF_TWO())], WAIT);
    assert!(matches!(refused, Refusal::SemaphoreLimit { limit: 5, .. }));
}

#[test]
fn permits_in_use_fix_the_semaphore_limit_also_for_waiting_claims() {
    for options in [TRY, WAIT] {
        let (mut test, pods) = TestTable::with_sessions(2);
        let (delegation, _) = delegate(&mut test, pods[0], "pool", OF_TWO());
        let other = acquire(1, &[("pool", OF_FIVE())], options);
        let (reply, _) = test.operate(pods[1], other);
        assert!(matches!(reply, OperationReply::Queued { .. }), "{reply:?}");
        let (_, effects) = test.operate(pods[0], in_use(delegation.seq));
        let claim = ClaimRef {
            session: pods[1],
            seq: Seq(1),
        };
        assert_eq!(limits_refused(&effects), [(claim, 2)]);
        // The table knows the limit now, so it asks no sidecar.
        let refused = test.refused(pods[1], &[("pool", OF_FIVE())], options);
        assert!(matches!(refused, Refusal::SemaphoreLimit { limit: 2, .. }));
    }
}

#[test]
fn the_first_of_two_semaphore_limits_wins() {
    let (mut test, pods) = TestTable::with_sessions(3);
    let (delegation, _) = delegate(&mut test, pods[0], "pool", OF_TWO());
    let first = acquire(1, &[("pool", OF_FIVE())], WAIT);
    test.operate(pods[1], first);
    let second = acquire(1, &[("pool", permits(1, 9))], WAIT);
    let (reply, _) = test.operate(pods[2], second);
    assert!(matches!(reply, OperationReply::Queued { .. }), "{reply:?}");
    let (_, effects) = test.operate(pods[0], return_delegation(delegation, None, Vec::new()));
    let granted: Vec<SessionId> = grants(&effects).iter().map(|it| it.session).collect();
    assert_eq!(granted, [pods[1]]);
    let claim = ClaimRef {
        session: pods[2],
        seq: Seq(1),
    };
    assert_eq!(limits_refused(&effects), [(claim, 5)]);
}

#[test]
fn a_policy_with_another_limit_recalls_delegated_permits() {
    let (mut test, pods) = TestTable::with_sessions(1);
    let (delegation, _) = delegate(&mut test, pods[0], "pool", OF_TWO());
    let policy = |limit| Command::SetPolicy {
        prefix: "po".into(),
        policy: Some(Policy {
            semaphore_limit: Some(limit),
            ..Policy::default()
        }),
    };
    let (_, effects) = test.apply(policy(2));
    assert_eq!(recalls(&effects), [], "the limit has not changed");
    let (_, effects) = test.apply(policy(3));
    assert_eq!(recalls(&effects), [(delegation, false)]);
}

#[test]
fn a_semaphore_token_is_current_only_while_its_claim_lasts() {
    let (mut test, pods) = TestTable::with_sessions(1);
    let (delegation, given) = delegate(&mut test, pods[0], "pool", OF_TWO());
    let mut block = given.block;
    let token = block.pop_first().expect("ten tokens");
    let back = Operation::ReturnDelegation(DelegationReturn {
        delegation: delegation.seq,
        newest_token: Some(token),
        newest_exclusive_token: None,
        grant_count: 1,
        retained: Vec::new(),
        ended: Vec::new(),
        has_more: false,
        sent_at_ms: 0,
    });
    test.operate(pods[0], back);
    assert_eq!(test.verify("pool", token.get()), (false, false));
}
