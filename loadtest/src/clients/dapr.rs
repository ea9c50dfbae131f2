//! Calls Dapr's lock API through a daprd that uses Redis. Dapr cannot wait for a lock, so this client retries.

use async_trait::async_trait;
use serde_json::json;

use super::client::{AcquireRequest, Client, Failure, HeldLock, LEASE, unique};
use super::http::Http;
use super::retry_delay::RetryDelay;

pub struct Dapr {
    http: Http,
}

impl Dapr {
    pub async fn connect(url: &str) -> anyhow::Result<Self> {
        Ok(Self {
            http: Http::connect(url).await?,
        })
    }
}

#[async_trait]
impl Client for Dapr {
    async fn acquire(&mut self, request: AcquireRequest<'_>) -> Result<HeldLock, Failure> {
        let owner = unique();
        let body = json!({"resourceId": request.lock, "lockOwner": owner,
                         "expiryInSeconds": LEASE.as_secs()});
        let mut patience = RetryDelay::new(request.limit);
        while self.http.post("/v1.0-alpha1/lock/locks", &body).await?["success"] != true {
            patience.pause().await?;
        }
        Ok(HeldLock(format!("{}\n{owner}", request.lock)))
    }

    async fn release(&mut self, held: &HeldLock) -> Result<(), Failure> {
        let (lock, owner) = held
            .0
            .split_once('\n')
            .ok_or_else(|| anyhow::anyhow!("a key that no acquire gave"))?;
        let body = json!({"resourceId": lock, "lockOwner": owner});
        let answer = self.http.post("/v1.0-alpha1/unlock/locks", &body).await?;
        // A status of 0 can be missing.
        match answer["status"].as_u64().unwrap_or(0) {
            0 => Ok(()),
            status => Err(Failure::Refused(format!("status {status}"))),
        }
    }
}
