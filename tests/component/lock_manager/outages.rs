//! The modes of a sidecar: which requests it serves without a quorum.

use sidelock_queries::locks::GetLock;
use sidelock_queries::token::VerifyToken;
use sidelock_queries::{AnyOutput, AnyQuery, ListedQuery};
use sidelock_sidecar::cluster_client::frame::{
    IncomingFrame, LeaderStatus, NodeRefusal, QueryResponse, Slowness,
};
use sidelock_sidecar::lock_manager::state::{CallerResponse, Completion};
use sidelock_sidecar::service::{
    ClaimError, ClaimRequest, ClaimState, Consistency, HolderView, LockView, ModeReason, Outage,
    ReleaseAnswer, SidecarMode, Unavailable,
};
use sidelock_table::claim::{ClaimInfo, EndCause, LockRequest, Mode};
use sidelock_table::id::{ClaimRef, LockName, Revision, Seq, SessionId, Token};

use crate::test_bench::{Bench, NO_QUORUM_AFTER, id, ms, request, waiting};

fn mode(bench: &mut Bench) -> SidecarMode {
    bench
        .step(|manager, now| manager.mode_view(now))
        .status
        .mode
}

#[test]
fn an_idle_cluster_is_no_outage() {
    let mut bench = Bench::open();
    bench.pass_renewed(60_000);
    assert_eq!(mode(&mut bench), SidecarMode::Normal);
}

#[test]
fn without_a_quorum_new_claims_wait_for_3_seconds_and_are_then_refused_at_once() {
    let mut bench = Bench::open();
    bench.disconnect();
    let held = bench.claim_later("c", request("a"));
    bench.pass(NO_QUORUM_AFTER - 10);
    assert!(bench.response_to(held).is_none());
    let later = bench.claim_later("d", request("a"));
    bench.pass(20);
    for caller in [held, later] {
        assert!(matches!(
            bench.claim_result(caller),
            Err(ClaimError::Unavailable(Unavailable::Outage {
                cause: Outage::CoreUnreachable { .. },
                ..
            }))
        ));
    }
    assert_eq!(mode(&mut bench), SidecarMode::ReadOnly);
    assert!(matches!(
        bench.claim_now("e", request("a")),
        Err(ClaimError::Unavailable(Unavailable::Outage {
            cause: Outage::CoreUnreachable { .. },
            ..
        }))
    ));
}

