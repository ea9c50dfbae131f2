//! Durable claims whose request the cluster does not answer.

use sidelock_sidecar::cluster_client::frame::{
    CallReply, CallRequest, CallResponse, IncomingFrame, NodeRefusal,
};
use sidelock_sidecar::lock_manager::state::{Completion, LockManager, LockManagerConfig};
use sidelock_sidecar::recovery::record::{SavedRecord, SavedState};
use sidelock_sidecar::recovery::record_codec::{decode, encode};
use sidelock_sidecar::service::{
    Binding, ClaimAnswer, ClaimError, ClaimRequest, Outage, Unavailable,
};
use sidelock_table::claim::ClaimSummary;
use sidelock_table::command::Take;
use sidelock_table::durable::view::{DurableStage, DurableView};
use sidelock_table::id::{ClaimRef, RenewalNumber, Revision, Seq, SessionId};
use sidelock_table::reply::DurableReply;
use sidelock_views::problem::Problem;
use sidelock_wire::convert::durable::DurableRequest;

use crate::test_bench::{Bench, NO_QUORUM_AFTER, config, id, ms, queueing, request, token};

const ID: &str = "the-secret-id";

pub fn durable(request: ClaimRequest) -> ClaimRequest {
    ClaimRequest {
        is_durable: true,
        ..request
    }
}

fn persistent() -> LockManagerConfig {
    LockManagerConfig {
        persist_claims: true,
        ..config()
    }
}

fn connect(mut bench: Bench) -> Bench {
    bench.connect();
    bench.attach(&[]);
    bench
}

fn open_persistent() -> Bench {
    let mut bench = connect(Bench::with(persistent()));
    bench.acknowledge();
    bench
}

/// The only call that is sent now, with its id.
pub fn sent(bench: &mut Bench) -> (u64, DurableRequest) {
    let mut calls: Vec<_> = bench.send().into_iter().flat_map(|it| it.calls).collect();
    assert_eq!(calls.len(), 1, "{calls:?}");
    let call = calls.remove(0);
    match call.request {
        CallRequest::Durable(request) => (call.id, request),
        other => panic!("{other:?}"),
    }
}

fn sent_attempt(bench: &mut Bench) -> u64 {
    match sent(bench) {
        (_, DurableRequest::Take(take)) => take.attempt,
        other => panic!("expected the request for a claim, not {other:?}"),
    }
}

fn apply_give_back(bench: &mut Bench, attempt: u64) {
    let (call, DurableRequest::Release(release)) = sent(bench) else {
        panic!("expected a give-back");
    };
    assert_eq!((release.id, release.attempt), (id(ID), Some(attempt)));
    respond(bench, call, Ok(DurableReply::Unknown));
}

pub fn respond(bench: &mut Bench, call: u64, result: Result<DurableReply, NodeRefusal>) {
    let response = CallResponse {
        id: call,
        linearizable: true,
        age: ms(0),
        result: result.map(|reply| CallReply::Durable(Box::new(reply))),
    };
    bench.receive(IncomingFrame {
        call_responses: vec![response],
        ..IncomingFrame::default()
    });
}

/// Kills the process, and starts the next one, which is not connected.
fn restart(mut bench: Bench) -> Bench {
    let mut saved = SavedState::default();
    for record in bench.manager.take_records() {
        saved.apply(decode(encode(&record)).expect("our own record"));
    }
    bench.manager = LockManager::resume(persistent(), saved, bench.now());
    bench
}

#[test]
fn an_unknown_outcome_keeps_the_code_of_its_cause_and_names_the_claim() {
    let mut bench = Bench::open();
    let caller = bench.claim_later(ID, durable(request("a")));
    sent_attempt(&mut bench);
    bench.pass(NO_QUORUM_AFTER + 1);
    let problem = Problem::from(bench.claim_result(caller).expect_err("no answer"));
    let body = serde_json::to_value(problem.body("", "")).expect("JSON");
    assert_eq!(
        [&body["code"], &body["outcome"], &body["claim_id"]],
        ["no-quorum", "unknown", ID]
    );
    assert!(
        problem.detail().contains("unknown") && !problem.detail().contains(ID),
        "{body}"
    );
}

