//! Starts and stops the nodes of a cluster, as processes or in the test's process. They end when the cluster is dropped.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use rustix::process::Signal;
use sidelock_core::node::{Config, CoreNode};
use sidelock_core::raft::group::RaftGroup;
use sidelock_platform::clock::{BootClock, SharedClock};
use sidelock_tls::credentials::Credentials;
use tokio::runtime::Handle;

use super::certificates::Certificates;
use super::http;
use super::ports::{free_port, until_free};
use super::process::{self, Process, owned};
use super::wait::in_call_time;

/// The nodes of one cluster, running or not. Node ids start at 1.
pub struct TestCluster {
    /// Dropped before the files that they use.
    nodes: Vec<Node>,
    founder_count: u16,
    pub(super) options: Options,
    plain_client: reqwest::Client,
    dir: tempfile::TempDir,
}

type Configure = Box<dyn Fn(&mut Config) + Send + Sync>;

/// The builder sets and explains these.
#[derive(Default)]
pub(super) struct Options {
    pub certificates: Option<Certificates>,
    pub flags: Vec<String>,
    pub launcher: Vec<String>,
    pub env: Vec<(String, String)>,
    pub binary: Option<PathBuf>,
    pub configure: Option<Configure>,
    pub clocks: Vec<SharedClock>,
    pub edge: Option<Handle>,
    pub has_founding_delay: bool,
}

struct Node {
    place: Place,
    process: Process,
    in_process: Option<CoreNode>,
}

/// A node's addresses and disk. A process keeps them over restarts.
pub struct Place {
    /// The name or IP address by which peers and sidecars call the node.
    pub host: String,
    pub grpc: SocketAddr,
    pub http: SocketAddr,
    pub data_dir: PathBuf,
}

pub fn clock() -> SharedClock {
    Arc::new(BootClock)
}

impl TestCluster {
    pub(super) fn new(founder_count: u16) -> Self {
        let client = http::plain_builder().timeout(Duration::from_secs(45));
        let mut cluster = Self {
            nodes: Vec::new(),
            founder_count,
            options: Options::default(),
            plain_client: client.build().expect("a plain client can be made"),
            dir: tempfile::tempdir().expect("a temporary directory can be made"),
        };
        cluster.founders().for_each(|_| cluster.add_node());
        cluster
    }

    pub(super) fn add_node(&mut self) {
        let (dir, node_id) = (self.dir.path(), self.nodes.len() + 1);
        self.nodes.push(Node {
            place: Place {
                host: "127.0.0.1".to_owned(),
                grpc: ([127, 0, 0, 1], free_port()).into(),
                http: ([127, 0, 0, 1], free_port()).into(),
                data_dir: dir.join(format!("data-{node_id}")),
            },
            process: Process::new(dir.join(format!("node-{node_id}.log"))),
            in_process: None,
        });
    }

    pub fn start_founders(&mut self) {
        self.founders()
            .for_each(|node_id| self.start_member(node_id, &[]));
    }

    /// Starts a founder with `--peers`, or a spare node with `--join`.
    pub fn start_member(&mut self, node_id: u16, more: &[&str]) {
        let mut command = self.member_command(node_id, more);
        self.node_mut(node_id).process.start(&mut command);
    }

    /// Starts a node with additional arguments. With data, it needs none.
    pub fn start(&mut self, node_id: u16, more: &[&str]) {
        self.start_as(node_id, node_id, more);
    }

    /// Starts a node with a wrong node id.
    pub fn start_as(&mut self, node_id: u16, id: u16, more: &[&str]) {
        let mut command = self.command(node_id, id, more);
        self.node_mut(node_id).process.start(&mut command);
    }

    /// The command of [`Self::start_member`], for a test that must own the process or its pipes.
    pub fn member_command(&self, node_id: u16, more: &[&str]) -> Command {
        let mut command = self.command(node_id, node_id, more);
        match self.founders().contains(&node_id) {
            true => command.args(["--peers", &self.peers()]),
            false => command.args(["--join", &self.grpc(1)]),
        };
        command
    }

