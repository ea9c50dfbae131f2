//! How long claims and callers wait, and what ends a wait.

use sidelock_sidecar::lock_manager::state::{CallerResponse, Completion};
use sidelock_sidecar::service::{
    ClaimAnswer, ClaimError, ClaimReason, ClaimState, ClaimView, Unavailable,
};
use sidelock_table::Effect;
use sidelock_table::claim::EndCause;
use sidelock_table::id::Revision;
use sidelock_table::reply::Refusal;

use crate::test_bench::{Bench, claim_ref, held_by_other, id, ms, queueing, request, waiting};

#[test]
fn a_try_does_not_wait_and_a_wait_does() {
    let mut bench = Bench::open();
    bench.claim_later("try", request("a"));
    assert!(!bench.last_acquire().1.wait);
    bench.claim_later("wait", waiting("a", 1));
    assert!(bench.last_acquire().1.wait);
    bench.claim_later("queue", queueing("a", 0));
    assert!(bench.last_acquire().1.wait);
}

#[test]
fn the_default_owner_is_the_claim_id() {
    let mut bench = Bench::open();
    bench.claim_later("c", request("a"));
    assert_eq!(bench.last_acquire().1.info.owner.as_str(), "c");
}

#[test]
fn a_wait_ends_by_its_own_timer() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", waiting("a", 5_000));
    let seq = bench.enqueue();
    bench.pass_renewed(4_900);
    assert!(bench.response_to(caller).is_none());
    bench.pass_renewed(200);
    match bench.claim_result(caller) {
        Err(ClaimError::WaitTimeout { waited, .. }) => assert!(waited >= ms(5_000)),
        other => panic!("{other:?}"),
    }
    assert_eq!(bench.releases(), [(seq, EndCause::Cancelled)]);
    assert_eq!(
        bench.state("c"),
        (ClaimState::Cancelled, Some(ClaimReason::WaitTimeout))
    );
}

#[test]
fn a_grant_after_the_end_of_the_wait_is_not_reported() {
    let mut bench = Bench::open();
    bench.claim_later("c", waiting("a", 5_000));
    let seq = bench.enqueue();
    bench.pass_renewed(5_100);
    bench.grant_waiter(seq, 42);
    assert_eq!(bench.view("c").state, ClaimState::Cancelled);
    assert_eq!(bench.releases(), [(seq, EndCause::Cancelled)]);
}

#[test]
fn the_lease_of_a_waiter_counts_from_its_grant() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", waiting("a", 60_000));
    let seq = bench.enqueue();
    bench.pass_renewed(8_000);
    bench.grant_waiter(seq, 42);
    match bench.claim_result(caller) {
        Ok(ClaimAnswer::Granted(view)) => {
            assert_eq!(view.expires_in, Some(ms(10_000)));
            assert_eq!(view.waited, ms(8_000));
        }
        other => panic!("{other:?}"),
    }
    bench.pass_renewed(9_900);
    assert_eq!(bench.view("c").state, ClaimState::Granted);
}

#[test]
fn closing_the_last_connection_cancels() {
    let mut bench = Bench::open();
    let first = bench.claim_later("c", waiting("a", 60_000));
    let seq = bench.enqueue();
    let second = bench.claim_later("c", waiting("a", 60_000));
    bench.step(|manager, now| manager.cancel_caller(now, first, Some(&id("c"))));
    assert_eq!(bench.view("c").state, ClaimState::Queued);
    bench.step(|manager, now| manager.cancel_caller(now, second, Some(&id("c"))));
    assert_eq!(
        bench.state("c"),
        (ClaimState::Cancelled, Some(ClaimReason::CallerGone))
    );
    assert_eq!(bench.releases(), [(seq, EndCause::Cancelled)]);
}

#[test]
fn a_grant_after_the_client_disconnected_is_returned() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", request("a"));
    bench.send();
    bench.step(|manager, now| manager.cancel_caller(now, caller, Some(&id("c"))));
    let seq = bench.grant(42);
    assert_eq!(bench.releases(), [(seq, EndCause::GrantTooLate)]);
}

#[test]
fn an_undelivered_grant_is_returned() {
    let mut bench = Bench::open();
    bench.claim_later("c", request("a"));
    let seq = bench.grant(42);
    bench.step(|manager, now| manager.release_undelivered_grant(now, &id("c")));
    assert_eq!(bench.releases(), [(seq, EndCause::GrantTooLate)]);
    bench.claim_later("c", request("a"));
}