#[test]
fn a_request_that_was_never_sent_has_changed_nothing() {
    let mut bench = Bench::open();
    bench.disconnect();
    let caller = bench.claim_later(ID, durable(request("a")));
    bench.pass(NO_QUORUM_AFTER + 1);
    let result = bench.claim_result(caller);
    assert!(
        matches!(
            result,
            Err(ClaimError::Unavailable(Unavailable::Outage {
                cause: Outage::CoreUnreachable { .. },
                ..
            }))
        ),
        "{result:?}"
    );
    assert_eq!(bench.manager.pending_give_backs(), 0);
}

#[test]
fn a_drain_waits_for_a_give_back_that_has_outlasted_the_lease() {
    let mut bench = Bench::open();
    bench.claim_later(ID, durable(request("a")));
    let attempt = sent_attempt(&mut bench);
    bench.disconnect();
    bench.pass(60_000);
    bench.step(|manager, now| manager.start_drain(now));
    assert_eq!(bench.manager.unfinished_claims(), 1);
    let mut bench = connect(bench);
    bench.pass(500);
    apply_give_back(&mut bench, attempt);
    assert_eq!(bench.manager.unfinished_claims(), 0);
}

#[test]
fn a_repeated_request_is_sent_after_the_give_back_of_the_earlier_one() {
    let mut bench = Bench::open();
    let caller = bench.claim_later(ID, durable(request("a")));
    let first = sent_attempt(&mut bench);
    bench.step(|manager, now| manager.cancel_caller(now, caller, Some(&id(ID))));
    bench.claim_later(ID, durable(request("a")));
    apply_give_back(&mut bench, first);
    assert_ne!(sent_attempt(&mut bench), first);
}

#[test]
fn the_next_process_gives_back_what_a_killed_one_has_requested() {
    let mut bench = open_persistent();
    bench.claim_later(ID, durable(request("a")));
    sent_attempt(&mut bench);
    assert_eq!(restart(bench).manager.pending_give_backs(), 1);
}

#[test]
fn an_id_belongs_to_one_kind_of_claim() {
    for (first, second) in [
        (durable(request("a")), request("a")),
        (request("a"), durable(request("a"))),
    ] {
        let mut bench = Bench::open();
        bench.claim_later(ID, first);
        assert_eq!(
            bench.claim_now(ID, second),
            Err(ClaimError::Conflict(id(ID)))
        );
    }
}

#[test]
fn earlier_releases_find_nothing_in_the_records_of_durable_claims() {
    let mut bench = open_persistent();
    bench.claim_later(ID, durable(queueing("a", 60_000)));
    let records = bench.manager.snapshot_records(bench.now());
    let newer: Vec<_> = records
        .iter()
        .map(encode)
        .filter(|it| it.newer.is_some())
        .collect();
    assert_eq!(newer.len(), 2, "the claim and its attempt: {records:?}");
    for mut message in newer {
        message.newer = None;
        assert!(matches!(
            decode(message),
            Some(SavedRecord::LatestTokens(Seq(0), _))
        ));
    }
}

#[test]
fn the_longest_hold_of_a_policy_survives_a_restart() {
    let mut bench = open_persistent();
    let limited = ClaimRequest {
        hold_max: Some(ms(2_000)),
        ..request("a")
    };
    bench.claim_granted("c", limited, 5);
    assert_eq!(restart(bench).view("c").expires_in, Some(ms(2_000)));
}

fn limited(lock: &str, hold_ms: u64) -> ClaimRequest {
    ClaimRequest {
        hold_max: Some(ms(hold_ms)),
        stated_hold_max: Some(ms(hold_ms)),
        ..request(lock)
    }
}

