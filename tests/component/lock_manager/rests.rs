//! A session without claims rests (rule L10 of `docs/internals/protocol.md`).

use sidelock_queries::ListedQuery;
use sidelock_queries::sessions::ListSessions;
use sidelock_sidecar::cluster_client::frame::RenewalOutcome;
use sidelock_sidecar::service::{ClaimAnswer, Consistency, SidecarMode};
use sidelock_table::command::Renewal;

use crate::test_bench::{Bench, RENEW_EVERY, SESSION_TTL, ms, queueing, request};

const HOUR: u64 = 3_600_000;

fn next_renewal(bench: &mut Bench) -> Renewal {
    bench.pass(RENEW_EVERY + 1);
    let frames = bench.send();
    bench.renewals.clear();
    frames.last().expect("a frame").renewals[0]
}

/// Returns the renewal that asks for the rest. The cluster has not answered it.
fn unused() -> (Bench, Renewal) {
    let mut bench = Bench::open();
    for _ in 0..4 {
        let renewal = next_renewal(&mut bench);
        if renewal.requests_rest {
            return (bench, renewal);
        }
        bench.renewed(renewal.number, RenewalOutcome::Renewed(ms(SESSION_TTL)));
    }
    panic!("the sidecar does not ask for a rest");
}

fn resting() -> Bench {
    let (mut bench, renewal) = unused();
    bench.renewed(renewal.number, RenewalOutcome::Resting(ms(SESSION_TTL)));
    bench.pass(HOUR);
    assert_eq!(bench.send(), []);
    bench
}

#[test]
fn a_resting_session_is_not_in_jeopardy_and_promises_nothing() {
    let mut bench = resting();
    let view = bench.step(|manager, now| manager.mode_view(now));
    assert_eq!(view.status.mode, SidecarMode::Normal);
    assert_eq!(view.sessions[0].safe_for, ms(0));
    assert_eq!(view.last_quorum_ago, Some(ms(HOUR)));
}

#[test]
fn the_first_claim_after_a_rest_travels_with_a_renewal_and_needs_its_reply() {
    let mut bench = resting();
    let caller = bench.claim_later("c", request("a"));
    let [frame] = &bench.send()[..] else {
        panic!("one frame has everything");
    };
    assert_eq!((frame.renewals.len(), frame.operations.len()), (1, 1));
    assert!(!frame.renewals[0].requests_rest);
    bench.grant(42);
    assert!(bench.response_to(caller).is_none(), "no safe deadline yet");
    bench.acknowledge();
    assert!(matches!(
        bench.claim_result(caller),
        Ok(ClaimAnswer::Granted(_))
    ));
}

#[test]
fn a_claim_that_crosses_the_agreement_to_rest_keeps_the_renewals_going() {
    let (mut bench, renewal) = unused();
    bench.claim_later("c", request("a"));
    bench.send();
    bench.renewed(renewal.number, RenewalOutcome::Resting(ms(SESSION_TTL)));
    bench.grant(42);
    assert!(bench.view("c").safe_until.is_some());
    assert!(!next_renewal(&mut bench).requests_rest);
}

#[test]
fn a_waiter_never_rests_and_asks_for_heartbeats() {
    let mut bench = Bench::open();
    let mut claim = queueing("a", HOUR);
    claim.ttl = ms(HOUR);
    bench.claim_later("c", claim);
    bench.enqueue();
    bench.pass_renewed(3 * SESSION_TTL);
    bench.pass(RENEW_EVERY + 1);
    let frame = bench.send().remove(0);
    assert!(frame.wants_heartbeats && !frame.renewals[0].requests_rest);
}

#[test]
fn a_cluster_that_knows_no_rest_gets_further_renewals() {
    let (mut bench, renewal) = unused();
    bench.renewed(renewal.number, RenewalOutcome::Renewed(ms(SESSION_TTL)));
    assert!(next_renewal(&mut bench).number > renewal.number);
}

#[test]
fn a_resting_sidecar_turns_read_only_without_a_leader_and_rests_again_with_the_next() {
    let mut bench = resting();
    bench.disconnect();
    bench.pass(SESSION_TTL);
    assert_eq!(
        bench.step(|manager, now| manager.mode(now)),
        SidecarMode::ReadOnly
    );
    bench.connect();
    bench.attach(&[]);
    bench.pass(RENEW_EVERY + 1);
    let renewal = bench.send().remove(0).renewals[0];
    assert!(renewal.requests_rest);
    bench.renewed(renewal.number, RenewalOutcome::Resting(ms(SESSION_TTL)));
    bench.pass(HOUR);
    assert_eq!(bench.send(), []);
    assert_eq!(
        bench.step(|manager, now| manager.mode(now)),
        SidecarMode::Normal
    );
}

#[test]
fn a_resting_sidecar_whose_read_gets_no_response_renews_until_the_quorum_is_back() {
    let mut bench = resting();
    let mode = |bench: &mut Bench| bench.step(|manager, now| manager.mode(now));
    bench.step(|manager, now| manager.read(now, ListSessions.erase(), Consistency::Linearizable));
    bench.send();
    bench.pass(SESSION_TTL);
    assert_eq!(mode(&mut bench), SidecarMode::ReadOnly);
    let unanswered = next_renewal(&mut bench);
    let renewal = next_renewal(&mut bench);
    assert!(renewal.number > unanswered.number && renewal.requests_rest);
    bench.renewed(renewal.number, RenewalOutcome::Resting(ms(SESSION_TTL)));
    bench.pass(HOUR);
    assert_eq!(bench.send(), []);
    assert_eq!(mode(&mut bench), SidecarMode::Normal);
}