#[test]
fn a_grant_that_another_caller_received_stays() {
    let mut bench = Bench::open();
    bench.claim_later("c", waiting("a", 9_000));
    let other = bench.claim_later("c", waiting("a", 9_000));
    bench.grant(42);
    let Ok(granted) = bench.claim_result(other) else {
        panic!("both callers are granted");
    };
    bench
        .step(|manager, now| manager.confirm_grant(now, granted))
        .expect("still granted");
    bench.step(|manager, now| manager.release_undelivered_grant(now, &id("c")));
    assert_eq!(bench.view("c").state, ClaimState::Granted);
}

#[test]
fn a_grant_is_returned_if_its_caller_leaves_while_the_grant_is_saved() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", waiting("a", 9_000));
    let seq = bench.grant(42);
    let granted = bench.claim_result(caller).expect("it is granted");
    bench
        .step(|manager, now| manager.confirm_grant(now, granted))
        .expect("still granted");
    bench.step(|manager, now| manager.release_undelivered_grant(now, &id("c")));
    assert_eq!(bench.releases(), [(seq, EndCause::GrantTooLate)]);
    bench.claim_later("c", waiting("a", 9_000));
}

#[test]
fn an_undelivered_grant_stays_if_any_other_response_has_shown_it() {
    type Act = fn(&mut Bench);
    let acts: [(&str, Act); 6] = [
        ("renewed", |bench| drop(bench.renew("c"))),
        ("claimed again", |bench| {
            drop(bench.claim_now("c", waiting("a", 9_000)));
        }),
        ("read", |bench| {
            bench.step(|manager, now| manager.poll_claim(now, &id("c"), None, ms(0)));
        }),
        ("long poll", |bench| {
            bench.step(|manager, now| manager.poll_claim(now, &id("c"), Some(0), ms(1_000)));
        }),
        ("events", |bench| {
            bench.step(|manager, now| manager.poll_events(now, &id("c"), Some(0)));
        }),
        ("listed", |bench| {
            bench.step(|manager, now| manager.mark_listed(&manager.list_claims(now, 10, None)));
        }),
    ];
    for (what, act) in acts {
        let mut bench = Bench::open();
        bench.claim_later("c", waiting("a", 9_000));
        bench.grant(42);
        act(&mut bench);
        bench.step(|manager, now| manager.release_undelivered_grant(now, &id("c")));
        assert_eq!(bench.view("c").state, ClaimState::Granted, "{what}");
    }
}

#[test]
fn all_callers_of_a_claim_get_a_response() {
    let mut bench = Bench::open();
    let first = bench.claim_later("c", waiting("a", 60_000));
    let seq = bench.enqueue();
    let second = bench.claim_later("c", waiting("a", 60_000));
    bench.grant_waiter(seq, 42);
    assert!(bench.claim_result(first).is_ok());
    assert!(bench.claim_result(second).is_ok());
}

#[test]
fn each_caller_has_its_own_wait() {
    let mut bench = Bench::open();
    let patient = bench.claim_later("c", waiting("a", 60_000));
    bench.enqueue();
    let hasty = bench.claim_later("c", waiting("a", 1_000));
    bench.pass_renewed(1_100);
    assert!(matches!(
        bench.claim_result(hasty),
        Err(ClaimError::WaitTimeout { .. })
    ));
    assert!(bench.response_to(patient).is_none());
    assert_eq!(bench.releases(), []);
}

#[test]
fn a_refused_claim_is_sent_again_if_a_second_caller_waits() {
    let mut bench = Bench::open();
    bench.claim_later("c", request("a"));
    bench.send();
    let patient = bench.claim_later("c", waiting("a", 60_000));
    bench.refuse(held_by_other());
    assert!(bench.response_to(patient).is_none());
    assert!(bench.last_acquire().1.wait);
}

#[test]
fn a_claim_with_queue_gets_a_response_at_once_and_keeps_waiting() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", queueing("a", 0));
    bench.enqueue();
    assert!(matches!(
        bench.claim_result(caller),
        Ok(ClaimAnswer::Queued(view)) if view.queue_entry.as_ref().is_some_and(|it| it.claims_ahead == 1)
    ));
    assert_eq!(bench.view("c").state, ClaimState::Queued);
}