    fn command(&self, node_id: u16, id: u16, more: &[&str]) -> Command {
        let (options, place) = (&self.options, self.place(node_id));
        assert!(
            options.configure.is_none() && options.clocks.is_empty() && options.edge.is_none(),
            "an option needs nodes in this process"
        );
        let expand = |word: &String| word.replace("{node}", &node_id.to_string());
        let launcher: Vec<String> = options.launcher.iter().map(expand).collect();
        let mut command = process::command(&launcher, options.binary.as_deref(), &options.env);
        if !options.has_founding_delay {
            command.env("SIDELOCK_THROWAWAY_CLUSTER", "1");
        }
        command.args(["core", "--node-id", &id.to_string()]);
        command.args(["--grpc", &place.grpc.to_string()]);
        command.args(["--http", &place.http.to_string()]);
        command.arg("--data-dir").arg(&place.data_dir);
        command.args(options.certificates.iter().flat_map(|it| it.flags("core")));
        command.args(options.flags.iter().chain(&owned(more)).map(expand));
        command
    }

    /// The configuration of a node in this process. A lone founder runs as the node of `sidelock dev` does.
    pub fn config(&self, node_id: u16) -> Config {
        let options = &self.options;
        assert!(
            options.flags.is_empty()
                && options.launcher.is_empty()
                && options.env.is_empty()
                && options.binary.is_none(),
            "an option needs nodes that are processes"
        );
        let mut config = Config::single_node(self.data_dir(node_id));
        config.node_id = node_id;
        config.access_control.credentials = self.credentials("core");
        if node_id > self.founder_count {
            config.single_node = false;
            config.join_address = Some(self.grpc(1));
        } else if self.founder_count > 1 {
            config.single_node = false;
            config.grpc_listen = self.place(node_id).grpc;
            config.peers = self.founders().map(|id| (id, self.grpc(id))).collect();
        }
        if let Some(configure) = &options.configure {
            configure(&mut config);
        }
        config
    }

