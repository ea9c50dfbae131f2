//! Starts Sidelock: a cluster of three nodes, and sidecars.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::Context;
use async_trait::async_trait;
use hyper::Method;
use serde_json::{Value, json};
use sidelock_testkit::faults::slow_syncs::SlowSyncs;

use super::certificates::{Certificates, Subject};
use super::cgroup::Cgroup;
use super::delay_proxy;
use super::delays::Delays;
use super::paths::{scratch, scratch_in_memory};
use super::process::{Process, first_line, free_port, run_to_end, wait_for};
use super::running_system::{Access, RunningSystem};
use crate::clients::{Protocol, http};
use crate::measure::load::Target;
use crate::measure::scrape::{Counters, parse, scrape};

/// The default options, with delegations.
pub const WITH_DELEGATIONS: &[&str] = &[];
/// Without delegations, every claim is sent to the cluster.
pub const WITHOUT_DELEGATIONS: &[&str] = &["--no-delegations"];

/// The default rule of the chart.
const CHART_RULES: &str = r#"rules: [{identities: ["*"], prefixes: [""], may: [read, claim]}]"#;
/// The quota and the budget follow from the chart's memory limits. They are variables, because release 0.2.0 would refuse the flags.
const CHART_TABLE_QUOTA: &str = "256Mi";
const INJECTED_ENV: &[(&str, &str)] = &[
    ("SIDELOCK_MEMORY_BUDGET", "80Mi"),
    ("SIDELOCK_NAME_PREFIX", "bench/"),
];

pub struct Cluster {
    pub nodes: Vec<Node>,
    pods: usize,
    launcher: Launcher,
    /// Holds the state directories of the sidecars.
    memory: tempfile::TempDir,
}

/// Everything that a start of a node needs.
struct Launcher {
    binary: PathBuf,
    folder: tempfile::TempDir,
    ports: [NodePorts; 3],
    /// With certificates, nodes and sidecars use mutual TLS.
    certificates: Option<Certificates>,
    /// One for each node, or none.
    cgroups: Vec<Arc<Cgroup>>,
    node_env: Vec<(&'static str, OsString)>,
    slow_syncs: Option<SlowSyncs>,
}

#[derive(Default, Clone, Copy)]
pub struct PodOptions<'a> {
    pub flags: &'a [&'a str],
    pub env: &'a [(&'a str, &'a str)],
    pub cgroup: Option<&'a Cgroup>,
    /// By default a sidecar has a state directory in memory, as an injected one has.
    pub is_stateless: bool,
}

impl PodOptions<'_> {
    /// The settings that the injector gives a sidecar.
    pub fn injected() -> Self {
        Self {
            env: INJECTED_ENV,
            ..Self::default()
        }
    }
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
    /// The state directory.
    pub state: PathBuf,
}

impl Cluster {
    pub async fn start(binary: &Path) -> anyhow::Result<Self> {
        Self::start_in(binary, Vec::new()).await
    }

    /// Starts each node in its cgroup.
    pub async fn start_in(binary: &Path, cgroups: Vec<Arc<Cgroup>>) -> anyhow::Result<Self> {
        let mut launcher = Launcher::new(binary)?;
        launcher.cgroups = cgroups;
        Self::launch(launcher)?.until_ready().await
    }

    pub async fn start_with_quota(binary: &Path, quota: &str) -> anyhow::Result<Self> {
        let mut launcher = Launcher::new(binary)?;
        launcher.node_env = vec![("SIDELOCK_TABLE_QUOTA", quota.into())];
        Self::launch(launcher)?.until_ready().await
    }

    pub async fn start_distant(binary: &Path, delays: Delays) -> anyhow::Result<Self> {
        let mut launcher = Launcher::new(binary)?;
        for node in &mut launcher.ports {
            node.advertised = delay_proxy::start(node.grpc, delays.one_way)?;
        }
        launcher.slow_syncs = delays.slow_syncs(launcher.folder.path())?;
        let cluster = Self::launch(launcher)?.until_ready().await?;
        cluster
            .launcher
            .slow_syncs
            .iter()
            .try_for_each(SlowSyncs::check)?;
        Ok(cluster)
    }

