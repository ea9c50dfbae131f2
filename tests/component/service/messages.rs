//! Messages of the greatest size that the API permits. A stream ends if it gets a frame of more than 4 MiB.

use serde_json::json;
use sidelock::core::raft::network::MESSAGE_BYTES_MAX;
use sidelock::leader::proposals::command_bytes::ENTRY_BYTES_MAX;
use sidelock::sidecar::cluster_client::codec::SessionSnapshotParts;
use sidelock::wire::v1;
use sidelock::wire::v1::diagnostic_query::Query as DiagnosticQuery;
use sidelock::wire::v1::event::Event;
use sidelock::wire::v1::operation::Operation;
use sidelock::wire::v1::operation_reply::Outcome;
use sidelock::wire::v1::query::Query;
use sidelock::wire::v1::query_reply::Reply;
use sidelock::wire::{FRAME_BYTES_MAX, FRAME_FULL_BYTES, FrameBudget, ITEM_BYTES_MAX};
use sidelock_testkit::cluster::test_cluster::TestCluster;

use crate::client::{Client, acquire_operation, cluster, cluster_with, release_operation};

const LONG_MS: u32 = 600_000;
const HOLDERS: u64 = 1_200;
const WAITERS: u64 = 100;

/// The largest possible claim: 64 locks with the longest names, or one lock with the largest metadata and value.
fn large(number: u64, locks: Vec<String>, mode: v1::Mode) -> Operation {
    let id = format!("{number:0128}");
    let locks = locks.into_iter().map(|name| v1::LockRequest {
        name,
        mode: mode.into(),
        permits: 0,
        limit: 0,
    });
    let pair = |key: u32| (format!("{key:064}"), "v".repeat(256));
    Operation::Acquire(v1::Acquire {
        info: Some(v1::ClaimInfo {
            claim_id: id.clone(),
            owner: id,
            priority: 0,
            trace_id: "t".repeat(32),
            app: Some(Box::new(v1::AppInfo {
                service: "s".repeat(128),
                program: "p".repeat(128),
                pid: u32::MAX,
                thread: "t".repeat(128),
                call_site: "c".repeat(128),
                is_candidate: true,
            })),
        }),
        locks: locks.collect(),
        wait: true,
        metadata: (0..16).map(pair).collect(),
        value: Some("v".repeat(4096)),
        accepts_turn: false,
    })
}

/// Sends numbered operations in frames, as a sidecar does, and waits for all replies.
async fn operate(client: &mut Client, first: u64, operations: Vec<Operation>) {
    let numbered = (first..).zip(operations);
    let mut operations: Vec<_> = numbered
        .map(|(seq, operation)| client.operation(seq, operation))
        .collect();
    while !operations.is_empty() {
        let mut room = FrameBudget {
            items: 2_048,
            bytes: FRAME_FULL_BYTES,
        };
        let rest = operations.split_off(room.take_fitting(operations.iter()));
        let last = operations.last().expect("one fits at least").seq;
        client
            .operate(std::mem::replace(&mut operations, rest))
            .await;
        let outcome = client.reply(last).await;
        let is_accepted = matches!(outcome, Outcome::Granted(_) | Outcome::Queued(_));
        assert!(is_accepted, "{outcome:?}");
    }
}

/// A lock with very many holders, and large claims that wait for it and for other locks.
async fn crowded_lock() -> (TestCluster, Client) {
    let cluster = cluster().await;
    let (mut one, _) = Client::open(&cluster, 1, LONG_MS).await;
    let reader = |n| large(n, vec!["config".into()], v1::Mode::Shared);
    operate(&mut one, 1, (1..=HOLDERS).map(reader).collect()).await;
    let waiter = |n| {
        let mut locks: Vec<String> = (1..64).map(|lock| format!("{lock:0512}")).collect();
        locks.push("config".into());
        large(n, locks, v1::Mode::Exclusive)
    };
    let waiters = HOLDERS + 1..=HOLDERS + WAITERS;
    operate(&mut one, HOLDERS + 1, waiters.map(waiter).collect()).await;
    (cluster, one)
}

