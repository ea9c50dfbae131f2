//! Sends two requests of the same sizes as a pair to a server that returns them: the limit of local HTTP.

use async_trait::async_trait;
use serde_json::json;

use super::client::{AcquireRequest, Client, Failure, HeldLock};
use super::http::Http;
use super::sidelock::body;

pub struct Echo {
    http: Http,
}

impl Echo {
    pub async fn connect(url: &str) -> anyhow::Result<Self> {
        Ok(Self {
            http: Http::connect(url).await?,
        })
    }
}

#[async_trait]
impl Client for Echo {
    async fn acquire(&mut self, request: AcquireRequest<'_>) -> Result<HeldLock, Failure> {
        self.http.post("/", &body(request)).await?;
        Ok(HeldLock("3f0c47bf-0000-4000-8000-000000000000".to_owned()))
    }

    async fn release(&mut self, held: &HeldLock) -> Result<(), Failure> {
        self.http.post("/", &json!({"claim": held.0})).await?;
        Ok(())
    }
}
