//! Several restores in a row, while a sidecar goes on.

use serde_json::{Value, json};
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::CALL_MAX;
use tempfile::NamedTempFile;

use super::operator::{command, fleet, run, single_node, succeed};

pub fn backup(cluster: &TestCluster) -> NamedTempFile {
    let file = NamedTempFile::new().expect("a valid value");
    succeed(
        cluster,
        1,
        &[
            "backup",
            "--out",
            file.path().to_str().expect("a path in UTF-8"),
        ],
    );
    file
}

pub async fn restore(cluster: &mut TestCluster, backup: &NamedTempFile, more: &[&str]) {
    cluster.kill(1);
    cluster.wipe(1);
    let (peers, file) = (
        cluster.peers(),
        backup.path().to_str().expect("a path in UTF-8"),
    );
    let options = ["--peers", &peers, "--restore", file, "--quarantine", "1ms"];
    cluster.start(1, &[&options, more].concat());
    cluster.leader().await;
}

pub async fn assert_token_rises(pod: &Pod, newest: &mut u64) {
    let token = pod
        .until("a grant", async || {
            let path = format!("/v1/claims/{}", rand::random::<u64>());
            let body = json!({ "lock": "{eu}/x", "mode": "shared" });
            let answer = pod
                .try_send(reqwest::Method::PUT, &path, Some(body))
                .await?;
            answer.body["token"].as_u64()
        })
        .await;
    assert!(
        token > *newest && token < 1 << 53,
        "{token} follows {newest}"
    );
    *newest = token;
}

#[tokio::test]
async fn a_sidecar_follows_every_restore_and_gets_greater_tokens() {
    let mut cluster = single_node().await;
    let state = tempfile::tempdir().unwrap();
    let options = [
        "--no-delegations",
        "--state-dir",
        state.path().to_str().unwrap(),
    ];
    let mut pod = cluster.pod().flags(&options).start().await;
    let mut newest = 0;
    let older = backup(&cluster);
    restore(&mut cluster, &older, &[]).await;
    assert_token_rises(&pod, &mut newest).await;
    let newer = backup(&cluster);
    for file in [&newer, &newer, &older] {
        restore(&mut cluster, file, &[]).await;
        assert_token_rises(&pod, &mut newest).await;
    }

    // The state directory knows the lineage, and a backup knows the operator's floor.
    pod.kill();
    newest = 7_000_000_000_000_000;
    restore(
        &mut cluster,
        &older,
        &["--token-floor", &newest.to_string()],
    )
    .await;
    pod.restart();
    let ahead = backup(&cluster);
    assert_token_rises(&pod, &mut newest).await;
    for _ in 0..2 {
        restore(&mut cluster, &ahead, &[]).await;
        assert_token_rises(&pod, &mut newest).await;
    }
}

#[tokio::test]
async fn tokens_rise_across_restores_in_a_fleet() {
    let (main, mut eu) = fleet().await;
    let pod = main.pod().flags(&["--no-delegations"]).start().await;
    let (file, mut newest) = (backup(&eu), 0);
    assert_token_rises(&pod, &mut newest).await;
    for has_new_address in [false, true] {
        if has_new_address {
            eu.change_port(1);
        }
        restore(&mut eu, &file, &[]).await;
        succeed(&main, 1, &["fleet", "add", &format!("eu={}", eu.http(1))]);
        assert_token_rises(&pod, &mut newest).await;
    }
}

/// The policies, and the prefixes of the closures without the quarantine.
async fn rules(cluster: &TestCluster) -> (Value, Vec<Value>) {
    let list = async |kind: &str| {
        let path = format!("/v1/{kind}?consistency=linearizable");
        let (_, page) = cluster.get(1, &path).await.expect("it answers");
        page["items"].as_array().expect("a list").clone()
    };
    let closures = list("closures").await.into_iter();
    let prefixes = closures.map(|it| it["prefix"].clone());
    let prefixes = prefixes.filter(|it| it != "").collect();
    (list("policies").await.into(), prefixes)
}

