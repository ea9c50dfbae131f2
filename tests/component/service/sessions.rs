//! Tests of sidecars' streams with real gRPC, Raft and RocksDB.

use sidelock::platform::clock::{BootClock, Clock};
use sidelock::wire::v1;
use sidelock::wire::v1::event::Event;
use sidelock::wire::v1::operation_reply::Outcome;
use sidelock::wire::v1::query::Query;
use sidelock::wire::v1::query_reply::Reply;
use sidelock::wire::v1::renewal_reply::Outcome as Renewed;
use sidelock_testkit::cluster::wait::in_call_time;

use crate::client::{Client, acquire_operation, cluster, cluster_with, release_operation};

const LONG_MS: u32 = 60_000;

fn granted(outcome: Outcome) -> v1::Granted {
    match outcome {
        Outcome::Granted(granted) => granted,
        other => panic!("not granted: {other:?}"),
    }
}

#[tokio::test]
async fn a_release_grants_the_next_waiter_and_sends_it_an_event() {
    let cluster = cluster().await;
    let (mut one, attached) = Client::open(&cluster, 1, LONG_MS).await;
    assert_eq!(
        (attached.last_seq, attached.ttl_ms, attached.claims.len()),
        (0, LONG_MS, 0)
    );
    let (mut two, _) = Client::open(&cluster, 2, LONG_MS).await;

    let first = granted(one.acquire(1, "a", true).await);
    assert_eq!(first.claim, 1);
    let Outcome::Queued(queued) = two.acquire(1, "a", true).await else {
        panic!("the lock is held");
    };
    assert_eq!(queued.ahead, 0);
    let Outcome::Ended(ended) = one.release(2, 1).await else {
        panic!("it was held");
    };
    assert_eq!(ended.previous_state, v1::PreviousState::Held as i32);
    let Event::Granted(second) = two.event().await else {
        panic!("the waiter was not granted");
    };
    assert_eq!(second.claim, 1);
    assert!(second.revision > queued.revision);
    assert!(second.tokens[0] > first.tokens[0], "tokens increase");
    assert_eq!(one.events, [], "no other session gets an event");
}

/// A dead sidecar must not keep its locks for longer, whichever TTL it has requested.
#[tokio::test]
async fn a_session_lasts_five_minutes_at_most() {
    let cluster = cluster().await;
    let (_one, attached) = Client::open(&cluster, 1, u32::MAX).await;
    assert_eq!(attached.ttl_ms, 300_000);
}

#[tokio::test]
async fn a_repeated_operation_gets_its_stored_reply_and_has_no_second_effect() {
    let cluster = cluster().await;
    let (mut one, _) = Client::open(&cluster, 1, LONG_MS).await;
    let first = one.acquire(1, "a", false).await;
    let again = one.acquire(1, "a", false).await;
    assert_eq!(first, again);
    // If it had been applied twice, seq 2 would not be next.
    assert!(matches!(
        one.acquire(2, "b", false).await,
        Outcome::Granted(_)
    ));
    assert_eq!(one.acquire(9, "c", false).await, Outcome::GapExpected(3));
}

#[tokio::test]
async fn many_operations_of_one_frame_are_answered_in_order() {
    let cluster = cluster().await;
    let (mut one, _) = Client::open(&cluster, 1, LONG_MS).await;
    let operations = (1..=3_000)
        .map(|seq| one.operation(seq, acquire_operation(seq, &format!("l{seq}"), false)));
    one.operate(operations.collect()).await;
    while one.replies.len() < 3_000 {
        one.read().await.expect("replies");
    }
    let seqs: Vec<u64> = one.replies.iter().map(|reply| reply.seq).collect();
    assert!(seqs.iter().copied().eq(1..=3_000));
}

#[tokio::test]
async fn a_new_stream_gets_all_claims_of_the_session_and_the_older_stream_ends() {
    let cluster = cluster().await;
    let (mut one, _) = Client::open(&cluster, 1, LONG_MS).await;
    let (mut other, _) = Client::open(&cluster, 2, LONG_MS).await;
    let token = granted(one.acquire(1, "held", false).await).tokens[0];
    granted(other.acquire(1, "wanted", false).await);
    one.acquire(2, "wanted", true).await;
    one.acquire(3, "gone", false).await;
    one.release(4, 3).await;

    let (mut newer, attached) = Client::open(&cluster, 1, LONG_MS).await;
    assert_eq!(one.read_to_end().await.code(), tonic::Code::Aborted);
    assert_eq!(attached.session, one.session);
    assert_eq!(attached.last_seq, 4);
    let snapshot = |claim, tokens| v1::AttachedClaim {
        claim,
        claim_id: format!("claim-{claim}"),
        tokens,
        break_requested: false,
        block: None,
        recalled: false,
        usage_requested: false,
    };
    assert_eq!(
        attached.claims,
        [snapshot(1, vec![token]), snapshot(2, vec![])]
    );

    // Events go to the newer stream, and only events after the attach.
    other.release(2, 1).await;
    let Event::Granted(granted) = newer.event().await else {
        panic!("not granted");
    };
    assert_eq!(granted.claim, 2);
    assert!(granted.revision > attached.revision);
    // The session continues, whichever stream was used before.
    assert!(matches!(
        newer.acquire(5, "x", false).await,
        Outcome::Granted(_)
    ));
}