    /// Starts the nodes with mutual TLS and with the chart's rules and quota. Does not wait until they are ready.
    pub fn launch_with_tls(binary: &Path) -> anyhow::Result<Self> {
        let mut launcher = Launcher::new(binary)?;
        launcher.certificates = Some(Certificates::create(binary)?);
        let rules = launcher.folder.path().join("rules.yaml");
        std::fs::write(&rules, CHART_RULES)?;
        launcher.node_env = vec![
            ("SIDELOCK_RULES", rules.into()),
            ("SIDELOCK_TABLE_QUOTA", CHART_TABLE_QUOTA.into()),
        ];
        Self::launch(launcher)
    }

    async fn until_ready(self) -> anyhow::Result<Self> {
        for node in &self.nodes {
            node.ready().await?;
        }
        Ok(self)
    }

    fn launch(launcher: Launcher) -> anyhow::Result<Self> {
        let nodes = (0..launcher.ports.len()).map(|place| launcher.start_member(place));
        Ok(Self {
            nodes: nodes.collect::<anyhow::Result<_>>()?,
            pods: 0,
            launcher,
            memory: scratch_in_memory("state")?,
        })
    }

    pub fn binary(&self) -> &Path {
        &self.launcher.binary
    }

    pub fn version(&self) -> String {
        first_line(Command::new(self.binary()).arg("version"))
    }

    pub fn certificates(&self) -> Option<&Certificates> {
        self.launcher.certificates.as_ref()
    }

    pub fn apply_policies(&self, yaml: &str) -> anyhow::Result<()> {
        let file = self.launcher.folder.path().join("policies.yaml");
        std::fs::write(&file, yaml)?;
        let mut command = Command::new(self.binary());
        command.args(["policies", "apply", "--core-url", &self.nodes[0].url()]);
        run_to_end(command.arg(file))
    }

    /// Starts a sidecar and waits for its session.
    pub async fn pod(&mut self, flags: &[&str]) -> anyhow::Result<Pod> {
        let options = PodOptions {
            flags,
            ..PodOptions::default()
        };
        self.pod_as(options).await
    }

    pub async fn pod_as(&mut self, options: PodOptions<'_>) -> anyhow::Result<Pod> {
        self.pods += 1;
        let name = format!("pod{}", self.pods);
        let folder = self.launcher.folder.path();
        let address = format!("127.0.0.1:{}", free_port());
        let socket = folder.join(format!("{name}.sock"));
        let redis = format!("127.0.0.1:{}", free_port());
        let state = self.memory.path().join(&name);
        let mut command = self
            .launcher
            .command("sidecar", Subject::Client, options.cgroup);
        command
            .args(["--http", &address, "--identity", &name])
            .args(["--core", &self.cores().join(",")])
            .arg("--socket")
            .arg(&socket)
            .args(["--redis", &redis])
            .args(options.flags)
            .envs(options.env.iter().copied());
        if !options.is_stateless {
            command.arg("--state-dir").arg(&state);
        }
        let process = Process::start(folder, &name, &mut command)?;
        let url = format!("http://{address}");
        wait_for("a sidecar's session", async || {
            http::get(&url, "/v1/mode")
                .await
                .is_ok_and(|mode| mode["sessions"][0]["safe_for_ms"].as_u64().unwrap_or(0) > 0)
        })
        .await
        .map_err(|error| {
            // The folder is removed with the cluster.
            let log = std::fs::read_to_string(folder.join(format!("{name}.log")));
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
            state,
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
        self.nodes[place] = self.launcher.start_member(place)?;
        Ok(())
    }

    /// Kills a node, deletes its data, and lets it ask another node for admission.
    pub fn rejoin_empty(&mut self, place: usize, other: usize) -> anyhow::Result<()> {
        self.nodes[place].process.kill();
        std::fs::remove_dir_all(&self.nodes[place].data)?;
        let join = ["--join", &self.nodes[other].core()];
        self.nodes[place] = self.launcher.start_node(place, join)?;
        Ok(())
    }

    pub fn core_pids(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.process.pid()).collect()
    }

    pub async fn counters(&self) -> Vec<Counters> {
        let mut all = Vec::new();
        for node in &self.nodes {
            all.push(self.scrape(node).await.unwrap_or_default());
        }
        all
    }

    pub async fn scrape(&self, node: &Node) -> anyhow::Result<Counters> {
        let Some(certificates) = self.certificates() else {
            return scrape(&node.url()).await;
        };
        let url = node.url().replace("http:", "https:") + "/metrics";
        Ok(parse(&certificates.request(Method::GET, &url).await?))
    }
}

impl Launcher {
    fn new(binary: &Path) -> anyhow::Result<Self> {
        Ok(Self {
            binary: binary.to_owned(),
            folder: scratch("sidelock")?,
            ports: [(); 3].map(|()| NodePorts::free()),
            certificates: None,
            cgroups: Vec::new(),
            node_env: Vec::new(),
            slow_syncs: None,
        })
    }

