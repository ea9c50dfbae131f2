//! A rolling restart of all three nodes, during which a sidecar loses nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use sidelock::sidecar::fleet::router::FleetSidecar;
use sidelock::sidecar::service::{
    ClaimAnswer, ClaimRequest, ClaimState, ReleaseAnswer, ReleaseMode, Sidecar, TraceContext,
};
use sidelock::table::claim::{LockRequest, Mode};
use sidelock::table::id::{ClaimId, LockName};
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::in_time;

const WORKERS: u64 = 8;
/// Claims between two restarts, so that each restart interrupts traffic.
const PAIRS_BETWEEN: u64 = 200;

pub fn exclusive_claim(lock: &str) -> ClaimRequest {
    let name = LockName::parse(lock).expect("a name");
    ClaimRequest {
        locks: vec![LockRequest {
            name,
            mode: Mode::Exclusive,
        }],
        ttl: Duration::from_secs(600),
        wait: Duration::from_secs(10),
        ..ClaimRequest::default()
    }
}

/// Claims and releases its own lock until told to stop. Any refusal fails the test.
async fn work(driver: Arc<FleetSidecar>, worker: u64, stop: Arc<AtomicBool>, done: Arc<AtomicU64>) {
    let mut turn = 0;
    while !stop.load(Ordering::Relaxed) {
        turn += 1;
        let id = ClaimId::parse(&format!("w{worker}-{turn}")).expect("an id");
        let answer = driver.claim(
            id.clone(),
            exclusive_claim(&format!("lock-{worker}")),
            TraceContext::default(),
        );
        let answer = answer.await;
        assert!(matches!(answer, Ok(ClaimAnswer::Granted(_))), "{answer:?}");
        assert_eq!(
            driver.release(&id, ReleaseMode::Sync).await,
            Ok(ReleaseAnswer::Released)
        );
        done.fetch_add(1, Ordering::Relaxed);
        // A delegated lock is granted without waiting for anything. Apps use a socket, which gives the sidecar's tasks
        // time to run. These workers have to do that themselves.
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_rolling_restart_fails_no_claim_and_loses_no_lease() {
    let mut cluster = TestCluster::of(3).start().await;
    let driver = cluster.sidecar("rolling");
    let held = ClaimId::parse("held").expect("an id");
    let answer = in_time(driver.claim(
        held.clone(),
        exclusive_claim("held"),
        TraceContext::default(),
    ))
    .await;
    let Ok(ClaimAnswer::Granted(before)) = answer else {
        panic!("{answer:?}")
    };
    let (stop, done) = (
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicU64::new(0)),
    );
    let mut workers = tokio::task::JoinSet::new();
    for worker in 0..WORKERS {
        workers.spawn(work(driver.clone(), worker, stop.clone(), done.clone()));
    }
    // The leader is restarted each time, because the transfer of its leadership is the hard part.
    for turn in 1..=3 {
        let target = done.load(Ordering::Relaxed) + PAIRS_BETWEEN;
        cluster
            .until("traffic", async || {
                (done.load(Ordering::Relaxed) >= target).then_some(())
            })
            .await;
        let leader = cluster.leader().await;
        let term = cluster.term_above(leader, 0).await;
        assert!(cluster.stop(leader).await, "turn {turn}: it ends well");
        cluster.term_above(leader % 3 + 1, term).await;
        cluster.start(leader, &[]);
        cluster
            .until("the node is ready again", async || {
                let (status, _) = cluster.get(leader, "/readyz").await?;
                (status == 200).then_some(())
            })
            .await;
    }
    stop.store(true, Ordering::Relaxed);
    while let Some(worker) = in_time(workers.join_next()).await {
        worker.expect("every claim was granted and released");
    }
    let after = driver
        .claim_view(&held, None, Duration::ZERO)
        .await
        .expect("known");
    assert_eq!(
        (after.state, after.tokens),
        (ClaimState::Granted, before.tokens)
    );
    in_time(driver.shutdown()).await;
}
