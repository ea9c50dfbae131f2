//! Many apps at several pods want one lock, and others watch it.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use futures::future::join_all;
use reqwest::Method;
use serde_json::json;
use sidelock_testkit::cluster::test_cluster::TestCluster;

#[tokio::test(flavor = "multi_thread")]
async fn each_grant_reaches_an_app_or_is_counted_and_timeouts_hold_nothing() {
    let cluster = TestCluster::of(3).start().await;
    cluster.until_finalized().await;
    let pods = join_all(
        [(); 2].map(|()| async { cluster.pod().flags(&["--no-delegations"]).start().await }),
    )
    .await;
    let [ids, holds, timeouts, last_token] = [0; 4].map(AtomicU64::new);
    let work = async |worker: usize| {
        let pod = &pods[worker % 2];
        while holds.load(Relaxed) < 40 || timeouts.load(Relaxed) < 100 {
            let number = ids.fetch_add(1, Relaxed);
            assert!(
                number < 20_000,
                "only {holds:?} holds and {timeouts:?} timeouts"
            );
            let id = format!("claim-{number:020}");
            let wait_ms = if worker == 0 { 20_000 } else { 50 };
            let body = json!({"lock": "hot", "wait_ms": wait_ms, "ttl_ms": 60_000, "durable": worker % 4 > 1});
            let response = pod.put(&id, body).await;
            if response.status != 201 {
                assert_eq!(response.body["code"], "wait-timeout", "{response:?}");
                timeouts.fetch_add(1, Relaxed);
                continue;
            }
            let token = response.body["token"].as_u64().expect("a token");
            assert!(last_token.swap(token, Relaxed) < token);
            holds.fetch_add(1, Relaxed);
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            pod.release(&id).await;
        }
    };
    join_all((0..30).map(work)).await;

    // Behind all that is left of the timeouts, one more grant reaches nobody.
    assert_eq!(
        pods[0]
            .put("last", json!({"lock": "hot", "wait_ms": 20_000}))
            .await
            .status,
        201
    );
    assert_eq!(
        pods[0]
            .send(Method::DELETE, "/v1/claims/last?unused=true", None)
            .await
            .status,
        204
    );
    let total = async |series| {
        join_all((1..=3).map(|node| cluster.metric(node, series)))
            .await
            .into_iter()
            .sum::<Option<f64>>()
    };
    let adds_up = async || {
        let undelivered = total("sidelock_undelivered_grants_total").await?;
        let delivered = total("sidelock_core_grants_total").await? - undelivered;
        (undelivered >= 1.0 && delivered == holds.load(Relaxed) as f64).then_some(())
    };
    cluster
        .until("the metrics account for each grant", adds_up)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_of_one_lock_get_its_last_state_also_after_the_first_has_closed() {
    let cluster = TestCluster::of(1).start().await;
    let (app, observer) = (cluster.pod().start().await, cluster.pod().start().await);
    let mut streams = Vec::new();
    for _ in 0..20 {
        streams.push(observer.events("/v1/locks/hot/events").await);
    }
    streams.remove(0);
    for round in 0..40 {
        app.take(&round.to_string(), "hot").await;
        app.release(&round.to_string()).await;
    }
    app.take("last", "hot").await;
    for stream in &mut streams {
        while stream.until("held").await["holders"][0]["claim_id"] != "last" {}
    }
}
