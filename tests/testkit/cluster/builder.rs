//! The options of a test's cluster.
//!
//! ```text
//! let cluster = TestCluster::of(3).tls(certificates).rules(RULES).start().await;
//! let pod = cluster.pod().certificate("till").name_prefix("shop/").start().await;
//!
//! let cluster = TestCluster::of(1).start_in_process().await;
//! let (sidecar, proxy) = cluster.sidecar_behind_proxy(session_ttl).await;
//! ```
//!
//! The futures are boxed so that their code is compiled here, and not in each test program.

use std::path::Path;

use futures::future::LocalBoxFuture;
use sidelock_core::node::Config;
use sidelock_platform::clock::SharedClock;
use tokio::runtime::Handle;

use super::certificates::Certificates;
use super::process::owned;
use super::test_cluster::{Place, TestCluster};

#[must_use]
pub struct ClusterBuilder(TestCluster);

impl TestCluster {
    /// A cluster that the nodes 1 to `size` form.
    pub fn of(size: u16) -> ClusterBuilder {
        ClusterBuilder(Self::new(size))
    }
}

impl ClusterBuilder {
    /// Makes room for a node that the test starts later, and that asks to join.
    pub fn spare_node(mut self) -> Self {
        self.0.add_node();
        self
    }

    /// Changes the addresses or the data directory of each node. The defaults are free loopback ports and a temporary directory.
    pub fn places(mut self, change: &dyn Fn(u16, &mut Place)) -> Self {
        for node_id in self.0.node_ids() {
            change(node_id, self.0.place_mut(node_id));
        }
        self
    }

    pub fn tls(mut self, certificates: Certificates) -> Self {
        self.0.options.certificates = Some(certificates);
        self
    }

    /// Writes access rules to [`TestCluster::rules_file`].
    pub fn rules(self, text: &str) -> Self {
        let file = self.0.rules_file();
        std::fs::write(&file, text).expect("the directory is ours");
        self.flags(&["--rules", &file.display().to_string()])
    }

    /// Adds flags to every start of a node. `{node}` stands for the node id.
    pub fn flags(mut self, flags: &[&str]) -> Self {
        self.0.options.flags.extend(owned(flags));
        self
    }

    /// Starts nodes by this command, which gets the binary and its arguments. `{node}` stands for the node id.
    pub fn started_by(mut self, launcher: &[impl AsRef<str>]) -> Self {
        self.0.options.launcher = owned(launcher);
        self
    }

    /// Adds variables to the environment of nodes and pods.
    pub fn env(mut self, env: &[(&str, &str)]) -> Self {
        let env = env.iter().map(|&(key, value)| (key.into(), value.into()));
        self.0.options.env.extend(env);
        self
    }

    /// Runs the nodes with another binary than the one that cargo has built.
    pub fn binary(mut self, binary: &Path) -> Self {
        self.0.options.binary = Some(binary.to_owned());
        self
    }

    /// Changes the configuration of each node in this process.
    pub fn configure(mut self, change: impl Fn(&mut Config) + Send + Sync + 'static) -> Self {
        self.0.options.configure = Some(Box::new(change));
        self
    }

    /// Gives each node in this process a clock of its own.
    pub fn clocks(mut self, clocks: Vec<SharedClock>) -> Self {
        self.0.options.clocks = clocks;
        self
    }

    /// Runs the edge of the nodes in this process on another runtime than the test's.
    pub fn edge(mut self, runtime: Handle) -> Self {
        self.0.options.edge = Some(runtime);
        self
    }

    /// Starts no node.
    pub fn prepare(self) -> TestCluster {
        self.0
    }

    /// Starts the nodes as processes, and does not wait for them.
    pub fn spawn(mut self) -> TestCluster {
        self.0.start_founders();
        self.0
    }

    /// Starts the nodes as processes, and waits until each knows the members and one leads.
    pub fn start(self) -> LocalBoxFuture<'static, TestCluster> {
        Box::pin(async move {
            let cluster = self.spawn();
            cluster.until_formed().await;
            cluster
        })
    }

    /// Starts the nodes as processes, and waits until each is ready.
    pub fn start_ready(self) -> LocalBoxFuture<'static, TestCluster> {
        Box::pin(async move {
            let cluster = self.spawn();
            cluster.until_ready().await;
            cluster
        })
    }

    /// Starts the nodes in this process, and waits as [`Self::start`] does.
    pub fn start_in_process(self) -> LocalBoxFuture<'static, TestCluster> {
        let mut cluster = self.0;
        Box::pin(async move {
            for node_id in cluster.founders() {
                cluster.start_in_process(cluster.config(node_id)).await;
            }
            cluster.until_formed().await;
            cluster
        })
    }
}
