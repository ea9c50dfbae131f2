//! Starts the sidecars of a cluster: pods, which are processes, and sidecars in the test's process.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use sidelock_sidecar::fleet::router::FleetSidecar;
use sidelock_sidecar::runtime::driver::Config;
use sidelock_sidecar::service::ClusterScope;

use super::pod::Pod;
use super::process::{self, owned};
use super::proxy::Proxy;
use super::test_cluster::{TestCluster, clock};
use super::wait::{PATIENCE, until};

impl TestCluster {
    /// A sidecar process that knows all founders.
    pub fn pod(&self) -> PodBuilder<'_> {
        PodBuilder {
            cluster: self,
            cores: self.cores(),
            flags: Vec::new(),
            launcher: Vec::new(),
            binary: None,
            uses_tcp: false,
        }
    }

    /// `--core` with all founders.
    pub fn cores(&self) -> String {
        self.core_addresses().join(",")
    }

    /// The configuration of a sidecar in this process that knows all founders.
    pub fn sidecar_config(&self, identity: &str) -> Config {
        Config::new(self.core_addresses(), identity.to_owned())
    }

    /// A sidecar in this process that connects directly.
    pub fn sidecar(&self, identity: &str) -> Arc<FleetSidecar> {
        FleetSidecar::start(self.sidecar_config(identity), clock(), None)
            .expect("needs no directory")
    }

    /// A sidecar in this process that connects to node 1 through a proxy. `ttl` is the TTL of its session.
    pub async fn sidecar_behind_proxy(&self, ttl: Duration) -> (Arc<FleetSidecar>, Proxy) {
        // Enough for a few commits on a slow disk.
        self.proxied_sidecar(ttl, Duration::from_secs(2)).await
    }

    /// The same, but its requests outlast the pause before a reconnection, which grows to a second after many cuts.
    pub async fn patient_sidecar_behind_proxy(&self, ttl: Duration) -> (Arc<FleetSidecar>, Proxy) {
        self.proxied_sidecar(ttl, PATIENCE).await
    }

    async fn proxied_sidecar(
        &self,
        ttl: Duration,
        no_quorum_after: Duration,
    ) -> (Arc<FleetSidecar>, Proxy) {
        let proxy = self.proxy(1).await;
        let mut config = Config::new(vec![proxy.address.to_string()], "proxied".to_owned());
        config.lock_manager.session_ttl = ttl;
        config.lock_manager.no_quorum_after = no_quorum_after;
        let driver = FleetSidecar::start(config, clock(), None).expect("needs no directory");
        // Opening the session can take longer than `no_quorum_after`, which would fail the first request.
        until("a session", async || {
            driver.mode_view().sessions.first()?.session_id
        })
        .await;
        (driver, proxy)
    }

    /// A new proxy in front of a node's gRPC port.
    pub async fn proxy(&self, node_id: u16) -> Proxy {
        Proxy::to(self.place(node_id).grpc).await
    }

    fn core_addresses(&self) -> Vec<String> {
        self.founders().map(|node_id| self.grpc(node_id)).collect()
    }
}

#[must_use]
pub struct PodBuilder<'a> {
    cluster: &'a TestCluster,
    cores: String,
    flags: Vec<String>,
    launcher: Vec<String>,
    binary: Option<&'a Path>,
    uses_tcp: bool,
}

impl<'a> PodBuilder<'a> {
    /// Replaces the value of `--core`.
    pub fn cores(mut self, cores: &str) -> Self {
        cores.clone_into(&mut self.cores);
        self
    }

    pub fn flags(mut self, flags: &[impl AsRef<str>]) -> Self {
        self.flags.extend(owned(flags));
        self
    }

    pub fn name_prefix(self, prefix: &str) -> Self {
        self.flags(&["--name-prefix", prefix])
    }

    pub fn state_dir(self, dir: &Path) -> Self {
        self.path_flag("--state-dir", dir)
    }

    /// Connects with one of the cluster's certificates. `file` is the base name of its files.
    pub fn certificate(self, file: &str) -> Self {
        let flags = self.cluster.certificates().flags(file);
        self.flags(&flags)
    }

    /// Connects over TLS with the token in this file.
    pub fn token(self, file: &Path) -> Self {
        let authorities = self.cluster.certificates().path("ca.pem");
        self.path_flag("--tls-ca", &authorities)
            .path_flag("--token-file", file)
    }

    /// Starts the sidecar by this command, which gets the binary and its arguments.
    pub fn started_by(mut self, launcher: &[impl AsRef<str>]) -> Self {
        self.launcher = owned(launcher);
        self
    }

    /// Runs another binary than the one that cargo has built.
    pub fn binary(mut self, binary: &'a Path) -> Self {
        self.binary = Some(binary);
        self
    }

    /// The test calls the sidecar at a free port, and not over a Unix socket.
    pub fn tcp(mut self) -> Self {
        self.uses_tcp = true;
        self
    }

    /// The command without a port or a socket, for a test that must own the process or its pipes.
    pub fn command(&self) -> Command {
        let mut command = process::command(&self.launcher, self.binary, &self.cluster.options.env);
        command.args(["sidecar", "--core", &self.cores]);
        command.args(&self.flags);
        command
    }

    /// Starts the sidecar, and waits for its session.
    pub fn start(self) -> LocalBoxFuture<'a, Pod> {
        Box::pin(async move {
            let pod = Pod::spawn(self.command(), self.uses_tcp);
            pod.until_session().await;
            pod
        })
    }

    /// Starts the sidecar, and waits only until it answers.
    pub fn start_live(self) -> LocalBoxFuture<'a, Pod> {
        Box::pin(async move {
            let pod = Pod::spawn(self.command(), self.uses_tcp);
            pod.until("a sidecar", async || pod.try_get("/livez").await)
                .await;
            pod
        })
    }

    fn path_flag(self, flag: &str, path: &Path) -> Self {
        self.flags(&[flag, &path.display().to_string()])
    }
}
