//! Delegations: when a sidecar grants locks without the cluster, and when it must not.

use prost::Message;
use sidelock_queries::ListedQuery;
use sidelock_queries::locks::GetLock;
use sidelock_queries::token::VerifyToken;
use sidelock_sidecar::cluster_client::codec;
use sidelock_sidecar::cluster_client::frame::{IncomingFrame, OperationResponse};
use sidelock_sidecar::lock_manager::state::{CallerResponse, Completion, LockManagerConfig};
use sidelock_sidecar::service::{
    ClaimAnswer, ClaimError, ClaimRequest, ClaimState, Consistency, ReleaseAnswer, Unavailable,
};
use sidelock_table::Effect;
use sidelock_table::claim::Mode;
use sidelock_table::command::Operation;
use sidelock_table::id::{
    ClaimId, ClaimRef, LockName, OwnerId, Revision, Seq, SessionId, TokenBlock,
};
use sidelock_table::reply::{
    DelegationGrant, Grant, OperationReply, PreviousState, SequencedReply,
};
use sidelock_table::views::contention::LOCAL_QUEUE_INTERVAL;
use sidelock_table::views::session_snapshot::DelegationSnapshot;
use sidelock_wire::FRAME_BYTES_MAX;

use crate::test_bench::{
    Bench, NO_QUORUM_AFTER, SESSION_SAFE, claim_ref, config, id, request, token, waiting,
};

/// A lock manager that has used `a` once and requests its delegation for a second claim.
pub fn with_second_request() -> (Bench, Seq) {
    let mut bench = Bench::with(LockManagerConfig {
        delegations_enabled: true,
        ..config()
    });
    bench.connect();
    bench.attach(&[]);
    bench.acknowledge();
    bench.claim_granted("once", request("a"), 1);
    bench.release("once");
    bench.applied_release(PreviousState::Held);
    bench.claim_later("first", request("a"));
    bench.send();
    let request = bench.operations.iter().rev().find_map(|(seq, operation)| {
        matches!(operation, Operation::Delegate { .. }).then_some(*seq)
    });
    (
        bench,
        request.expect("the second use requests a delegation"),
    )
}

pub fn with_delegation() -> (Bench, Seq) {
    let (mut bench, seq) = with_second_request();
    assert_eq!(delegate(&mut bench, 10), seq);
    assert_eq!(bench.state("first").0, ClaimState::Granted);
    (bench, seq)
}

fn recall(bench: &mut Bench, claim: Seq) {
    bench.event(Effect::Recalled {
        claim: claim_ref(claim),
        revision: Revision(bench.revision + 1),
        usage_requested: false,
        requested_by: None,
    });
}

fn sent_count(bench: &mut Bench) -> usize {
    bench.send();
    bench.operations.len()
}

#[test]
fn after_a_local_release_the_next_claim_is_granted_without_a_message() {
    let (mut bench, _) = with_delegation();
    let before = sent_count(&mut bench);
    for round in 0..20 {
        let last = if round == 0 {
            "first".to_owned()
        } else {
            format!("c{}", round - 1)
        };
        assert_eq!(
            bench.release(&last),
            Completion::Ready(Ok(ReleaseAnswer::Released))
        );
        let answer = bench.claim_now(&format!("c{round}"), request("a"));
        let Ok(ClaimAnswer::Granted(view)) = answer else {
            panic!("{answer:?}")
        };
        assert!(view.granted_locally);
        assert_eq!(
            view.tokens,
            [token(11 + round)],
            "each grant has the next token"
        );
    }
    assert_eq!(sent_count(&mut bench), before);
}

#[test]
fn local_waiters_are_granted_in_order() {
    let (mut bench, _) = with_delegation();
    let one = bench.claim_later("one", waiting("a", 5_000));
    let two = bench.claim_later("two", waiting("a", 5_000));
    let before = sent_count(&mut bench);
    assert!(matches!(
        bench.claim_now("try", request("a")),
        Err(ClaimError::Held(_))
    ));
    bench.release("first");
    assert!(bench.claim_result(one).is_ok());
    assert!(bench.response_to(two).is_none());
    bench.release("one");
    assert!(bench.claim_result(two).is_ok());
    assert_eq!(sent_count(&mut bench), before);
}

