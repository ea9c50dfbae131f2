//! Releases that do not wait for the cluster, and the order of what follows them.

use sidelock_queries::ListedQuery;
use sidelock_queries::locks::GetLock;
use sidelock_sidecar::cluster_client::frame::RenewalOutcome;
use sidelock_sidecar::durable::calls::get_request;
use sidelock_sidecar::service::{Consistency, ReleaseAnswer};
use sidelock_table::command::Operation;
use sidelock_table::id::{LockName, RenewalNumber};
use sidelock_table::reply::PreviousState;
use sidelock_wire::convert::durable::DurableRequest;

use crate::durable::{durable, granted, respond, sent};
use crate::test_bench::{Bench, id, ms, request};

fn take_and_release(bench: &mut Bench, claim: &str, token: u64) {
    bench.claim_granted(claim, request("a"), token);
    let answer = bench.step(|manager, now| manager.release_async(now, &id(claim)));
    assert_eq!(answer, Some(Ok(ReleaseAnswer::Accepted)));
}

fn read(bench: &mut Bench, consistency: Consistency) {
    let request = GetLock {
        name: LockName::parse("a").expect("valid"),
        after: None,
        wait: ms(0),
    }
    .erase();
    bench.step(|manager, now| manager.read(now, request, consistency));
}

fn sent_requests(bench: &mut Bench) -> usize {
    bench
        .send()
        .iter()
        .map(|frame| frame.calls.len() + frame.queries.len())
        .sum()
}

#[test]
fn later_requests_stay_behind_a_release_that_does_not_wait() {
    let mut bench = Bench::open();
    take_and_release(&mut bench, "first", 1);
    bench.claim_later("second", request("a"));
    bench.claim_later("third", durable(request("a")));
    read(&mut bench, Consistency::Linearizable);
    assert_eq!(sent_requests(&mut bench), 0);
    assert!(matches!(
        bench.operations[1..],
        [(_, Operation::Release(_)), (_, Operation::Acquire(_))]
    ));
    read(&mut bench, Consistency::Cached);
    assert_eq!(sent_requests(&mut bench), 1, "a cached read may be stale");
    bench.applied_release(PreviousState::Held);
    assert_eq!(sent_requests(&mut bench), 2);
}

#[test]
fn only_the_read_after_a_slow_renewal_passes_a_release() {
    let mut bench = Bench::open();
    for (claim, commit_ms) in [("slow", 1_500), ("quick", 100)] {
        bench.claim_later(claim, durable(request(claim)));
        let (call, DurableRequest::Take(take)) = sent(&mut bench) else {
            panic!("expected the request for a claim");
        };
        bench.pass(commit_ms);
        respond(&mut bench, call, Ok(granted(*take, 0)));
    }
    take_and_release(&mut bench, "first", 1);
    for claim in ["unknown", "quick", "slow"] {
        bench.step(|manager, now| manager.poll_claim(now, &id(claim), None, ms(0)));
    }
    assert_eq!(sent(&mut bench).1, get_request(&id("slow"), None, ms(0)));
    bench.applied_release(PreviousState::Held);
    assert_eq!(sent_requests(&mut bench), 2);
}

#[test]
fn a_read_does_not_wait_for_a_later_release() {
    let mut bench = Bench::open();
    bench.claim_granted("first", request("a"), 1);
    read(&mut bench, Consistency::Linearizable);
    bench.step(|manager, now| manager.release_async(now, &id("first")));
    assert_eq!(sent_requests(&mut bench), 1);
}

#[test]
fn a_read_does_not_wait_for_the_release_of_a_lost_session() {
    let mut bench = Bench::open();
    take_and_release(&mut bench, "first", 1);
    read(&mut bench, Consistency::Linearizable);
    assert_eq!(sent_requests(&mut bench), 0);
    bench.renewed(RenewalNumber(1), RenewalOutcome::UnknownSession);
    assert_eq!(sent_requests(&mut bench), 1);
}

#[test]
fn the_leader_learns_whether_anybody_waits_for_a_release() {
    let flags = |bench: &mut Bench| -> Vec<(bool, bool)> {
        let frames = bench.send();
        frames
            .iter()
            .map(|it| (it.is_async, it.needs_flush))
            .collect()
    };
    let mut bench = Bench::open();
    take_and_release(&mut bench, "first", 1);
    assert_eq!(flags(&mut bench), [(true, false)]);
    read(&mut bench, Consistency::Linearizable);
    assert_eq!(flags(&mut bench), [(false, true)]);
    bench.applied_release(PreviousState::Held);

    bench.claim_granted("second", request("b"), 2);
    bench.claim_granted("third", request("c"), 3);
    bench.release("second");
    bench.step(|manager, now| manager.release_async(now, &id("third")));
    assert_eq!(flags(&mut bench), [(false, false)]);
}
