//! The log decides between a grant and a timeout.

use sidelock_sidecar::ids::CallerId;
use sidelock_sidecar::service::{ClaimAnswer, ClaimError};
use sidelock_table::claim::EndCause;
use sidelock_table::command::Operation;
use sidelock_table::id::{Revision, Seq};
use sidelock_table::reply::{OperationReply, PreviousState};

use crate::test_bench::{Bench, NO_QUORUM_AFTER, queueing, waiting};

/// A wait of a second, 5 ms before its end. The withdrawal is the last operation.
fn withdrawing() -> (Bench, CallerId, Seq) {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", waiting("a", 1_000));
    bench.pass(100);
    let claim = bench.enqueue();
    bench.pass(895);
    bench.send();
    assert_eq!(
        bench.operations[1..],
        [(
            Seq(2),
            Operation::Withdraw {
                claim,
                waited_ms: 1_000
            }
        )]
    );
    (bench, caller, claim)
}

fn decide(bench: &mut Bench, previous_state: PreviousState) {
    bench.reply(
        Seq(2),
        OperationReply::Ended {
            revision: Revision(500),
            previous_state,
        },
    );
}

fn expect_timeout_after(bench: &mut Bench, caller: CallerId, ms: u64) {
    bench.pass(ms - 1);
    assert_eq!(bench.response_to(caller), None);
    bench.pass(1);
    assert!(matches!(
        bench.claim_result(caller),
        Err(ClaimError::WaitTimeout { .. })
    ));
}

#[test]
fn a_withdrawn_claim_times_out_on_time() {
    let (mut bench, caller, _) = withdrawing();
    decide(&mut bench, PreviousState::Waiting);
    expect_timeout_after(&mut bench, caller, 5);
    assert_eq!(bench.releases(), []);
}

#[test]
fn a_grant_that_comes_before_the_withdrawal_is_delivered() {
    let (mut bench, caller, claim) = withdrawing();
    bench.pass(50);
    bench.grant_waiter(claim, 42);
    assert!(matches!(
        bench.claim_result(caller),
        Ok(ClaimAnswer::Granted(_))
    ));
    decide(&mut bench, PreviousState::Held);
    bench.pass(500);
    assert_eq!(bench.releases(), []);
}

#[test]
fn a_silent_cluster_delays_a_timeout_by_100_ms() {
    let (mut bench, caller, claim) = withdrawing();
    expect_timeout_after(&mut bench, caller, 105);
    assert_eq!(bench.releases(), [(claim, EndCause::Cancelled)]);
}

#[test]
fn a_cluster_of_an_earlier_version_gets_a_cancellation() {
    let (mut bench, caller, claim) = withdrawing();
    decide(&mut bench, PreviousState::Gone);
    expect_timeout_after(&mut bench, caller, 5);
    assert_eq!(bench.releases(), [(claim, EndCause::Cancelled)]);
}

#[test]
fn a_withdrawal_whose_reply_is_lost_is_not_a_deadlock() {
    let (mut bench, caller, _) = withdrawing();
    bench.disconnect();
    bench.connect();
    bench.attach(&[]);
    expect_timeout_after(&mut bench, caller, 5);
}

#[test]
fn a_repeated_request_queues_a_withdrawn_claim_again() {
    let (mut bench, first, claim) = withdrawing();
    let second = bench.claim_later("c", waiting("a", 1_000));
    decide(&mut bench, PreviousState::Waiting);
    expect_timeout_after(&mut bench, first, 5);
    assert_ne!(bench.grant(42), claim);
    assert!(matches!(
        bench.claim_result(second),
        Ok(ClaimAnswer::Granted(_))
    ));
}

#[test]
fn a_leaving_claim_is_reported_as_queued_only_when_it_is_back_in_the_queue() {
    for is_decided in [false, true] {
        let (mut bench, _, first) = withdrawing();
        if is_decided {
            decide(&mut bench, PreviousState::Waiting);
        }
        let caller = bench.claim_later("c", queueing("a", 5_000));
        if !is_decided {
            decide(&mut bench, PreviousState::Waiting);
        }
        assert_eq!(bench.response_to(caller), None);
        assert!(bench.enqueue() > first);
        assert!(matches!(
            bench.claim_result(caller),
            Ok(ClaimAnswer::Queued(_))
        ));
    }
}

#[test]
fn a_repetition_is_answered_if_the_cluster_is_too_old_to_withdraw_the_claim() {
    let (mut bench, ..) = withdrawing();
    let caller = bench.claim_later("c", queueing("a", 5_000));
    decide(&mut bench, PreviousState::Gone);
    assert!(matches!(
        bench.claim_result(caller),
        Ok(ClaimAnswer::Queued(_))
    ));
}

#[test]
fn a_repetition_gets_no_wait_timeout_while_its_claim_goes_on_waiting() {
    let (mut bench, first, _) = withdrawing();
    let second = bench.claim_later("c", queueing("a", 60_000));
    expect_timeout_after(&mut bench, first, 105);
    bench.pass_renewed(NO_QUORUM_AFTER);
    let result = bench.claim_result(second);
    assert!(
        matches!(&result, Err(ClaimError::Unavailable(it)) if it.may_have_effect()),
        "{result:?}"
    );
}
