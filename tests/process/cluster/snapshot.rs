//! A new node gets a snapshot if the log is already purged, and a node outlives a snapshot that fails.

use serde_json::{Value, json};
use sidelock::core::raft::group::LogRetention;
use sidelock_testkit::cluster::live_copy::copy_live_dir;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait;

/// So few that the test can write more.
const RETENTION: LogRetention = LogRetention {
    entries_per_snapshot: 40,
    entries_retained: 5,
    bytes_per_snapshot: u64::MAX,
    bytes_retained: u64::MAX,
};

async fn start(retention: LogRetention) -> TestCluster {
    TestCluster::of(1)
        .spare_node()
        .configure(move |config| config.log_retention = retention)
        .start_in_process()
        .await
}

async fn status(cluster: &TestCluster, node_id: u16) -> Value {
    cluster.status(node_id).await.expect("it answers")
}

/// Whether node 1 accepts the request.
async fn post(cluster: &TestCluster, path: &str, body: Value) -> bool {
    (200..300).contains(&cluster.post(1, path, &body).await.0)
}

async fn metric(cluster: &TestCluster, node_id: u16, name: &str) -> u64 {
    let value = cluster.metric(node_id, name).await;
    value.expect(name) as u64
}

async fn until(what: &str, look: impl AsyncFn() -> bool) {
    wait::until(what, async || look().await.then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_node_is_sent_a_snapshot() {
    let mut cluster = start(RETENTION).await;
    until("a leader", async || {
        post(&cluster, "/v1/locks/a/break", json!({ "reason": "first" })).await
    })
    .await;
    for _ in 0..120 {
        assert!(post(&cluster, "/v1/locks/a/break", json!({ "reason": "more" })).await);
    }
    until("a snapshot", async || {
        metric(&cluster, 1, "sidelock_raft_snapshot_index").await > 40
    })
    .await;
    until("a purge", async || {
        metric(&cluster, 1, "sidelock_raft_purged_index").await > 10
    })
    .await;

    cluster.start_in_process(cluster.config(2)).await;
    until("the applicant", async || {
        status(&cluster, 1).await["applicants"][0]["node"] == 2
    })
    .await;
    assert!(post(&cluster, "/v1/cluster/add", json!({ "node": 2 })).await);
    assert!(post(&cluster, "/v1/cluster/promote", json!({ "node": 2 })).await);
    until("the late node to catch up", async || {
        let seen = status(&cluster, 2).await;
        seen["members"][1]["lag"] == 0 && seen["applied"].as_u64() > Some(120)
    })
    .await;
    until(
        "a snapshot at the late node, since the log was purged",
        async || metric(&cluster, 2, "sidelock_raft_snapshot_index").await > 40,
    )
    .await;
    cluster.shutdown(2).await;
    cluster.shutdown(1).await;
}

/// A crash during an install can leave the new state and log with the old snapshot file.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_ends_before_the_log_begins_is_written_anew() {
    let mut cluster = start(RETENTION).await;
    let (snapshots, saved) = (
        cluster.data_dir(1).join("snapshots"),
        tempfile::tempdir().unwrap(),
    );
    let mut old_end = 0;
    for _ in 0..2 {
        until("a purge", async || {
            post(&cluster, "/v1/locks/a/break", json!({ "reason": "test" })).await
                && metric(&cluster, 1, "sidelock_raft_purged_index").await > old_end
        })
        .await;
        if old_end == 0 {
            copy_live_dir(&snapshots, &saved.path().join("old"));
            old_end = status(&cluster, 1).await["applied"].as_u64().unwrap();
        }
    }
    let purged = metric(&cluster, 1, "sidelock_raft_purged_index").await;
    cluster.shutdown(1).await;
    std::fs::remove_dir_all(&snapshots).unwrap();
    copy_live_dir(&saved.path().join("old"), &snapshots);

    cluster.start_in_process(cluster.config(1)).await;
    cluster.start_in_process(cluster.config(2)).await;
    until("the admission", async || {
        post(&cluster, "/v1/cluster/add", json!({ "node": 2 })).await
    })
    .await;
    cluster.until_applied(2, purged).await;
    cluster.shutdown(2).await;
    cluster.shutdown(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_serves_while_snapshots_fail_and_tries_again() {
    let mut cluster = start(RETENTION).await;
    let write = async || post(&cluster, "/v1/locks/a/break", json!({ "reason": "test" })).await;
    until("a leader", &write).await;
    let obstacle = cluster.data_dir(1).join("snapshots");
    std::fs::write(&obstacle, "a file in place of the directory").unwrap();
    until("two failures", async || {
        write().await && metric(&cluster, 1, "sidelock_snapshot_failures_total").await >= 2
    })
    .await;
    assert!(write().await);
    assert_eq!(metric(&cluster, 1, "sidelock_raft_purged_index").await, 0);

    std::fs::remove_file(obstacle).unwrap();
    until("a snapshot and a purge", async || {
        metric(&cluster, 1, "sidelock_raft_purged_index").await > 10
    })
    .await;
    assert!(write().await);
    cluster.shutdown(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn few_large_entries_are_trimmed_by_their_size() {
    let retention = LogRetention {
        entries_per_snapshot: 1_000_000,
        entries_retained: 1_000_000,
        bytes_per_snapshot: 64 << 10,
        bytes_retained: 0,
    };
    let mut cluster = start(retention).await;
    let reason = json!({ "reason": "r".repeat(200) });
    until("a purge", async || {
        // Concurrent requests share a sync.
        let posts = (0..4).map(|_| post(&cluster, "/v1/locks/a/break", reason.clone()));
        !futures::future::join_all(posts).await.contains(&false)
            && metric(&cluster, 1, "sidelock_raft_purged_index").await > 30
    })
    .await;
    until("a short log", async || {
        metric(&cluster, 1, "sidelock_raft_log_bytes").await < 64 << 10
    })
    .await;
    cluster.shutdown(1).await;
}
