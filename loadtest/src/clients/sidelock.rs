//! Calls a sidecar over HTTP: POST a claim, DELETE it.

use std::net::Shutdown;
use std::pin::pin;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use hyper::{Method, Request};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::client::{
    AcquireRequest, Client, Failure, GiveUp, HeldLock, LEASE, Protocol, Shape, WAIT, unique,
};
use super::http::Http;

pub struct Sidelock {
    url: String,
    http: Http,
    /// The connection that cancels waiting claims.
    canceller: Option<Http>,
    protocol: Protocol,
    was_granted_locally: bool,
}

impl Sidelock {
    pub async fn connect(url: &str, protocol: Protocol) -> anyhow::Result<Self> {
        Ok(Self {
            http: Http::connect(url).await?,
            url: url.to_owned(),
            canceller: None,
            was_granted_locally: false,
            protocol,
        })
    }

    async fn claim_or_delete(
        &mut self,
        body: &Value,
        after: Duration,
    ) -> Result<HeldLock, Failure> {
        let canceller = match &mut self.canceller {
            Some(http) => http,
            none => none.insert(Http::connect(&self.url).await?),
        };
        let path = format!("/v1/claims/{}{}", unique(), unique());
        let mut claim = pin!(self.http.send(Method::PUT, &path, body.to_string()));
        if let Ok(response) = timeout(after, &mut claim).await {
            return held(&response?.success()?);
        }
        let unused = format!("{path}?unused=true");
        let deleted = canceller.send(Method::DELETE, &unused, Vec::new()).await?;
        if deleted.status != 404 {
            deleted.success()?;
        }
        claim.await?;
        Err(Failure::Refused("deleted".to_owned()))
    }

    /// Closes only the sending half, which looks the same to the sidecar. So the client can release a grant that was already
    /// sent, which would otherwise block the lock for its lease.
    async fn claim_or_hang_up(
        &mut self,
        body: &Value,
        after: Duration,
    ) -> Result<HeldLock, Failure> {
        let (mut http, socket) = Http::connect_with_socket(&self.url).await?;
        let mut claim = pin!(http.post("/v1/claims", body));
        if let Ok(response) = timeout(after, &mut claim).await {
            return held(&response?);
        }
        socket.shutdown(Shutdown::Write)?;
        let late = timeout(WAIT, claim)
            .await
            .context("the sidecar did not notice a hang-up")?;
        if let Ok(grant) = late {
            self.release(&held(&grant)?).await?;
        }
        Err(Failure::Refused("hung up".to_owned()))
    }
}

/// Longer than any hold. With up to this lease, a durable hand-over of 0.4.0 takes one log entry.
const DURABLE_LEASE: Duration = Duration::from_secs(60);

fn held(claim: &Value) -> Result<HeldLock, Failure> {
    let id = claim["claim_id"].as_str().context("no claim id")?;
    Ok(HeldLock(id.to_owned()))
}

pub fn body(request: AcquireRequest<'_>) -> Value {
    let wait = match request.limit {
        None => WAIT,
        Some(limit) if limit.by == GiveUp::Timeout => limit.after,
        // The sidecar cannot foresee when this client gives up.
        Some(limit) => limit.after + WAIT,
    };
    let mut body = json!({"wait_ms": millis(wait), "ttl_ms": millis(LEASE)});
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

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).expect("an hour in milliseconds")
}

#[async_trait]
impl Client for Sidelock {
    async fn acquire(&mut self, request: AcquireRequest<'_>) -> Result<HeldLock, Failure> {
        let mut body = body(request);
        if self.protocol == Protocol::SidelockDurable {
            body["durable"] = json!(true);
            body["ttl_ms"] = json!(millis(DURABLE_LEASE));
        }
        match request.limit.map(|limit| (limit.by, limit.after)) {
            Some((GiveUp::Delete, after)) => Box::pin(self.claim_or_delete(&body, after)).await,
            Some((GiveUp::HangUp, after)) => Box::pin(self.claim_or_hang_up(&body, after)).await,
            Some((GiveUp::Timeout, _)) | None => {
                let claim = self.http.post("/v1/claims", &body).await?;
                self.was_granted_locally = claim["local"] == true;
                held(&claim)
            }
        }
    }

    fn was_granted_locally(&self) -> bool {
        self.was_granted_locally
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