#[test]
fn a_core_that_answers_without_a_leader_is_no_quorum() {
    let mut bench = Bench::open();
    bench.leader(false);
    bench.pass(NO_QUORUM_AFTER);
    match bench.claim_now("c", request("a")) {
        Err(ClaimError::Unavailable(Unavailable::Outage {
            cause: Outage::NoQuorum,
            retry_after,
        })) => {
            assert!(!retry_after.is_zero());
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_leader_that_acknowledges_nothing_is_named() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", request("a"));
    bench.send();
    bench.pass(NO_QUORUM_AFTER);
    assert!(matches!(
        bench.claim_result(caller),
        Err(ClaimError::Unavailable(Unavailable::Outage {
            cause: Outage::LeaderSilent { .. },
            ..
        }))
    ));
    // The claim was sent. If the cluster grants it later, the sidecar returns it.
    let seq = bench.last_acquire().0;
    assert_eq!(bench.releases(), [(seq, EndCause::GrantTooLate)]);
}

#[test]
fn a_slow_cluster_gets_twice_the_time_and_is_then_named() {
    for (slowness, is_durable) in [(Slowness::Commits, false), (Slowness::Disk(1), true)] {
        let mut bench = Bench::open();
        let mut claim = request("a");
        claim.is_durable = is_durable;
        let caller = bench.claim_later("c", claim);
        bench.send();
        // The report also extends requests that are older than it.
        bench.pass(1_000);
        bench.slow_leader(true, Some(slowness));
        bench.pass(2 * NO_QUORUM_AFTER - 1_001);
        assert!(bench.response_to(caller).is_none(), "{slowness:?}");
        assert_eq!(mode(&mut bench), SidecarMode::Normal);
        bench.pass(1);
        let error = bench.claim_result(caller).expect_err("no reply has come");
        assert!(format!("{error:?}").contains("Slow"), "{error:?}");
        bench.pass(999);
        assert_eq!(mode(&mut bench), SidecarMode::Normal, "three fsyncs of 2 s");
        bench.pass(1);
        assert_eq!(mode(&mut bench), SidecarMode::ReadOnly);
    }
}

#[test]
fn a_durable_renewal_waits_until_the_quorum_counts_as_lost() {
    for (slowness, timeout_ms) in [(None, 3_000), (Some(Slowness::Disk(1)), 7_000)] {
        let mut bench = Bench::open();
        let renewal = bench.step(|manager, now| manager.renew_by_id(now, &id("c"), None, None));
        let Completion::Pending(caller) = renewal else {
            panic!("the cluster must renew the claim");
        };
        bench.send();
        bench.pass(1_000);
        bench.slow_leader(true, slowness);
        bench.pass(timeout_ms - 1_001);
        assert!(bench.response_to(caller).is_none(), "{slowness:?}");
        bench.pass(1);
        assert!(bench.response_to(caller).is_some(), "{slowness:?}");
        assert_eq!(mode(&mut bench), SidecarMode::ReadOnly);
    }
}

#[test]
fn an_election_with_a_slow_disk_gets_the_time_for_three_fsyncs() {
    let mut bench = Bench::open();
    bench.slow_leader(true, Some(Slowness::SpareDisk(1)));
    bench.disconnect();
    bench.pass(2 * NO_QUORUM_AFTER + 999);
    assert_eq!(mode(&mut bench), SidecarMode::Normal);
    bench.pass(1);
    assert_eq!(mode(&mut bench), SidecarMode::ReadOnly);
}

/// A leader that dies soon after its report must still confirm that renewal.
#[test]
fn the_report_of_a_slow_disk_brings_a_renewal_unless_the_last_one_is_recent() {
    for (age_ms, renewals) in [(900, 0), (1_100, 1)] {
        let mut bench = Bench::open();
        bench.pass(age_ms);
        bench.slow_leader(true, Some(Slowness::Disk(1)));
        let sent = bench.send().into_iter().flat_map(|frame| frame.renewals);
        assert_eq!(sent.count(), renewals, "after {age_ms} ms");
    }
}

#[test]
fn a_refused_claim_may_be_put_again_when_the_core_is_back() {
    let mut bench = Bench::open();
    bench.disconnect();
    bench.claim_later("c", request("a"));
    bench.pass(NO_QUORUM_AFTER);
    bench.connect();
    bench.attach(&[]);
    assert_eq!(mode(&mut bench), SidecarMode::Normal);
    bench.acknowledge();
    bench.claim_granted("c", request("a"), 42);
}

#[test]
fn without_a_quorum_granted_claims_stay_safe_until_the_deadline() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    bench.disconnect();
    bench.pass(NO_QUORUM_AFTER + 1);
    assert_eq!(mode(&mut bench), SidecarMode::ReadOnly);
    let view = bench.renew("c").expect("still safe");
    assert_eq!(view.state, ClaimState::Granted);
    assert_eq!(view.mode, SidecarMode::ReadOnly);
}

#[test]
fn without_a_quorum_releases_are_accepted_and_sent_later() {
    let mut bench = Bench::open();
    bench.claim_granted("c", request("a"), 42);
    bench.claim_granted("d", request("b"), 43);
    bench.disconnect();
    let Completion::Pending(caller) = bench.release("c") else {
        panic!("the sidecar still waits for the cluster");
    };
    bench.pass(NO_QUORUM_AFTER + 1);
    assert!(matches!(
        bench.response_to(caller),
        Some(CallerResponse::Release(Ok(ReleaseAnswer::Accepted)))
    ));
    assert_eq!(
        bench.release("d"),
        Completion::Ready(Ok(ReleaseAnswer::Accepted))
    );
    bench.connect();
    bench.attach_after(&[(1, &[42]), (2, &[43])], sidelock_table::id::Seq(2));
    assert_eq!(bench.releases().len(), 2);
}

#[test]
fn waiting_claims_keep_their_place() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", waiting("a", 60_000));
    bench.enqueue();
    bench.disconnect();
    bench.pass(NO_QUORUM_AFTER + 1);
    assert!(bench.response_to(caller).is_none());
    bench.connect();
    bench.attach(&[(1, &[])]);
    bench.acknowledge();
    bench.grant_waiter(sidelock_table::id::Seq(1), 42);
    assert!(bench.claim_result(caller).is_ok());
}

fn read_request() -> AnyQuery {
    GetLock {
        name: LockName::parse("a").expect("valid"),
        after: None,
        wait: ms(0),
    }
    .erase()
}

fn response(id: u64, linearizable: bool) -> QueryResponse {
    QueryResponse {
        id,
        linearizable,
        age: ms(5),
        result: Ok(AnyOutput::new::<GetLock>(LockView {
            name: LockName::parse("a").expect("valid"),
            holders: Vec::new(),
            holder_count: 0,
            queue: Vec::new(),
            waiter_count: 0,
            lock_delay_ms: None,
            revision: Revision(1),
        })),
    }
}