#[test]
fn past_the_deadline_nothing_is_granted_locally() {
    let (mut bench, _) = with_delegation();
    let waiting = bench.claim_later("second", waiting("a", 30_000));
    // The process was paused, and nothing else is wrong.
    bench.now_ms += SESSION_SAFE + 1;
    bench.release("first");
    assert_eq!(bench.state("second").0, ClaimState::Queued);
    assert!(bench.response_to(waiting).is_none());
    let answer = bench.claim_now("late", request("a"));
    let is_refused = matches!(
        answer,
        Err(ClaimError::Unavailable(Unavailable::Jeopardy { .. }))
    );
    assert!(is_refused, "{answer:?}");
}

#[test]
fn in_read_only_mode_nothing_is_granted_locally() {
    let (mut bench, _) = with_delegation();
    bench.release("first");
    bench.disconnect();
    bench.pass(NO_QUORUM_AFTER + 100);
    let answer = bench.claim_now("late", request("a"));
    assert!(
        matches!(answer, Err(ClaimError::Unavailable(_))),
        "{answer:?}"
    );
}

#[test]
fn a_recalled_lock_is_returned_after_the_requests_of_local_waiters() {
    let (mut bench, seq) = with_delegation();
    bench.claim_later("waits", waiting("a", 60_000));
    let before = sent_count(&mut bench);
    recall(&mut bench, seq);
    bench.send();
    let [
        (
            _,
            Operation::AcquireReserved {
                acquire, request, ..
            },
        ),
        (_, Operation::ReturnDelegation(returned)),
    ] = &bench.operations[before..]
    else {
        panic!("{:?}", &bench.operations[before..])
    };
    assert_eq!((&acquire.info.claim_id, *request), (&id("waits"), seq));
    assert_eq!(returned.retained[0].info.claim_id, id("first"));
    bench.release("first");
    assert_eq!(bench.state("waits").0, ClaimState::Queued);
}

#[test]
fn a_wait_that_ends_on_the_way_to_the_clusters_queue_is_a_timeout() {
    let (mut bench, seq) = with_delegation();
    let waits = bench.claim_later("waits", waiting("a", NO_QUORUM_AFTER));
    bench.pass_renewed(NO_QUORUM_AFTER - 1);
    recall(&mut bench, seq);
    bench.pass(2);
    let answer = bench.claim_result(waits);
    assert!(
        matches!(answer, Err(ClaimError::WaitTimeout { .. })),
        "{answer:?}"
    );
}

#[test]
fn a_writer_does_not_wait_locally_behind_the_request_of_a_reader() {
    let (mut bench, seq) = with_delegation();
    bench.release("first");
    recall(&mut bench, seq);
    let mut reads = waiting("a", 60_000);
    reads.locks[0].mode = Mode::Shared;
    bench.claim_later("reader", reads);
    let before = sent_count(&mut bench);
    bench.claim_later("writer", waiting("a", 60_000));
    bench.send();
    assert!(matches!(
        bench.operations[before - 1..],
        [
            (_, Operation::Delegate { .. }),
            (_, Operation::AcquireReserved { .. })
        ]
    ));
}

#[test]
fn local_waiters_of_a_returned_lock_survive_a_lost_session() {
    let (mut bench, seq) = with_delegation();
    let waits = bench.claim_later("waits", waiting("a", 60_000));
    bench.event(Effect::Recalled {
        claim: claim_ref(seq),
        revision: Revision(99),
        usage_requested: false,
        requested_by: None,
    });
    bench.disconnect();
    bench.release("first");
    bench.connect();
    bench.session = SessionId(8);
    bench.attach_after(&[], Seq(0));
    let before = bench.operations.len();
    bench.acknowledge();
    assert!(bench.response_to(waits).is_none());
    let mut sent = bench.operations[before..].iter();
    let is_ours = |operation: &Operation| match operation {
        Operation::Acquire(acquire) | Operation::Delegate { acquire, .. } => {
            acquire.info.claim_id == id("waits")
        }
        _ => false,
    };
    assert!(sent.any(|(_, operation)| is_ours(operation)));
}

