//! Rules for restarted processes whose breach the simulation finds only in one of several hundred seeds.

use sidelock_sidecar::recovery::record::{SavedPhase, SavedState};
use sidelock_sidecar::service::{ClaimError, ClaimRequest};
use sidelock_table::id::{OwnerId, Seq};

use crate::claim_ids::{restarted, with_state_dir};
use crate::test_bench::{id, queueing, waiting};

#[test]
fn each_process_opens_the_session_with_a_greater_generation() {
    let mut bench = with_state_dir();
    for expected in [2, 3] {
        bench = restarted(&bench);
        bench.connect();
        let open = bench
            .send()
            .into_iter()
            .find_map(|frame| frame.open_session);
        assert_eq!(open.unwrap().generation.0, expected);
    }
}

#[test]
fn the_number_of_a_request_that_was_never_applied_leaves_the_state_file() {
    let mut first = with_state_dir();
    first.claim_later("c", queueing("a", 60_000));
    let (seq, _) = first.last_acquire();
    let mut second = restarted(&first);
    let mut saved = SavedState::default();
    for record in [
        first.manager.snapshot_records(first.now()),
        second.manager.take_records(),
    ]
    .concat()
    {
        saved.apply(record);
    }
    assert_eq!(saved.claims[&id("c")].seq, Some(seq));

    second.connect();
    second.attach_after(&[], Seq(0));
    for record in second.manager.take_records() {
        saved.apply(record);
    }
    assert_eq!(saved.claims[&id("c")].seq, None);
}

#[test]
fn an_end_reaches_the_state_file_although_the_claim_could_become_a_tombstone_first() {
    let mut bench = with_state_dir();
    bench.release("unknown");
    bench.manager.advance(bench.now());
    let mut saved = SavedState::default();
    for record in bench.manager.take_records() {
        saved.apply(record);
    }
    assert!(matches!(
        saved.claims[&id("unknown")].phase,
        SavedPhase::Ended(_)
    ));
}

#[test]
fn a_block_that_waits_for_itself_is_still_reported_after_a_restart() {
    let owner = OwnerId::implicit(&id("thread")).unwrap();
    let request = ClaimRequest {
        owner: Some(owner.clone()),
        is_resumable: true,
        ..waiting("a", 500)
    };
    let mut first = with_state_dir();
    first.claim_later("outer", request.clone());
    let outer = first.grant(7);
    first.claim_later("inner", request.clone());
    let inner = first.enqueue();

    let mut second = restarted(&first);
    second.connect();
    second.attach_after(&[(outer.0, &[7]), (inner.0, &[])], inner);
    second.acknowledge();
    let caller = second.claim_later("inner", request);
    second.pass_renewed(1_500);
    let Err(ClaimError::WaitTimeout { contention, .. }) = second.claim_result(caller) else {
        panic!("the wait has not timed out");
    };
    assert!(contention.is_own_lock);
    assert_eq!(second.last_acquire().1.info.owner, owner);
}
