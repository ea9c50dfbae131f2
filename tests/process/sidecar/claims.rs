//! Claims and reads of sidecars with a real node.

use std::sync::Arc;
use std::time::Duration;

use sidelock::queries::history::GetHistory;
use sidelock::queries::locks::{GetLock, ListLocks};
use sidelock::queries::token::VerifyToken;
use sidelock::sidecar::service::{
    BreakAnswer, ClaimAnswer, ClaimError, ClaimEventKind, ClaimRequest, ClaimState, ClusterScope,
    Consistency, ReleaseAnswer, ReleaseMode, Sidecar, SidecarMode, TypedRead,
};
use sidelock_testkit::cluster::claims::{
    claim, claim_granted, exclusive, id, name, until, until_waiters, waiting,
};
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::in_time;

#[tokio::test]
async fn a_claim_is_granted_renewed_and_released() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let driver = cluster.sidecar("one");
    let view = claim_granted(&driver, "c", exclusive("a")).await;
    assert_eq!(view.state, ClaimState::Granted);
    assert_eq!(view.tokens.len(), 1);
    assert!(view.safe_for.expect("certain") <= Duration::from_secs(10));
    let renewed = in_time(driver.renew(&id("c"), Some(Duration::from_secs(60)), None)).await;
    let left = renewed.expect("it holds").expires_in.expect("it holds");
    assert!(left > Duration::from_secs(59));
    let released = in_time(driver.release(&id("c"), ReleaseMode::Sync)).await;
    assert_eq!(released, Ok(ReleaseAnswer::Released));
    let next = claim_granted(&driver, "d", exclusive("a")).await;
    assert!(next.tokens[0] > view.tokens[0]);
    assert_eq!(driver.mode_view().status.mode, SidecarMode::Normal);
}

#[tokio::test]
async fn a_lock_of_another_sidecar_is_refused_or_waited_for() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let (one, two) = (cluster.sidecar("one"), cluster.sidecar("two"));
    let first = claim_granted(&one, "c", exclusive("a")).await;
    match claim(&two, "c", exclusive("a")).await {
        Err(ClaimError::Held(contention)) => {
            let holder = contention.holder.expect("somebody holds it");
            assert_eq!(&*holder.identity, "one");
        }
        other => panic!("{other:?}"),
    }
    let waiter = {
        let two = Arc::clone(&two);
        tokio::spawn(async move { claim_granted(&two, "c", waiting("a")).await })
    };
    until_waiters(&one, "a", 1).await;
    in_time(one.release(&id("c"), ReleaseMode::Sync))
        .await
        .expect("it holds");
    let second = in_time(waiter).await.expect("no panic");
    assert!(second.tokens[0] > first.tokens[0]);
    assert!(second.waited > Duration::ZERO);
}

#[tokio::test]
async fn a_cancelled_call_leaves_the_queue() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let (one, two) = (cluster.sidecar("one"), cluster.sidecar("two"));
    claim_granted(&one, "c", exclusive("a")).await;
    let waiter = {
        let two = Arc::clone(&two);
        tokio::spawn(async move { claim(&two, "w", waiting("a")).await })
    };
    until_waiters(&one, "a", 1).await;
    waiter.abort();
    until_waiters(&one, "a", 0).await;
    let view = in_time(two.claim_view(&id("w"), None, Duration::ZERO)).await;
    assert_eq!(view.expect("remembered").state, ClaimState::Cancelled);
}

#[tokio::test]
async fn the_end_of_a_lease_frees_the_lock() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let (one, two) = (cluster.sidecar("one"), cluster.sidecar("two"));
    let short = ClaimRequest {
        ttl: Duration::from_millis(500),
        ..exclusive("a")
    };
    claim_granted(&one, "c", short).await;
    claim_granted(&two, "w", waiting("a")).await;
    let view = in_time(one.claim_view(&id("c"), None, Duration::ZERO)).await;
    assert_eq!(view.expect("remembered").state, ClaimState::Expired);
}

#[tokio::test]
async fn the_end_of_a_wait_is_an_error() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let driver = cluster.sidecar("one");
    claim_granted(&driver, "c", exclusive("a")).await;
    let brief = ClaimRequest {
        wait: Duration::from_millis(200),
        ..exclusive("a")
    };
    assert!(matches!(
        claim(&driver, "w", brief).await,
        Err(ClaimError::WaitTimeout { .. })
    ));
}

#[tokio::test]
async fn a_queued_claim_is_granted_without_a_connection() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let driver = cluster.sidecar("one");
    claim_granted(&driver, "c", exclusive("a")).await;
    let queued = ClaimRequest {
        queue: true,
        ..exclusive("a")
    };
    assert!(matches!(
        claim(&driver, "q", queued).await,
        Ok(ClaimAnswer::Queued(_))
    ));
    in_time(driver.release(&id("c"), ReleaseMode::Sync))
        .await
        .expect("it holds");
    until(&driver, "q", ClaimEventKind::Granted).await;
}

