//! Backups of a running cluster, and new clusters that start from them.

use std::path::Path;

use serde_json::json;
use sidelock::core::backup::reader::BackupReader;
use sidelock_testkit::cluster::child::TimedCommand;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::environment::clean_command;

/// Runs a command of the binary. Returns whether it succeeded, and what it printed.
fn sidelock(args: &[&str]) -> (bool, String) {
    let output = clean_command(env!("CARGO_BIN_EXE_sidelock"))
        .args(args)
        .output_in_time()
        .expect("the binary that cargo built can be started");
    let text = [output.stdout, output.stderr].concat();
    (
        output.status.success(),
        String::from_utf8_lossy(&text).into_owned(),
    )
}

/// A cluster of three with some history, and a backup of it.
async fn backed_up(path: &Path) -> TestCluster {
    let cluster = TestCluster::of(3).start().await;
    let leader = cluster.leader().await;
    for number in 0..20 {
        let path = format!("/v1/policies/backup-{number}");
        let policy = json!({ "description": "a change that a backup contains" });
        cluster.put(leader, &path, &policy).await;
    }
    // Any node can write it.
    let follower = 1 + leader % 3;
    let url = format!("http://{}", cluster.http(follower));
    let path = path.to_str().expect("a plain path");
    let (is_ok, text) = sidelock(&["backup", "--core-url", &url, "--out", "."]);
    assert!(!is_ok && text.contains("--keep"), "{text}");
    let (is_ok, text) = sidelock(&["backup", "--core-url", &url, "--out", path]);
    assert!(is_ok && text.contains("backup at index"), "{text}");
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_without_its_end_is_refused() {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let file = dir.path().join("backup");
    drop(backed_up(&file).await);
    let whole = std::fs::read(&file).expect("it was written");
    let check = |bytes: &[u8]| {
        std::fs::write(&file, bytes).expect("the file is ours");
        let result = BackupReader::open(&file).and_then(BackupReader::finish);
        result.map(|(_, summary)| summary)
    };
    let summary = check(&whole).expect("a whole backup is accepted");
    assert!(summary.entries > 20, "{summary:?}");
    for missing in [1, 20, 60, whole.len() / 2, whole.len() - 4] {
        let half = check(&whole[..whole.len() - missing]);
        assert!(half.is_err(), "{missing} bytes are missing: {half:?}");
    }
    // A prime number of steps reaches all parts of the frames.
    for at in (0..whole.len()).step_by(whole.len() / 211 + 1) {
        let mut damaged = whole.clone();
        damaged[at] ^= 0x10;
        let found = check(&damaged);
        assert!(found.is_err(), "byte {at} is damaged: {found:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_new_nodes_continue_from_a_backup() {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let file = dir.path().join("backup");
    let old = backed_up(&file).await;
    let old_id = old.status(1).await.expect("it answers")["cluster_id"].clone();
    drop(old);
    let file = file.to_str().expect("a plain path");
    let (is_ok, text) = sidelock(&["backup", "verify", file]);
    assert!(is_ok && text.contains("complete"), "{text}");

    let mut new = TestCluster::of(3).prepare();
    let peers = new.peers();
    let restore = ["--peers", &peers, "--restore", file, "--quarantine", "24h"];
    new.start(1, &restore);
    new.start(2, &restore);
    new.start(3, &["--peers", &peers]);
    new.not_ready(1, "pass --restore with the same file").await;
    new.kill(3);
    new.wipe(3);
    new.start(3, &restore);
    let leader = new.leader().await;
    let status = new.status(leader).await.expect("it answers");
    assert_ne!(status["cluster_id"], old_id);
    // All nodes have the state, and keep it. The same options do no harm later.
    for node in 1..=3 {
        new.kill(node);
    }
    for node in 1..=3 {
        new.start(node, &restore);
    }
    new.leader().await;
    for node in 1..=3 {
        new.until_logged(node, "no backup is restored").await;
        new.until("the policies of the backup", async || {
            let path = "/v1/policies?consistency=cached";
            let (_, body) = new.get(node, path).await?;
            (body["items"].as_array()?.len() == 20).then_some(())
        })
        .await;
    }
    let leader = new.leader().await;
    // An operator ends the quarantine early.
    let url = format!("http://{}", new.http(leader));
    let (is_ok, text) = sidelock(&["locks", "open", "", "--core-url", &url]);
    assert!(is_ok, "{text}");
    let (_, body) = new.get(leader, "/v1/closures").await.expect("it answers");
    assert_eq!(body["items"], json!([]));
}
