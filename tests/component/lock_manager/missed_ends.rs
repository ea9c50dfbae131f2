//! Claims that end while their sidecar is disconnected, or just before their response.

use sidelock_sidecar::lock_manager::state::Completion;
use sidelock_sidecar::service::{ClaimError, ClaimReason, ClaimState, Unavailable};
use sidelock_table::Effect;
use sidelock_table::id::Revision;

use crate::delegations::with_delegation;
use crate::test_bench::{Bench, NO_QUORUM_AFTER, SESSION_SAFE, claim_ref, id, request, waiting};

fn reconnect_without_claims(bench: &mut Bench) {
    bench.disconnect();
    bench.connect();
    bench.attach(&[]);
}

#[test]
fn a_delegation_that_is_gone_after_a_reconnect_ends_its_holder_and_grants_nothing() {
    let (mut bench, _) = with_delegation();
    let waiter = bench.claim_later("second", waiting("a", 30_000));
    reconnect_without_claims(&mut bench);
    assert_eq!(bench.state("first").1, Some(ClaimReason::Broken));
    assert_eq!(bench.state("second").0, ClaimState::Queued);
    assert_eq!(bench.response_to(waiter), None);
}

#[test]
fn a_waiter_that_is_gone_after_a_reconnect_gets_a_response() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", waiting("a", 30_000));
    bench.enqueue();
    reconnect_without_claims(&mut bench);
    assert_eq!(
        bench.claim_result(caller),
        Err(ClaimError::Deadlock(Vec::new()))
    );
}

#[test]
fn a_grant_is_not_reported_if_it_is_unsafe_by_the_time_of_the_response() {
    for is_broken in [false, true] {
        let mut bench = Bench::open();
        let caller = bench.claim_later("c", request("a"));
        let claim = claim_ref(bench.grant(42));
        let granted = bench.claim_result(caller).expect("a grant");
        match is_broken {
            true => bench.event(Effect::BreakRequested {
                claim,
                revision: Revision(bench.revision + 1),
            }),
            false => bench.now_ms += SESSION_SAFE + 1,
        }
        let result = bench.step(|manager, now| manager.confirm_grant(now, granted));
        assert!(
            matches!(
                (is_broken, &result),
                (true, Err(ClaimError::Ended(_))) | (false, Err(ClaimError::Jeopardy(_)))
            ),
            "{result:?}"
        );
    }
}

#[test]
fn a_renewal_with_a_value_fails_without_a_quorum_but_the_claim_stays() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    bench.disconnect();
    bench.pass(NO_QUORUM_AFTER + 1);
    let result =
        bench.step(|manager, now| manager.renew_by_id(now, &id("c"), None, Some("v".into())));
    assert!(
        matches!(
            result,
            Completion::Ready(Err(ClaimError::Unavailable(Unavailable::Outage { .. })))
        ),
        "{result:?}"
    );
    assert_eq!(bench.state("c").0, ClaimState::Granted);
}