#[tokio::test]
async fn a_deadlock_ends_one_of_its_claims() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let driver = cluster.sidecar("one");
    let owned = |owner: &str, request: ClaimRequest| ClaimRequest {
        owner: sidelock::table::id::OwnerId::parse(owner).ok(),
        ..request
    };
    claim_granted(&driver, "xa", owned("x", exclusive("a"))).await;
    claim_granted(&driver, "yb", owned("y", exclusive("b"))).await;
    let x = {
        let driver = Arc::clone(&driver);
        let request = owned("x", waiting("b"));
        tokio::spawn(async move { claim(&driver, "xb", request).await })
    };
    until_waiters(&driver, "b", 1).await;
    match claim(&driver, "ya", owned("y", waiting("a"))).await {
        Err(ClaimError::Deadlock(cycle)) => assert_eq!(cycle.len(), 2),
        other => panic!("{other:?}"),
    }
    in_time(driver.release(&id("yb"), ReleaseMode::Sync))
        .await
        .expect("it holds");
    assert!(in_time(x).await.expect("no panic").is_ok());
}

#[tokio::test]
async fn a_new_sidecar_waits_for_the_policies() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let driver = cluster.sidecar("one");
    let policies = in_time(driver.policies()).await;
    assert_eq!(policies, Ok(Arc::default()));
}

#[tokio::test]
async fn breaking_a_lock_revokes_its_claim() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let driver = cluster.sidecar("one");
    claim_granted(&driver, "c", exclusive("a")).await;
    let requested = in_time(driver.break_lock(&name("a"), Arc::from("test"), false)).await;
    assert_eq!(requested, Ok(BreakAnswer::Requested { lease_left: None }));
    until(&driver, "c", ClaimEventKind::Revoked).await;
    claim_granted(&driver, "d", waiting("a")).await;
    let freed = in_time(driver.break_lock(&name("a"), Arc::from("test"), true)).await;
    assert_eq!(freed, Ok(BreakAnswer::Freed));
    until(&driver, "d", ClaimEventKind::Revoked).await;
}

#[tokio::test]
async fn reads_return_holders_values_history_and_the_validity_of_tokens() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let driver = cluster.sidecar("one");
    let view = claim_granted(&driver, "c", exclusive("a")).await;
    in_time(driver.renew(&id("c"), None, Some(Arc::from("me:80"))))
        .await
        .expect("it holds");
    let read = in_time(async {
        loop {
            // If no node confirms the read within a second, the sidecar returns a cached one.
            let name = name("a");
            let read = driver.read(GetLock::now(name.clone()), Consistency::Available);
            match read.await.expect("the cluster is available") {
                read if read.linearizable => return read,
                _ => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    })
    .await;
    assert_eq!(read.value.holders[0].value.as_deref(), Some("me:80"));
    let cached = in_time(driver.read(GetLock::now(name("a")), Consistency::Cached)).await;
    assert!(!cached.expect("a node answers").linearizable);
    let query = ListLocks {
        prefix: "a".to_owned(),
        limit: 10,
        ..ListLocks::default()
    };
    let page = in_time(driver.read(query, Consistency::Available))
        .await
        .expect("the cluster is available");
    assert_eq!(page.value.items.len(), 1);
    let history = in_time(driver.read(
        GetHistory {
            name: name("a"),
            before: None,
            limit: 10,
        },
        Consistency::Available,
    ))
    .await;
    assert!(
        !history
            .expect("the cluster is available")
            .value
            .records
            .is_empty()
    );
    let verified = in_time(driver.read(
        VerifyToken {
            name: name("a"),
            token: view.tokens[0],
        },
        Consistency::Linearizable,
    ))
    .await;
    let verified = verified.expect("the cluster is available").value;
    assert!(verified.is_current && verified.is_held);
}

#[tokio::test]
async fn a_stopped_sidecar_without_claims_closes_its_session() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let driver = cluster.sidecar("one");
    claim_granted(&driver, "c", exclusive("a")).await;
    in_time(driver.release(&id("c"), ReleaseMode::Sync))
        .await
        .expect("it holds");
    assert!(driver.status().mode.sessions[0].session_id.is_some());
    in_time(driver.shutdown()).await;
    assert!(driver.status().mode.sessions[0].session_id.is_none());
}

#[tokio::test]
async fn a_stopped_sidecar_leaves_what_it_holds_to_expire() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let (one, two) = (cluster.sidecar("one"), cluster.sidecar("two"));
    claim_granted(&one, "c", exclusive("a")).await;
    in_time(one.shutdown()).await;
    assert!(matches!(
        claim(&two, "d", exclusive("a")).await,
        Err(ClaimError::Held(_))
    ));
}

#[tokio::test]
async fn many_at_once_are_all_served() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let driver = cluster.sidecar("one");
    let mut tasks = tokio::task::JoinSet::new();
    for worker in 0..64 {
        let driver = Arc::clone(&driver);
        tasks.spawn(async move {
            for turn in 0..20 {
                let claim = format!("w{worker}-{turn}");
                claim_granted(&driver, &claim, waiting(&format!("l{}", worker % 8))).await;
                let released = in_time(driver.release(&id(&claim), ReleaseMode::Sync)).await;
                assert_eq!(released, Ok(ReleaseAnswer::Released));
            }
        });
    }
    while let Some(done) = in_time(tasks.join_next()).await {
        done.expect("no panic");
    }
    assert_eq!(driver.status().granted, 0);
    assert_eq!(driver.status().queued, 0);
}
