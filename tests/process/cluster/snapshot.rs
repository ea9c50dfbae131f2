//! A new node gets a snapshot if the log is already purged, and a node outlives a snapshot that fails.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use sidelock::core::node::{Config, CoreNode};
use sidelock::core::raft::group::LogRetention;
use sidelock::platform::clock::BootClock;

/// So few that the test can write more.
const RETENTION: LogRetention = LogRetention {
    entries_per_snapshot: 40,
    entries_retained: 5,
    bytes_per_snapshot: u64::MAX,
    bytes_retained: u64::MAX,
};

async fn start(node_id: u16, dir: &Path, join: Option<SocketAddr>) -> CoreNode {
    let config = Config {
        node_id,
        join_address: join.map(|address| address.to_string()),
        single_node: join.is_none(),
        log_retention: RETENTION,
        ..Config::single_node(dir.join(format!("data-{node_id}")))
    };
    let started = CoreNode::start(config, Arc::new(BootClock)).await;
    started.expect("the node starts")
}

async fn status(node: &CoreNode) -> Value {
    let url = format!("http://{}/v1/cluster", node.http_addr());
    let answer = sidelock_testkit::cluster::http::client()
        .get(url)
        .send()
        .await
        .expect("it answers");
    answer.json().await.expect("it is JSON")
}

async fn post(node: &CoreNode, path: &str, body: Value) -> bool {
    let url = format!("http://{}{path}", node.http_addr());
    let sent = sidelock_testkit::cluster::http::client()
        .post(url)
        .json(&body)
        .send();
    sent.await.expect("it answers").status().is_success()
}

/// Repeats `look` until it returns true. There is no event to wait for.
async fn until(what: &str, look: impl AsyncFn() -> bool) {
    let wait = async {
        while !look().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let waited = tokio::time::timeout(Duration::from_secs(30), wait).await;
    waited.unwrap_or_else(|_| panic!("{what} did not come"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_node_is_sent_a_snapshot() {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let one = start(1, dir.path(), None).await;
    until("a leader", async || {
        post(&one, "/v1/locks/a/break", json!({ "reason": "first" })).await
    })
    .await;
    for _ in 0..120 {
        assert!(post(&one, "/v1/locks/a/break", json!({ "reason": "more" })).await);
    }
    until("a snapshot", async || {
        metric(&one, "sidelock_raft_snapshot_index").await > 40
    })
    .await;
    until("a purge", async || {
        metric(&one, "sidelock_raft_purged_index").await > 10
    })
    .await;

    let two = start(2, dir.path(), Some(one.grpc_addr())).await;
    until("the applicant", async || {
        status(&one).await["applicants"][0]["node"] == 2
    })
    .await;
    assert!(post(&one, "/v1/cluster/add", json!({ "node": 2 })).await);
    assert!(post(&one, "/v1/cluster/promote", json!({ "node": 2 })).await);
    until("the late node to catch up", async || {
        let seen = status(&two).await;
        seen["members"][1]["lag"] == 0 && seen["applied"].as_u64() > Some(120)
    })
    .await;
    assert!(
        metric(&two, "sidelock_raft_snapshot_index").await > 40,
        "it came by a snapshot, since the log was purged"
    );
    two.shutdown().await;
    one.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_serves_while_snapshots_fail_and_tries_again() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(1, dir.path(), None).await;
    let write = async || post(&node, "/v1/locks/a/break", json!({ "reason": "test" })).await;
    until("a leader", &write).await;
    let obstacle = dir.path().join("data-1/snapshots");
    std::fs::write(&obstacle, "a file in place of the directory").unwrap();
    until("two failures", async || {
        write().await && metric(&node, "sidelock_snapshot_failures_total").await >= 2
    })
    .await;
    assert!(write().await);
    assert_eq!(metric(&node, "sidelock_raft_purged_index").await, 0);

    std::fs::remove_file(obstacle).unwrap();
    until("a snapshot and a purge", async || {
        metric(&node, "sidelock_raft_purged_index").await > 10
    })
    .await;
    assert!(write().await);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn few_large_entries_are_trimmed_by_their_size() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config {
        log_retention: LogRetention {
            entries_per_snapshot: 1_000_000,
            entries_retained: 1_000_000,
            bytes_per_snapshot: 64 << 10,
            bytes_retained: 0,
        },
        ..Config::single_node(dir.path().to_owned())
    };
    let node = CoreNode::start(config, Arc::new(BootClock)).await.unwrap();
    let reason = json!({ "reason": "r".repeat(200) });
    until("a purge", async || {
        post(&node, "/v1/locks/a/break", reason.clone()).await
            && metric(&node, "sidelock_raft_purged_index").await > 30
    })
    .await;
    until("a short log", async || {
        metric(&node, "sidelock_raft_log_bytes").await < 64 << 10
    })
    .await;
    node.shutdown().await;
}

async fn metric(node: &CoreNode, name: &str) -> u64 {
    let url = format!("http://{}/metrics", node.http_addr());
    let text = sidelock_testkit::cluster::http::client()
        .get(url)
        .send()
        .await
        .expect("it answers")
        .text()
        .await;
    let text = text.expect("it is text");
    let lines = text.lines().filter_map(|line| line.split_once(' '));
    let mut values = lines
        .filter(|(key, _)| *key == name)
        .map(|(_, value)| value);
    values
        .next()
        .and_then(|value| value.parse().ok())
        .unwrap_or(0)
}