async fn run_query(client: &mut Client, query: Query) -> Reply {
    let id = client.query(true, query).await;
    let reply = client.answer(id).await.reply.expect("set");
    assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
    reply
}

#[tokio::test]
async fn every_read_of_large_claims_fits_into_a_message_and_reports_if_there_is_more() {
    let (_cluster, mut one) = crowded_lock().await;
    let get = Query::GetLock(v1::GetLock {
        name: "config".into(),
        ..v1::GetLock::default()
    });
    let Reply::Lock(lock) = run_query(&mut one, get).await else {
        panic!("not a lock");
    };
    assert_eq!(u64::from(lock.holder_count), HOLDERS);
    assert!((10..HOLDERS).contains(&(lock.holders.len() as u64)));
    assert_eq!(u64::from(lock.waiters), WAITERS);

    // All pages together are complete.
    let (mut names, mut after) = (Vec::new(), String::new());
    loop {
        let list = Query::ListLocks(v1::ListLocks {
            limit: 1_000,
            after,
            ..v1::ListLocks::default()
        });
        let Reply::Locks(page) = run_query(&mut one, list).await else {
            panic!("not a page");
        };
        names.extend(page.locks.into_iter().map(|lock| lock.name));
        after = page.next_after;
        if after.is_empty() {
            break;
        }
    }
    assert_eq!(names.len(), 64);
    let (mut records, mut before) = (0, 0);
    loop {
        let history = Query::GetHistory(v1::GetHistory {
            name: "config".into(),
            limit: 1_000,
            before,
        });
        let Reply::History(page) = run_query(&mut one, history).await else {
            panic!("not a page");
        };
        records += page.records.len() as u64;
        before = page.next_before;
        if before == 0 {
            break;
        }
    }
    assert_eq!(records, HOLDERS + WAITERS);

    for diagnostic in [
        DiagnosticQuery::Deadlocks(100),
        DiagnosticQuery::DeadlockCycles(100),
        DiagnosticQuery::LockOrder(v1::LockOrderQuery {}),
        DiagnosticQuery::Waits(v1::WaitsQuery::default()),
        DiagnosticQuery::Sessions(v1::SessionsQuery {}),
        DiagnosticQuery::LockExplanation("config".into()),
        DiagnosticQuery::Contention(v1::ContentionQuery {
            window: "1m".into(),
            limit: 100,
        }),
    ] {
        let query = v1::DiagnosticQuery {
            query: Some(diagnostic),
            name_prefix: String::new(),
            shared_prefixes: Vec::new(),
        };
        run_query(&mut one, Query::Diagnostic(query)).await;
    }
}

#[tokio::test]
async fn an_attach_lists_very_many_claims_in_several_frames() {
    const CLAIMS: u64 = 9_000;
    let cluster = cluster().await;
    let (mut one, _) = Client::open(&cluster, 1, LONG_MS).await;
    let claim = |n| match acquire_operation(n, &format!("l{n}"), true) {
        Operation::Acquire(acquire) => Operation::Acquire(v1::Acquire {
            info: Some(v1::ClaimInfo {
                claim_id: format!("{n:0128}"),
                ..acquire.info.expect("every claim has it")
            }),
            ..acquire
        }),
        _ => unreachable!("the operation claims a lock"),
    };
    operate(&mut one, 1, (1..=CLAIMS).map(claim).collect()).await;
    let (mut newer, mut part) = Client::open(&cluster, 1, LONG_MS).await;
    let mut listed = part.claims.len();
    assert!(part.more, "one frame would have {listed} claims");
    while part.more {
        while newer.attached.is_empty() {
            newer.read().await.expect("the rest");
        }
        part = newer.attached.remove(0);
        listed += part.claims.len();
    }
    assert_eq!(listed as u64, CLAIMS);
    assert_eq!(newer.policies.len(), 1, "they come with the last part");
    assert!(matches!(
        newer.release(CLAIMS + 1, 1).await,
        Outcome::Ended(_)
    ));
}

