//! Claim ids: the effects of PUT, DELETE and their repetitions.

use sidelock_sidecar::lock_manager::state::{Completion, LockManager, LockManagerConfig};
use sidelock_sidecar::recovery::record::SavedState;
use sidelock_sidecar::service::{ClaimAnswer, ClaimError, ClaimReason, ClaimState, ReleaseAnswer};
use sidelock_table::claim::EndCause;
use sidelock_table::id::Seq;
use sidelock_table::reply::PreviousState;

use crate::test_bench::{
    Bench, NO_QUORUM_AFTER, config, held_by_other, id, ms, queueing, request, waiting,
};

#[test]
fn put_of_a_granted_claim_repeats_the_grant() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    match bench.claim_now("c", request("a")) {
        Ok(ClaimAnswer::AlreadyGranted(view)) => {
            assert!(view.replayed);
            assert_eq!(view.tokens[0].get(), 42);
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(
        bench.operations.len(),
        1,
        "only one request is sent to the cluster"
    );
}

#[test]
fn wait_and_queue_are_not_compared() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    let again = bench.claim_now("c", queueing("a", 5_000));
    assert!(matches!(again, Ok(ClaimAnswer::AlreadyGranted(_))));
}

#[test]
fn another_body_is_a_conflict() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    let mut other = request("a");
    other.ttl = ms(20_000);
    assert_eq!(
        bench.claim_now("c", other),
        Err(ClaimError::Conflict(id("c")))
    );
}

#[test]
fn a_refused_claim_can_be_put_again() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", request("a"));
    bench.refuse(held_by_other());
    assert!(matches!(
        bench.claim_result(caller),
        Err(ClaimError::Held(_))
    ));
    bench.claim_granted("c", request("a"), 43);
}

#[test]
fn the_id_of_a_granted_claim_cannot_be_used_again() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    assert_eq!(bench.release_and_apply("c"), Ok(ReleaseAnswer::Released));
    match bench.claim_now("c", request("a")) {
        Err(ClaimError::Ended(view)) => assert_eq!(view.state, ClaimState::Released),
        other => panic!("{other:?}"),
    }
}

#[test]
fn ids_of_ended_claims_are_remembered_for_ttl_and_wait_and_at_least_a_minute() {
    let mut bench = Bench::open();
    bench.claim_granted("short", request("a"), 1);
    bench.release_and_apply("short").expect("held until now");
    let mut long = waiting("b", 30_000);
    long.ttl = ms(90_000);
    bench.claim_granted("long", long.clone(), 2);
    bench.release_and_apply("long").expect("held until now");
    bench.pass_renewed(59_000);
    assert!(bench.claim_now("short", request("a")).is_err());
    bench.pass_renewed(2_000);
    bench.claim_later("short", request("a"));
    bench.pass_renewed(58_000);
    assert!(bench.claim_now("long", long.clone()).is_err());
    bench.pass_renewed(2_000);
    bench.claim_later("long", long);
}

#[test]
fn delete_repeats() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    assert_eq!(bench.release_and_apply("c"), Ok(ReleaseAnswer::Released));
    assert_eq!(
        bench.release("c"),
        Completion::Ready(Ok(ReleaseAnswer::Released))
    );
    assert_eq!(bench.releases().len(), 1);
}

#[test]
fn a_repeated_delete_waits_for_the_same_release() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    let Completion::Pending(first) = bench.release("c") else {
        panic!("the cluster must apply the release first");
    };
    let Completion::Pending(second) = bench.release("c") else {
        panic!("the cluster must apply the release first");
    };
    bench.applied_release(PreviousState::Held);
    assert!(bench.response_to(first).is_some());
    assert!(bench.response_to(second).is_some());
    assert_eq!(bench.releases().len(), 1);
}

#[test]
fn deleting_an_unknown_claim_is_an_error_and_uses_its_id_up() {
    let mut bench = Bench::open();
    let unknown = || Completion::Ready(Err(ClaimError::NotFound(id("c"))));
    assert_eq!(bench.release("c"), unknown());
    assert_eq!(
        bench.release("c"),
        unknown(),
        "a repetition gets the same response"
    );
    match bench.claim_now("c", request("a")) {
        Err(ClaimError::Ended(view)) => {
            assert_eq!(view.state, ClaimState::Cancelled);
            assert_eq!(view.reason.map(ClaimReason::as_str), Some("deleted"));
        }
        other => panic!("{other:?}"),
    }
    assert!(bench.operations.is_empty());
}

