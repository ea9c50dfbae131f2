//! The latency of one pod while 100,000 claims of a killed pod expire at once, and how soon it gets the last of their locks.

use std::time::Duration;

use anyhow::ensure;
use hyper::Method;
use serde_json::json;
use sidelock::platform::clock::{BootClock, Clock};

use super::bench::loaded;
use super::bench::{Bench, Case};
use crate::clients::bulk_claims::claim_many;
use crate::clients::http::{self, Http};
use crate::measure::plan::{Locks, Pace, Plan};
use crate::peers::sidelock::{Cluster, ClusterUse, WITHOUT_DELEGATIONS};

const PER_SECOND: f64 = 300.0;

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let count = bench.by_form(2_000, 20_000, 100_000);
    let mut cluster = Cluster::start(&bench.systems.binaries().sidelock).await?;
    let mut pods = cluster.pods(1, WITHOUT_DELEGATIONS).await?;
    let dying = cluster
        .pod(&["--no-delegations", "--session-ttl", "5s"])
        .await?;
    let steady = Plan {
        pace: Pace::Open {
            per_second: PER_SECOND,
        },
        locks: Locks::Own("expiry".to_owned()),
        ..Plan::closed(8, Duration::from_secs(bench.by_form(3, 3, 15)))
    };
    claim_many(std::slice::from_ref(&dying.url), 64, count, 0).await?;
    let calm = Case::new("expiry", "in calm", 0.0);
    let during = Case::new("expiry", format!("while {count} claims expire"), 1.0);
    let part = ClusterUse {
        cluster: &cluster,
        pods: &pods,
    };
    let (_, run) = loaded(&calm.by("sidelock", 0), &part.target(), &part, &steady).await?;
    bench.record(run)?;
    drop(dying);
    // From just before the session can expire until its last claim is removed.
    let plan = Plan {
        warm_up: Duration::from_secs(3),
        measured: Duration::from_secs(bench.by_form(3, 7, 24)),
        ..steady
    };
    let (label, target) = (during.by("sidelock", 0), part.target());
    let last_lock = format!("held/{}", count - 1);
    let ((_, mut run), waited) = tokio::try_join!(
        loaded(&label, &target, &part, &plan),
        wait_for_lock(&pods[0].url, &last_lock)
    )?;
    run.figures
        .insert("last_lock_after_s".to_owned(), waited.as_secs_f64());
    let left = http::get(&pods.remove(0).url, "/v1/locks?prefix=held%2F&limit=1").await?;
    let left = left["items"].as_array().map_or(0, Vec::len);
    run.figures
        .insert("some_left".to_owned(), super::bench::number(left));
    bench.record(run)
}

/// Waits for a lock and releases it. Returns the time until the grant.
async fn wait_for_lock(url: &str, lock: &str) -> anyhow::Result<Duration> {
    const PATH: &str = "/v1/claims/waiter";
    let mut http = Http::connect(url).await?;
    let body = serde_json::to_vec(&json!({"lock": lock, "wait_ms": 30_000}))?;
    let began = BootClock.now();
    let answer = http.send(Method::PUT, PATH, body).await?;
    let waited = BootClock.now().since(began);
    ensure!(answer.status == 201, "the waiter got {}", answer.status);
    http.send(Method::DELETE, PATH, Vec::new()).await?;
    Ok(waited)
}
