//! Calls a sidecar over HTTP: POST a claim, DELETE it.

use anyhow::Context;
use async_trait::async_trait;
use hyper::Request;
use serde_json::{Value, json};

use super::client::{AcquireRequest, Client, Failure, HeldLock, LEASE, Protocol, Shape, WAIT};
use super::http::Http;

pub struct Sidelock {
    http: Http,
    protocol: Protocol,
}

impl Sidelock {
    pub async fn connect(url: &str, protocol: Protocol) -> anyhow::Result<Self> {
        Ok(Self {
            http: Http::connect(url).await?,
            protocol,
        })
    }
}

pub fn body(request: AcquireRequest<'_>) -> Value {
    let mut body = json!({"wait_ms": millis(WAIT), "ttl_ms": millis(LEASE)});
    match request.shape {
        Shape::Exclusive => body["lock"] = json!(request.lock),
        Shape::Shared => {
            body["lock"] = json!(request.lock);
            body["mode"] = json!("shared");
        }
        Shape::Permit(limit) => {
            body["lock"] = json!(request.lock);
            body["permits"] = json!(1);
            body["limit"] = json!(limit);
        }
        Shape::Several(count) => {
            let locks =
                (0..count).map(|place| json!({"name": format!("{}/{place}", request.lock)}));
            body["locks"] = locks.collect();
        }
    }
    body
}

fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).expect("an hour in milliseconds")
}

#[async_trait]
impl Client for Sidelock {
    async fn acquire(&mut self, request: AcquireRequest<'_>) -> Result<HeldLock, Failure> {
        let mut body = body(request);
        if self.protocol == Protocol::SidelockDurable {
            body["durable"] = json!(true);
        }
        let claim = self.http.post("/v1/claims", &body).await?;
        let id = claim["claim_id"].as_str().context("no claim id")?;
        Ok(HeldLock(id.to_owned()))
    }

    async fn release(&mut self, held: &HeldLock) -> Result<(), Failure> {
        let path = format!("/v1/claims/{}", held.0);
        let is_async = self.protocol == Protocol::SidelockAsync;
        let mut request = Request::delete(path);
        if is_async {
            request = request.header("prefer", "respond-async");
        }
        let answer = self.http.send_request(request, Vec::new()).await?;
        match answer.status {
            204 => Ok(()),
            202 if is_async => Ok(()),
            _ => Err(answer.refusal()),
        }
    }
}