#[tokio::test]
async fn an_attach_asks_holders_on_all_pages_to_leave_and_then_serves_the_operations_of_its_frame()
{
    const CLAIMS: u64 = 2_500;
    let cluster = cluster_with(true).await;
    let (mut one, _) = Client::open(&cluster, 1, LONG_MS).await;
    let is_closed = |n: &u64| n % 1_200 == 1;
    let claim = |n| match is_closed(&n) {
        true => acquire_operation(n, &format!("closed/{n}"), true),
        false => acquire_operation(n, &format!("open/{n}"), true),
    };
    operate(&mut one, 1, (1..=CLAIMS).map(claim).collect()).await;
    let release = one.operation(CLAIMS + 1, release_operation(2));
    one.close().await;
    let closure = json!({ "prefix": "closed/", "reason": "test" });
    let (status, body) = cluster.post(1, "/v1/closures", &closure).await;
    assert!(status < 300, "{body}");

    let mut newer = Client::connect(&cluster).await;
    let attached = newer.attach_with(1, LONG_MS, vec![release]).await;
    assert_eq!(attached.claims.len() as u64, CLAIMS);
    for expected in (1..=CLAIMS).filter(is_closed) {
        let event = newer.event().await;
        let is_request = matches!(&event, Event::LeaveRequested(it) if it.claim == expected);
        assert!(is_request, "{event:?}");
    }
    assert!(matches!(newer.reply(CLAIMS + 1).await, Outcome::Ended(_)));
}

#[test]
fn a_restarted_list_drops_the_parts_of_the_previous_one() {
    let part = |claims: std::ops::Range<u64>, more| v1::Attached {
        session: 1,
        revision: 5,
        claims: claims
            .map(|claim| v1::AttachedClaim {
                claim,
                ..v1::AttachedClaim::default()
            })
            .collect(),
        more,
        ..v1::Attached::default()
    };
    let mut parts = SessionSnapshotParts::default();
    assert_eq!(parts.add_part(part(1..5, true)), None);
    assert_eq!(parts.add_part(part(1..5, true)), None);
    assert_eq!(parts.add_part(part(5..9, true)), None);
    let whole = parts.add_part(part(9..10, false));
    assert_eq!(whole, Some(part(1..10, false)));
}

#[tokio::test]
async fn too_many_reads_are_refused_one_by_one_and_the_stream_stays_open() {
    const READS: u64 = 17_000;
    let cluster = cluster().await;
    let (mut one, _) = Client::open(&cluster, 1, LONG_MS).await;
    let poll = |id| v1::Query {
        id,
        linearizable: false,
        query: Some(Query::GetLock(v1::GetLock {
            name: "a".into(),
            after_revision: u64::MAX,
            wait_ms: 60_000,
        })),
    };
    let queries = (1..=READS).map(poll).collect();
    one.send(v1::SidecarFrame {
        queries,
        ..v1::SidecarFrame::default()
    })
    .await;
    let refused = one.answer(READS).await.reply;
    let overloaded = Reply::Error(v1::QueryError::Overloaded.into());
    assert_eq!(refused, Some(overloaded));
    let granted = one.acquire(1, "b", false).await;
    assert!(matches!(granted, Outcome::Granted(_)), "{granted:?}");
}

#[test]
fn an_almost_full_frame_has_room_for_the_largest_item() {
    let frame = FRAME_FULL_BYTES + ITEM_BYTES_MAX;
    assert!(frame + (1 << 16) < FRAME_BYTES_MAX);
    // Between nodes: a batch of entries, and one more with the largest possible command.
    let batch = 2 * ENTRY_BYTES_MAX + FRAME_BYTES_MAX;
    assert!(2 * batch < MESSAGE_BYTES_MAX);
}
