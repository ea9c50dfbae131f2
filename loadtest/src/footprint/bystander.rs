//! An app that holds one lock during a flood, and renews it over a new connection each time.

use std::time::Duration;

use anyhow::{Context, anyhow};
use hyper::Method;
use serde_json::{Value, json};
use sidelock::platform::clock::{BootClock, Clock, Instant};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::clients::http;

/// Shorter than the time for which a flood keeps its connections, so that a bystander in the backlog loses its lock.
const LEASE_MS: u64 = 4_000;
const RENEW_INTERVAL: Duration = Duration::from_millis(500);
const RENEW_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Bystander {
    /// Changes with each confirmed renewal, and is closed when the lock is lost.
    renewed: watch::Receiver<()>,
    _task: JoinSet<()>,
}

impl Bystander {
    pub async fn start(url: &str, lock: &str) -> anyhow::Result<Self> {
        let body = json!({"lock": lock, "ttl_ms": LEASE_MS, "wait_ms": 10_000});
        let (claim, deadline) = post(url, "/v1/claims", &body).await?;
        let id = claim["claim_id"].as_str().context("no claim id")?;
        let (url, path) = (url.to_owned(), format!("/v1/claims/{id}/renew"));
        let (sender, renewed) = watch::channel(());
        let mut task = JoinSet::new();
        task.spawn(async move {
            renew_until_lost(&url, &path, deadline, &sender).await;
        });
        Ok(Self {
            renewed,
            _task: task,
        })
    }

    /// Waits for the next confirmed renewal, or for the loss.
    pub async fn has_lost_lock(&mut self) -> bool {
        self.renewed.mark_unchanged();
        self.renewed.changed().await.is_err()
    }
}

/// Returns when the deadline has passed without a confirmed renewal.
async fn renew_until_lost(
    url: &str,
    path: &str,
    mut deadline: Instant,
    renewed: &watch::Sender<()>,
) {
    loop {
        sleep(RENEW_INTERVAL).await;
        let answer = timeout(RENEW_TIMEOUT, post(url, path, &json!({}))).await;
        if BootClock.now() >= deadline {
            return;
        }
        if let Ok(Ok((_, later))) = answer {
            deadline = deadline.max(later);
            renewed.send_replace(());
        }
    }
}

/// Returns the claim and its safe deadline.
async fn post(url: &str, path: &str, body: &Value) -> anyhow::Result<(Value, Instant)> {
    let sent = BootClock.now();
    let answer = http::once(Method::POST, url, path, body).await?;
    let claim = answer
        .success()
        .map_err(|failure| anyhow!("{path}: {failure:?}"))?;
    let safe_for = claim["safe_for_ms"].as_u64().context("no safe_for_ms")?;
    Ok((claim, sent + Duration::from_millis(safe_for)))
}