#[test]
fn a_repeated_request_must_state_the_same_longest_hold_also_after_a_restart() {
    let mut bench = open_persistent();
    bench.claim_granted("c", limited("a", 2_000), 5);
    let mut bench = restart(bench);
    for (request, is_same) in [
        (limited("a", 2_000), true),
        (limited("a", 3_000), false),
        (request("a"), false),
    ] {
        let answer = bench.claim_now("c", request);
        assert_eq!(
            answer != Err(ClaimError::Conflict(id("c"))),
            is_same,
            "{answer:?}"
        );
    }
}

#[test]
fn a_restart_never_shortens_the_extended_lease_of_a_bound_claim() {
    let mut bench = open_persistent();
    bench.claim_granted("c", request("a"), 5);
    let bound = bench.step(|manager, now| {
        manager.bind_stream(now, &id("c"), Binding::NeedsRenewals(Default::default()))
    });
    bound.expect("it holds");
    bench.pass_renewed(9_000);
    bench.step(|manager, now| manager.extend_bound_lease(now, &id("c")));
    assert_eq!(restart(bench).view("c").expires_in, Some(ms(10_000)));
}

#[test]
fn a_take_with_a_maximum_hold_time_has_its_own_kind_of_request() {
    let mut bench = Bench::open();
    bench.claim_later(ID, durable(limited("a", 2_000)));
    let (_, request) = sent(&mut bench);
    let on_wire = sidelock_wire::v1::DurableRequest::from(&request).request;
    assert!(matches!(
        on_wire,
        Some(sidelock_wire::v1::durable_request::Request::LimitedTake(_))
    ));
}

pub fn granted(take: Take, queued_ms: u32) -> DurableReply {
    DurableReply::Found(DurableView {
        claim: ClaimSummary {
            claim: ClaimRef {
                session: SessionId(1),
                seq: Seq(1),
            },
            info: take.acquire.info,
            identity: "pod".into(),
        },
        attempt: take.attempt,
        locks: take.acquire.locks.into(),
        metadata: take.acquire.metadata,
        value: None,
        ttl_ms: take.ttl_ms,
        left_ms: take.ttl_ms,
        waited_ms: 0,
        queued_ms,
        number: RenewalNumber(1),
        revision: Revision(1),
        stage: DurableStage::Holding {
            tokens: vec![token(5)],
            granted_at: Revision(1),
            ending: None,
            leave_request: None,
            is_restored: false,
        },
    })
}

#[test]
fn the_time_in_the_leaders_queue_counts_unless_a_claim_was_resent() {
    for (is_resent, expires_in_ms) in [(false, 9_500), (true, 8_000)] {
        let mut bench = Bench::open();
        let caller = bench.claim_later(ID, durable(request("a")));
        let mut call = sent(&mut bench);
        if is_resent {
            bench.disconnect();
            bench = connect(bench);
            call = sent(&mut bench);
        }
        let (call, DurableRequest::Take(take)) = call else {
            panic!("expected the request for a claim");
        };
        bench.pass(2_000);
        respond(&mut bench, call, Ok(granted(*take, 1_500)));
        let Ok(ClaimAnswer::Granted(view)) = bench.claim_result(caller) else {
            panic!("granted");
        };
        assert_eq!(view.expires_in, Some(ms(expires_in_ms)));
        assert!(view.safe_for < view.expires_in && view.safe_for > Some(ms(expires_in_ms - 500)));
    }
}

#[test]
fn a_delete_whose_caller_has_left_uses_up_the_id_of_a_later_cancelled_claim() {
    let mut bench = Bench::open();
    let delete = bench.step(|manager, now| manager.release_by_id(now, &id(ID), false));
    let Completion::Pending(deleter) = delete else {
        panic!("only the cluster knows whether the id is that of a durable claim");
    };
    let (call, _) = sent(&mut bench);
    let claimer = bench.claim_later(ID, request("a"));
    bench.send();
    for caller in [deleter, claimer] {
        bench.step(|manager, now| manager.cancel_caller(now, caller, Some(&id(ID))));
    }
    assert_eq!(bench.releases().len(), 1);
    respond(&mut bench, call, Ok(DurableReply::Unknown));
    let again = bench.claim_now(ID, request("a"));
    assert!(matches!(again, Err(ClaimError::Ended(_))), "{again:?}");
}