/// 700 readers under one delegation, each with the most metadata that is allowed.
fn with_many_readers() -> (Bench, Seq) {
    let (mut bench, seq) = with_delegation();
    bench.release("first");
    let mut reads = request("a");
    reads.locks[0].mode = Mode::Shared;
    reads.metadata = (0..16)
        .map(|key| (format!("{key:064}"), "v".repeat(256)))
        .collect();
    for reader in 0..700 {
        let answer = bench.claim_now(&format!("r{reader}"), reads.clone());
        assert!(matches!(answer, Ok(ClaimAnswer::Granted(_))), "{answer:?}");
    }
    (bench, seq)
}

#[test]
fn a_delegation_with_many_readers_is_returned_in_several_messages() {
    let (mut bench, seq) = with_many_readers();
    bench.send();
    bench.event(Effect::ResolveRequested {
        claim: claim_ref(seq),
    });
    let frames = bench.send();
    let mut retained = 0;
    let mut more = Vec::new();
    for frame in &frames {
        let bytes = codec::encode(frame, 0).encoded_len();
        assert!(bytes <= FRAME_BYTES_MAX, "{bytes} bytes");
        for operate in &frame.operations {
            if let Operation::ReturnDelegation(returned) = &operate.operation {
                assert_eq!(returned.delegation, seq);
                retained += returned.retained.len();
                more.push(returned.has_more);
            }
        }
    }
    assert_eq!(retained, 700);
    assert_eq!(
        more.pop(),
        Some(false),
        "the last message must have no successor"
    );
    assert!(!more.is_empty() && more.iter().all(|more| *more));
}

