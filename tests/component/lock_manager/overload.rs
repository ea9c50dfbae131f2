//! An app floods the sidecar while another one holds durable claims and Redis keys.

use sidelock_queries::ListedQuery;
use sidelock_queries::locks::GetLock;
use sidelock_sidecar::cluster_client::codec::encode;
use sidelock_sidecar::lock_manager::responses::{CallerResponse, Completion};
use sidelock_sidecar::reads::pending::READS_MAX;
use sidelock_sidecar::service::{ClaimError, ClaimRequest, Consistency, TraceContext, Unavailable};
use sidelock_table::command::{Change, Compare, Transaction};
use sidelock_table::id::{LockName, Revision, SessionId};
use sidelock_wire::query_class::QueryClass;

use crate::test_bench::{Bench, id, ms, request};

fn lock() -> LockName {
    LockName::parse("a").expect("valid")
}

/// Whether the sidecar accepts another long poll for a lock.
fn poll_lock(bench: &mut Bench) -> bool {
    let poll = GetLock {
        name: lock(),
        after: Some(Revision(1)),
        wait: ms(60_000),
    }
    .erase();
    match bench.step(|manager, now| manager.read(now, poll, Consistency::Available)) {
        Completion::Pending(_) => true,
        Completion::Ready(Err(Unavailable::Overloaded { .. })) => false,
        Completion::Ready(other) => panic!("{other:?}"),
    }
}

/// Takes durable claims until the sidecar refuses one. Returns their number.
fn flood_with_claims(bench: &mut Bench) -> usize {
    let durable = ClaimRequest {
        is_durable: true,
        ..request("a")
    };
    let results = (0..READS_MAX).map(|number| bench.claim(&format!("c{number}"), durable.clone()));
    let accepted = results.take_while(|it| matches!(it, Completion::Pending(_)));
    let count = accepted.count();
    assert!(count < READS_MAX, "no claim was refused");
    count
}

fn transact(bench: &mut Bench, changes: Vec<Change>) {
    let transaction = Transaction {
        session: SessionId(0),
        attempt: 1,
        compares: vec![Compare::new(lock(), Revision(1))],
        changes,
    };
    drop(bench.step(|manager, now| manager.transact(now, transaction, TraceContext::default())));
}

#[test]
fn readers_and_claims_do_not_crowd_out_renewals_and_releases() {
    let mut bench = Bench::open();
    assert!((0..READS_MAX).all(|_| poll_lock(&mut bench)));
    assert!(!poll_lock(&mut bench));
    let claims = flood_with_claims(&mut bench);
    let (held, ttl_ms) = (id("held"), 1_000);
    transact(&mut bench, Vec::new());
    drop(bench.step(|manager, now| manager.renew_by_id(now, &held, None, None)));
    drop(bench.step(|manager, now| manager.release_by_id(now, &held, false)));
    transact(&mut bench, vec![Change::Release { id: id("key") }]);
    transact(&mut bench, vec![Change::Renew { id: held, ttl_ms }]);

    let frames = bench.send();
    let queries = frames.iter().flat_map(|frame| encode(frame, 0).queries);
    let classes = queries.map(|query| QueryClass::of_query(&query));
    let classes: Vec<_> = classes.collect();
    let runs = classes.chunk_by(|a, b| a == b);
    let runs: Vec<_> = runs.map(|run| (run[0], run.len())).collect();
    let expected = [
        (QueryClass::Upkeep, 4),
        (QueryClass::Claim, claims),
        (QueryClass::Lookup, 1),
        (QueryClass::Read, READS_MAX),
    ];
    assert_eq!(runs, expected);
}

#[test]
fn long_polls_for_durable_claims_count_as_reads() {
    let mut bench = Bench::open();
    assert!((0..READS_MAX).all(|_| poll_lock(&mut bench)));
    let poll = bench.step(|manager, now| manager.poll_claim(now, &id("c"), Some(1), ms(1_000)));
    let Completion::Pending(caller) = poll else {
        panic!("only the cluster knows the claim");
    };
    assert!(matches!(
        bench.response_to(caller),
        Some(CallerResponse::View(Err(ClaimError::Unavailable(
            Unavailable::Overloaded { .. }
        ))))
    ));
}
