//! How long a sidecar that stops keeps the claims of its apps.

use sidelock_sidecar::service::{Binding, ClaimReason, ClaimRequest, ClaimState};
use sidelock_table::claim::EndCause;
use sidelock_table::id::Seq;

use crate::claim_ids::with_state_dir;
use crate::test_bench::{Bench, SESSION_SAFE, SESSION_TTL, id, ms, request};

/// A claim with a lease of an hour.
fn hold(bench: &mut Bench, name: &str) -> Seq {
    let request = ClaimRequest {
        ttl: ms(3_600_000),
        ..request(name)
    };
    let (seq, view) = bench.claim_granted(name, request, 42);
    assert_eq!(view.safe_for, Some(ms(SESSION_SAFE)));
    seq
}

fn start_drain(bench: &mut Bench) {
    bench.step(|manager, now| manager.start_drain(now));
}

#[test]
fn a_drain_keeps_an_unused_claim_for_its_safe_time_and_no_longer() {
    let mut bench = Bench::open();
    let (unused, _) = (hold(&mut bench, "unused"), hold(&mut bench, "used"));
    start_drain(&mut bench);
    bench.pass_renewed(3_000);
    bench.renew("used").unwrap();
    bench.pass_renewed(SESSION_SAFE - 3_001);
    assert_eq!(bench.releases(), []);
    bench.pass_renewed(2);
    assert_eq!(bench.releases(), [(unused, EndCause::SessionClosed)]);
    assert_eq!(
        bench.state("unused"),
        (ClaimState::Lost, Some(ClaimReason::Draining))
    );
    assert_eq!(bench.manager.unfinished_claims(), 1);
}

#[test]
fn a_drain_keeps_a_claim_while_its_app_renews_reads_or_watches_it() {
    let mut bench = Bench::open();
    let [renewed, read, _] = ["renewed", "read", "watched"].map(|name| hold(&mut bench, name));
    let bound =
        bench.step(|manager, now| manager.bind_stream(now, &id("watched"), Binding::KeepsAlive));
    bound.unwrap();
    start_drain(&mut bench);
    for _ in 0..5 {
        bench.pass_renewed(6_000);
        assert_eq!(bench.renew("renewed").unwrap().state, ClaimState::Granted);
        assert_eq!(bench.view("read").state, ClaimState::Granted);
    }
    bench.pass_renewed(SESSION_TTL - 1);
    assert_eq!(bench.releases(), []);
    bench.pass_renewed(2);
    let ended = [renewed, read].map(|seq| (seq, EndCause::SessionClosed));
    assert_eq!(bench.releases(), ended);
    assert_eq!(bench.state("watched").0, ClaimState::Granted);
}

#[test]
fn a_drain_without_a_sign_of_its_apps_leaves_the_session_to_the_next_process() {
    let mut bench = with_state_dir();
    hold(&mut bench, "a");
    start_drain(&mut bench);
    bench.pass(SESSION_SAFE - SESSION_TTL / 3 - 10);
    assert_eq!(bench.manager.unfinished_claims(), 1);
    bench.pass(20);
    assert_eq!(bench.manager.unfinished_claims(), 0);
    assert!(bench.manager.needs_session());
    assert_eq!(bench.releases(), []);
    assert_eq!(
        bench.renewals,
        [],
        "the session must expire as after a kill"
    );
}

#[test]
fn a_drain_renews_its_session_again_at_the_first_sign_of_an_app() {
    let mut bench = with_state_dir();
    hold(&mut bench, "a");
    start_drain(&mut bench);
    bench.pass(5_000);
    bench.renew("a").unwrap();
    bench.acknowledge();
    bench.pass_renewed(SESSION_TTL - 1);
    assert_eq!(bench.manager.unfinished_claims(), 1);
    assert_eq!(bench.state("a").0, ClaimState::Granted);
}