#[test]
fn a_delete_that_overtakes_the_refusal_of_its_claim_uses_the_id_up() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", request("a"));
    bench.send();
    let Completion::Pending(deleting) = bench.release("c") else {
        panic!("the cluster may have granted the claim");
    };
    assert!(matches!(
        bench.claim_result(caller),
        Err(ClaimError::Ended(_))
    ));
    bench.refuse(held_by_other());
    bench.applied_release(PreviousState::Gone);
    assert!(bench.response_to(deleting).is_some());
    let again = bench.claim_now("c", request("a"));
    assert!(matches!(again, Err(ClaimError::Ended(_))), "{again:?}");
}

#[test]
fn delete_in_read_only_uses_the_id_up() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("sent", request("a"));
    bench.send();
    bench.disconnect();
    bench.pass(NO_QUORUM_AFTER + 100);
    assert!(bench.claim_result(caller).is_err());
    assert!(bench.claim_now("refused", request("a")).is_err());
    for name in ["sent", "refused", "unknown"] {
        assert!(
            matches!(bench.release(name), Completion::Ready(_)),
            "{name}"
        );
    }
    bench.connect();
    bench.attach_after(&[], Seq(0));
    bench.acknowledge();
    for name in ["sent", "refused", "unknown"] {
        let again = bench.claim_now(name, request("a"));
        assert!(
            matches!(again, Err(ClaimError::Ended(_))),
            "{name}: {again:?}"
        );
    }
}

/// The next process, if this one is killed right after it has rewritten its state file.
pub fn restarted(bench: &Bench) -> Bench {
    let mut saved = SavedState::default();
    for record in bench.manager.snapshot_records(bench.now()) {
        saved.apply(record);
    }
    let config = LockManagerConfig {
        persist_claims: true,
        ..config()
    };
    let mut next = Bench::with(config.clone());
    next.now_ms = bench.now_ms;
    next.manager = LockManager::resume(config, saved, next.now());
    next
}

pub fn with_state_dir() -> Bench {
    let mut bench = Bench::with(LockManagerConfig {
        persist_claims: true,
        ..config()
    });
    bench.connect();
    bench.attach(&[]);
    bench.acknowledge();
    bench
}

#[test]
fn used_ids_stay_used_up_after_a_restart_however_often_one_was_read() {
    let mut bench = with_state_dir();
    let mut long = request("job");
    long.ttl = ms(3_600_000);
    bench.claim_granted("long", long, 1);
    bench.release_and_apply("long").expect("held until now");
    for n in 0..700 {
        let name = format!("c{n}");
        bench.claim_granted(&name, request("a"), n + 2);
        bench.release_and_apply(&name).expect("held until now");
        bench.manager.take_records();
        for _ in 0..3 {
            bench.view("long");
        }
    }
    let mut next = restarted(&bench);
    assert_eq!(next.state("long").0, ClaimState::Released);
    for n in 0..700 {
        let again = next.claim_now(&format!("c{n}"), request("a"));
        assert!(matches!(again, Err(ClaimError::Ended(_))), "{n}: {again:?}");
    }
}

#[test]
fn ids_that_a_delete_used_up_stay_used_up_after_a_restart() {
    let mut bench = with_state_dir();
    // The end of a wait alone does not use the id up.
    let caller = bench.claim_later("waited", waiting("a", 100));
    bench.enqueue();
    bench.pass_renewed(200);
    assert!(bench.claim_result(caller).is_err());
    bench.applied_release(PreviousState::Waiting);
    assert_eq!(
        bench.release("waited"),
        Completion::Ready(Ok(ReleaseAnswer::Released))
    );
    assert!(matches!(
        bench.release("unknown"),
        Completion::Ready(Err(_))
    ));
    bench.manager.take_records();
    bench.pass(1);
    let mut next = restarted(&bench);
    for name in ["waited", "unknown"] {
        let again = next.claim_now(name, request("a"));
        assert!(
            matches!(again, Err(ClaimError::Ended(_))),
            "{name}: {again:?}"
        );
    }
    assert_eq!(
        next.release("waited"),
        Completion::Ready(Ok(ReleaseAnswer::Released))
    );
    assert!(matches!(next.release("unknown"), Completion::Ready(Err(_))));
}

