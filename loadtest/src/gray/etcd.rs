//! Three etcd nodes on a site, and a client that uses all their endpoints in turn, as etcd's own client does.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::Method;
use serde_json::{Value, json};
use sidelock_testkit::faults::host::Host;
use sidelock_testkit::faults::site::Site;

use super::load::{LEASE, LockService, Renewal};
use crate::clients::{self, http};
use crate::peers::etcd::{find_leader, node_command};
use crate::peers::process::wait_for;

pub struct Etcd {
    urls: Vec<String>,
    /// The lease of all attempts. It outlasts the run, so that an attempt is one request.
    long_lease: String,
}

impl Etcd {
    pub async fn start(site: &mut Site, binary: &Path) -> anyhow::Result<Self> {
        site.is_own_process_a_client = true;
        let url = |node: &Host, port: u16| format!("http://{}:{port}", node.address);
        let member = |node: &Host| format!("{}={}", node.name, url(node, 2380));
        let cluster: Vec<_> = site.nodes.iter().map(member).collect();
        for node in &mut site.nodes {
            let (client, peer) = (url(node, 2379), url(node, 2380));
            let mut command = node_command(binary, &node.name, (&client, &peer), &cluster);
            command.arg("--data-dir").arg(node.disk.join("data"));
            node.start(&command)?;
        }
        let mut etcd = Self {
            urls: site.nodes.iter().map(|node| url(node, 2379)).collect(),
            long_lease: String::new(),
        };
        wait_for("etcd", async || etcd.leader().await.is_some()).await?;
        etcd.long_lease = etcd.lease(clients::LEASE).await.context("no lease")?;
        Ok(etcd)
    }

    async fn post(&self, endpoint: usize, path: &str, body: Value) -> Option<Value> {
        let url = &self.urls[endpoint % self.urls.len()];
        let answer = http::once(Method::POST, url, path, &body).await;
        answer.ok()?.success().ok()
    }

    async fn lease(&self, ttl: Duration) -> Option<String> {
        let body = json!({"TTL": ttl.as_secs()});
        let lease = self.post(0, "/v3/lease/grant", body).await?;
        Some(lease["ID"].as_str()?.to_owned())
    }

    async fn lock(&self, endpoint: usize, name: &str, lease: &str) -> Option<String> {
        let body = json!({"name": STANDARD.encode(name), "lease": lease});
        let lock = self.post(endpoint, "/v3/lock/lock", body).await?;
        Some(lock["key"].as_str()?.to_owned())
    }
}

#[async_trait]
impl LockService for Etcd {
    async fn leader(&self) -> Option<usize> {
        let leader = find_leader(&self.urls).await?;
        self.urls.iter().position(|url| *url == leader)
    }

    async fn take(&self, attempt: usize) -> Option<String> {
        let name = format!("once/{attempt}");
        self.lock(attempt, &name, &self.long_lease).await
    }

    async fn release(&self, attempt: usize, key: &str) {
        let body = json!({"key": key});
        self.post(attempt, "/v3/lock/unlock", body).await;
    }

    async fn hold(&self, holder: usize) -> Option<String> {
        let lease = self.lease(LEASE).await?;
        self.lock(holder, &format!("held/{holder}"), &lease).await?;
        Some(lease)
    }

    async fn renew(&self, _holder: usize, lease: &str, attempt: usize) -> Option<Renewal> {
        let body = json!({"ID": lease});
        let answer = self.post(attempt, "/v3/lease/keepalive", body).await?;
        // The gateway leaves out a TTL of 0, which means that the lease has ended.
        Some(match answer.get("result")?["TTL"].as_str() {
            Some(ttl) => Renewal::SafeFor(Duration::from_secs(ttl.parse().ok()?)),
            None => Renewal::Ended,
        })
    }
}