#[tokio::test]
async fn a_stream_may_attach_again_and_gets_the_same_claims() {
    let cluster = cluster().await;
    let (mut one, _) = Client::open(&cluster, 1, LONG_MS).await;
    granted(one.acquire(1, "a", false).await);
    let attached = one.attach(1, LONG_MS).await;
    assert_eq!(attached.claims.len(), 1);
    assert!(matches!(one.release(2, 1).await, Outcome::Ended(_)));
}

#[tokio::test]
async fn a_frame_for_another_cluster_or_node_ends_the_stream() {
    let cluster = cluster().await;
    let wrong = [
        v1::SidecarFrame {
            cluster_id: "another".into(),
            ..v1::SidecarFrame::default()
        },
        v1::SidecarFrame {
            to: 99,
            ..v1::SidecarFrame::default()
        },
    ];
    for frame in wrong {
        let mut one = Client::connect(&cluster).await;
        one.send(frame.clone()).await;
        let status = one.read_to_end().await;
        assert_eq!(status.code(), tonic::Code::FailedPrecondition, "{frame:?}");
    }
}

#[tokio::test]
async fn a_malformed_frame_ends_the_stream_and_names_the_field() {
    let cluster = cluster().await;
    let (mut one, _) = Client::open(&cluster, 1, LONG_MS).await;
    one.operate(vec![
        one.operation(1, acquire_operation(1, "bad\u{7}name", false)),
    ])
    .await;
    let status = one.read_to_end().await;
    assert_eq!(status.code(), tonic::Code::InvalidArgument);
    assert!(status.message().contains("LockRequest.name"), "{status}");
}

#[tokio::test]
async fn without_an_attach_operations_and_renewals_are_refused() {
    let cluster = cluster().await;
    let mut one = Client::connect(&cluster).await;
    one.session = 1;
    one.generation = 1;
    assert_eq!(one.acquire(1, "a", false).await, Outcome::NotLeader(true));
    assert_eq!(one.renew(1).await, Renewed::NotLeader(true));
}

#[tokio::test]
async fn only_a_session_that_stops_renewing_expires() {
    // Far longer than a busy machine takes between two renewals.
    const TTL_MS: u32 = 3_000;
    let cluster = cluster().await;
    let before = BootClock.now();
    let (mut dying, _) = Client::open(&cluster, 1, TTL_MS).await;
    let (mut living, _) = Client::open(&cluster, 2, TTL_MS).await;
    let token = granted(dying.acquire(1, "a", false).await).tokens[0];
    living.acquire(1, "a", true).await;
    let mut number = 0;
    let granted = in_call_time(async {
        loop {
            number += 1;
            assert_eq!(living.renew(number).await, Renewed::RenewedTtlMs(TTL_MS));
            let event = tokio::time::timeout(std::time::Duration::from_millis(50), living.event());
            if let Ok(event) = event.await {
                break event;
            }
        }
    })
    .await;
    let took = BootClock.now().since(before);
    assert!(
        took.as_millis() >= TTL_MS.into(),
        "expired after only {took:?}"
    );
    let Event::Granted(granted) = granted else {
        panic!("{granted:?}");
    };
    assert!(granted.tokens[0] > token);
    let Event::SessionEnded(ended) = dying.event().await else {
        panic!("the dead session's stream gets an event");
    };
    assert_eq!(ended.cause, v1::EndCause::SessionExpired as i32);
    assert_eq!(dying.renew(1).await, Renewed::UnknownSession(true));
    assert_eq!(
        dying.acquire(2, "b", false).await,
        Outcome::UnknownSession(true)
    );
    // An old renewal number has no effect.
    assert_eq!(living.renew(number).await, Renewed::Superseded(true));
}

