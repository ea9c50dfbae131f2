//! Starts three etcd nodes with the options of etcd's documentation.

use std::path::Path;
use std::process::Command;

use hyper::Method;
use serde_json::{Value, json};
use sidelock_testkit::faults::slow_syncs::SlowSyncs;

use super::certificates::{Certificates, Subject};
use super::delay_proxy;
use super::delays::Delays;
use super::paths::{program, scratch};
use super::process::{Process, first_line, free_port, wait_for};
use super::servers::Servers;
use crate::clients::http;

const STATUS_PATH: &str = "/v3/maintenance/status";

pub struct EtcdCluster {
    servers: Servers,
    /// The URL of each of the processes.
    urls: Vec<String>,
}

impl EtcdCluster {
    pub fn into_servers(self) -> Servers {
        self.servers
    }

    pub fn follower_url(&self) -> &str {
        let follower = self.urls.iter().find(|url| **url != self.servers.url);
        follower.expect("there are three nodes")
    }

    pub fn kill_leader(&mut self) {
        let leader = self.urls.iter().position(|url| *url == self.servers.url);
        self.servers.processes[leader.expect("the leader is one of the nodes")].kill();
    }
}

/// With certificates, clients and peers use mutual TLS.
pub async fn start(
    built: &Path,
    certificates: Option<Certificates>,
) -> anyhow::Result<EtcdCluster> {
    launch(built, certificates, None).await
}

/// Clients call the leader, which is etcd's best case.
pub async fn start_distant(built: &Path, delays: Delays) -> anyhow::Result<Servers> {
    let mut servers = launch(built, None, Some(delays)).await?.into_servers();
    servers.url = delay_proxy::start_for_url(&servers.url, delays.one_way)?;
    Ok(servers)
}

async fn launch(
    built: &Path,
    certificates: Option<Certificates>,
    delays: Option<Delays>,
) -> anyhow::Result<EtcdCluster> {
    let scheme = if certificates.is_some() {
        "https"
    } else {
        "http"
    };
    let binary = program(Some(built), "etcd")?;
    let folder = scratch("etcd")?;
    let nodes: Vec<_> = (0..3).map(|_| (free_port(), free_port())).collect();
    let slow_syncs = delays.map_or(Ok(None), |it| it.slow_syncs(folder.path()))?;
    let mut cluster = Vec::new();
    for (number, (_, peer)) in nodes.iter().enumerate() {
        let port = delays.map_or(Ok(*peer), |it| delay_proxy::start(*peer, it.one_way))?;
        cluster.push(format!("e{number}={scheme}://127.0.0.1:{port}"));
    }
    let mut processes = Vec::new();
    for (number, (client, peer)) in nodes.iter().enumerate() {
        let client = format!("{scheme}://127.0.0.1:{client}");
        let peer = format!("{scheme}://127.0.0.1:{peer}");
        let name = format!("e{number}");
        let mut command = node_command(&binary, &name, (&client, &peer), &cluster);
        command.args(["--log-level", "error", "--data-dir"]);
        command.arg(folder.path().join(&name));
        command.args(certificates.iter().flat_map(tls_flags));
        if let Some(syncs) = &slow_syncs {
            command = syncs.wrap(&command);
        }
        processes.push(Process::start(folder.path(), &name, &mut command)?);
    }
    let urls = nodes
        .iter()
        .map(|(client, _)| format!("{scheme}://127.0.0.1:{client}"));
    let urls: Vec<_> = urls.collect();
    let mut leader = None;
    wait_for("etcd", async || {
        leader = match &certificates {
            Some(certificates) => find_leader_with_tls(&urls, certificates).await,
            None => find_leader(&urls).await,
        };
        leader.is_some()
    })
    .await?;
    slow_syncs.iter().try_for_each(SlowSyncs::check)?;
    let servers = Servers {
        processes,
        url: leader.expect("it was waited for"),
        version: first_line(Command::new(&binary).arg("--version")),
        _folder: folder,
        _certificates: certificates,
    };
    Ok(EtcdCluster { servers, urls })
}

fn tls_flags(certificates: &Certificates) -> Vec<String> {
    let for_clients = ["--cert-file", "--key-file", "--trusted-ca-file"];
    let for_peers = [
        "--peer-cert-file",
        "--peer-key-file",
        "--peer-trusted-ca-file",
    ];
    let mut flags = certificates.flags(Subject::Node, for_clients);
    flags.extend(certificates.flags(Subject::Node, for_peers));
    flags.extend(["--client-cert-auth", "--peer-client-cert-auth"].map(str::to_owned));
    flags
}

/// `cluster` has `NAME=PEER_URL` for each node.
pub fn node_command(
    binary: &Path,
    name: &str,
    (client, peer): (&str, &str),
    cluster: &[String],
) -> Command {
    let advertised = cluster
        .iter()
        .find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
    let mut command = Command::new(binary);
    command
        .args(["--name", name])
        .args(["--listen-client-urls", client])
        .args(["--advertise-client-urls", client])
        .args(["--listen-peer-urls", peer])
        .args(["--initial-advertise-peer-urls", advertised.unwrap_or(peer)])
        .args(["--initial-cluster", &cluster.join(",")]);
    command
}

pub async fn find_leader(urls: &[String]) -> Option<String> {
    for url in urls {
        let answer = http::once(Method::POST, url, STATUS_PATH, &json!({})).await;
        let status = answer.ok()?.success().ok()?;
        if is_leader(&status) {
            return Some(url.clone());
        }
    }
    None
}

/// The URL has the folder of the certificates as its fragment, where the gRPC client looks for them.
async fn find_leader_with_tls(urls: &[String], certificates: &Certificates) -> Option<String> {
    for url in urls {
        let answer = certificates
            .request(Method::POST, &format!("{url}{STATUS_PATH}"))
            .await;
        if is_leader(&serde_json::from_str(&answer.ok()?).ok()?) {
            return Some(format!("{url}#{}", certificates.folder().display()));
        }
    }
    None
}

fn is_leader(status: &Value) -> bool {
    status["leader"].is_string() && status["leader"] == status["header"]["member_id"]
}