    fn command(&self, role: &str, subject: Subject, cgroup: Option<&Cgroup>) -> Command {
        let mut command = match cgroup {
            Some(cgroup) => cgroup.command(&self.binary),
            None => Command::new(&self.binary),
        };
        command.arg(role);
        if let Some(certificates) = &self.certificates {
            command.args(certificates.sidelock_flags(subject));
        }
        command
    }

    fn start_member(&self, place: usize) -> anyhow::Result<Node> {
        let peers: Vec<_> = (1..)
            .zip(&self.ports)
            .map(|(id, node)| format!("{id}=127.0.0.1:{}", node.advertised))
            .collect();
        self.start_node(place, ["--peers", &peers.join(",")])
    }

    /// `membership` is the flag with which the node finds its cluster.
    fn start_node(&self, place: usize, membership: [&str; 2]) -> anyhow::Result<Node> {
        let (id, ports, folder) = (place + 1, self.ports[place], self.folder.path());
        let data = folder.join(format!("data{id}"));
        let cgroup = self.cgroups.get(place).map(Arc::as_ref);
        let mut command = self.command("core", Subject::Node, cgroup);
        if let Some(syncs) = &self.slow_syncs {
            command = syncs.wrap(&command);
        }
        command
            .args(["--node-id", &id.to_string()])
            .args(["--grpc", &format!("127.0.0.1:{}", ports.grpc)])
            .args(["--http", &format!("127.0.0.1:{}", ports.http)])
            .args(membership)
            .envs(self.node_env.iter().cloned())
            .arg("--data-dir")
            .arg(&data);
        let process = Process::start(folder, &format!("core{id}"), &mut command)?;
        Ok(Node {
            process,
            ports,
            data,
        })
    }
}

impl Node {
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
        self.cluster.version()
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

/// A cluster and three sidecars: with delegations, without, and with delegations but without a state directory.
pub struct ClusterWithPods {
    pods: Vec<Pod>,
    cluster: Cluster,
}

impl ClusterWithPods {
    pub async fn start(binary: &Path) -> anyhow::Result<Self> {
        Self::add_pods(Cluster::start(binary).await?, &[]).await
    }

    /// Starts nodes and sidecars with the settings that the chart and the injector give them.
    pub async fn start_with_tls(binary: &Path) -> anyhow::Result<Self> {
        Self::add_pods(Cluster::launch_with_tls(binary)?, INJECTED_ENV).await
    }

    async fn add_pods(mut cluster: Cluster, env: &[(&str, &str)]) -> anyhow::Result<Self> {
        let with = |flags: &'static [&'static str]| PodOptions {
            flags,
            env,
            ..PodOptions::default()
        };
        let stateless = PodOptions {
            is_stateless: true,
            ..with(WITH_DELEGATIONS)
        };
        let pods = vec![
            cluster.pod_as(with(WITH_DELEGATIONS)).await?,
            cluster.pod_as(with(WITHOUT_DELEGATIONS)).await?,
            cluster.pod_as(stateless).await?,
        ];
        Ok(Self { pods, cluster })
    }

    fn part(&self) -> ClusterUse<'_> {
        ClusterUse {
            cluster: &self.cluster,
            pods: &self.pods,
        }
    }
}

#[async_trait]
impl RunningSystem for ClusterWithPods {
    fn url(&self, access: Access) -> String {
        match access {
            Access::Delegated => self.pods[0].url.clone(),
            Access::DelegatedSocket => self.pods[0].socket.clone(),
            Access::DelegatedStateless => self.pods[2].url.clone(),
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
