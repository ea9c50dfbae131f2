//! Uses Consul's KV store as a lock, with one session for each worker. The lock-delay is 0, not the default of 15 s.

use anyhow::Context;
use async_trait::async_trait;
use hyper::Method;
use serde_json::{Value, json};

use super::client::{AcquireRequest, Client, Failure, HeldLock};
use super::http::Http;
use super::retry_delay::RetryDelay;

pub struct Consul {
    http: Http,
    session: String,
}

impl Consul {
    pub async fn connect(url: &str) -> anyhow::Result<Self> {
        let mut http = Http::connect(url).await?;
        let ask = json!({"LockDelay": "0s", "Behavior": "release", "NodeChecks": []});
        let body = serde_json::to_vec(&ask)?;
        let answer = http.send(Method::PUT, "/v1/session/create", body).await?;
        let created: Value = serde_json::from_slice(&answer.body)
            .with_context(|| String::from_utf8_lossy(&answer.body).into_owned())?;
        let session = created["ID"].as_str().context("no session id")?.to_owned();
        Ok(Self { http, session })
    }

    async fn put(&mut self, verb: &str, lock: &str) -> Result<bool, Failure> {
        let path = format!("/v1/kv/{lock}?{verb}={}", self.session);
        let answer = self.http.send(Method::PUT, &path, Vec::new()).await?;
        Ok(answer.success()?.as_bool().unwrap_or(false))
    }
}

#[async_trait]
impl Client for Consul {
    async fn acquire(&mut self, request: AcquireRequest<'_>) -> Result<HeldLock, Failure> {
        let mut patience = RetryDelay::new(request.limit);
        while !self.put("acquire", request.lock).await? {
            patience.pause().await?;
        }
        Ok(HeldLock(request.lock.to_owned()))
    }

    async fn release(&mut self, held: &HeldLock) -> Result<(), Failure> {
        match self.put("release", &held.0).await? {
            true => Ok(()),
            false => Err(Failure::Refused("not held".to_owned())),
        }
    }
}
