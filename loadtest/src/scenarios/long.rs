//! New names, and sidecars that come and go, for a long time: where memory, open files and disk use level off.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use futures::future::try_join_all;
use serde_json::json;
use sidelock::platform::clock::{BootClock, Clock};

use super::bench::{Bench, Case, number};
use super::options::LONG_SECONDS;
use crate::clients::{Protocol, unique};
use crate::measure::load::{self, Target};
use crate::measure::plan::{Locks, Pace, Plan};
use crate::measure::scrape::SNAPSHOTS;
use crate::measure::usage;
use crate::peers::sidelock::{Cluster, Pod, PodOptions};

/// Pairs a second. The durable claims fill the nodes' record of ended ids within 22 minutes.
const LOADS: [(&str, Protocol, f64); 3] = [
    ("sidelock-durable", Protocol::SidelockDurable, 100.0),
    ("sidelock-kept", Protocol::Sidelock, 25.0),
    ("sidelock-redis", Protocol::Redis, 25.0),
];
const WORKERS: usize = 32;
const POD_LIFETIME: Duration = Duration::from_secs(3);
const LOCKS_PER_POD: usize = 10;
const SAMPLES: u32 = 600;
/// The report has the greatest values in each of so many periods.
const PERIODS: usize = 6;

type Series = BTreeMap<String, Vec<f64>>;

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let measured = Duration::from_secs(bench.options.seconds.unwrap_or(LONG_SECONDS));
    ensure!(!measured.is_zero(), "--seconds must be above 0");
    let mut cluster = Cluster::launch_with_tls(&bench.systems.binaries().sidelock)?;
    bench.note_version("sidelock", cluster.version())?;
    let pod = cluster.pod_as(PodOptions::injected()).await?;
    let nodes = Vec::from_iter(
        cluster
            .nodes
            .iter()
            .map(|it| (it.process.pid(), it.data.clone())),
    );
    let case = Case::new("long", "whole run", 0.0);
    let loads = LOADS.map(async |(peer, protocol, per_second)| {
        let url = if protocol == Protocol::Redis {
            &pod.redis
        } else {
            &pod.url
        };
        let plan = Plan {
            pace: Pace::Open { per_second },
            locks: Locks::New("long".to_owned()),
            warm_up: Duration::ZERO,
            ..Plan::closed(WORKERS, measured)
        };
        let outcome = load::run(
            &Target {
                protocol,
                urls: vec![url.clone()],
            },
            &plan,
        )
        .await?;
        anyhow::Ok(case.by(peer, 0).run(&outcome))
    });
    let (runs, (pods, errors), series) = tokio::join!(
        try_join_all(loads),
        replace_pods(&mut cluster, measured),
        sample(&pod, &nodes, measured / SAMPLES)
    );
    runs?.into_iter().try_for_each(|it| bench.record(it))?;
    record_periods(bench, &series, measured)?;
    let counters = cluster.counters().await;
    let snapshots = counters.iter().filter_map(|it| it.get(SNAPSHOTS).copied());
    let mut run = case.by("sidelock", 0).figures([
        ("sample_s", (measured / SAMPLES).as_secs_f64()),
        ("pods", number(pods)),
        ("snapshots", snapshots.fold(0.0, f64::max)),
    ]);
    (run.series, run.errors) = (series, errors);
    bench.record(run)
}

fn record_periods(bench: &mut Bench, series: &Series, measured: Duration) -> anyhow::Result<()> {
    let length = SAMPLES as usize / PERIODS;
    for period in 0..PERIODS {
        let end = measured.as_secs_f64() * number(period + 1) / number(PERIODS);
        let greatest = series.iter().map(|(name, values)| {
            let values = values.iter().skip(period * length).take(length);
            (name.clone(), values.copied().fold(0.0, f64::max))
        });
        let case = Case::new("long", format!("until {end:.0} s"), end);
        bench.record(case.by("sidelock", 0).with(greatest))?;
    }
    Ok(())
}

/// Runs one short-lived sidecar after the other. Returns their number and their errors.
async fn replace_pods(cluster: &mut Cluster, measured: Duration) -> (usize, BTreeMap<String, u64>) {
    let until = BootClock.now() + measured;
    let (mut count, mut errors) = (0, BTreeMap::new());
    while BootClock.now() < until {
        count += 1;
        if let Err(error) = run_short_lived_pod(cluster, count % 2 == 0).await {
            *errors.entry(format!("{error:#}")).or_default() += 1;
            tokio::time::sleep(POD_LIFETIME).await;
        }
    }
    (count, errors)
}

/// A pod that is killed still holds its locks.
async fn run_short_lived_pod(cluster: &mut Cluster, is_killed: bool) -> anyhow::Result<()> {
    let mut pod = cluster.pod_as(PodOptions::injected()).await?;
    for _ in 0..LOCKS_PER_POD {
        if is_killed {
            let claim = pod
                .claim(&json!({"lock": unique(), "ttl_ms": 10_000}))
                .await?;
            ensure!(claim.is_some(), "a free lock was refused");
        } else {
            pod.touch(&unique()).await?;
        }
    }
    tokio::time::sleep(POD_LIFETIME).await;
    let end = move || {
        match is_killed {
            true => pod.process.kill(),
            false => pod.process.terminate()?,
        }
        Ok(std::fs::remove_dir_all(&pod.state)?)
    };
    tokio::task::spawn_blocking(end).await?
}

/// `nodes` has their process ids and data directories. Each sample is that of the node with the greatest value.
async fn sample(pod: &Pod, nodes: &[(u32, PathBuf)], interval: Duration) -> Series {
    let sidecar = [(pod.process.pid(), pod.state.clone())];
    let mut ticks = tokio::time::interval(interval);
    let mut series = Series::new();
    for _ in 0..SAMPLES {
        ticks.tick().await;
        for (role, processes) in [("sidecar", &sidecar[..]), ("node", nodes)] {
            let mut add = |name: &str, of: fn(&(u32, PathBuf)) -> f64| {
                let value = processes.iter().map(of).fold(0.0, f64::max);
                // One decimal is enough and keeps the raw data small.
                series
                    .entry(format!("{role}_{name}"))
                    .or_default()
                    .push((value * 10.0).round() / 10.0);
            };
            add("rss_mb", |(pid, _)| usage::rss_mb(*pid));
            add("heap_mb", |(pid, _)| usage::heap_mb(*pid));
            add("files", |(pid, _)| number(usage::open_files(*pid)));
            add("disk_mb", |(_, folder)| usage::disk_mb(folder));
        }
    }
    series
}
