//! `sidelock policies apply` changes all policies in one log entry, or none.

use serde_json::{Value, json};
use sidelock_testkit::cluster::child::TimedCommand;
use sidelock_testkit::cluster::http;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::environment::clean_command;

use super::operator::{run, single_node};

fn apply(cluster: &TestCluster, policies: &Value, more: &[&str]) -> (Option<i32>, String) {
    let file = tempfile::NamedTempFile::new().expect("a valid value");
    std::fs::write(&file, json!({ "policies": policies }).to_string()).expect("it is writable");
    let args = [
        "policies",
        "apply",
        file.path().to_str().expect("a path in UTF-8"),
    ];
    run(cluster, 1, &[&args, more].concat())
}

async fn listed(cluster: &TestCluster) -> Value {
    let path = "/v1/policies?consistency=linearizable";
    cluster
        .until("the policies", async || {
            cluster.get(1, path).await?.1.get("items").cloned()
        })
        .await
}

#[tokio::test]
async fn a_wrong_set_of_policies_changes_nothing() {
    let cluster = single_node().await;
    let old = json!([{ "prefix": "prod/deploy/", "max_waiters": 1 }]);
    assert_eq!(apply(&cluster, &old, &[]).0, Some(0));
    let cycle =
        json!([{ "prefix": "db/", "after": ["prod/"] }, { "prefix": "prod/", "after": ["db/"] }]);
    let many = (0..1_001)
        .map(|it| json!({ "prefix": format!("p{it}") }))
        .collect();
    let twice = json!([{ "prefix": "a" }, { "prefix": "a" }]);
    for (wrong, cause) in [(cycle, "cycle"), (many, "at most 1000"), (twice, "prefix")] {
        for more in [&["--dry-run"][..], &[]] {
            let (code, text) = apply(&cluster, &wrong, more);
            assert!(code == Some(64) && text.contains(cause), "{code:?}: {text}");
        }
        let put = http::client().put(cluster.url(1, "/v1/policies"));
        let answer = put.json(&json!({ "items": wrong })).send().await.unwrap();
        assert_eq!(answer.status(), 400);
        assert!(answer.text().await.unwrap().contains(cause));
        assert_eq!(listed(&cluster).await, old);
    }
}

#[tokio::test]
async fn the_largest_set_of_policies_is_replaced_at_once() {
    let mut cluster = single_node().await;
    let [old, new] = ["old", "new"].map(|start| {
        let policy =
            |it| json!({ "prefix": format!("{start}/{it:03}"), "description": "x".repeat(500) });
        (0..1_000).map(policy).collect::<Value>()
    });
    assert_eq!(apply(&cluster, &old, &[]).0, Some(0));
    assert_eq!(apply(&cluster, &new, &["--dry-run"]).0, Some(0));
    assert_eq!(listed(&cluster).await, old);
    assert_eq!(apply(&cluster, &new, &[]).0, Some(0));
    let applied = cluster.status(1).await.unwrap()["applied"]
        .as_u64()
        .unwrap();
    // A new cluster writes a few entries of its own.
    assert!(applied < 20, "{applied} log entries");
    cluster.kill(1);
    cluster.start_founders();
    assert_eq!(listed(&cluster).await, new);
}

#[tokio::test]
async fn acquire_gets_the_lease_of_the_policy_for_the_prefixed_name() {
    let cluster = single_node().await;
    let policies = json!([
        { "prefix": "long/", "ttl_ms": { "default": 7_200_000 } },
        { "prefix": "team/long/", "ttl_ms": { "default": 3_600_000 } },
        { "prefix": "team/short/", "ttl_ms": { "max": 8_000 } },
    ]);
    assert_eq!(apply(&cluster, &policies, &[]).0, Some(0));
    let pod = cluster.pod().name_prefix("team/").start().await;
    let url = format!("unix:{}", pod.socket().display());
    for (lock, prefix, lease_ms) in [
        ("long/1", json!("team/long/"), 60_001..=3_600_000),
        ("short/1", json!("team/short/"), 1..=8_000),
        ("other", Value::Null, 10_001..=60_000),
    ] {
        let listed = pod.get(&format!("/v1/policies?lock={lock}")).await.body;
        assert_eq!(
            (&listed["items"][0]["prefix"], &listed["items"][1]),
            (&prefix, &Value::Null)
        );
        let mut command = clean_command(env!("CARGO_BIN_EXE_sidelock"));
        let output = command
            .args(["acquire", lock, "--json", "--url", &url])
            .output_in_time()
            .unwrap();
        let claim: Value = serde_json::from_slice(&output.stdout).expect("a claim");
        assert!(
            lease_ms.contains(&claim["expires_in_ms"].as_u64().unwrap()),
            "{claim}"
        );
    }
}
