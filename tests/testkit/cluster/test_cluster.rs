//! Starts core nodes as processes on this machine, each with its own ports. They are killed when this is dropped.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use sidelock_platform::clock::{BootClock, Clock};

use super::panics;
use super::ports;

use ports::free_port;

/// How long a test waits for anything. A busy machine needs some of it.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// The nodes of one cluster, running or not.
pub struct TestCluster {
    dir: tempfile::TempDir,
    nodes: Vec<Node>,
    /// The command that starts a node. It ends with the path of the binary.
    program: Vec<String>,
    client: reqwest::Client,
}

/// A node keeps its ports over restarts.
struct Node {
    node_id: u16,
    grpc: u16,
    http: u16,
    child: Option<Child>,
}

/// A member in `GET /v1/cluster`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberInfo {
    pub node: u64,
    pub incarnation: u64,
    pub voter: bool,
}

impl TestCluster {
    /// Nodes that have never run. The directory is empty.
    pub fn new(count: u16) -> Self {
        let nodes = (1..=count).map(|node_id| Node {
            node_id,
            grpc: free_port(),
            http: free_port(),
            child: None,
        });
        Self {
            dir: tempfile::tempdir().expect("a temporary directory can be made"),
            nodes: nodes.collect(),
            program: vec![super::binary::path()],
            client: sidelock_tls::http_client::plaintext()
                .timeout(Duration::from_secs(45))
                .build()
                .expect("a plain client can be made"),
        }
    }

    /// Gives node N the ports `grpc + N` and `http + N`.
    pub fn with_ports(mut self, grpc: u16, http: u16) -> Self {
        for node in &mut self.nodes {
            (node.grpc, node.http) = (grpc + node.node_id, http + node.node_id);
        }
        self
    }

    /// Starts nodes by this command, which gets the binary and its arguments.
    pub fn started_by(mut self, words: &[&str]) -> Self {
        let words = words.iter().map(|word| (*word).to_owned());
        self.program.splice(0..0, words);
        self
    }

    /// Three nodes that have formed a cluster and have a leader.
    pub async fn of_three() -> Self {
        let mut cluster = Self::new(3);
        cluster.start_founders(3);
        cluster.leader().await;
        cluster
    }

    /// `--peers` for the first `count` nodes.
    pub fn peers(&self, count: u16) -> String {
        let peers = (1..=count).map(|node_id| format!("{node_id}={}", self.grpc(node_id)));
        peers.collect::<Vec<_>>().join(",")
    }

    /// Starts the first `count` nodes as peers of each other.
    pub fn start_founders(&mut self, count: u16) {
        let peers = self.peers(count);
        for node_id in 1..=count {
            self.start(node_id, &["--peers", &peers]);
        }
    }

    /// Starts a node with additional arguments. With data, it needs none.
    pub fn start(&mut self, node_id: u16, more: &[&str]) {
        self.start_as(node_id, node_id, more);
    }