    /// Starts a node from its [`Self::config`], which the test may have changed.
    pub fn start_in_process(&mut self, config: Config) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let node_id = config.node_id;
            assert!(!self.is_started(node_id), "node {node_id} runs already");
            until_free(config.grpc_listen).await;
            until_free(config.http_listen).await;
            let own_clock = self.options.clocks.get(usize::from(node_id) - 1).cloned();
            let edge = self.options.edge.clone().unwrap_or_else(Handle::current);
            let started = edge.spawn(CoreNode::start(config, own_clock.unwrap_or_else(clock)));
            let started = started.await.expect("no panic").expect("the node starts");
            let node = self.node_mut(node_id);
            (node.place.grpc, node.place.http) = (started.grpc_addr(), started.http_addr());
            node.in_process = Some(started);
        })
    }

    /// The Raft group of a node in this process.
    pub fn group(&self, node_id: u16) -> RaftGroup {
        let node = self.node(node_id).in_process.as_ref();
        let group = node.expect("the node runs in this process").group();
        group.expect("the node belongs to a cluster")
    }

    /// Stops a node in this process in order.
    pub fn shutdown(&mut self, node_id: u16) -> BoxFuture<'static, ()> {
        let node = self.node_mut(node_id).in_process.take();
        Box::pin(in_call_time(
            node.expect("the node runs in this process").shutdown(),
        ))
    }

    /// Stops the process with SIGTERM. Returns whether it reported success.
    pub async fn stop(&mut self, node_id: u16) -> bool {
        let process = &mut self.node_mut(node_id).process;
        process.signal(Signal::TERM);
        process.wait_for_exit().await.success()
    }

    /// Kills the process and waits for its end.
    pub fn kill(&mut self, node_id: u16) {
        self.node_mut(node_id).process.kill();
    }

    pub fn signal(&self, node_id: u16, signal: Signal) {
        self.node(node_id).process.signal(signal);
    }

    pub fn pid(&self, node_id: u16) -> u32 {
        self.node(node_id).process.pid()
    }

    /// From their next start on, empty nodes wait for a former cluster, as in production.
    pub fn enable_founding_delay(&mut self) {
        self.options.has_founding_delay = true;
    }

    /// Deletes the data directory of a stopped node.
    pub fn wipe(&mut self, node_id: u16) {
        assert!(!self.is_started(node_id), "node {node_id} runs");
        std::fs::remove_dir_all(self.data_dir(node_id)).expect("the directory is ours");
    }

    pub fn place(&self, node_id: u16) -> &Place {
        &self.node(node_id).place
    }

    /// A change takes effect with the next start of the node.
    pub fn place_mut(&mut self, node_id: u16) -> &mut Place {
        &mut self.node_mut(node_id).place
    }

    /// Gives a node another port from its next start on. Returns the new address.
    pub fn change_port(&mut self, node_id: u16) -> String {
        self.place_mut(node_id).grpc.set_port(free_port());
        self.grpc(node_id)
    }

    pub fn grpc(&self, node_id: u16) -> String {
        let place = self.place(node_id);
        format!("{}:{}", place.host, place.grpc.port())
    }

    pub fn http(&self, node_id: u16) -> String {
        self.place(node_id).http.to_string()
    }

    /// A URL on the operator port of a node.
    pub fn url(&self, node_id: u16, path: &str) -> String {
        match self.options.certificates {
            Some(_) => format!("https://{}{path}", self.http(node_id)),
            None => format!("http://{}{path}", self.http(node_id)),
        }
    }

    /// `--peers` with all founders.
    pub fn peers(&self) -> String {
        let peers = self.founders().map(|id| format!("{id}={}", self.grpc(id)));
        peers.collect::<Vec<_>>().join(",")
    }

    pub fn data_dir(&self, node_id: u16) -> PathBuf {
        self.place(node_id).data_dir.clone()
    }

    pub fn rules_file(&self) -> PathBuf {
        self.dir.path().join("rules.yaml")
    }

    pub fn log(&self, node_id: u16) -> PathBuf {
        self.node(node_id).process.log.clone()
    }

    pub fn read_log(&self, node_id: u16) -> String {
        self.node(node_id).process.read_log()
    }

    /// Number of log lines that contain these words.
    pub fn count_log_lines(&self, node_id: u16, words: &str) -> usize {
        let log = self.read_log(node_id);
        log.lines().filter(|line| line.contains(words)).count()
    }

    pub fn certificates(&self) -> &Certificates {
        let certificates = self.options.certificates.as_ref();
        certificates.expect("the cluster has TLS")
    }

    /// The credentials in these files, if the cluster has TLS.
    pub fn credentials(&self, file: &str) -> Option<Credentials> {
        Some(self.options.certificates.as_ref()?.credentials(Some(file)))
    }

    /// A client without a certificate. With TLS it is new each time, because tests replace the authority.
    pub(super) fn client(&self) -> reqwest::Client {
        match &self.options.certificates {
            Some(certificates) => http::tls_client(&certificates.credentials(None)),
            None => self.plain_client.clone(),
        }
    }

    pub(super) fn founders(&self) -> RangeInclusive<u16> {
        1..=self.founder_count
    }

    pub(super) fn node_ids(&self) -> RangeInclusive<u16> {
        1..=u16::try_from(self.nodes.len()).expect("node ids have 16 bits")
    }

    pub(super) fn is_started(&self, node_id: u16) -> bool {
        let node = self.node(node_id);
        node.process.is_started() || node.in_process.is_some()
    }

    fn node(&self, node_id: u16) -> &Node {
        &self.nodes[usize::from(node_id) - 1]
    }

    fn node_mut(&mut self, node_id: u16) -> &mut Node {
        &mut self.nodes[usize::from(node_id) - 1]
    }
}