#[test]
fn the_reply_to_a_return_does_not_answer_a_later_release_of_its_holder() {
    for is_retained in [true, false] {
        let (mut bench, seq) = with_delegation();
        bench.event(Effect::ResolveRequested {
            claim: claim_ref(seq),
        });
        bench.send();
        let Some(&(return_seq, Operation::ReturnDelegation(_))) = bench.operations.last() else {
            panic!("{:?}", bench.operations)
        };
        let Completion::Pending(caller) = bench.release("first") else {
            panic!("the cluster must apply the release first")
        };
        bench.revision += 1;
        let revision = Revision(bench.revision);
        bench.reply(
            return_seq,
            OperationReply::Returned {
                revision,
                is_retained,
            },
        );
        assert_eq!(bench.response_to(caller), None);
        bench.applied_release(match is_retained {
            true => PreviousState::Held,
            false => PreviousState::Gone,
        });
        match bench.response_to(caller) {
            Some(CallerResponse::Release(Ok(ReleaseAnswer::Released))) if is_retained => {}
            Some(CallerResponse::Release(Err(ClaimError::Ended(view)))) if !is_retained => {
                assert_eq!(view.state, ClaimState::Revoked);
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn an_unused_lock_is_returned_at_once_when_it_is_recalled() {
    let (mut bench, seq) = with_delegation();
    bench.release("first");
    let before = sent_count(&mut bench);
    bench.event(Effect::Recalled {
        claim: claim_ref(seq),
        revision: Revision(99),
        usage_requested: true,
        requested_by: None,
    });
    bench.send();
    assert!(matches!(
        bench.operations[before..],
        [(_, Operation::ReturnDelegation(_))]
    ));
}

#[test]
fn all_claims_of_an_owner_with_several_claims_are_sent_to_the_cluster() {
    let (mut bench, seq) = with_delegation();
    bench.release("first");
    let mut mine = request("a");
    mine.owner = Some(OwnerId::parse("o").expect("an owner"));
    assert!(bench.claim_now("here", mine.clone()).is_ok());
    let before = sent_count(&mut bench);
    mine.locks[0].name = LockName::parse("b").expect("a name");
    bench.claim_later("there", mine);
    bench.send();
    let [
        (_, Operation::ReturnDelegation(returned)),
        (_, Operation::Acquire(_)),
    ] = &bench.operations[before..]
    else {
        panic!("{:?}", &bench.operations[before..])
    };
    assert_eq!(returned.delegation, seq);
    assert_eq!(returned.retained.len(), 1);
    assert_eq!(returned.retained[0].info.claim_id, id("here"));
    assert_eq!(bench.state("here").0, ClaimState::Granted);
}

/// A claim for one of three permits of `pool`.
fn permits(wait: u64) -> ClaimRequest {
    let mut request = waiting("pool", wait);
    request.locks[0].mode = Mode::Semaphore {
        permits: 1,
        limit: 3,
    };
    request
}

/// The cluster grants the newest request as a delegation, whose first token is `first`.
pub fn delegate(bench: &mut Bench, first: u64) -> Seq {
    bench.send();
    let request = bench.operations.iter().rev().find_map(|(seq, operation)| {
        matches!(operation, Operation::Delegate { .. }).then_some(*seq)
    });
    let seq = request.expect("a delegation was requested");
    bench.revision += 1;
    let grant = Grant {
        claim: ClaimRef {
            session: SessionId(1),
            seq,
        },
        revision: Revision(bench.revision),
        tokens: vec![token(first)],
    };
    let block = TokenBlock::new(first + 1, 1_000).expect("a block");
    bench.reply(
        seq,
        OperationReply::Delegated(DelegationGrant {
            grant,
            block,
            turn: Vec::new(),
        }),
    );
    seq
}

#[test]
fn a_claim_beyond_the_delegated_permits_is_sent_to_the_cluster() {
    let mut bench = Bench::with(LockManagerConfig {
        delegations_enabled: true,
        ..config()
    });
    bench.connect();
    bench.attach(&[]);
    bench.acknowledge();
    bench.claim_granted("once", permits(0), 1);
    bench.release("once");
    bench.applied_release(PreviousState::Held);
    bench.claim_later("one", permits(0));
    delegate(&mut bench, 10);
    // The delegated permit is in use, but the cluster may have others. So the claim does not wait locally.
    bench.claim_later("two", permits(0));
    let second = delegate(&mut bench, 200);
    assert_eq!(bench.state("two").0, ClaimState::Granted);
    bench.release("one");
    bench.release("two");
    let before = sent_count(&mut bench);
    for name in ["three", "four"] {
        let answer = bench.claim_now(name, permits(0));
        assert!(matches!(answer, Ok(ClaimAnswer::Granted(view)) if view.granted_locally));
    }
    assert_eq!(sent_count(&mut bench), before, "both permits are delegated");
    bench.event(Effect::Recalled {
        claim: claim_ref(second),
        revision: Revision(bench.revision + 1),
        usage_requested: true,
        requested_by: None,
    });
    sent_count(&mut bench);
    let sent = &bench.operations[before..];
    assert!(
        matches!(sent, [(_, Operation::ReportInUse { delegation, .. })] if *delegation == second)
    );
    // An exclusive claim needs the whole lock, so both delegations are returned first, with their holders.
    bench.claim_later("alone", waiting("pool", 1_000));
    sent_count(&mut bench);
    let sent = &bench.operations[before + 1..];
    let retained = sent.iter().filter_map(|(_, operation)| match operation {
        Operation::ReturnDelegation(returned) => Some(returned.retained.len()),
        _ => None,
    });
    assert_eq!(retained.collect::<Vec<_>>(), [1, 1]);
    assert!(matches!(sent.last(), Some((_, Operation::Acquire(_)))));
}

#[test]
fn in_read_only_mode_local_waiters_are_not_granted_a_released_lock() {
    let (mut bench, _) = with_delegation();
    let waits = bench.claim_later("waits", waiting("a", 60_000));
    bench.disconnect();
    bench.pass(NO_QUORUM_AFTER + 100);
    bench.release("first");
    assert_ne!(bench.state("waits").0, ClaimState::Granted);
    let answer = bench.response_to(waits);
    assert!(
        !matches!(
            answer,
            Some(CallerResponse::Claim(Ok(ClaimAnswer::Granted(_))))
        ),
        "{answer:?}"
    );
}

#[test]
fn a_recall_that_arrives_before_its_delegation_still_counts() {
    let (mut bench, seq) = with_second_request();
    bench.event(Effect::Recalled {
        claim: claim_ref(seq),
        revision: Revision(bench.revision + 1),
        usage_requested: false,
        requested_by: None,
    });
    assert_eq!(delegate(&mut bench, 10), seq);
    assert_eq!(bench.state("first").0, ClaimState::Granted);
    let before = sent_count(&mut bench);
    // The claim is later than the one that has caused the recall, so it gets no reserved place.
    bench.claim_later("waits", waiting("a", 60_000));
    sent_count(&mut bench);
    assert!(matches!(
        bench.operations[before..],
        [
            (_, Operation::ReturnDelegation(_)),
            (_, Operation::Acquire(_))
        ]
    ));
    bench.release("first");
    assert_eq!(bench.state("waits").0, ClaimState::Queued);
}

#[test]
fn an_owner_with_a_local_grant_gets_no_second_one_locally() {
    let (mut bench, first) = with_delegation();
    bench.release("first");
    bench.claim_granted("once-b", request("b"), 20);
    bench.release("once-b");
    bench.applied_release(PreviousState::Held);
    bench.claim_later("second", request("b"));
    let second = delegate(&mut bench, 200);
    bench.release("second");
    let mut mine = request("a");
    mine.owner = Some(OwnerId::parse("o").expect("an owner"));
    assert!(bench.claim_now("here", mine.clone()).is_ok());
    let before = sent_count(&mut bench);
    mine.locks[0].name = LockName::parse("b").expect("a name");
    bench.claim_later("there", mine);
    sent_count(&mut bench);
    let sent = &bench.operations[before..];
    let returned = sent.iter().filter_map(|(_, operation)| match operation {
        Operation::ReturnDelegation(returned) => {
            Some((returned.delegation, returned.retained.len()))
        }
        _ => None,
    });
    assert_eq!(returned.collect::<Vec<_>>(), [(first, 1), (second, 0)]);
    assert!(matches!(sent.last(), Some((_, Operation::Acquire(_)))));
}

#[test]
fn a_drain_returns_only_unused_locks() {
    let (mut bench, held) = with_delegation();
    bench.claim_granted("once-b", request("b"), 20);
    bench.release("once-b");
    bench.applied_release(PreviousState::Held);
    bench.claim_later("idle", request("b"));
    let idle = delegate(&mut bench, 200);
    bench.release("idle");
    let before = sent_count(&mut bench);
    bench.step(|manager, now| manager.start_drain(now));
    sent_count(&mut bench);
    let returned = |bench: &Bench, from: usize| {
        let sent = bench.operations[from..].iter();
        let returned = sent.filter_map(|(_, operation)| match operation {
            Operation::ReturnDelegation(returned) => Some(returned.delegation),
            _ => None,
        });
        returned.collect::<Vec<_>>()
    };
    assert_eq!(returned(&bench, before), [idle]);
    assert_eq!(bench.state("first").0, ClaimState::Granted);
    bench.release("first");
    sent_count(&mut bench);
    assert_eq!(returned(&bench, before), [idle, held]);
}

#[test]
fn only_the_cluster_can_say_that_nobody_waits_for_a_delegated_lock() {
    let (mut bench, _) = with_delegation();
    let mut read = |consistency| {
        let request = GetLock::now(LockName::parse("a").expect("a name")).erase();
        bench.step(|manager, now| manager.read(now, request, consistency))
    };
    assert!(matches!(read(Consistency::Cached), Completion::Ready(Ok(it)) if !it.linearizable));
    assert!(matches!(
        read(Consistency::Available),
        Completion::Pending(_)
    ));
    assert!(matches!(
        read(Consistency::Linearizable),
        Completion::Pending(_)
    ));
}

#[test]
fn a_delegation_confirms_no_token() {
    let (mut bench, _) = with_delegation();
    let token = bench.renew("first").unwrap().tokens[0];
    let verify = |bench: &mut Bench| {
        let name = LockName::parse("a").unwrap();
        let query = VerifyToken { name, token }.erase();
        bench.step(|manager, now| manager.read(now, query, Consistency::Linearizable))
    };
    assert!(matches!(verify(&mut bench), Completion::Pending(_)));
    bench.disconnect();
    bench.pass(NO_QUORUM_AFTER);
    assert!(bench.view("first").safe_for.is_some());
    assert!(matches!(verify(&mut bench), Completion::Ready(Err(_))));
}

#[test]
fn a_recalled_lock_is_not_read_locally() {
    let (mut bench, seq) = with_delegation();
    let read = |bench: &mut Bench| {
        let name = LockName::parse("a").expect("a name");
        let request = GetLock::now(name).erase();
        bench.step(|manager, now| manager.read(now, request, Consistency::Cached))
    };
    assert!(matches!(read(&mut bench), Completion::Ready(Ok(_))));
    bench.event(Effect::Recalled {
        claim: claim_ref(seq),
        revision: Revision(99),
        usage_requested: false,
        requested_by: None,
    });
    assert!(
        matches!(read(&mut bench), Completion::Pending(_)),
        "other sidecars may hold the lock now"
    );
}

#[test]
fn readers_of_a_lock_that_is_no_longer_delegated_send_separate_claims() {
    let (mut bench, seq) = with_delegation();
    let shared = || {
        let mut request = waiting("a", 60_000);
        request.locks[0].mode = Mode::Shared;
        request
    };
    bench.claim_later("one", shared());
    bench.claim_later("two", shared());
    let before = sent_count(&mut bench);
    recall(&mut bench, seq);
    sent_count(&mut bench);
    let sent = bench.operations[before..].iter();
    let acquired = sent.filter_map(|(_, operation)| match operation {
        Operation::AcquireReserved { acquire, .. } => {
            Some((acquire.info.claim_id.to_string(), acquire.locks[0].mode))
        }
        _ => None,
    });
    let expected = ["one", "two"].map(|name| (name.to_owned(), Mode::Shared));
    assert_eq!(acquired.collect::<Vec<_>>(), expected);
    // Once the leader says that the delegation is not earned, a later reader does not wait locally either.
    let queued = OperationReply::Queued {
        revision: Revision(bench.revision + 1),
        ahead: 1,
        blocked_by: None,
    };
    let response = OperationResponse {
        seq: bench.operations[before].0,
        reply: Some(SequencedReply::Applied(queued)),
        earns_delegation: false,
    };
    bench.receive(IncomingFrame {
        operation_responses: vec![response],
        ..IncomingFrame::default()
    });
    bench.claim_later("three", shared());
    sent_count(&mut bench);
    assert!(
        matches!(bench.operations.last(), Some((_, Operation::Acquire(it))) if it.locks[0].mode == Mode::Shared)
    );
}

#[test]
fn all_waiters_are_sent_before_the_return_of_a_delegation_without_tokens() {
    let (mut bench, seq) = with_second_request();
    let grant = Grant {
        claim: claim_ref(seq),
        revision: Revision(bench.revision + 1),
        tokens: vec![token(10)],
    };
    let block = TokenBlock::default();
    bench.reply(
        seq,
        OperationReply::Delegated(DelegationGrant {
            grant,
            block,
            turn: Vec::new(),
        }),
    );
    bench.claim_later("second", waiting("a", 60_000));
    bench.claim_later("third", waiting("a", 60_000));
    bench.release("first");
    let before = sent_count(&mut bench);
    bench.event(Effect::ResolveRequested {
        claim: claim_ref(seq),
    });
    bench.send();
    let sent = &bench.operations[before..];
    assert!(
        matches!(
            sent,
            [
                (_, Operation::AcquireReserved { .. }),
                (_, Operation::AcquireReserved { .. }),
                (_, Operation::ReturnDelegation(_))
            ]
        ),
        "{sent:?}"
    );
}

#[test]
fn a_delegation_that_rests_for_two_seconds_goes_back_and_must_be_earned_again() {
    let (mut bench, _) = with_delegation();
    bench.pass_renewed(3_000);
    let before = sent_count(&mut bench);
    bench.release("first");
    bench.pass_renewed(1_999);
    assert_eq!(sent_count(&mut bench), before);
    bench.pass(1);
    bench.claim_later("next", request("a"));
    bench.send();
    assert!(matches!(
        bench.operations[before..],
        [
            (_, Operation::ReturnDelegation(_)),
            (_, Operation::Acquire(_))
        ]
    ));
}

#[test]
fn a_claim_that_is_listed_as_a_delegation_after_a_reconnect_returns_it() {
    let (mut bench, seq) = with_second_request();
    // The claim takes the request over, because a claim with a value needs the cluster's queue.
    let value = Some("v".into());
    bench.claim_later(
        "other",
        ClaimRequest {
            value,
            ..waiting("a", 60_000)
        },
    );
    bench.send();
    bench.disconnect();
    bench.connect();
    bench.send();
    let mut snapshot = bench.snapshot(&[(seq.0, &[10])], seq);
    let block = TokenBlock::new(11, 256).unwrap();
    snapshot.claims[0].delegation = Some(DelegationSnapshot {
        block,
        recalled: false,
        usage_requested: false,
    });
    bench.receive(IncomingFrame {
        session_snapshot: Some(snapshot),
        ..IncomingFrame::default()
    });
    bench.acknowledge();
    assert_eq!(bench.state("first").0, ClaimState::Granted);
    assert!(bench.operations.iter().any(|(_, it)| matches!(it, Operation::ReturnDelegation(it) if it.delegation == seq && it.retained.len() == 1)));
}

/// The queues that the sidecar reports within this time: the holder, and the number of waiters.
fn reported_queues(bench: &mut Bench, span_ms: u64) -> Vec<(Option<ClaimId>, u64)> {
    bench.now_ms += span_ms;
    let queues = bench.send().into_iter().flat_map(|it| it.local_queues);
    let queues =
        Vec::from_iter(queues.map(|it| (it.holder.map(|it| it.info.claim_id), it.waiters)));
    bench.acknowledge();
    queues
}

#[test]
fn a_local_queue_is_reported_until_it_is_empty_and_the_delegation_stays() {
    let (mut bench, _) = with_delegation();
    let (before, interval) = (
        sent_count(&mut bench),
        LOCAL_QUEUE_INTERVAL.as_millis() as u64,
    );
    for name in ["second", "third"] {
        bench.claim_later(name, waiting("a", 60_000));
    }
    for _ in 0..3 {
        assert_eq!(
            reported_queues(&mut bench, interval),
            [(Some(id("first")), 2)]
        );
    }
    bench.release("first");
    bench.release("second");
    assert_eq!(
        reported_queues(&mut bench, interval),
        [(Some(id("third")), 0)]
    );
    let renewals = bench.renewals.len();
    assert_eq!(reported_queues(&mut bench, interval), []);
    assert_eq!(
        (bench.renewals.len(), sent_count(&mut bench)),
        (renewals, before)
    );
}

#[test]
fn a_return_lists_a_long_hold_and_the_latest_ones() {
    let (mut bench, seq) = with_delegation();
    for number in 0..50 {
        bench.claim_later(&number.to_string(), waiting("a", 60_000));
    }
    bench.pass_renewed(1_000);
    bench.release("first");
    for number in 0..100 {
        if number >= 50 {
            bench.claim(&number.to_string(), request("a"));
        }
        bench.release(&number.to_string());
    }
    recall(&mut bench, seq);
    bench.send();
    let Some((_, Operation::ReturnDelegation(returned))) = bench.operations.last() else {
        panic!("{:?}", bench.operations)
    };
    let ended = Vec::from_iter(returned.ended.iter().map(|it| it.info.claim_id.clone()));
    let others = (43..50).chain(92..100).map(|it| id(&it.to_string()));
    assert_eq!(
        ended,
        Vec::from_iter([id("first")].into_iter().chain(others))
    );
}