    /// Starts a node with a wrong node id.
    pub fn start_as(&mut self, node_id: u16, id: u16, more: &[&str]) {
        let data = self.data_dir(node_id);
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.log(node_id))
            .expect("the log can be written");
        let program = self.program.clone();
        let node = self.node(node_id);
        assert!(node.child.is_none(), "node {node_id} runs already");
        let child = Command::new(&program[0])
            .args(&program[1..])
            .args(["core", "--node-id", &id.to_string()])
            .args(["--grpc", &format!("127.0.0.1:{}", node.grpc)])
            .args(["--http", &format!("127.0.0.1:{}", node.http)])
            .arg("--data-dir")
            .arg(data)
            .args(more)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("the binary that cargo built can be started");
        self.node(node_id).child = Some(child);
    }

    /// Kills the process and waits for its end.
    pub fn kill(&mut self, node_id: u16) {
        let mut child = self.node(node_id).child.take().expect("the node runs");
        child.kill().expect("the process is ours");
        child.wait().expect("the process is ours");
    }

    pub fn signal(&self, node_id: u16, signal: rustix::process::Signal) {
        let node = &self.nodes[usize::from(node_id) - 1];
        let child = node.child.as_ref().expect("the node runs");
        let pid = rustix::process::Pid::from_child(child);
        rustix::process::kill_process(pid, signal).expect("the process is ours");
    }

    /// Stops the process with SIGTERM. Returns whether it reported success.
    pub async fn stop(&mut self, node_id: u16) -> bool {
        let mut child = self.node(node_id).child.take().expect("the node runs");
        let pid = rustix::process::Pid::from_child(&child);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM)
            .expect("the process is ours");
        let ended = tokio::task::spawn_blocking(move || child.wait());
        let ended = ended.await.expect("waiting does not panic");
        ended.expect("the process is ours").success()
    }

    /// Deletes the data directory of a stopped node.
    pub fn wipe(&mut self, node_id: u16) {
        assert!(self.node(node_id).child.is_none(), "node {node_id} runs");
        std::fs::remove_dir_all(self.data_dir(node_id)).expect("the directory is ours");
    }

    pub fn grpc(&self, node_id: u16) -> String {
        let node = &self.nodes[usize::from(node_id) - 1];
        format!("127.0.0.1:{}", node.grpc)
    }

    pub fn http(&self, node_id: u16) -> String {
        let node = &self.nodes[usize::from(node_id) - 1];
        format!("127.0.0.1:{}", node.http)
    }

    /// The process id.
    pub fn pid(&self, node_id: u16) -> u32 {
        let node = &self.nodes[usize::from(node_id) - 1];
        node.child.as_ref().expect("the node runs").id()
    }

    pub fn log(&self, node_id: u16) -> PathBuf {
        self.dir.path().join(format!("node-{node_id}.log"))
    }

    /// `--core` for all nodes.
    pub fn cores(&self) -> String {
        let all = self.nodes.iter().map(|node| self.grpc(node.node_id));
        all.collect::<Vec<_>>().join(",")
    }

    /// Waits for a leader that serves.
    pub async fn leader(&self) -> u16 {
        self.leader_other_than(0).await
    }

    /// Waits for a leader other than `former`.
    pub async fn leader_other_than(&self, former: u16) -> u16 {
        self.until("a leader", async || {
            for node in self.nodes.iter().filter(|node| node.node_id != former) {
                let Some(text) = self.metrics(node.node_id).await else {
                    continue;
                };
                if text.lines().any(|line| line == "sidelock_raft_serving 1") {
                    return Some(node.node_id);
                }
            }
            None
        })
        .await
    }

    /// The metrics; `None` if the node does not answer.
    pub async fn metrics(&self, node_id: u16) -> Option<String> {
        let answer = self.client.get(self.url(node_id, "/metrics")).send().await;
        answer.ok()?.text().await.ok()
    }

    /// Whether the node reports a failed write.
    pub async fn has_failed_disk(&self, node_id: u16) -> bool {
        let metrics = self.metrics(node_id).await.unwrap_or_default();
        let mut lines = metrics.lines();
        lines.any(|line| line == "sidelock_storage_failed 1")
    }

    /// Status and body of a `GET`; `None` if the node does not answer.
    pub async fn get(&self, node_id: u16, path: &str) -> Option<(u16, Value)> {
        let url = self.url(node_id, path);
        let answer = self.client.get(url).send().await.ok()?;
        let status = answer.status().as_u16();
        Some((status, answer.json().await.ok()?))
    }

    /// The body of `GET /v1/cluster`.
    pub async fn status(&self, node_id: u16) -> Option<Value> {
        self.get(node_id, "/v1/cluster").await.map(|(_, body)| body)
    }

    /// Waits until a node knows a term above `earlier`, and returns it.
    pub async fn term_above(&self, node_id: u16, earlier: u64) -> u64 {
        let term = async || {
            self.status(node_id).await?["term"]
                .as_u64()
                .filter(|term| *term > earlier)
        };
        self.until("a later term", term).await
    }

    /// Waits until the node `at` reports that another one answers, or that it does not.
    pub async fn until_reachable(&self, at: u16, node_id: u16, is_reachable: bool) {
        self.until("a report about a member", async || {
            let status = self.status(at).await?;
            let mut members = status["members"].as_array()?.iter();
            (members.find(|it| it["node"] == node_id)?["reachable"] == is_reachable).then_some(())
        })
        .await;
    }

    pub async fn members(&self, node_id: u16) -> Vec<MemberInfo> {
        let status = self.status(node_id).await.unwrap_or_default();
        let members = status["members"].as_array().cloned().unwrap_or_default();
        let seen = members.iter().map(|member| MemberInfo {
            node: member["node"].as_u64().unwrap_or(0),
            incarnation: member["incarnation"].as_u64().unwrap_or(0),
            voter: member["role"] == "voter",
        });
        seen.collect()
    }

    /// Status and body of a `POST`. Follows redirects.
    pub async fn post(&self, node_id: u16, path: &str, body: &Value) -> (u16, Value) {
        let request = self.client.post(self.url(node_id, path)).json(body);
        let answer = request.send().await.expect("the node answers");
        let status = answer.status().as_u16();
        (status, answer.json().await.unwrap_or_default())
    }

    /// Sends a `PUT`, which must succeed.
    pub async fn put(&self, node_id: u16, path: &str, body: &Value) {
        let request = self.client.put(self.url(node_id, path)).json(body);
        let answer = request.send().await.expect("the node answers");
        assert!(answer.status().is_success(), "{path}: {answer:?}");
    }

    /// Changes the membership, which must succeed.
    pub async fn change(&self, at: u16, verb: &str, node: u16) {
        let path = format!("/v1/cluster/{verb}");
        let request = json!({ "node": node });
        // On a busy machine, an election can take longer than a node waits for its end. Then nothing has changed, and
        // an operator repeats the command.
        let leaderless =
            |status, body: &Value| status == 503 && body["detail"] == "no leader is known";
        let (mut status, mut body) = self.post(at, &path, &request).await;
        for _ in 0..4 {
            if !leaderless(status, &body) {
                break;
            }
            (status, body) = self.post(at, &path, &request).await;
        }
        assert_eq!(status, 200, "{verb} {node}: {body}");
    }

    /// Commits an entry at the current leader.
    pub async fn commits(&self, at: u16) -> bool {
        let body = json!({ "reason": "to commit an entry" });
        let sent = self
            .client
            .post(self.url(at, "/v1/locks/probe/break"))
            .json(&body)
            .send();
        sent.await
            .is_ok_and(|answer| answer.status().as_u16() == 200)
    }

    /// Repeats `look` until it returns a value.
    pub async fn until<T>(&self, what: &str, look: impl AsyncFn() -> Option<T>) -> T {
        until(what, look, || self.logs()).await
    }

    fn logs(&self) -> String {
        let tails = self.nodes.iter().map(|node| {
            let log = std::fs::read_to_string(self.log(node.node_id)).unwrap_or_default();
            let lines: Vec<&str> = log.lines().rev().take(8).collect();
            let lines: Vec<&str> = lines.into_iter().rev().collect();
            format!("\n-- node {}\n{}", node.node_id, lines.join("\n"))
        });
        tails.collect()
    }

    pub fn url(&self, node_id: u16, path: &str) -> String {
        let node = &self.nodes[usize::from(node_id) - 1];
        format!("http://127.0.0.1:{}{path}", node.http)
    }

    fn node(&mut self, node_id: u16) -> &mut Node {
        &mut self.nodes[usize::from(node_id) - 1]
    }

    /// Gives a node another port from its next start on. Returns the new address.
    pub fn change_port(&mut self, node_id: u16) -> String {
        self.node(node_id).grpc = free_port();
        self.grpc(node_id)
    }

    /// Number of log lines that contain these words.
    pub fn count_log_lines(&self, node_id: u16, words: &str) -> usize {
        let log = std::fs::read_to_string(self.log(node_id)).unwrap_or_default();
        log.lines().filter(|line| line.contains(words)).count()
    }

    /// Waits until the node is not ready for a reason with these words.
    pub async fn not_ready(&self, node_id: u16, words: &str) -> String {
        self.until(words, async || {
            let (status, problem) = self.get(node_id, "/readyz").await?;
            let why = problem["detail"].as_str()?.to_owned();
            (status == 503 && why.contains(words)).then_some(why)
        })
        .await
    }

    pub fn data_dir(&self, node_id: u16) -> PathBuf {
        self.dir.path().join(format!("data-{node_id}"))
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            if let Some(mut child) = node.child.take() {
                // The process may have ended by itself.
                child.kill().ok();
                child.wait().ok();
            }
        }
        for node in &self.nodes {
            panics::none_in(&self.log(node.node_id));
        }
    }
}

/// Repeats `look` until it returns a value. If it takes too long, the panic shows the end of the logs.
pub async fn until<T>(
    what: &str,
    look: impl AsyncFn() -> Option<T>,
    logs: impl Fn() -> String,
) -> T {
    let clock = BootClock;
    let start = clock.now();
    loop {
        if let Some(seen) = look().await {
            return seen;
        }
        let waited = clock.now().since(start);
        assert!(
            waited < WAIT_MAX,
            "{what} did not come in {waited:?}: {}",
            logs()
        );
        // There is no event to wait for in another process.
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
}