#[test]
fn a_claim_with_queue_is_granted_at_once_if_the_lock_is_free() {
    let mut bench = Bench::open();
    bench.claim_granted("c", queueing("a", 0), 42);
}

#[test]
fn a_queued_claim_ends_if_no_request_reads_it_within_its_ttl() {
    let mut bench = Bench::open();
    bench.claim_later("c", queueing("a", 0));
    let seq = bench.enqueue();
    bench.pass_renewed(9_000);
    bench.view("c");
    bench.pass_renewed(9_000);
    bench.renew("c").expect("it waits");
    bench.pass_renewed(9_000);
    assert_eq!(bench.releases(), []);
    bench.pass_renewed(1_100);
    assert_eq!(
        bench.state("c"),
        (ClaimState::Cancelled, Some(ClaimReason::Unattended))
    );
    assert_eq!(bench.releases(), [(seq, EndCause::Cancelled)]);
}

#[test]
fn a_queued_claim_stays_while_its_events_are_streamed() {
    let mut bench = Bench::open();
    bench.claim_later("c", queueing("a", 0));
    bench.enqueue();
    bench
        .step(|manager, _| manager.watch_claim(&id("c")))
        .expect("it can be watched");
    bench.pass_renewed(25_000);
    assert_eq!(bench.releases(), []);
}

#[test]
fn a_queued_claim_ends_after_its_wait() {
    let mut bench = Bench::open();
    bench.claim_later("c", queueing("a", 5_000));
    bench.enqueue();
    bench.pass_renewed(5_100);
    assert_eq!(
        bench.state("c"),
        (ClaimState::Cancelled, Some(ClaimReason::WaitTimeout))
    );
}

#[test]
fn closing_the_connection_does_not_cancel_a_queued_claim() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", queueing("a", 0));
    bench.send();
    bench.step(|manager, now| manager.cancel_caller(now, caller, Some(&id("c"))));
    bench.enqueue();
    assert_eq!(bench.view("c").state, ClaimState::Queued);
}

#[test]
fn delete_of_a_queued_claim_that_has_timed_out_reports_its_end() {
    let mut bench = Bench::open();
    bench.claim_later("c", queueing("a", 5_000));
    bench.enqueue();
    bench.pass_renewed(5_100);
    assert!(matches!(
        bench.release("c"),
        Completion::Ready(Err(ClaimError::Ended(_)))
    ));
}

#[test]
fn the_victim_of_a_deadlock_gets_an_error() {
    let mut bench = Bench::open();
    let refused = bench.claim_later("refused", waiting("a", 9_000));
    bench.refuse(Refusal::Deadlock(Vec::new()));
    assert!(matches!(
        bench.claim_result(refused),
        Err(ClaimError::Deadlock(_))
    ));
    let waits = bench.claim_later("waits", waiting("a", 9_000));
    let claim = bench.enqueue();
    bench.revision += 1;
    let revision = Revision(bench.revision);
    bench.event(Effect::ClaimEnded {
        claim: claim_ref(claim),
        revision,
        cause: EndCause::Deadlock,
        cycle: Vec::new(),
    });
    assert!(matches!(
        bench.claim_result(waits),
        Err(ClaimError::Deadlock(_))
    ));
    assert_eq!(
        bench.releases(),
        [],
        "the cluster has already ended the claim"
    );
}

#[test]
fn events_that_are_not_newer_are_ignored() {
    let mut bench = Bench::open();
    bench.claim_later("c", waiting("a", 9_000));
    let claim = bench.enqueue();
    bench.grant_waiter(claim, 42);
    let revision = Revision(bench.revision);
    bench.event(Effect::ClaimEnded {
        claim: claim_ref(claim),
        revision,
        cause: EndCause::Broken,
        cycle: Vec::new(),
    });
    assert_eq!(bench.view("c").state, ClaimState::Granted);
}

#[test]
fn a_change_wakes_watchers() {
    let mut bench = Bench::open();
    bench.claim_later("c", queueing("a", 0));
    let claim = bench.enqueue();
    let watcher = bench
        .step(|manager, _| manager.watch_claim(&id("c")))
        .expect("it can be watched");
    assert!(bench.response_to(watcher).is_none());
    bench.grant_waiter(claim, 42);
    assert!(matches!(
        bench.response_to(watcher),
        Some(CallerResponse::ClaimChanged)
    ));
}

