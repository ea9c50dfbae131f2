//! Three nodes and two sidecars on a site, and their client.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use async_trait::async_trait;
use hyper::Method;
use serde_json::{Value, json};
use sidelock_testkit::faults::host::Host;
use sidelock_testkit::faults::site::Site;

use super::load::{LEASE, LockService, Renewal};
use crate::clients::http::{self, Answer};
use crate::peers::process::wait_for;
use crate::peers::sidelock::ready;

pub struct Sidelock {
    /// The operators' port of one node.
    node: String,
    sidecars: Vec<String>,
}

impl Sidelock {
    pub async fn start(site: &mut Site, binary: &Path) -> anyhow::Result<Self> {
        let url = |node: &Host| format!("http://{}:5627", node.address);
        let cores = site.nodes.iter().map(|it| format!("{}:5626", it.address));
        let cores: Vec<_> = cores.collect();
        let peers = (1..).zip(&cores).map(|(id, core)| format!("{id}={core}"));
        let peers = peers.collect::<Vec<_>>().join(",");
        for (id, node) in (1..).zip(&mut site.nodes) {
            let mut command = Command::new(binary);
            command.args(["core", "--node-id", &format!("{id}"), "--peers", &peers]);
            command.args(["--grpc", "0.0.0.0:5626", "--http", "0.0.0.0:5627"]);
            command.args(["--insecure-plaintext", "--data-dir"]);
            node.start(command.arg(&node.disk))?;
        }
        for node in &site.nodes {
            wait_for("a core node", async || ready(&url(node)).await).await?;
        }
        let mut sidecars = Vec::new();
        for host in &mut site.clients {
            let socket = host.disk.join("socket");
            let mut command = Command::new(binary);
            command.args(["sidecar", "--core", &cores.join(",")]);
            command.arg("--state-dir").arg(host.disk.join("state"));
            command.args(["--identity", &host.name, "--socket"]);
            host.start(command.arg(&socket))?;
            let url = format!("unix:{}", socket.display());
            let has_session = |mode: Value| mode["sessions"][0]["safe_for_ms"].as_u64() > Some(0);
            let is_ready = async || http::get(&url, "/v1/mode").await.is_ok_and(has_session);
            wait_for("a sidecar's session", is_ready).await?;
            sidecars.push(url);
        }
        let node = url(&site.nodes[0]);
        Ok(Self { node, sidecars })
    }

    async fn send(
        &self,
        sidecar: usize,
        method: Method,
        path: &str,
        body: Value,
    ) -> Option<Answer> {
        let url = &self.sidecars[sidecar % self.sidecars.len()];
        http::once(method, url, path, &body).await.ok()
    }

    /// Returns the path of the claim.
    async fn claim(&self, sidecar: usize, lock: String, is_durable: bool) -> Option<String> {
        let body = json!({"lock": lock, "ttl_ms": LEASE.as_millis(), "durable": is_durable});
        let answer = self.send(sidecar, Method::POST, "/v1/claims", body).await?;
        let claim = answer.success().ok()?;
        Some(format!("/v1/claims/{}", claim["claim_id"].as_str()?))
    }
}

#[async_trait]
impl LockService for Sidelock {
    async fn leader(&self) -> Option<usize> {
        let cluster = http::get(&self.node, "/v1/cluster").await.ok()?;
        let id = usize::try_from(cluster["leader"].as_u64()?).ok()?;
        id.checked_sub(1)
    }

    async fn take(&self, attempt: usize) -> Option<String> {
        self.claim(attempt, format!("once/{attempt}"), false).await
    }

    async fn release(&self, attempt: usize, claim: &str) {
        self.send(attempt, Method::DELETE, claim, Value::Null).await;
    }

    async fn hold(&self, holder: usize) -> Option<String> {
        let is_durable = holder >= self.sidecars.len();
        self.claim(holder, format!("held/{holder}"), is_durable)
            .await
    }

    async fn renew(&self, holder: usize, claim: &str, _attempt: usize) -> Option<Renewal> {
        let path = format!("{claim}/renew");
        let answer = self.send(holder, Method::POST, &path, Value::Null).await?;
        if matches!(answer.status, 404 | 410) {
            return Some(Renewal::Ended);
        }
        let safe_for_ms = answer.success().ok()?["safe_for_ms"].as_u64()?;
        Some(Renewal::SafeFor(Duration::from_millis(safe_for_ms)))
    }
}