#[tokio::test]
async fn reads_are_linearizable_on_the_leader_and_polls_wake_on_a_change() {
    let cluster = cluster().await;
    let (mut one, _) = Client::open(&cluster, 1, LONG_MS).await;
    let get = |after_revision, wait_ms| {
        Query::GetLock(v1::GetLock {
            name: "a".into(),
            after_revision,
            wait_ms,
        })
    };
    let id = one.query(true, get(0, 0)).await;
    let reply = one.answer(id).await;
    assert!(reply.linearizable);
    let Some(Reply::Lock(free)) = reply.reply else {
        panic!("{reply:?}");
    };
    assert_eq!((free.holders.len(), free.waiters), (0, 0));

    // A change of another lock does not wake the long-poll, although the table's revision changes.
    let poll = one.query(true, get(free.revision, 30_000)).await;
    granted(one.acquire(1, "b", false).await);
    let token = granted(one.acquire(2, "a", false).await).tokens[0];
    let Some(Reply::Lock(held)) = one.answer(poll).await.reply else {
        panic!("not a lock");
    };
    assert_eq!(held.holders[0].token, token);
    assert!(held.revision > free.revision);

    let verify = |token| {
        Query::Verify(v1::Verify {
            name: "a".into(),
            token,
        })
    };
    let id = one.query(false, verify(token)).await;
    let reply = one.answer(id).await;
    assert!(reply.linearizable, "verify always is");
    let Some(Reply::Verified(verified)) = reply.reply else {
        panic!("{reply:?}");
    };
    assert_eq!(
        (verified.current, verified.held, verified.newest),
        (true, true, Some(token))
    );

    let list = Query::ListLocks(v1::ListLocks {
        limit: 1,
        ..v1::ListLocks::default()
    });
    let id = one.query(false, list).await;
    let reply = one.answer(id).await;
    assert!(!reply.linearizable);
    let Some(Reply::Locks(locks)) = reply.reply else {
        panic!("{reply:?}");
    };
    assert_eq!((locks.locks.len(), locks.next_after.as_str()), (1, "a"));

    one.release(3, 2).await;
    let history = Query::GetHistory(v1::GetHistory {
        name: "a".into(),
        limit: 10,
        before: 0,
    });
    let id = one.query(true, history).await;
    let Some(Reply::History(history)) = one.answer(id).await.reply else {
        panic!("not a history");
    };
    assert_eq!(
        history.records.len(),
        2,
        "granted, and before it in the list: ended"
    );
}

#[tokio::test]
async fn breaking_a_lock_needs_permission_and_waits_for_the_holders_sidecar() {
    let break_query = || {
        Query::BreakLock(v1::BreakLock {
            name: "a".into(),
            reason: "stuck".into(),
            force: false,
        })
    };
    let strict = cluster().await;
    let (mut one, _) = Client::open(&strict, 1, LONG_MS).await;
    let id = one.query(true, break_query()).await;
    let forbidden = v1::QueryError::Forbidden.into();
    assert_eq!(one.answer(id).await.reply, Some(Reply::Error(forbidden)));

    let lenient = cluster_with(true).await;
    let (mut one, _) = Client::open(&lenient, 1, LONG_MS).await;
    granted(one.acquire(1, "a", false).await);
    let id = one.query(true, break_query()).await;
    let requested = v1::BreakOutcome::Requested.into();
    assert_eq!(
        one.answer(id).await.reply,
        Some(Reply::Broken(v1::Broken {
            outcome: requested,
            lease_left_ms: None,
        }))
    );
    let Event::BreakRequested(event) = one.event().await else {
        panic!("the holder's sidecar gets an event");
    };
    assert_eq!(event.claim, 1);
    assert!(matches!(one.release(2, 1).await, Outcome::Ended(_)));
}

#[tokio::test]
async fn operations_that_were_sent_before_a_stream_closed_are_applied() {
    let cluster = cluster().await;
    let (mut one, _) = Client::open(&cluster, 1, LONG_MS).await;
    granted(one.acquire(1, "a", false).await);
    let (mut two, _) = Client::open(&cluster, 2, LONG_MS).await;
    two.acquire(1, "a", true).await;
    one.operate(vec![one.operation(2, release_operation(1))])
        .await;
    one.close().await;
    let Event::Granted(granted) = two.event().await else {
        panic!("not granted");
    };
    assert_eq!(granted.claim, 1);
}

fn history_after(prefix: &str, after: u64, wait_ms: u32) -> Query {
    Query::ListHistory(v1::ListHistory {
        shared_prefixes: Vec::new(),
        prefix: prefix.into(),
        limit: 10,
        after,
        since_ms: 0,
        wait_ms,
        attempts: false,
    })
}

