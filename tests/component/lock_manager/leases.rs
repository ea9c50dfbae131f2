//! The lease that an app has for its claim, and the times in the response.

use sidelock_sidecar::service::{Binding, ClaimError, ClaimReason, ClaimState};
use sidelock_table::claim::EndCause;

use crate::test_bench::{Bench, SESSION_SAFE, id, ms, request};

#[test]
fn a_claim_expires_its_ttl_after_the_last_renewal() {
    let mut bench = Bench::open();
    let (seq, _) = bench.claim_granted("c", request("a"), 42);
    for _ in 0..3 {
        bench.pass_renewed(9_000);
        let view = bench.renew("c").expect("it holds");
        assert_eq!(view.expires_in, Some(ms(10_000)));
    }
    bench.pass_renewed(9_999);
    assert_eq!(bench.view("c").state, ClaimState::Granted);
    bench.pass_renewed(1);
    assert_eq!(
        bench.state("c"),
        (ClaimState::Expired, Some(ClaimReason::TtlExpired))
    );
    assert_eq!(bench.releases(), [(seq, EndCause::LeaseExpired)]);
    assert!(matches!(bench.renew("c"), Err(ClaimError::Ended(_))));
}

#[test]
fn a_renewal_can_change_the_ttl_of_a_claim() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    bench.step(|manager, now| manager.renew_by_id(now, &id("c"), Some(ms(60_000)), None));
    bench.pass_renewed(59_000);
    assert_eq!(bench.view("c").state, ClaimState::Granted);
}

#[test]
fn renewing_a_claim_sends_nothing_to_the_cluster() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    bench.renew("c").expect("it holds");
    bench.send();
    assert_eq!(bench.operations.len(), 1);
}

#[test]
fn safe_for_ms_ends_with_the_session_or_the_lease_whichever_is_first() {
    let mut bench = Bench::open();
    // The session has just been renewed.
    let (_, view) = bench.claim_granted("c", request("a"), 42);
    assert_eq!(view.expires_in, Some(ms(10_000)));
    assert_eq!(view.safe_for, Some(ms(SESSION_SAFE)));
    assert_eq!(view.safe_until, Some(bench.now() + ms(SESSION_SAFE)));
    let mut short = request("b");
    short.ttl = ms(500);
    let (_, view) = bench.claim_granted("short", short, 43);
    assert_eq!(view.safe_for, Some(ms(500)));
}

#[test]
fn an_app_that_counts_from_its_request_stops_before_the_sidecar_does() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", request("a"));
    let sent_before = bench.now();
    bench.pass(700);
    bench.grant(42);
    let Ok(sidelock_sidecar::service::ClaimAnswer::Granted(view)) = bench.claim_result(caller)
    else {
        panic!("granted");
    };
    let app_stops = sent_before + view.expires_in.expect("granted");
    bench.pass_renewed(9_990);
    assert!(app_stops < bench.now());
    assert_eq!(bench.view("c").state, ClaimState::Granted);
}

#[test]
fn a_bound_event_stream_renews_its_claim_while_it_is_open() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    bench
        .step(|manager, now| manager.bind_stream(now, &id("c"), Binding::KeepsAlive))
        .expect("it holds");
    bench.pass_renewed(60_000);
    let view = bench.view("c");
    assert_eq!(view.state, ClaimState::Granted);
    assert_eq!(view.expires_in, Some(ms(10_000)));
}

#[test]
fn a_claim_ends_if_its_app_closes_the_bound_event_stream() {
    let mut bench = Bench::open();
    let (seq, _) = bench.claim_granted("c", request("a"), 42);
    bench
        .step(|manager, now| manager.bind_stream(now, &id("c"), Binding::KeepsAlive))
        .expect("it holds");
    bench.step(|manager, now| manager.unbind_stream(now, &id("c"), Binding::KeepsAlive, true));
    assert_eq!(
        bench.state("c"),
        (ClaimState::Expired, Some(ClaimReason::StreamClosed))
    );
    assert_eq!(bench.releases(), [(seq, EndCause::StreamClosed)]);
}

