//! Starts Sidelock: a cluster of three nodes, and sidecars.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use hyper::Method;
use serde_json::{Value, json};

use super::process::{Process, first_line, free_port, wait_for};
use super::{Access, RunningSystem, delay_proxy, scratch};
use crate::clients::{Protocol, http};
use crate::measure::load::Target;
use crate::measure::scrape::{Counters, scrape};

/// The default options, with delegations.
pub const WITH_DELEGATIONS: &[&str] = &[];
/// Without delegations, every claim is sent to the cluster.
pub const WITHOUT_DELEGATIONS: &[&str] = &["--no-delegations"];

pub struct Cluster {
    binary: PathBuf,
    pub nodes: Vec<Node>,
    pods: usize,
    folder: tempfile::TempDir,
    /// Additional flags of each node.
    more: Vec<String>,
}

pub struct Node {
    pub process: Process,
    ports: NodePorts,
    pub data: PathBuf,
}

#[derive(Clone, Copy)]
struct NodePorts {
    grpc: u16,
    /// The port at which others reach `grpc`.
    advertised: u16,
    http: u16,
}

impl NodePorts {
    fn free() -> Self {
        let grpc = free_port();
        Self {
            grpc,
            advertised: grpc,
            http: free_port(),
        }
    }
}

pub struct Pod {
    pub process: Process,
    pub url: String,
    /// The URL of the Unix socket.
    pub socket: String,
    /// The URL for Redis clients.
    pub redis: String,
}

impl Cluster {
    pub async fn start(binary: &Path) -> anyhow::Result<Self> {
        Self::launch(binary, &[])?.until_ready().await
    }

    /// Starts a cluster in which every message to or from a node takes this time.
    pub async fn start_distant(binary: &Path, one_way: Duration) -> anyhow::Result<Self> {
        let mut ports = [(); 3].map(|()| NodePorts::free());
        for node in &mut ports {
            node.advertised = delay_proxy::start(node.grpc, one_way)?;
        }
        Self::launch_at(binary, &ports, &[])?.until_ready().await
    }

    async fn until_ready(self) -> anyhow::Result<Self> {
        for node in &self.nodes {
            node.ready().await?;
        }
        Ok(self)
    }

    /// Starts the nodes with additional flags and does not wait until they are ready.
    pub fn launch(binary: &Path, more: &[String]) -> anyhow::Result<Self> {
        Self::launch_at(binary, &[(); 3].map(|()| NodePorts::free()), more)
    }

    fn launch_at(binary: &Path, ports: &[NodePorts], more: &[String]) -> anyhow::Result<Self> {
        let folder = scratch("sidelock")?;
        let mut nodes = Vec::new();
        for place in 1..=ports.len() {
            nodes.push(Node::start(binary, folder.path(), place, ports, more)?);
        }
        Ok(Self {
            binary: binary.to_owned(),
            nodes,
            pods: 0,
            folder,
            more: more.to_vec(),
        })
    }

    /// Starts a sidecar and waits for its session.
    pub async fn pod(&mut self, more: &[&str]) -> anyhow::Result<Pod> {
        self.pod_with(more, &[]).await
    }

    /// The same with additional environment variables.
    pub async fn pod_with(&mut self, more: &[&str], env: &[(&str, &str)]) -> anyhow::Result<Pod> {
        self.pods += 1;
        let name = format!("pod{}", self.pods);
        let address = format!("127.0.0.1:{}", free_port());
        let socket = self.folder.path().join(format!("{name}.sock"));
        let redis = format!("127.0.0.1:{}", free_port());
        let mut command = Command::new(&self.binary);
        command
            .args(["sidecar", "--http", &address, "--identity", &name])
            .args(["--core", &self.cores().join(",")])
            .arg("--socket")
            .arg(&socket)
            .args(["--redis", &redis])
            .args(more)
            .envs(env.iter().copied());
        let process = Process::start(self.folder.path(), &name, &mut command)?;
        let url = format!("http://{address}");
        wait_for("a sidecar's session", async || {
            http::get(&url, "/v1/mode")
                .await
                .is_ok_and(|mode| mode["sessions"][0]["safe_for_ms"].as_u64().unwrap_or(0) > 0)
        })
        .await
        .map_err(|error| {
            // The folder is removed with the cluster.
            let log = std::fs::read_to_string(self.folder.path().join(format!("{name}.log")));
            let log = log.unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let end = lines[lines.len().saturating_sub(5)..].join(" ");
            anyhow::anyhow!("{error}; its log ends with: {end}")
        })?;
        Ok(Pod {
            process,
            url,
            socket: format!("unix:{}", socket.display()),
            redis: format!("redis://{redis}"),
        })
    }

    pub async fn pods(&mut self, count: usize, more: &[&str]) -> anyhow::Result<Vec<Pod>> {
        let mut pods = Vec::new();
        for _ in 0..count {
            pods.push(self.pod(more).await?);
        }
        Ok(pods)
    }

    /// The value of a sidecar's option `--core`.
    pub fn cores(&self) -> Vec<String> {
        self.nodes.iter().map(Node::core).collect()
    }

    /// The index of the leader, as reported by a running node.
    pub async fn leader(&self) -> Option<usize> {
        for node in &self.nodes {
            if let Ok(cluster) = http::get(&node.url(), "/v1/cluster").await
                && let Some(leader) = cluster["leader"].as_u64()
            {
                return usize::try_from(leader).ok()?.checked_sub(1);
            }
        }
        None
    }

    /// Starts a killed node again.
    pub fn restart(&mut self, place: usize) -> anyhow::Result<()> {
        let ports: Vec<_> = self.nodes.iter().map(|node| node.ports).collect();
        let node = Node::start(
            &self.binary,
            self.folder.path(),
            place + 1,
            &ports,
            &self.more,
        )?;
        self.nodes[place] = node;
        Ok(())
    }

