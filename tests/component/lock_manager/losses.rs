//! Telemetry counts a hold as lost if its app has seen a loss, and only then.

use sidelock_sidecar::service::ClaimState;
use sidelock_sidecar::telemetry_event::TelemetryEvent;
use sidelock_wire::convert::durable::DurableRequest;

use crate::durable::{durable, granted, respond, sent};
use crate::test_bench::{Bench, SESSION_SAFE, id, ms, request};

fn observed() -> Bench {
    let mut bench = Bench::open();
    bench.manager.enable_telemetry();
    bench
}

/// The states in which claims have ended, and the number of losses.
fn counted(bench: &mut Bench) -> (Vec<ClaimState>, usize) {
    let (mut states, mut losses) = (Vec::new(), 0);
    for event in bench.manager.take_telemetry_events() {
        match event {
            TelemetryEvent::ClaimEnded { state, .. } => states.push(state),
            TelemetryEvent::HoldLost(_) => losses += 1,
            _ => {}
        }
    }
    (states, losses)
}

#[test]
fn a_release_is_a_loss_after_the_safe_deadline_or_if_the_app_says_so() {
    for (held, hold_max, is_reported, state) in [
        (SESSION_SAFE - 100, None, false, ClaimState::Released),
        (SESSION_SAFE - 100, None, true, ClaimState::Lost),
        (SESSION_SAFE + 100, None, false, ClaimState::Lost),
        (900, Some(ms(1_000)), true, ClaimState::Revoked),
    ] {
        let (mut bench, mut claim) = (observed(), request("a"));
        (claim.ttl, claim.hold_max) = (ms(60_000), hold_max);
        bench.claim_granted("c", claim, 1);
        bench.pass(held);
        if is_reported {
            bench.step(|manager, now| manager.report_loss(now, &id("c")));
        }
        bench.release("c");
        assert_eq!(
            counted(&mut bench),
            (vec![state], usize::from(state != ClaimState::Released))
        );
    }
}

#[test]
fn the_expiry_of_a_durable_claim_is_one_loss_if_its_app_comes_back() {
    let (mut bench, mut claim) = (observed(), durable(request("a")));
    claim.ttl = ms(1_000);
    bench.claim_later("c", claim);
    let (call, DurableRequest::Take(take)) = sent(&mut bench) else {
        panic!("not a claim");
    };
    respond(&mut bench, call, Ok(granted(*take, 0)));
    bench.pass(1_500);
    assert_eq!(counted(&mut bench), (vec![ClaimState::Expired], 0));
    for losses in [1, 0] {
        bench.step(|manager, now| manager.report_loss(now, &id("c")));
        assert_eq!(counted(&mut bench), (vec![], losses));
    }
}
