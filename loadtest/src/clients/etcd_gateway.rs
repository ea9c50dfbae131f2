//! Calls etcd's JSON gateway (/v3/lock/lock and /v3/lock/unlock), with one lease for each worker.

use anyhow::Context;
use async_trait::async_trait;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use super::client::{AcquireRequest, Client, Failure, HeldLock, LEASE};
use super::http::Http;

pub struct EtcdGateway {
    http: Http,
    lease: String,
}

impl EtcdGateway {
    pub async fn connect(url: &str) -> anyhow::Result<Self> {
        let mut http = Http::connect(url).await?;
        let ttl = json!({"TTL": LEASE.as_secs().to_string()});
        let granted = match http.post("/v3/lease/grant", &ttl).await {
            Ok(granted) => granted,
            Err(Failure::Refused(word)) => anyhow::bail!("no lease: {word}"),
            Err(Failure::Broken(error)) => return Err(error),
        };
        let lease = granted["ID"].as_str().context("no lease id")?.to_owned();
        Ok(Self { http, lease })
    }
}

#[async_trait]
impl Client for EtcdGateway {
    async fn acquire(&mut self, request: AcquireRequest<'_>) -> Result<HeldLock, Failure> {
        let body = json!({"name": STANDARD.encode(request.lock), "lease": self.lease});
        let lock = self.http.post("/v3/lock/lock", &body).await?;
        Ok(HeldLock(lock["key"].as_str().context("no key")?.to_owned()))
    }

    async fn release(&mut self, held: &HeldLock) -> Result<(), Failure> {
        let body = json!({"key": held.0});
        self.http.post("/v3/lock/unlock", &body).await?;
        Ok(())
    }
}