#[tokio::test]
async fn the_history_of_all_locks_can_be_followed() {
    let cluster = cluster().await;
    let (mut one, _) = Client::open(&cluster, 1, LONG_MS).await;
    granted(one.acquire(1, "shop/1", false).await);
    granted(one.acquire(2, "bank/1", false).await);
    let id = one.query(true, history_after("", 0, 0)).await;
    let Some(Reply::History(all)) = one.answer(id).await.reply else {
        panic!("not a history");
    };
    let names = |page: &v1::History| {
        let locks = page.records.iter().flat_map(|record| &record.locks);
        locks.map(|lock| lock.name.clone()).collect::<Vec<_>>()
    };
    assert_eq!(names(&all), ["shop/1", "bank/1"]);
    assert!(
        all.records.iter().all(|record| record.unix_ms > 0),
        "{all:?}"
    );
    let last = all.records[1].revision;

    // A record of another prefix does not end the wait.
    let poll = one.query(true, history_after("shop/", last, 30_000)).await;
    granted(one.acquire(3, "bank/2", false).await);
    granted(one.acquire(4, "shop/2", false).await);
    let Some(Reply::History(new)) = one.answer(poll).await.reply else {
        panic!("not a history");
    };
    assert_eq!(names(&new), ["shop/2"]);
}

#[tokio::test]
async fn waiters_tries_and_reads_do_not_wait_until_the_sweep_reaches_their_lock() {
    const LOCKS: u64 = 12_000;
    let cluster = cluster().await;
    let (mut ending, _) = Client::open(&cluster, 1, LONG_MS).await;
    let (mut other, _) = Client::open(&cluster, 2, LONG_MS).await;
    let name = |seq: u64| format!("l{seq}");
    for first in (1..LOCKS).step_by(1_000) {
        let operations = (first..first + 1_000)
            .map(|seq| ending.operation(seq, acquire_operation(seq, &name(seq), false)));
        ending.operate(operations.collect()).await;
        granted(ending.reply(first + 999).await);
    }
    let Outcome::Queued(queued) = other.acquire(1, &name(LOCKS), true).await else {
        panic!("the lock is held");
    };
    let close = v1::operation::Operation::CloseSession(v1::CloseSession {});
    ending
        .operate(vec![ending.operation(LOCKS + 1, close)])
        .await;
    let Event::Granted(grant) = other.event().await else {
        panic!("the waiter was not granted");
    };
    assert!(grant.revision < queued.revision + LOCKS / 2);
    granted(other.acquire(2, &name(LOCKS - 1), false).await);
    let get = Query::GetLock(v1::GetLock {
        name: name(LOCKS - 2),
        after_revision: 0,
        wait_ms: 0,
    });
    let id = other.query(true, get).await;
    let reply = other.answer(id).await.reply;
    assert!(
        matches!(&reply, Some(Reply::Lock(lock)) if lock.holders.is_empty()),
        "{reply:?}"
    );
    let path = format!("/v1/locks/{}?consistency=linearizable", name(LOCKS - 3));
    let (status, lock) = cluster.get(1, &path).await.expect("the node runs");
    assert_eq!((status, lock["state"].as_str()), (200, Some("free")));
}

#[tokio::test]
async fn a_leader_repeats_its_status_after_each_refusal_so_that_the_sidecar_retries() {
    let cluster = cluster().await;
    let mut client = Client::connect(&cluster).await;
    let v1::operation::Operation::Acquire(acquire) = acquire_operation(1, "a", false) else {
        panic!("not a claim");
    };
    let take = Query::Durable(v1::DurableRequest {
        request: Some(v1::durable_request::Request::Take(v1::TakeDurable {
            acquire: Some(acquire),
            attempt: 1,
            ttl_ms: LONG_MS,
            ..v1::TakeDurable::default()
        })),
    });
    for _ in 0..2 {
        // The stream has no session yet.
        let id = client.query(true, take.clone()).await;
        let refusal = Reply::Error(v1::QueryError::NotLeader.into());
        assert_eq!(client.answer(id).await.reply, Some(refusal));
        let status = client.next_status().await;
        assert!(status.serving && !status.open_failed, "{status:?}");
    }
    client.attach(1, LONG_MS).await;
    let id = client.query(true, take).await;
    let reply = client.answer(id).await.reply;
    assert!(matches!(reply, Some(Reply::Durable(_))), "{reply:?}");
}

#[tokio::test]
async fn a_sidecar_that_reports_no_version_is_shown_as_old_while_it_is_connected() {
    let cluster = cluster().await;
    let shown = async || {
        let (_, sessions) = cluster.get(1, "/v1/sessions").await.expect("it answers");
        assert_eq!(sessions["items"][0]["identity"], "test-1");
        let version = sessions["items"][0].get("sidecar_version").cloned();
        let series = "sidelock_sidecars{version=\"before-0.5.0\"}";
        (version, cluster.metric(1, series).await)
    };
    let (client, _) = Client::open(&cluster, 1, LONG_MS).await;
    assert_eq!(shown().await, (Some("before-0.5.0".into()), Some(1.0)));
    drop(client);
    let is_gone = async || (shown().await == (None, None)).then_some(());
    cluster.until("the end of the stream", is_gone).await;
}
