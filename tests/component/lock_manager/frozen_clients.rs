//! The waiters of a client that has let a grant expire.

use sidelock_sidecar::service::{
    Binding, ClaimError, ClaimReason, ClaimRequest, ClaimState, ClientNumber,
};
use sidelock_table::claim::EndCause;
use sidelock_table::id::Seq;

use crate::test_bench::{Bench, id, ms, waiting};

fn of_client(client: u64, lock: &str) -> ClaimRequest {
    ClaimRequest {
        client: Some(ClientNumber(client)),
        ..waiting(lock, 600_000)
    }
}

fn stream(client: u64) -> Binding {
    Binding::NeedsRenewals(ClientNumber(client))
}

fn bind(bench: &mut Bench, name: &str, client: u64) {
    let bound = bench.step(|manager, now| manager.bind_stream(now, &id(name), stream(client)));
    bound.expect("it holds");
}

/// Client 1 holds the lock `a`.
fn held() -> (Bench, Seq) {
    let mut bench = Bench::open();
    let (seq, _) = bench.claim_granted("holder", of_client(1, "a"), 42);
    bind(&mut bench, "holder", 1);
    (bench, seq)
}

fn enqueue(bench: &mut Bench, name: &str, request: ClaimRequest) -> Seq {
    bench.claim_later(name, request);
    bench.enqueue()
}

#[test]
fn a_frozen_client_blocks_a_lock_for_one_lease() {
    let (mut bench, holder) = held();
    let caller = bench.claim_later("first", of_client(1, "a"));
    let first = bench.enqueue();
    let second = enqueue(&mut bench, "second", of_client(1, "a"));
    enqueue(&mut bench, "other-lock", of_client(1, "b"));
    enqueue(&mut bench, "other-client", of_client(2, "a"));
    enqueue(&mut bench, "no-client", waiting("a", 600_000));

    bench.pass_renewed(9_999);
    assert_eq!(bench.view("first").state, ClaimState::Queued);
    bench.pass_renewed(1);
    assert_eq!(
        bench.releases(),
        [
            (second, EndCause::Cancelled),
            (first, EndCause::Cancelled),
            (holder, EndCause::LeaseExpired)
        ]
    );
    let Err(ClaimError::Ended(view)) = bench.claim_result(caller) else {
        panic!("the caller must claim again")
    };
    assert_eq!(
        (view.state, view.reason),
        (ClaimState::Cancelled, Some(ClaimReason::TtlExpired))
    );
    for name in ["other-lock", "other-client", "no-client"] {
        assert_eq!(bench.view(name).state, ClaimState::Queued, "{name}");
    }
}

#[test]
fn another_grant_of_a_frozen_client_keeps_its_lease() {
    let (mut bench, holder) = held();
    let longer = ClaimRequest {
        ttl: ms(60_000),
        ..of_client(1, "a")
    };
    bench.claim_granted("longer", longer, 43);
    bind(&mut bench, "longer", 1);
    bench.pass_renewed(10_000);
    assert_eq!(bench.releases(), [(holder, EndCause::LeaseExpired)]);
}

#[test]
fn a_client_that_has_abandoned_its_grant_keeps_its_waiters() {
    let (mut bench, holder) = held();
    enqueue(&mut bench, "waiter", of_client(1, "a"));
    bench.step(|manager, now| manager.unbind_stream(now, &id("holder"), stream(1), false));
    bench.pass_renewed(10_000);
    assert_eq!(bench.releases(), [(holder, EndCause::LeaseExpired)]);
}

#[test]
fn a_frozen_client_is_recognised_on_a_later_stream() {
    let (mut bench, _) = held();
    enqueue(&mut bench, "waiter", of_client(1, "a"));
    bench.step(|manager, now| manager.unbind_stream(now, &id("holder"), stream(1), false));
    bind(&mut bench, "holder", 2);
    bench.claim_later("waiter", of_client(2, "a"));
    bench.pass_renewed(10_000);
    assert_eq!(bench.view("waiter").state, ClaimState::Cancelled);
}

#[test]
fn grants_that_reach_their_maximum_hold_without_a_renewal_add_up_to_a_frozen_client() {
    for (renews, expected) in [(false, ClaimState::Cancelled), (true, ClaimState::Granted)] {
        let mut bench = Bench::open();
        let limited = || ClaimRequest {
            hold_max: Some(ms(4_000)),
            ..of_client(1, "a")
        };
        bench.claim_granted("first", limited(), 42);
        bind(&mut bench, "first", 1);
        let waiters = ["second", "third"].map(|name| enqueue(&mut bench, name, limited()));
        bench.pass_renewed(4_000);
        bench.grant_waiter(waiters[0], 43);
        bind(&mut bench, "second", 1);
        bench.pass_renewed(1_000);
        if renews {
            bench.renew("second").expect("it holds");
        }
        bench.pass_renewed(3_000);
        assert_eq!(bench.state("second").1, Some(ClaimReason::MaxHold));
        bench.grant_waiter(waiters[1], 44);
        assert_eq!(bench.view("third").state, expected);
    }
}
