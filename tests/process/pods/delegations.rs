//! Locks that are delegated to one sidecar while others request or read them.

use serde_json::{Value, json};
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::test_cluster::TestCluster;

async fn setup() -> (TestCluster, Pod, Pod) {
    let cluster = TestCluster::of(1).start().await;
    let pod = cluster.pod().flags(&["--session-ttl", "5s"]).start().await;
    let other = cluster.pod().start().await;
    // After its third use, the lock is delegated to this sidecar.
    for id in ["one", "two", "three"] {
        pod.take(id, "delegated").await;
        pod.release(id).await;
    }
    (cluster, pod, other)
}

async fn state(pod: &Pod, id: &str) -> Value {
    let claim = pod.get(&format!("/v1/claims/{id}")).await;
    claim.body["state"].clone()
}

#[tokio::test]
async fn reading_a_lock_with_900_local_readers_ends_none_of_their_claims() {
    const READERS: u32 = 900;
    let (_cluster, pod, other) = setup().await;
    let metadata: serde_json::Map<_, _> = (0..16)
        .map(|key| (format!("{key:064}"), json!("v".repeat(256))))
        .collect();
    // The first 256 tokens may be used up before a slow disk has committed more.
    let body = json!({
        "lock": "delegated", "mode": "shared", "ttl_ms": 600_000, "wait_ms": 10_000, "metadata": metadata
    });
    for reader in 0..READERS {
        let granted = pod.put(&format!("r{reader}"), body.clone()).await;
        assert_eq!(
            (granted.status, &granted.body["local"]),
            (201, &json!(true))
        );
    }
    let lock = other.until("the whole lock", async || {
        let lock = other.get("/v1/locks/delegated").await.body;
        (lock["consistency"] == "linearizable").then_some(lock)
    });
    assert_eq!(lock.await["holder_count"], READERS);
    // The cluster now lists each reader as an ordinary claim, so each release is sent to it.
    for reader in 0..READERS {
        pod.release(&format!("r{reader}")).await;
    }
    other.take("next", "delegated").await;
}

#[tokio::test]
async fn a_local_waiter_of_higher_priority_goes_before_waiters_of_other_sidecars() {
    let (_cluster, pod, other) = setup().await;
    pod.take("holds", "delegated").await;
    let waits = |priority| json!({ "lock": "delegated", "queue": true, "ttl_ms": 60_000, "priority": priority });
    assert_eq!(other.put("low", waits(0)).await.status, 202);
    assert_eq!(pod.put("high", waits(9)).await.status, 202);
    pod.release("holds").await;
    let decided = pod.until("a grant", async || {
        let (high, low) = (state(&pod, "high").await, state(&other, "low").await);
        [&high, &low]
            .contains(&&json!("granted"))
            .then_some((high, low))
    });
    assert_eq!(decided.await, (json!("granted"), json!("queued")));
    pod.release("high").await;
    other
        .until("a grant of the other waiter", async || {
            (state(&other, "low").await == "granted").then_some(())
        })
        .await;
}