fn receive_response(bench: &mut Bench, message: QueryResponse) {
    bench.receive(IncomingFrame {
        query_responses: vec![message],
        ..Default::default()
    });
}

/// Refuses the only pending read.
fn refuse_read(bench: &mut Bench, refusal: NodeRefusal) {
    let query = bench.send().remove(0).queries.remove(0);
    let message = QueryResponse {
        result: Err(refusal),
        ..response(query.id, true)
    };
    receive_response(bench, message);
}

fn start_read(bench: &mut Bench, consistency: Consistency) -> Completion<Result<(), Unavailable>> {
    match bench.step(|manager, now| manager.read(now, read_request(), consistency)) {
        Completion::Ready(done) => Completion::Ready(done.map(|_| ())),
        Completion::Pending(caller) => Completion::Pending(caller),
    }
}

#[test]
fn a_linearizable_read_is_refused_rather_than_stale() {
    let mut bench = Bench::open();
    let Completion::Pending(caller) = start_read(&mut bench, Consistency::Linearizable) else {
        panic!("the leader may still answer");
    };
    let frames = bench.send();
    assert!(frames[0].queries[0].linearizable);
    // A response that is not linearizable is not enough.
    let id = frames[0].queries[0].id;
    receive_response(&mut bench, response(id, false));
    assert!(bench.response_to(caller).is_none());
    bench.leader(false);
    bench.pass(NO_QUORUM_AFTER + 1);
    assert!(matches!(
        bench.response_to(caller),
        Some(CallerResponse::Read(Err(Unavailable::Outage { .. })))
    ));
    assert!(matches!(
        start_read(&mut bench, Consistency::Linearizable),
        Completion::Ready(Err(Unavailable::Outage { .. }))
    ));
}

