//! Turns, with a real cluster. On a busy machine a turn can end early, which must change nothing but the speed.

use serde_json::{Value, json};

use crate::claims::{delete, put, until_queued};
use crate::diagnostics::get;
use crate::support::{Cluster, Served, current};

/// Waits behind `place` others, and releases the lock at once. Returns the grant.
async fn job(served: &Served, other: &Served, place: u64) -> Value {
    let id = format!("job-{place}");
    until_queued_at_least(other, place).await;
    let claim = put(served, &id, json!({"lock": "a", "wait_ms": 60_000})).await;
    assert_eq!(claim.status, 201, "{}", claim.body);
    assert_eq!(delete(served, &id).await.status, 204);
    claim.json()
}

async fn until_queued_at_least(served: &Served, count: u64) {
    let length =
        async || current(|| get(served.addr, "/v1/locks/a")).await.json()["queue_length"].as_u64();
    while length().await < Some(count) {
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_order_the_history_and_the_contention_of_turns_are_what_the_apps_saw() {
    let cluster = Cluster::start().await;
    let (served, other) = (cluster.serve().await, cluster.serve_another("other").await);
    let holder = put(&other, "holder", json!({"lock": "a", "ttl_ms": 600_000})).await;
    assert_eq!(holder.status, 201);
    let pod_of = |place| if place == 20 { &other } else { &served };
    let jobs = futures::future::join_all((0..24).map(|place| job(pod_of(place), &other, place)));
    let start = async {
        until_queued(&other, "a", 24).await;
        assert_eq!(delete(&other, "holder").await.status, 204);
    };
    let (grants, ()) = tokio::join!(jobs, start);
    assert!(
        grants.is_sorted_by_key(|it| it["token"].as_u64()),
        "{grants:?}"
    );

    let history = current(|| get(served.addr, "/v1/locks/a/history?limit=200"))
        .await
        .json();
    let mut records = history["items"].as_array().unwrap().clone();
    records.sort_by_key(|it| it["revision"].as_u64());
    records.retain(|it| it["event"] != "queued" && it["claim_id"] != "holder");
    assert_eq!(
        records[0]["delegated"], true,
        "no turn has begun: {history}"
    );
    let seen = records
        .iter()
        .map(|it| json!([it["event"], it["claim_id"], it["locks"][0]["token"]]));
    let expected = grants.iter().flat_map(|it| {
        ["granted", "ended"].map(|event| json!([event, it["claim_id"], it["token"]]))
    });
    assert_eq!(Vec::from_iter(seen), Vec::from_iter(expected));

    let contention = get(served.addr, "/v1/contention?scope=cluster")
        .await
        .json();
    let lock = &contention["items"][0];
    assert_eq!([&lock["waits"], &lock["holds"]], [24, 25], "{contention}");
    let waited_ms: u64 = grants
        .iter()
        .map(|it| it["waited_ms"].as_u64().unwrap())
        .sum();
    assert!(
        lock["wait_ms"].as_u64().unwrap().abs_diff(waited_ms) <= 24,
        "{waited_ms}: {contention}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiter_of_a_turn_is_blocked_by_an_earlier_holder() {
    let cluster = Cluster::start().await;
    let (served, other) = (cluster.serve().await, cluster.serve_another("other").await);
    let holder = put(&other, "holder", json!({"lock": "a", "ttl_ms": 600_000})).await;
    assert_eq!(holder.status, 201);
    let slow_job = async |place: u64| {
        let id = format!("job-{place}");
        until_queued_at_least(&other, place).await;
        let claim = put(&served, &id, json!({"lock": "a", "wait_ms": 60_000})).await;
        assert_eq!(claim.status, 201, "{}", claim.body);
        // The turn then lasts longer than any of its holds.
        tokio::time::sleep(std::time::Duration::from_millis(15)).await;
        assert_eq!(delete(&served, &id).await.status, 204);
    };
    let start = async {
        until_queued(&other, "a", 4).await;
        assert_eq!(delete(&other, "holder").await.status, 204);
    };
    tokio::join!(futures::future::join_all((0..4).map(slow_job)), start);
    // A read waits for the end of the turn.
    current(|| get(served.addr, "/v1/locks/a/history")).await;

    let order = ["holder", "job-0", "job-1", "job-2", "job-3"];
    let place_of = |id: &Value| order.iter().position(|it| id == it).unwrap();
    for scope in ["cluster", "pod"] {
        let path = format!("/v1/contention?scope={scope}");
        let contention = get(served.addr, &path).await.json();
        let samples = contention["items"][0]["samples"].as_array().unwrap();
        assert_eq!(samples.len(), 4, "{contention}");
        for sample in samples {
            let (waiter, blocker) = (place_of(&sample["claim_id"]), place_of(&sample["behind"]));
            assert!(blocker < waiter, "{scope}: {sample}");
        }
    }
}