#[test]
fn delete_after_an_ungranted_try_uses_the_id_up() {
    let mut bench = Bench::open();
    bench.claim_later("c", request("a"));
    bench.refuse(held_by_other());
    assert_eq!(
        bench.release("c"),
        Completion::Ready(Ok(ReleaseAnswer::Released))
    );
    assert!(matches!(
        bench.claim_now("c", request("a")),
        Err(ClaimError::Ended(_))
    ));
}

#[test]
fn deleting_a_claim_before_its_grant_arrives_returns_the_grant() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", request("a"));
    bench.send();
    let deleting = bench.release("c");
    assert!(matches!(
        bench.claim_result(caller),
        Err(ClaimError::Ended(_))
    ));
    let seq = bench.grant(42);
    assert_eq!(bench.view("c").state, ClaimState::Cancelled);
    assert_eq!(bench.releases(), [(seq, EndCause::GrantTooLate)]);
    bench.applied_release(PreviousState::Held);
    if let Completion::Pending(deleting) = deleting {
        assert!(bench.response_to(deleting).is_some());
    }
}

#[test]
fn delete_of_a_claim_that_was_never_sent_sends_nothing() {
    let mut bench = Bench::open();
    bench.claim_later("c", request("a"));
    assert_eq!(
        bench.release("c"),
        Completion::Ready(Ok(ReleaseAnswer::Released))
    );
    bench.send();
    assert!(bench.operations.is_empty());
}

#[test]
fn delete_of_a_waiting_claim_cancels_it() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", waiting("a", 60_000));
    let seq = bench.enqueue();
    let deleting = bench.release("c");
    assert!(matches!(
        bench.claim_result(caller),
        Err(ClaimError::Ended(_))
    ));
    assert_eq!(bench.releases(), [(seq, EndCause::Cancelled)]);
    assert!(matches!(deleting, Completion::Pending(_)));
}

#[test]
fn deleting_an_ended_claim_reports_how_it_ended() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    bench.pass_renewed(10_500);
    match bench.release("c") {
        Completion::Ready(Err(ClaimError::Ended(view))) => {
            assert_eq!(view.state, ClaimState::Expired);
            assert_eq!(view.reason, Some(ClaimReason::TtlExpired));
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_release_of_a_broken_claim_reports_the_break() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    let Completion::Pending(caller) = bench.release("c") else {
        panic!("the cluster must apply the release first");
    };
    bench.applied_release(PreviousState::Gone);
    match bench.response_to(caller) {
        Some(sidelock_sidecar::lock_manager::state::CallerResponse::Release(Err(
            ClaimError::Ended(view),
        ))) => {
            assert_eq!(view.state, ClaimState::Revoked);
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_release_is_answered_when_the_core_has_applied_it() {
    let mut bench = Bench::open();
    let (seq, _) = bench.claim_granted("c", request("a"), 42);
    let Completion::Pending(caller) = bench.release("c") else {
        panic!("the response must wait until the lock is free for other sidecars");
    };
    assert!(bench.response_to(caller).is_none());
    assert_eq!(bench.releases(), [(seq, EndCause::Released)]);
    bench.applied_release(PreviousState::Held);
    assert!(bench.response_to(caller).is_some());
}

#[test]
fn a_repeated_put_with_queue_replaces_the_wait() {
    let mut bench = Bench::open();
    bench.claim_later("c", waiting("a", 1_000));
    bench.enqueue();
    bench.pass_renewed(500);
    let again = bench.claim_now("c", queueing("a", 10_000));
    assert!(matches!(again, Ok(ClaimAnswer::Queued(_))), "{again:?}");
    for _ in 0..9 {
        bench.pass_renewed(1_000);
        assert_eq!(bench.view("c").state, ClaimState::Queued);
    }
    bench.pass_renewed(1_100);
    assert_eq!(bench.state("c").0, ClaimState::Cancelled);
}

#[test]
fn a_released_claim_is_remembered_until_its_min_hold_is_over() {
    let mut bench = Bench::open();
    let mut claim_request = request("a");
    claim_request.min_hold = ms(300_000);
    let (seq, _) = bench.claim_granted("c", claim_request, 42);
    bench.release("c");
    // Other ended claims are forgotten after a minute. Each step checks that the lock manager does not wake up for this one.
    bench.pass_renewed(290_000);
    assert_eq!(bench.releases(), []);
    assert_eq!(bench.view("c").state, ClaimState::Released);
    bench.pass_renewed(11_000);
    assert_eq!(bench.releases(), [(seq, EndCause::Released)]);
}