    pub fn core_pids(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.process.pid()).collect()
    }

    pub async fn counters(&self) -> Vec<Counters> {
        let mut all = Vec::new();
        for node in &self.nodes {
            all.push(scrape(&node.url()).await.unwrap_or_default());
        }
        all
    }
}

impl Node {
    fn start(
        binary: &Path,
        folder: &Path,
        place: usize,
        ports: &[NodePorts],
        more: &[String],
    ) -> anyhow::Result<Self> {
        let peers: Vec<_> = ports
            .iter()
            .enumerate()
            .map(|(number, node)| format!("{}=127.0.0.1:{}", number + 1, node.advertised))
            .collect();
        let NodePorts { grpc, http, .. } = ports[place - 1];
        let data = folder.join(format!("data{place}"));
        let mut command = Command::new(binary);
        command
            .args(["core", "--node-id", &place.to_string()])
            .args(["--grpc", &format!("127.0.0.1:{grpc}")])
            .args(["--http", &format!("127.0.0.1:{http}")])
            .args(["--peers", &peers.join(",")])
            .arg("--data-dir")
            .arg(&data)
            .args(more);
        let process = Process::start(folder, &format!("core{place}"), &mut command)?;
        Ok(Self {
            process,
            ports: ports[place - 1],
            data,
        })
    }

    /// The URL of the operators' port.
    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.ports.http)
    }

    fn core(&self) -> String {
        format!("127.0.0.1:{}", self.ports.advertised)
    }

    /// Waits until the node knows a leader.
    pub async fn ready(&self) -> anyhow::Result<()> {
        let url = self.url();
        wait_for("a core node", async || ready(&url).await).await
    }
}

pub async fn ready(url: &str) -> bool {
    let answer = http::once(Method::GET, url, "/readyz", &Value::Null).await;
    answer.is_ok_and(|answer| answer.status == 200)
}

impl Pod {
    /// Claims a lock. Returns the id of the claim if it was granted.
    pub async fn claim(&self, body: &Value) -> anyhow::Result<Option<String>> {
        let answer = http::once(Method::POST, &self.url, "/v1/claims", body).await?;
        if answer.status != 201 {
            return Ok(None);
        }
        let claim: Value = serde_json::from_slice(&answer.body)?;
        let id = claim["claim_id"].as_str().context("no claim id")?;
        Ok(Some(id.to_owned()))
    }

    /// Claims a free lock and releases it.
    pub async fn touch(&self, lock: &str) -> anyhow::Result<()> {
        let body = json!({"lock": lock, "wait_ms": 5000});
        let id = self
            .claim(&body)
            .await?
            .context("a free lock was refused")?;
        let path = format!("/v1/claims/{id}");
        http::once(Method::DELETE, &self.url, &path, &Value::Null).await?;
        Ok(())
    }
}

/// A cluster with the sidecars that a run uses.
pub struct ClusterUse<'a> {
    pub cluster: &'a Cluster,
    pub pods: &'a [Pod],
}

impl ClusterUse<'_> {
    /// The TCP addresses of all sidecars.
    pub fn target(&self) -> Target {
        Target {
            protocol: Protocol::Sidelock,
            urls: self.pods.iter().map(|pod| pod.url.clone()).collect(),
        }
    }
}

#[async_trait]
impl RunningSystem for ClusterUse<'_> {
    fn url(&self, _access: Access) -> String {
        self.pods
            .first()
            .map_or_else(String::new, |pod| pod.url.clone())
    }

    fn processes(&self) -> Vec<(&'static str, u32)> {
        let pods = self.pods.iter().map(|pod| ("sidecar", pod.process.pid()));
        let cores = self
            .cluster
            .core_pids()
            .into_iter()
            .map(|pid| ("core", pid));
        pods.chain(cores).collect()
    }

    fn version(&self) -> String {
        first_line(Command::new(&self.cluster.binary).arg("version"))
    }

    async fn counters(&self) -> Vec<(&'static str, BTreeMap<String, f64>)> {
        let mut all = Vec::new();
        for pod in self.pods {
            all.push(("sidecar", scrape(&pod.url).await.unwrap_or_default()));
        }
        for counters in self.cluster.counters().await {
            all.push(("core", counters));
        }
        all
    }
}

/// A cluster, a sidecar with delegations and one without.
pub struct Pair {
    cluster: Cluster,
    pods: Vec<Pod>,
}

impl Pair {
    pub async fn start(binary: &Path) -> anyhow::Result<Self> {
        let mut cluster = Cluster::start(binary).await?;
        let pods = vec![
            cluster.pod(WITH_DELEGATIONS).await?,
            cluster.pod(WITHOUT_DELEGATIONS).await?,
        ];
        Ok(Self { cluster, pods })
    }

    fn part(&self) -> ClusterUse<'_> {
        ClusterUse {
            cluster: &self.cluster,
            pods: &self.pods,
        }
    }
}

#[async_trait]
impl RunningSystem for Pair {
    fn url(&self, access: Access) -> String {
        match access {
            Access::Delegated => self.pods[0].url.clone(),
            Access::DelegatedSocket => self.pods[0].socket.clone(),
            Access::DirectSocket => self.pods[1].socket.clone(),
            Access::Redis => self.pods[1].redis.clone(),
            Access::Direct | Access::Only => self.pods[1].url.clone(),
        }
    }

    fn processes(&self) -> Vec<(&'static str, u32)> {
        self.part().processes()
    }

    fn version(&self) -> String {
        self.part().version()
    }

    async fn counters(&self) -> Vec<(&'static str, BTreeMap<String, f64>)> {
        self.part().counters().await
    }
}
