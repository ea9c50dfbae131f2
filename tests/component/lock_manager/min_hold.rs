//! The sidecar hands the minimum hold of a released claim to the cluster.

use sidelock_sidecar::lock_manager::state::{CallerResponse, Completion};
use sidelock_sidecar::service::{ClaimRequest, ClaimState, ReleaseAnswer};
use sidelock_table::Effect;
use sidelock_table::claim::EndCause;
use sidelock_table::command::{KeepMinHold, Operation};
use sidelock_table::id::{Revision, Seq};
use sidelock_table::reply::{OperationReply, PreviousState};

use crate::claim_ids::{restarted, with_state_dir};
use crate::test_bench::{Bench, claim_ref, ms, request};

/// Holds a claim for 500 ms of its minimum hold of 2 s.
fn hold(bench: &mut Bench) -> Seq {
    let request = ClaimRequest {
        min_hold: ms(2_000),
        ..request("a")
    };
    let (seq, _) = bench.claim_granted("c", request, 42);
    bench.pass(500);
    seq
}

/// Checks the last operation, and replies to it.
fn reply(bench: &mut Bench, claim: Seq, previous_state: PreviousState) {
    bench.send();
    let (seq, operation) = bench.operations.last().expect("an operation").clone();
    let expected = KeepMinHold {
        claim,
        left_ms: 1_500,
        held_ms: 500,
    };
    assert_eq!(operation, Operation::KeepMinHold(expected));
    let ended = OperationReply::Ended {
        revision: Revision(200),
        previous_state,
    };
    bench.reply(seq, ended);
}

fn release(bench: &mut Bench, claim: Seq, previous_state: PreviousState) {
    let Completion::Pending(caller) = bench.release("c") else {
        panic!("the app must not end before the cluster has the hold");
    };
    reply(bench, claim, previous_state);
    assert!(matches!(
        bench.response_to(caller),
        Some(CallerResponse::Release(Ok(ReleaseAnswer::Released)))
    ));
    assert_eq!(bench.view("c").state, ClaimState::Released);
}

#[test]
fn a_sidecar_is_not_needed_for_a_minimum_hold_that_the_cluster_keeps() {
    let mut bench = Bench::open();
    let seq = hold(&mut bench);
    release(&mut bench, seq, PreviousState::Held);
    assert!(!bench.manager.needs_session());
    bench.pass_renewed(3_000);
    assert_eq!(bench.releases(), []);
}

#[test]
fn a_sidecar_keeps_the_minimum_hold_for_a_cluster_of_an_earlier_version() {
    let mut bench = Bench::open();
    let seq = hold(&mut bench);
    release(&mut bench, seq, PreviousState::Gone);
    bench.pass_renewed(1_400);
    assert_eq!(bench.releases(), []);
    assert_eq!(bench.manager.claims_in_min_hold(), 1);
    bench.pass_renewed(200);
    assert_eq!(bench.manager.claims_in_min_hold(), 0);
    assert_eq!(bench.releases(), [(seq, EndCause::Released)]);
}

#[test]
fn a_repeated_release_also_waits_until_the_cluster_has_the_hold() {
    for previous_state in [PreviousState::Held, PreviousState::Gone] {
        let mut bench = Bench::open();
        let seq = hold(&mut bench);
        bench.release("c");
        release(&mut bench, seq, previous_state);
        assert_eq!(
            bench.release("c"),
            Completion::Ready(Ok(ReleaseAnswer::Released))
        );
    }
}

#[test]
fn the_next_process_sends_a_minimum_hold_that_did_not_arrive() {
    let mut first = with_state_dir();
    let seq = hold(&mut first);
    first.release("c");
    let mut second = restarted(&first);
    assert_eq!(
        second.release("c"),
        Completion::Ready(Ok(ReleaseAnswer::Accepted))
    );
    second.connect();
    second.attach_after(&[(seq.0, &[42])], seq);
    reply(&mut second, seq, PreviousState::Held);
    assert!(!second.manager.needs_session());
}

#[test]
fn a_break_ends_a_minimum_hold_that_the_sidecar_keeps() {
    let mut bench = Bench::open();
    let claim = hold(&mut bench);
    release(&mut bench, claim, PreviousState::Gone);
    assert_eq!(bench.releases(), []);
    bench.event(Effect::BreakRequested {
        claim: claim_ref(claim),
        revision: Revision(201),
    });
    bench.pass(1);
    assert_eq!(bench.releases(), [(claim, EndCause::Released)]);
}