#[test]
fn a_claim_keeps_its_lease_if_its_bound_event_stream_breaks() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    bench
        .step(|manager, now| manager.bind_stream(now, &id("c"), Binding::KeepsAlive))
        .expect("it holds");
    bench.pass_renewed(60_000);
    bench.step(|manager, now| manager.unbind_stream(now, &id("c"), Binding::KeepsAlive, false));
    bench.pass_renewed(9_900);
    assert_eq!(bench.view("c").state, ClaimState::Granted);
    bench.pass_renewed(200);
    assert_eq!(
        bench.state("c"),
        (ClaimState::Expired, Some(ClaimReason::TtlExpired))
    );
}

fn bound(bindings: &[Binding]) -> Bench {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    for binding in bindings {
        let bound = bench.step(|manager, now| manager.bind_stream(now, &id("c"), *binding));
        bound.expect("it holds");
    }
    bench
}

fn assert_expires_after(bench: &mut Bench, time_ms: u64) {
    bench.pass_renewed(time_ms - 1);
    assert_eq!(bench.view("c").safe_for, Some(ms(1)));
    bench.pass_renewed(1);
    assert_eq!(
        bench.state("c"),
        (ClaimState::Expired, Some(ClaimReason::TtlExpired))
    );
}

#[test]
fn a_stream_that_needs_renewals_keeps_its_claim_only_with_them() {
    let mut bench = bound(&[Binding::NeedsRenewals(Default::default())]);
    let revision = bench.view("c").revision;
    for _ in 0..3 {
        bench.pass_renewed(9_000);
        bench.step(|manager, now| manager.extend_bound_lease(now, &id("c")));
    }
    assert_eq!(bench.view("c").revision, revision);
    assert_expires_after(&mut bench, 10_000);
    bench.step(|manager, now| manager.extend_bound_lease(now, &id("c")));
    assert_eq!(bench.view("c").state, ClaimState::Expired);
}

#[test]
fn a_claim_ends_if_its_app_closes_a_stream_that_needs_renewals() {
    let mut bench = bound(&[Binding::NeedsRenewals(Default::default())]);
    bench.step(|manager, now| {
        manager.unbind_stream(
            now,
            &id("c"),
            Binding::NeedsRenewals(Default::default()),
            true,
        )
    });
    assert_eq!(
        bench.state("c"),
        (ClaimState::Expired, Some(ClaimReason::StreamClosed))
    );
}

#[test]
fn a_claim_keeps_the_promised_lease_when_only_a_stream_that_needs_renewals_is_left() {
    let mut bench = bound(&[
        Binding::NeedsRenewals(Default::default()),
        Binding::KeepsAlive,
    ]);
    bench.pass_renewed(60_000);
    bench.step(|manager, now| manager.unbind_stream(now, &id("c"), Binding::KeepsAlive, true));
    assert_expires_after(&mut bench, 10_000);
}

#[test]
fn a_claim_without_a_stream_is_not_extended() {
    let mut bench = bound(&[]);
    bench.pass_renewed(9_000);
    bench.step(|manager, now| manager.extend_bound_lease(now, &id("c")));
    assert_expires_after(&mut bench, 1_000);
}

#[test]
fn the_sidecar_never_renews_for_an_app_that_stopped() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    // Reading a claim does not renew it.
    for _ in 0..11 {
        bench.pass_renewed(1_000);
        bench.view("c");
    }
    assert_eq!(bench.view("c").state, ClaimState::Expired);
}

#[test]
fn a_lease_that_ran_out_is_over_even_if_no_timer_has_fired() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    bench.now_ms += 10_001;
    let now = bench.now();
    // Without `advance`, so the read itself must check the deadline.
    let view = bench.manager.read_claim(now, &id("c")).expect("remembered");
    assert_eq!(view.state, ClaimState::Expired);
}
