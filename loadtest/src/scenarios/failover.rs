//! The leader is killed under load: the time until the next grant, beside that of an idle etcd.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use futures::stream::{FuturesUnordered, StreamExt};
use serde_json::json;
use sidelock::platform::clock::{BootClock, Clock, Instant};

use super::bench::{Bench, Case};
use crate::clients::{self, AcquireRequest, Protocol, Shape};
use crate::measure::load;
use crate::measure::plan::{Pace, Plan};
use crate::peers::etcd;
use crate::peers::process::READY_WITHIN;
use crate::peers::sidelock::{Cluster, ClusterUse, Pod, WITHOUT_DELEGATIONS};

/// A moderate load, as in production.
const PER_SECOND: f64 = 200.0;
/// The pause between two attempts to get a lock, and how many of them etcd gets.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(10);
const ETCD_ATTEMPTS: u32 = 500;

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let kills = bench.options.rounds.unwrap_or(bench.by_form(1, 3, 21));
    let has_etcd = !bench.contestants(&["etcd-gateway"]).await?.is_empty();
    bench.systems.clear();
    let mut cluster = Cluster::start(&bench.systems.binaries().sidelock).await?;
    let pods = cluster.pods(2, WITHOUT_DELEGATIONS).await?;
    let case = Case::new(
        "failover",
        format!("a leader killed, {PER_SECOND} pairs/s"),
        0.0,
    );
    for round in 0..kills {
        let plan = Plan {
            pace: Pace::Open {
                per_second: PER_SECOND,
            },
            warm_up: Duration::ZERO,
            ..Plan::closed(16, Duration::from_secs(3))
        };
        let part = ClusterUse {
            cluster: &cluster,
            pods: &pods[1..],
        };
        let target = part.target();
        let load = tokio::spawn(async move { load::run(&target, &plan).await });
        tokio::time::sleep(Duration::from_millis(300)).await;
        let place = cluster
            .leader()
            .await
            .context("a cluster that is ready has a leader")?;
        // The time includes the milliseconds in which the kernel ends the process.
        let began = BootClock.now();
        cluster.nodes[place].process.kill();
        let took = first_grant(&pods[0], round, began).await?;
        let outcome = load.await??;
        cluster.restart(place)?;
        cluster.nodes[place].ready().await?;
        let longest = outcome.acquire.percentile(100.0).unwrap_or(0.0);
        let refused = outcome.refused.count() + outcome.errors.values().sum::<u64>();
        let run = case.by("sidelock", round).figures([
            ("first_grant_ms", took.as_secs_f64() * 1e3),
            ("longest_acquire_ms", longest),
            ("refused_or_failed", f64::from(u32::try_from(refused)?)),
        ]);
        bench.record(run)?;
        if has_etcd {
            let took = first_etcd_grant(&bench.systems.binaries().built).await?;
            let figures = [("first_grant_ms", took.as_secs_f64() * 1e3)];
            bench.record(case.by("etcd-gateway", round).figures(figures))?;
        }
    }
    Ok(())
}

async fn first_grant(pod: &Pod, round: usize, began: Instant) -> anyhow::Result<Duration> {
    let body = json!({"lock": format!("failover/{round}"), "wait_ms": 5_000, "ttl_ms": 60_000});
    loop {
        if pod.claim(&body).await?.is_some() {
            return Ok(BootClock.now().since(began));
        }
        if BootClock.now().since(began) > READY_WITHIN {
            bail!("no grant within {READY_WITHIN:?} of a leader's death");
        }
        tokio::time::sleep(ATTEMPT_PAUSE).await;
    }
}

/// etcd drops a request that a follower has sent to a dead leader, and answers it only after seconds. So attempts overlap,
/// each with its own lock, connection and lease, and the first grant counts.
async fn first_etcd_grant(built: &Path) -> anyhow::Result<Duration> {
    let mut cluster = etcd::start(built, None).await?;
    let mut connected = Vec::new();
    for _ in 0..ETCD_ATTEMPTS {
        connected.push(clients::connect(Protocol::EtcdGateway, cluster.follower_url()).await?);
    }
    let began = BootClock.now();
    cluster.kill_leader();
    let attempts = (0..).zip(connected).map(|(number, mut client)| async move {
        tokio::time::sleep(ATTEMPT_PAUSE * number).await;
        let (lock, shape) = (&format!("failover/{number}"), Shape::Exclusive);
        client
            .acquire(AcquireRequest {
                lock,
                shape,
                limit: None,
            })
            .await
            .is_ok()
    });
    let attempts: FuturesUnordered<_> = attempts.collect();
    let granted = attempts.any(std::future::ready);
    if tokio::time::timeout(READY_WITHIN, granted).await != Ok(true) {
        bail!("etcd granted no lock after the death of its leader");
    }
    Ok(BootClock.now().since(began))
}