#[tokio::test]
async fn each_of_two_restored_clusters_gets_the_rules_of_the_fleet() {
    let ((main, mut eu), mut us) = tokio::join!(fleet(), single_node());
    let addresses = [format!("eu={}", eu.http(1)), format!("us={}", us.http(1))];
    succeed(&main, 1, &["fleet", "add", &addresses[1]]);
    let limit = async |prefix: &str, ms: u32| {
        let path = format!("/v1/policies/{prefix}");
        main.put(1, &path, &json!({ "max_wait_ms": ms })).await;
    };
    limit("changed", 1_000).await;
    let files = [backup(&eu), backup(&us)];
    // The backup of `us` does not know that it has a slot.
    succeed(&main, 1, &["fleet", "move", "{us}", "--to", "us"]);
    limit("changed", 2_000).await;
    limit("new", 3_000).await;
    succeed(&main, 1, &["locks", "close", "db/", "--reason", "repair"]);
    let expected = rules(&main).await;
    assert_eq!(expected.1, ["db/"]);
    restore(&mut eu, &files[0], &[]).await;
    restore(&mut us, &files[1], &[]).await;

    let reminder = "cluster us was restored from a backup";
    let report = succeed(&main, 1, &["fleet", "add", &addresses[0]]);
    assert_eq!(rules(&eu).await, expected);
    assert!(report.contains(reminder), "{report}");
    let (code, report) = run(&main, 1, &["fleet", "move", "{us}", "--to", "us"]);
    assert!(code == Some(1) && report.contains(reminder), "{report}");

    let report = succeed(&main, 1, &["fleet", "add", &addresses[1]]);
    assert_eq!(rules(&us).await, expected);
    assert!(report.contains("us is back, with 1 slots"), "{report}");
    assert!(!report.contains("warning"), "{report}");
}

#[tokio::test]
async fn a_fleet_whose_clusters_were_all_restored_gets_the_rules_of_both_backups() {
    let (mut main, mut eu) = fleet().await;
    let older = backup(&main);
    let policy = json!({ "max_wait_ms": 1_000 });
    main.put(1, "/v1/policies/new", &policy).await;
    let (newer, expected) = (backup(&eu), rules(&eu).await);
    restore(&mut main, &older, &[]).await;
    restore(&mut eu, &newer, &[]).await;
    assert_ne!(rules(&main).await, expected);
    succeed(&main, 1, &["fleet", "add", &format!("eu={}", eu.http(1))]);
    // Each of its 1,023 slots opens with a commit of its own, which takes minutes on a slow disk.
    let add = command(&eu, 1, &["fleet", "add", &format!("main={}", main.http(1))]);
    let mut add = tokio::process::Command::from(add);
    let added = tokio::time::timeout(5 * CALL_MAX, add.kill_on_drop(true).output()).await;
    let added = added.expect("the command ends").expect("the command runs");
    assert!(added.status.success(), "{added:?}");
    assert_eq!(rules(&main).await, expected);
    assert_eq!(rules(&eu).await, expected);
}

#[tokio::test]
async fn a_sidecar_finds_its_only_cluster_at_a_new_address() {
    let (main, mut eu) = fleet().await;
    let pod = eu.pod().flags(&["--no-delegations"]).start().await;
    let (file, mut newest) = (backup(&eu), 0);
    assert_token_rises(&pod, &mut newest).await;
    eu.change_port(1);
    restore(&mut eu, &file, &[]).await;
    succeed(&main, 1, &["fleet", "add", &format!("eu={}", eu.http(1))]);
    assert_token_rises(&pod, &mut newest).await;
}

#[tokio::test]
async fn all_nodes_need_the_same_token_floor() {
    let file = backup(&single_node().await);
    let mut cluster = TestCluster::of(3).prepare();
    let peers = cluster.peers();
    let options = [
        "--peers",
        &peers,
        "--restore",
        file.path().to_str().unwrap(),
    ];
    cluster.start(1, &options);
    cluster.start(2, &[&options[..], &["--token-floor", "9"]].concat());
    let reason = cluster.not_ready(1, "the same --token-floor").await;
    assert!(reason.contains("nodes 1 and 2"), "{reason}");
}
