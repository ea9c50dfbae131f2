//! A sidecar whose connection to the cluster is interrupted.

use std::sync::Arc;
use std::time::Duration;

use sidelock::queries::locks::{GetLock, ListLocks};
use sidelock::queries::token::VerifyToken;
use sidelock::sidecar::service::{
    ClaimAnswer, ClaimError, ClaimEventKind, ClaimReason, ClaimRequest, ClaimState, ClusterScope,
    Consistency, Outage, ReleaseAnswer, ReleaseMode, Sidecar, SidecarMode, TypedRead, Unavailable,
};
use sidelock_testkit::cluster::claims::{
    claim, claim_granted, exclusive, id, name, until, until_waiters, waiting,
};
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::in_time;

const LONG: Duration = Duration::from_secs(30);
const SHORT: Duration = Duration::from_secs(3);

#[tokio::test]
async fn claims_survive_an_interruption_shorter_than_the_session() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let (driver, proxy) = cluster.patient_sidecar_behind_proxy(LONG).await;
    let before = claim_granted(&driver, "c", exclusive("a")).await;
    proxy.cut();
    proxy.restore();
    proxy.until_called().await;
    // The next claim goes over the new stream, so the attach has happened by then.
    claim_granted(&driver, "d", waiting("b")).await;
    let view = in_time(driver.claim_view(&id("c"), None, Duration::ZERO)).await;
    let view = view.expect("known");
    assert_eq!(view.state, ClaimState::Granted);
    assert_eq!(view.tokens, before.tokens);
    let released = in_time(driver.release(&id("c"), ReleaseMode::Sync)).await;
    assert_eq!(released, Ok(ReleaseAnswer::Released));
}

#[tokio::test]
async fn a_grant_during_an_interruption_is_reported_afterwards() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let other = cluster.sidecar("other");
    let (driver, proxy) = cluster.patient_sidecar_behind_proxy(LONG).await;
    claim_granted(&other, "c", exclusive("a")).await;
    let waiter = {
        let driver = Arc::clone(&driver);
        tokio::spawn(async move { claim_granted(&driver, "w", waiting("a")).await })
    };
    until_waiters(&other, "a", 1).await;
    proxy.cut();
    proxy.until_called().await;
    in_time(other.release(&id("c"), ReleaseMode::Sync))
        .await
        .expect("it holds");
    until_waiters(&other, "a", 0).await;
    proxy.restore();
    in_time(waiter).await.expect("granted");
}

#[tokio::test]
async fn interruptions_under_load_lose_and_repeat_no_claims() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let (driver, proxy) = cluster.patient_sidecar_behind_proxy(LONG).await;
    claim_granted(&driver, "warm", exclusive("warm")).await;
    let (grant, mut grants) = tokio::sync::mpsc::channel(1_000);
    let mut tasks = tokio::task::JoinSet::new();
    for worker in 0..16 {
        let (driver, grant) = (Arc::clone(&driver), grant.clone());
        tasks.spawn(async move {
            for turn in 0..30 {
                let claim = format!("w{worker}-{turn}");
                let view =
                    claim_granted(&driver, &claim, waiting(&format!("l{}", worker % 4))).await;
                grant.send(view.tokens[0]).await.expect("it is read");
                in_time(driver.release(&id(&claim), ReleaseMode::Sync))
                    .await
                    .expect("it held");
            }
        });
    }
    drop(grant);
    let mut tokens = Vec::new();
    while let Some(token) = in_time(grants.recv()).await {
        tokens.push(token);
        // Meanwhile, the other workers claim, wait and release.
        if tokens.len() % 24 == 0 {
            proxy.cut();
            proxy.restore();
            proxy.until_called().await;
        }
    }
    while let Some(done) = in_time(tasks.join_next()).await {
        done.expect("no panic");
    }
    let all = tokens.len();
    tokens.sort_unstable();
    tokens.dedup();
    assert_eq!(
        (all, tokens.len()),
        (480, 480),
        "each grant has its own token"
    );
    let query = ListLocks {
        prefix: "l".to_owned(),
        limit: 10,
        ..ListLocks::default()
    };
    let page = in_time(driver.read(query, Consistency::Linearizable))
        .await
        .expect("the cluster is available");
    assert!(page.value.items.is_empty(), "all locks must be free");
}