#[test]
fn an_available_read_falls_back_to_any_node_that_answers() {
    let mut bench = Bench::open();
    let Completion::Pending(caller) = start_read(&mut bench, Consistency::Available) else {
        panic!("the leader may still answer");
    };
    let first = bench.send().remove(0).queries.remove(0);
    assert!(first.linearizable);
    let refusal = QueryResponse {
        result: Err(NodeRefusal::NoQuorum),
        ..response(first.id, true)
    };
    receive_response(&mut bench, refusal);
    let second = bench.send().remove(0).queries.remove(0);
    assert!(!second.linearizable);
    receive_response(&mut bench, response(second.id, false));
    match bench.response_to(caller) {
        Some(CallerResponse::Read(Ok(read))) => assert!(!read.linearizable && read.age == ms(5)),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_long_poll_without_a_change_is_no_outage() {
    let mut bench = Bench::open();
    let watch = GetLock {
        name: LockName::parse("a").expect("valid"),
        after: Some(Revision(1)),
        wait: ms(30_000),
    }
    .erase();
    for consistency in [Consistency::Available, Consistency::Linearizable] {
        let watch = watch.clone();
        let read = bench.step(|manager, now| manager.read(now, watch, consistency));
        assert!(matches!(read, Completion::Pending(_)));
    }
    assert_eq!(bench.send()[0].queries.len(), 2);
    bench.pass_renewed(20_000);
    assert_eq!(mode(&mut bench), SidecarMode::Normal);
}

#[test]
fn a_refused_read_is_no_outage() {
    for refusal in [NodeRefusal::Forbidden, NodeRefusal::DelegateUnreachable] {
        let mut bench = Bench::open();
        start_read(&mut bench, Consistency::Linearizable);
        refuse_read(&mut bench, refusal);
        bench.pass(NO_QUORUM_AFTER + 10);
        assert_eq!(mode(&mut bench), SidecarMode::Normal);
    }
}

#[test]
fn a_refused_read_does_not_hide_an_unanswered_claim() {
    let mut bench = Bench::open();
    bench.claim_later("c", request("b"));
    start_read(&mut bench, Consistency::Linearizable);
    refuse_read(&mut bench, NodeRefusal::Forbidden);
    bench.pass(NO_QUORUM_AFTER + 10);
    assert_eq!(mode(&mut bench), SidecarMode::ReadOnly);
}

#[test]
fn a_reply_counts_even_if_its_caller_is_gone() {
    let mut bench = Bench::open();
    let Completion::Pending(caller) = start_read(&mut bench, Consistency::Linearizable) else {
        panic!("the leader may still answer");
    };
    let query = bench.send().remove(0).queries.remove(0);
    bench.step(|manager, now| manager.cancel_caller(now, caller, None));
    receive_response(&mut bench, response(query.id, true));
    bench.pass(NO_QUORUM_AFTER + 10);
    assert_eq!(mode(&mut bench), SidecarMode::Normal);
}

#[test]
fn a_read_follows_its_stream_to_another_node() {
    let mut bench = Bench::open();
    let Completion::Pending(caller) = start_read(&mut bench, Consistency::Available) else {
        panic!("the leader may still answer");
    };
    let first = bench.send().remove(0).queries.remove(0);
    bench.disconnect();
    bench.connect();
    let again = bench.send().remove(0).queries.remove(0);
    assert_eq!(first.id, again.id);
    receive_response(&mut bench, response(again.id, true));
    assert!(bench.response_to(caller).is_some());
}

#[test]
fn a_drain_refuses_new_and_waiting_claims() {
    let mut bench = Bench::open();
    let caller = bench.claim_later("c", waiting("a", 60_000));
    bench.enqueue();
    bench.step(|manager, now| manager.start_drain(now));
    assert!(matches!(
        bench.claim_result(caller),
        Err(ClaimError::Unavailable(Unavailable::Draining))
    ));
    assert!(matches!(
        bench.claim_now("d", request("a")),
        Err(ClaimError::Unavailable(Unavailable::Draining))
    ));
    assert!(
        bench
            .step(|manager, now| manager.close_session(now))
            .is_some()
    );
}

#[test]
fn a_prefix_is_added_to_names_and_removed_from_responses() {
    use std::sync::Arc;
    let mut bench = Bench::with(sidelock_sidecar::lock_manager::state::LockManagerConfig {
        memory: Default::default(),
        node_count: 1,
        session_ttl: ms(10_000),
        identity: Arc::from("bench"),
        clock_margin: sidelock_sidecar::session::safe_deadline::ClockMargin {
            drift_max_ppm: 10_000,
            reserve: ms(100),
        },
        no_quorum_after: ms(NO_QUORUM_AFTER),
        name_prefix: sidelock_queries::NamePrefix::new("team/"),
        delegations_enabled: false,
        persist_claims: false,
        rng_seed: [1; 32],
    });
    bench.connect();
    bench.attach(&[]);
    bench.acknowledge();
    let caller = bench.claim_later("c", request("a"));
    assert_eq!(bench.last_acquire().1.locks[0].name.as_str(), "team/a");
    let mut refusal = crate::test_bench::held_by_other();
    if let sidelock_table::reply::Refusal::Held { lock, .. } = &mut refusal {
        *lock = LockName::parse("team/a").expect("valid");
    }
    bench.refuse(refusal);
    match bench.claim_result(caller) {
        Err(ClaimError::Held(contention)) => assert_eq!(contention.lock.as_str(), "a"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn without_a_quorum_verify_confirms_no_token() {
    let mut bench = Bench::open();
    let (_, view) = bench.claim_granted("c", request("a"), 7);
    let token = view.tokens[0];
    bench.disconnect();
    bench.pass(NO_QUORUM_AFTER);
    let verify = |bench: &mut Bench, token: Token| {
        let request = VerifyToken {
            name: LockName::parse("a").expect("a name"),
            token,
        }
        .erase();
        bench.step(|manager, now| manager.read(now, request, Consistency::Linearizable))
    };
    // An operator may have broken the lock.
    assert!(matches!(
        verify(&mut bench, token),
        Completion::Ready(Err(_))
    ));
    let another = Token::new(token.get() + 1).expect("a token");
    assert!(matches!(
        verify(&mut bench, another),
        Completion::Ready(Err(_))
    ));
    // After the safe deadline, the sidecar confirms no token, even if the lease of the claim is longer.
    bench.pass(10_000);
    assert!(matches!(
        verify(&mut bench, token),
        Completion::Ready(Err(_))
    ));
}

#[test]
fn without_a_cluster_a_cached_read_shows_own_and_other_holders() {
    let mut bench = Bench::open();
    let shared = ClaimRequest {
        locks: vec![LockRequest {
            mode: Mode::Shared,
            ..request("a").locks.remove(0)
        }],
        ..request("a")
    };
    bench.claim_granted("c", shared, 7);
    start_read(&mut bench, Consistency::Cached);
    let query = bench.send().remove(0).queries.remove(0);
    let mut message = response(query.id, false);
    let mut view = message.result.unwrap().take::<GetLock>();
    view.holders = vec![other_holder()];
    view.waiter_count = 3;
    message.result = Ok(AnyOutput::new::<GetLock>(view));
    receive_response(&mut bench, message);
    bench.disconnect();
    bench.pass(NO_QUORUM_AFTER);
    let Completion::Ready(Ok(read)) =
        bench.step(|manager, now| manager.read(now, read_request(), Consistency::Cached))
    else {
        panic!("the earlier response is cached");
    };
    assert!(!read.linearizable && read.age >= ms(NO_QUORUM_AFTER));
    let view = read.value.take::<GetLock>();
    let holders: Vec<_> = view
        .holders
        .iter()
        .map(|one| one.info.claim_id.as_str())
        .collect();
    assert_eq!((holders, view.waiter_count), (vec!["c", "theirs"], 3));
}

fn other_holder() -> HolderView {
    HolderView {
        is_delegated: false,
        lease_left_ms: None,
        claim: ClaimRef {
            session: SessionId(999),
            seq: Seq(1),
        },
        info: ClaimInfo::new(crate::test_bench::id("theirs")),
        identity: "elsewhere".into(),
        mode: Mode::Shared,
        token: crate::test_bench::token(6),
        metadata: std::collections::BTreeMap::default(),
        value: None,
        break_requested: false,
    }
}

#[test]
fn an_overloaded_sidecar_refuses_claims_and_returns_a_retry_time() {
    let mut bench = Bench::open();
    // The cluster does not answer, so only a limited number of claims may wait for it.
    let mut admitted = 0;
    let refused = loop {
        let name = format!("c{admitted}");
        match bench.claim(&name, request("a")) {
            Completion::Pending(_) => admitted += 1,
            Completion::Ready(Err(error)) => break error,
            Completion::Ready(Ok(_)) => panic!("the cluster has not answered"),
        }
        assert!(admitted < 100_000, "there must be a limit");
    };
    match refused {
        ClaimError::Unavailable(Unavailable::Overloaded { retry_after }) => {
            assert!(!retry_after.is_zero());
        }
        other => panic!("{other:?}"),
    }
    let view = bench.step(|manager, now| manager.mode_view(now));
    assert_eq!(view.status.reason, Some(ModeReason::Overloaded));
    assert_eq!(view.status.mode, SidecarMode::Normal);
    // Releases are never refused.
    bench.send();
    bench.pass(10);
    assert_eq!(
        bench.release_and_apply("unknown"),
        Err(ClaimError::NotFound(id("unknown")))
    );
}

#[test]
fn the_bound_counts_from_when_the_leader_lost_its_quorum() {
    let mut bench = Bench::open();
    bench.pass_renewed(20_000);
    // The outage cannot have begun before the last acknowledged renewal.
    let last_quorum = bench
        .step(|manager, now| manager.mode_view(now))
        .last_quorum_ago;
    let last_quorum = last_quorum.expect("it renews");
    bench.pass(1_000_u64.saturating_sub(u64::try_from(last_quorum.as_millis()).expect("small")));
    let leader = Some(LeaderStatus {
        slowness: None,
        term: 1,
        is_leader: false,
        no_quorum_for: ms(700),
        has_open_failed: false,
    });
    bench.receive(IncomingFrame {
        leader_status: leader,
        ..IncomingFrame::default()
    });
    bench.pass(NO_QUORUM_AFTER - 700 - 10);
    assert_eq!(mode(&mut bench), SidecarMode::Normal);
    bench.pass(20);
    assert_eq!(mode(&mut bench), SidecarMode::ReadOnly);
}

#[test]
fn an_unusable_reply_is_reported_and_is_no_outage() {
    let mut bench = Bench::open();
    for refusal in [NodeRefusal::Invalid, NodeRefusal::TooLarge] {
        let Completion::Pending(caller) = start_read(&mut bench, Consistency::Linearizable) else {
            panic!("the leader may still answer");
        };
        refuse_read(&mut bench, refusal.clone());
        let answer = bench.response_to(caller);
        assert!(
            matches!(
                answer,
                Some(CallerResponse::Read(Err(Unavailable::UnusableReply { .. })))
            ),
            "{refusal:?}: {answer:?}"
        );
    }
    let Completion::Pending(caller) = start_read(&mut bench, Consistency::Linearizable) else {
        panic!("the leader may still answer");
    };
    refuse_read(&mut bench, NodeRefusal::Overloaded);
    assert!(matches!(
        bench.response_to(caller),
        Some(CallerResponse::Read(Err(Unavailable::Overloaded { .. })))
    ));
    bench.pass(NO_QUORUM_AFTER + 10);
    assert_eq!(mode(&mut bench), SidecarMode::Normal);
}
