//! Runs the commands of an operator against test clusters.

use std::process::Command;

use sidelock_testkit::cluster::child::TimedCommand;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::environment::clean_command;

/// A cluster of one node, at the newest table version.
pub async fn single_node() -> TestCluster {
    let cluster = TestCluster::of(1).spawn();
    cluster
        .until("a table version", async || {
            let version = cluster.status(1).await?["table_version"].as_u64();
            version.filter(|version| *version > 0)
        })
        .await;
    cluster
}

/// Two clusters. The second one has the name `eu` and the locks with the tag `{eu}`.
pub async fn fleet() -> (TestCluster, TestCluster) {
    let (main, eu) = tokio::join!(single_node(), single_node());
    succeed(&main, 1, &["fleet", "add", &format!("eu={}", eu.http(1))]);
    succeed(&main, 1, &["fleet", "move", "{eu}", "--to", "eu"]);
    (main, eu)
}

/// Returns the exit code and all output. The umask hides nothing.
pub fn run(cluster: &TestCluster, node: u16, args: &[&str]) -> (Option<i32>, String) {
    let output = command(cluster, node, args)
        .output_in_time()
        .expect("the command runs");
    let text = [output.stdout, output.stderr].concat();
    (
        output.status.code(),
        String::from_utf8(text).expect("UTF-8"),
    )
}

pub fn succeed(cluster: &TestCluster, node: u16, args: &[&str]) -> String {
    let (code, text) = run(cluster, node, args);
    assert_eq!(code, Some(0), "{args:?}: {text}");
    text
}

pub fn command(cluster: &TestCluster, node: u16, args: &[&str]) -> Command {
    let mut command = clean_command("sh");
    command.args([
        "-c",
        r#"umask 0; exec "$0" "$@""#,
        env!("CARGO_BIN_EXE_sidelock"),
    ]);
    let url = cluster.url(node, "");
    command.args(args).env("SIDELOCK_CORE_URL", &url);
    // With the variable alone, these prefer whatever listens on the sidecar's default port.
    if matches!(args, ["history" | "locks" | "claims", ..]) {
        command.args(["--core-url", &url]);
    }
    command
}