#[tokio::test]
async fn claims_are_lost_after_an_interruption_longer_than_the_session() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let other = cluster.sidecar("other");
    let (driver, proxy) = cluster.patient_sidecar_behind_proxy(SHORT).await;
    let lost = claim_granted(&driver, "c", exclusive("a")).await;
    proxy.cut();
    // Only the timer of the cluster can free the lock. The sidecar must report jeopardy before.
    let jeopardy = until(&driver, "c", ClaimEventKind::Jeopardy);
    let taken = claim_granted(&other, "d", waiting("a"));
    let (_, taken) = tokio::join!(jeopardy, taken);
    assert!(taken.tokens[0] > lost.tokens[0]);
    assert!(matches!(
        in_time(driver.renew(&id("c"), None, None)).await,
        Err(ClaimError::Jeopardy(_))
    ));
    proxy.restore();
    until(&driver, "c", ClaimEventKind::Lost).await;
    let view = in_time(driver.claim_view(&id("c"), None, Duration::ZERO)).await;
    assert_eq!(view.expect("known").reason, Some(ClaimReason::SessionLost));
    claim_granted(&driver, "e", waiting("b")).await;
}

#[tokio::test]
async fn without_a_connection_claims_are_refused_and_releases_accepted() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let other = cluster.sidecar("other");
    let (driver, proxy) = cluster.sidecar_behind_proxy(LONG).await;
    claim_granted(&driver, "c", exclusive("a")).await;
    proxy.cut();
    assert!(matches!(
        claim(&driver, "d", exclusive("b")).await,
        Err(ClaimError::Unavailable(Unavailable::Outage {
            cause: Outage::CoreUnreachable { .. },
            ..
        }))
    ));
    assert_eq!(driver.current_mode(), SidecarMode::ReadOnly);
    // The sidecar verifies no token, not even that of its own claim.
    let own = in_time(driver.read(
        VerifyToken {
            name: name("a"),
            token: token(1),
        },
        Consistency::Linearizable,
    ))
    .await;
    assert!(matches!(own, Err(Unavailable::Outage { .. })));
    assert!(matches!(
        in_time(driver.read(
            VerifyToken {
                name: name("a"),
                token: token(2)
            },
            Consistency::Linearizable
        ))
        .await,
        Err(Unavailable::Outage {
            cause: Outage::CoreUnreachable { .. },
            ..
        })
    ));
    assert!(in_time(driver.renew(&id("c"), None, None)).await.is_ok());
    let released = in_time(driver.release(&id("c"), ReleaseMode::Sync)).await;
    assert_eq!(released, Ok(ReleaseAnswer::Accepted));
    proxy.restore();
    // The sidecar sends the release without another request, so the lock becomes free.
    claim_granted(&other, "e", waiting("a")).await;
    // The first attempts may fail, because the sidecar has not connected yet.
    in_time(async {
        loop {
            match claim(&driver, "d", waiting("b")).await {
                Ok(ClaimAnswer::Granted(_)) => break,
                Err(ClaimError::Unavailable(_)) => tokio::task::yield_now().await,
                other => panic!("{other:?}"),
            }
        }
    })
    .await;
    let lock = name("a");
    let read = in_time(driver.read(GetLock::now(lock.clone()), Consistency::Linearizable));
    assert!(read.await.is_ok());
}

fn token(value: u64) -> sidelock::table::id::Token {
    sidelock::table::id::Token::new(value).expect("in range")
}

#[tokio::test]
async fn a_release_through_another_sidecar_ends_the_promise() {
    let cluster = TestCluster::of(1).start_in_process().await;
    let other = cluster.sidecar("other");
    let (driver, proxy) = cluster.sidecar_behind_proxy(LONG).await;
    let durable = |lock| ClaimRequest {
        is_durable: true,
        ..exclusive(lock)
    };
    claim_granted(&driver, "released", durable("a")).await;
    claim_granted(&driver, "kept", durable("b")).await;
    let released = in_time(other.release(&id("released"), ReleaseMode::Sync)).await;
    assert_eq!(released, Ok(ReleaseAnswer::Released));
    let read = async |claim: &str| {
        let view = in_time(driver.claim_view(&id(claim), None, Duration::ZERO)).await;
        view.map(|view| view.state)
    };
    assert_eq!(read("released").await, Ok(ClaimState::Released));
    proxy.cut();
    let unknown = read("released").await;
    assert!(
        matches!(unknown, Err(ClaimError::Unavailable(_))),
        "{unknown:?}"
    );
    assert_eq!(read("kept").await, Ok(ClaimState::Granted));
}
