//! Deadlocks over several sidecars with delegated locks.

use std::sync::Arc;

use sidelock::sidecar::fleet::router::FleetSidecar;
use sidelock::sidecar::service::{ClaimAnswer, ClaimError, ClaimRequest, ReleaseMode, Sidecar};
use sidelock::table::claim::WaitEdge;
use sidelock::table::id::OwnerId;
use sidelock_testkit::cluster::claims::{
    claim, claim_granted, exclusive, id, until_waiters, waiting,
};
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::in_time;

fn owned(owner: usize, request: ClaimRequest) -> ClaimRequest {
    ClaimRequest {
        owner: OwnerId::parse(&format!("o{owner}")).ok(),
        ..request
    }
}

/// Claims a lock that is delegated to this sidecar, without a message to the cluster.
async fn claim_locally(driver: &FleetSidecar, pod: usize) {
    let lock = format!("lock-{pod}");
    for round in 0..3 {
        let before = format!("before-{pod}-{round}");
        claim_granted(driver, &before, exclusive(&lock)).await;
        in_time(driver.release(&id(&before), ReleaseMode::Sync))
            .await
            .expect("it holds");
    }
    let held = claim_granted(driver, &format!("hold-{pod}"), owned(pod, exclusive(&lock))).await;
    assert!(held.granted_locally, "{held:?}");
}

/// Each owner has its own sidecar and waits for the lock of the next owner.
async fn check_deadlock(pods: usize) {
    let cluster = TestCluster::of(1).start_in_process().await;
    let drivers: Vec<Arc<FleetSidecar>> = (0..pods)
        .map(|pod| cluster.sidecar(&format!("pod-{pod}")))
        .collect();
    for (pod, driver) in drivers.iter().enumerate() {
        claim_locally(driver, pod).await;
    }
    let mut waits = Vec::new();
    for (pod, driver) in drivers.iter().enumerate().take(pods - 1) {
        let next = owned(pod, waiting(&format!("lock-{}", pod + 1)));
        let name = format!("wait-{pod}");
        let waiter = Arc::clone(driver);
        waits.push(tokio::spawn(
            async move { claim(&waiter, &name, next).await },
        ));
        until_waiters(driver, &format!("lock-{}", pod + 1), 1).await;
    }
    // There is no cycle yet, so all claims still wait.
    assert!(waits.iter().all(|wait| !wait.is_finished()));
    let last = pods - 1;
    let closing = owned(last, waiting("lock-0"));
    let Err(ClaimError::Deadlock(cycle)) = claim(&drivers[last], "wait-last", closing).await else {
        panic!("the last wait closes a cycle of {pods} owners");
    };
    let mut owners: Vec<String> = cycle
        .iter()
        .map(|edge: &WaitEdge| edge.waiter.info.owner.to_string())
        .collect();
    owners.sort();
    let all: Vec<String> = (0..pods).map(|pod| format!("o{pod}")).collect();
    assert_eq!(owners, all, "{cycle:?}");
    // The victim releases its lock. Then all others are granted, in reverse order.
    let mut freed = format!("hold-{last}");
    for pod in (0..last).rev() {
        in_time(drivers[pod + 1].release(&id(&freed), ReleaseMode::Sync))
            .await
            .expect("it holds");
        let granted = in_time(waits.pop().expect("one each"))
            .await
            .expect("no panic");
        assert!(
            matches!(granted, Ok(ClaimAnswer::Granted(_))),
            "{granted:?}"
        );
        in_time(drivers[pod].release(&id(&format!("wait-{pod}")), ReleaseMode::Sync))
            .await
            .expect("it holds");
        freed = format!("hold-{pod}");
    }
}

#[tokio::test]
async fn a_deadlock_across_two_sidecars_with_local_grants_is_found() {
    check_deadlock(2).await;
}

#[tokio::test]
async fn a_deadlock_across_three_sidecars_with_local_grants_is_found() {
    check_deadlock(3).await;
}

#[tokio::test]
async fn waits_across_sidecars_without_a_cycle_are_not_a_deadlock() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let (one, other) = (cluster.sidecar("one"), cluster.sidecar("other"));
    claim_locally(&one, 0).await;
    claim_locally(&other, 1).await;
    // Two owners of the other sidecar wait for the lock of the first one, which does not wait.
    let mut waits = Vec::new();
    for (place, owner) in [(1, 1), (2, 7)] {
        let driver = Arc::clone(&other);
        let name = format!("wait-{owner}");
        let request = owned(owner, waiting("lock-0"));
        waits.push(tokio::spawn(
            async move { claim(&driver, &name, request).await },
        ));
        until_waiters(&other, "lock-0", place).await;
    }
    in_time(one.release(&id("hold-0"), ReleaseMode::Sync))
        .await
        .expect("it holds");
    for (wait, owner) in waits.into_iter().zip([1, 7]) {
        assert!(in_time(wait).await.expect("no panic").is_ok());
        let name = format!("wait-{owner}");
        in_time(other.release(&id(&name), ReleaseMode::Sync))
            .await
            .expect("it holds");
    }
}