#[test]
fn events_arrive_in_order_and_resume_after_the_last_one() {
    use sidelock_sidecar::service::ClaimEventKind as Kind;
    let mut bench = Bench::open();
    bench.claim_later("c", queueing("a", 0));
    let claim = bench.enqueue();
    let kinds = |bench: &mut Bench, after| {
        let events = bench
            .step(|manager, now| manager.claim_events(now, &id("c"), after))
            .expect("the claim is known");
        let kinds: Vec<Kind> = events.iter().map(|event| event.kind).collect();
        let more = bench.manager.watch_claim(&id("c")).is_some();
        (kinds, events.last().map(|event| event.revision), more)
    };
    let (first, revision, more) = kinds(&mut bench, None);
    assert_eq!((first, more), (vec![Kind::State], true));
    assert_eq!(kinds(&mut bench, revision).0, []);
    bench.grant_waiter(claim, 42);
    bench.renew("c").expect("it holds");
    let (next, revision, _) = kinds(&mut bench, revision);
    assert_eq!(next, [Kind::Granted, Kind::Renewed]);
    bench.release_and_apply("c").expect("it holds");
    let (last, revision, more) = kinds(&mut bench, revision);
    assert_eq!((last, more), (vec![Kind::Released], false));
    assert_eq!(kinds(&mut bench, revision), (vec![], None, false));
}

#[test]
fn replayed_events_carry_the_state_of_their_time() {
    let mut bench = Bench::open();
    bench.claim_later("c", queueing("a", 0));
    let claim = bench.enqueue();
    bench.renew("c").expect("it waits");
    bench.grant_waiter(claim, 42);
    bench.renew("c").expect("it holds");
    let replay = |bench: &mut Bench, after| {
        let events = bench
            .step(|manager, now| manager.claim_events(now, &id("c"), Some(after)))
            .expect("the claim is known");
        let views = events.into_iter().map(|event| {
            assert_eq!(event.view.revision, event.revision);
            event.view
        });
        views.collect::<Vec<_>>()
    };
    let states = |views: &[ClaimView]| views.iter().map(|view| view.state).collect::<Vec<_>>();
    let (queued, granted) = (ClaimState::Queued, ClaimState::Granted);
    let held = replay(&mut bench, 0);
    assert_eq!(states(&held), [queued, queued, granted, granted]);
    assert!(held[0].tokens.is_empty() && held[0].safe_for.is_none());
    assert_eq!(held[2].tokens[0].get(), 42);
    bench.release_and_apply("c").expect("it holds");
    let over = replay(&mut bench, 1);
    let released = ClaimState::Released;
    assert_eq!(states(&over), [queued, granted, granted, released]);
    // The remaining times of earlier events would be wrong now.
    assert!(
        over.iter()
            .all(|view| view.expires_in.is_none() && view.safe_for.is_none())
    );
}

#[test]
fn a_claim_with_queue_waits_as_long_as_its_last_caller() {
    let mut bench = Bench::open();
    bench.claim_later("c", queueing("a", 1_000));
    bench.enqueue();
    let patient = bench.claim_later("c", waiting("a", 60_000));
    // The wait of the first request is over. Each step checks that the lock manager does not wake up for it.
    bench.pass_renewed(50_000);
    assert_eq!(bench.view("c").state, ClaimState::Queued);
    bench.pass_renewed(11_000);
    assert!(bench.claim_result(patient).is_err());
    assert_eq!(
        bench.state("c"),
        (ClaimState::Cancelled, Some(ClaimReason::WaitTimeout))
    );
}

#[test]
fn an_idle_sidecar_never_reports_overload() {
    let mut bench = Bench::open();
    // The cluster queues a try only to ask the sidecar that has the delegation.
    let caller = bench.claim_later("try", request("a"));
    bench.enqueue();
    bench.pass_renewed(3_000);
    let result = bench.claim_result(caller);
    assert!(
        matches!(
            result,
            Err(ClaimError::Unavailable(
                Unavailable::DelegateUnreachable { .. }
            ))
        ),
        "{result:?}"
    );

    let caller = bench.claim_later("unanswered", request("b"));
    bench.pass_renewed(3_000);
    let result = bench.claim_result(caller);
    assert!(
        matches!(
            result,
            Err(ClaimError::Unavailable(Unavailable::Outage { .. }))
        ),
        "{result:?}"
    );
}
