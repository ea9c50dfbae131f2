//! 100,000 claims of one pod, which their apps renew: ordinary claims every 10 seconds, durable ones every 20 seconds.

use std::time::Duration;

use anyhow::bail;
use hyper::Method;
use serde_json::json;
use sidelock::platform::clock::{BootClock, Clock, Instant};

use super::bench::{Bench, Case};
use super::bench::{loaded_by, number};
use crate::clients::Failure;
use crate::clients::bulk_claims::claim_many;
use crate::clients::http::Http;
use crate::measure::histogram::Latencies;
use crate::measure::outcome::Outcome;
use crate::measure::schedule::Schedule;
use crate::measure::usage;
use crate::peers::sidelock::{Cluster, ClusterUse, WITH_DELEGATIONS};

const WORKERS: usize = 64;
/// A renewal of a durable claim waits up to 50 ms for others, so many are under way at the same time.
const DURABLE_WORKERS: usize = 512;
/// How often the apps renew each claim.
const EVERY: Duration = Duration::from_secs(10);
/// The same for durable claims.
const DURABLE_EVERY: Duration = Duration::from_secs(20);
/// The first claims must last until all are taken.
const DURABLE_TTL: Duration = Duration::from_secs(600);

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let count = bench.by_form(2_000, 20_000, 100_000);
    let measured = Duration::from_secs(bench.by_form(1, 5, 20));
    let mut cluster = Cluster::start(&bench.systems.binaries().sidelock).await?;
    let pods = cluster.pods(1, WITH_DELEGATIONS).await?;
    let part = ClusterUse {
        cluster: &cluster,
        pods: &pods,
    };
    let claims = claim_many(&part.target().urls, WORKERS, count, 0).await?;
    let per_second = number(count) / EVERY.as_secs_f64();
    let case = Case::new("renewals", format!("{count} claims"), number(count));
    let label = case.by("sidelock-kept", 0);
    let work = renew(&pods[0].url, claims, (per_second, WORKERS), measured);
    let (outcome, mut run) = loaded_by(&label, &part, work).await?;
    let rate = number(usize::try_from(outcome.acquire.count())?) / outcome.seconds;
    run.figures.remove("pairs_per_s");
    run.figures.insert("renewals_per_s".to_owned(), rate);
    run.figures.insert("wanted_per_s".to_owned(), per_second);
    bench.record(run)
}

/// Each renewal of a durable claim goes through the nodes.
pub async fn run_durable(bench: &mut Bench) -> anyhow::Result<()> {
    let count = bench.by_form(2_000, 20_000, 100_000);
    let measured = Duration::from_secs(bench.by_form(1, 5, 40));
    let mut cluster = Cluster::start(&bench.systems.binaries().sidelock).await?;
    let pods = cluster.pods(1, WITH_DELEGATIONS).await?;
    let claims = take_durable(&pods[0].url, count).await?;
    let pids = cluster.core_pids();
    let before = usage::cpu_seconds_of(&pids);
    let per_second = number(count) / DURABLE_EVERY.as_secs_f64();
    let rate = (per_second, DURABLE_WORKERS);
    let outcome = renew(&pods[0].url, claims, rate, measured).await?;
    let cores_used = (usage::cpu_seconds_of(&pids) - before) / outcome.seconds;
    let rate = number(usize::try_from(outcome.acquire.count())?) / outcome.seconds;
    let case = Case::new("durable", format!("{count} durable claims"), number(count));
    let mut run = case.by("sidelock", 0).latencies(&outcome);
    run.figures.insert("cores_used".to_owned(), cores_used);
    run.figures.insert("renewals_per_s".to_owned(), rate);
    run.figures.insert("wanted_per_s".to_owned(), per_second);
    bench.record(run)
}

async fn take_durable(url: &str, count: usize) -> anyhow::Result<Vec<String>> {
    let ttl_ms = DURABLE_TTL.as_millis();
    let mut tasks = Vec::new();
    for worker in 0..WORKERS {
        let mut http = Http::connect(url).await?;
        tasks.push(tokio::spawn(async move {
            let mut claims = Vec::new();
            for lock in (worker..count).step_by(WORKERS) {
                let lock = format!("held/{lock}");
                let request = json!({"lock": lock, "durable": true, "ttl_ms": ttl_ms});
                let claim = http.post("/v1/claims", &request).await?;
                claims.push(claim["claim_id"].as_str().unwrap_or_default().to_owned());
            }
            Ok::<_, Failure>(claims)
        }));
    }
    let mut claims = Vec::new();
    for task in tasks {
        match task.await? {
            Ok(taken) => claims.extend(taken),
            Err(failure) => bail!("a durable claim was not granted: {failure:?}"),
        }
    }
    Ok(claims)
}

async fn renew(
    url: &str,
    claims: Vec<String>,
    (per_second, workers): (f64, usize),
    measured: Duration,
) -> anyhow::Result<Outcome> {
    let start = BootClock.now();
    let mut tasks = Vec::new();
    for number in 0..workers {
        let own: Vec<_> = claims
            .iter()
            .skip(number)
            .step_by(workers)
            .cloned()
            .collect();
        let http = Http::connect(url).await?;
        let schedule = Schedule::new(per_second, number, workers);
        tasks.push(tokio::spawn(worker(http, own, schedule, start, measured)));
    }
    let mut outcome = Outcome::default();
    for task in tasks {
        outcome.acquire.merge(&task.await??);
    }
    // Longer than `measured` if the sidecar was too slow.
    outcome.seconds = BootClock.now().since(start).as_secs_f64();
    Ok(outcome)
}

async fn worker(
    mut http: Http,
    claims: Vec<String>,
    mut schedule: Schedule,
    start: Instant,
    measured: Duration,
) -> anyhow::Result<Latencies> {
    let mut latencies = Latencies::default();
    for id in claims.iter().cycle() {
        let due = start + schedule.due();
        schedule.advance();
        if due >= start + measured {
            break;
        }
        tokio::time::sleep(due.since(BootClock.now())).await;
        let path = format!("/v1/claims/{id}/renew");
        let answer = http.send(Method::POST, &path, Vec::new()).await?;
        if answer.status != 200 {
            bail!(
                "a renewal was refused: {}",
                String::from_utf8_lossy(&answer.body)
            );
        }
        latencies.record(BootClock.now().since(due));
    }
    Ok(latencies)
}
