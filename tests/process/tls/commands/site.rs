//! A cluster with the shop's pod, and the shell of its operator.

use std::process::Stdio;

use serde_json::{Value, json};
use sidelock_testkit::cluster::certificates::Certificates;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::{WAIT_MAX, until};
use sidelock_testkit::environment::clean_command;
use sidelock_testkit::retries::report_retry;
use tempfile::TempDir;
use tokio::process::Command;

pub const SHOP: &str = "spiffe://production.example.org/ns/shop/sa/checkout-worker";
pub const BINARY: &str = env!("CARGO_BIN_EXE_sidelock");
const RULES: &str = "
rules:
  - {identities: ['spiffe://*'], prefixes: [shop/], may: [read, claim]}
  - {identities: [bank], prefixes: [bank/], may: [read, claim]}
  - {identities: [ops], prefixes: [''], may: [read, break, admin]}
";

pub struct Site {
    pub shop: Pod,
    pub cluster: TestCluster,
    /// The working directory of commands.
    pub dir: TempDir,
}

#[derive(Debug)]
pub struct Outcome {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Site {
    pub async fn start(nodes: u16) -> Self {
        let certificates = Certificates::default();
        for (file, identity) in [("shop", SHOP), ("bank", "bank"), ("ops", "ops")] {
            certificates.issue(&certificates.authority, file, identity);
        }
        let cluster = TestCluster::of(nodes)
            .tls(certificates)
            .rules(RULES)
            .start_ready()
            .await;
        let dir = tempfile::tempdir().expect("a directory");
        let shop = cluster
            .pod()
            .tcp()
            .certificate("shop")
            .name_prefix("shop/")
            .state_dir(&dir.path().join("state"))
            .start()
            .await;
        Self { shop, cluster, dir }
    }

    /// A command with the variables of the manual. The words `@node` and `@pod` stand for the flags that name these.
    pub fn command(&self, line: &str) -> Command {
        let (node, pod) = (self.cluster.url(1, ""), self.shop.url(""));
        let line = line
            .replace("@node", &format!("--core-url {node}"))
            .replace("@pod", &format!("--url {pod}"));
        let path = |file| self.cluster.certificates().path(file);
        let mut command = Command::from(clean_command(BINARY));
        command
            .args(line.split_whitespace())
            .envs([("SIDELOCK_CORE_URL", node), ("SIDELOCK_URL", pod)])
            .env("SIDELOCK_TLS_CERT", path("ops.pem"))
            .env("SIDELOCK_TLS_KEY", path("ops-key.pem"))
            .env("SIDELOCK_TLS_CA", path("ca.pem"))
            .env("TMPDIR", self.dir.path())
            .current_dir(self.dir.path())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        command
    }

    /// Repeats the command during an election, which a busy machine can cause.
    pub async fn stdout(&self, line: &str) -> String {
        let answered = async || {
            let outcome = finish(&mut self.command(line)).await;
            if outcome.code == Some(69) {
                report_retry(&format!("`{line}` exited with 69"));
                return None;
            }
            Some(outcome)
        };
        let outcome = until(line, answered).await;
        assert_eq!(outcome.code, Some(0), "{line}: {outcome:?}");
        outcome.stdout
    }

    /// Makes the node of the commands a follower.
    pub async fn make_follower(&self) {
        until("another leader", async || {
            finish(&mut self.command("cluster transfer 2")).await;
            let status = self.json("cluster status").await;
            status["leader"].as_u64().filter(|leader| *leader != 1)
        })
        .await;
    }

    pub async fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.stdout(&format!("{line} --json")).await).expect("JSON")
    }
}

pub async fn finish(command: &mut Command) -> Outcome {
    let output = command.spawn().expect("it starts").wait_with_output();
    let output = tokio::time::timeout(WAIT_MAX * 4, output).await;
    let output = output
        .unwrap_or_else(|_| panic!("{command:?} hangs"))
        .expect("it ends");
    Outcome {
        code: output.status.code(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}

/// Makes a claim that lasts for the whole test, and returns the status.
pub async fn claim(pod: &Pod, id: &str, mut body: Value) -> u16 {
    body["ttl_ms"] = json!(600_000);
    until(id, async || {
        Some(pod.put(id, body.clone()).await.status).filter(|it| *it != 503)
    })
    .await
}
