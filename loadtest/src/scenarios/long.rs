//! Half of the maximum load for a long time: memory, disk and latency.

use std::collections::BTreeMap;
use std::time::Duration;

use sidelock::platform::clock::{BootClock, Clock};

use super::bench::{Bench, Case};
use super::bench::{loaded, number};
use super::options::LONG_SECONDS;
use crate::measure::load;
use crate::measure::outcome::Outcome;
use crate::measure::plan::{Locks, Pace, Plan};
use crate::measure::scrape::SNAPSHOTS;
use crate::measure::{probe, usage};
use crate::peers::sidelock::{Cluster, ClusterUse, WITHOUT_DELEGATIONS};

const WORKERS: usize = 64;
/// The pause between two syncs of the probe, so that it hardly loads the disk.
const PROBE_PAUSE: Duration = Duration::from_millis(100);

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let measured = Duration::from_secs(bench.options.seconds.unwrap_or(LONG_SECONDS));
    let mut cluster = Cluster::start(&bench.systems.binaries().sidelock).await?;
    let pods = cluster.pods(1, WITHOUT_DELEGATIONS).await?;
    let part = ClusterUse {
        cluster: &cluster,
        pods: &pods,
    };
    let plan = Plan::closed(WORKERS, Duration::from_secs(3));
    let peak = load::run(&part.target(), &plan).await?;
    let half = peak.figures().get("pairs_per_s").copied().unwrap_or(0.0) / 2.0;
    let plan = Plan {
        pace: Pace::Open { per_second: half },
        locks: Locks::Own("long".to_owned()),
        warm_up: Duration::from_secs(2),
        ..Plan::closed(WORKERS * 4, measured)
    };
    bench.show_progress(&format!("{half:.0} pairs/s for {} s", measured.as_secs()));
    let folder = crate::peers::scratch("disk")?;
    let path = folder.path().to_owned();
    let probe = tokio::task::spawn_blocking(move || probe::fdatasync(&path, measured, PROBE_PAUSE));
    let case = Case::new("long", "half load", 0.0);
    let label = case.by("sidelock", 0);
    let target = part.target();
    let (done, series) = tokio::join!(
        loaded(&label, &target, &part, &plan),
        sampled(&part, measured)
    );
    let (outcome, mut run) = done?;
    run.figures.insert("half_load_per_s".to_owned(), half);
    let tail = |of: &Outcome| Some(of.acquire.percentile(99.9)? / of.acquire.percentile(50.0)?);
    if let Some(tail) = tail(&outcome) {
        run.figures.insert("p999_of_p50".to_owned(), tail);
    }
    for (name, values) in &series {
        // The first third is the warm-up. Means, because the size of the log drops whenever old entries are removed.
        let third = values.len() / 3;
        let mean = |part: &[f64]| part.iter().sum::<f64>() / number(part.len());
        if let Some(late) = values.last().filter(|_| third > 0) {
            let (middle, last) = (&values[third..2 * third], &values[2 * third..]);
            run.figures
                .insert(format!("{name}_growth"), mean(last) / mean(middle));
            run.figures.insert(format!("{name}_end"), *late);
        }
    }
    let disks = series.iter().filter(|(name, _)| name.ends_with("_disk_mb"));
    let sizes = disks.flat_map(|(_, sizes)| sizes.iter().copied());
    run.figures
        .insert("disk_mb_max".to_owned(), sizes.fold(0.0, f64::max));
    let nodes = cluster.counters().await;
    let snapshots = nodes.iter().filter_map(|node| node.get(SNAPSHOTS).copied());
    run.figures
        .insert("snapshots".to_owned(), snapshots.fold(0.0, f64::max));
    run.series = series;
    bench.record(run)?;
    let disk = Outcome {
        acquire: probe.await??,
        seconds: measured.as_secs_f64(),
        ..Outcome::default()
    };
    let mut run = case.by("fdatasync", 0).latencies(&disk);
    if let Some(tail) = tail(&disk) {
        run.figures.insert("p999_of_p50".to_owned(), tail);
    }
    bench.record(run)
}

/// Memory and disk of every process each second, at most 1,200 samples.
async fn sampled(part: &ClusterUse<'_>, measured: Duration) -> BTreeMap<String, Vec<f64>> {
    let every = Duration::from_secs(1).max(measured / 1200);
    let until = BootClock.now() + measured;
    let mut series: BTreeMap<String, Vec<f64>> = BTreeMap::new();
    let mut add = |name: String, value: f64| {
        // One decimal is enough and keeps the raw data small.
        series
            .entry(name)
            .or_default()
            .push((value * 10.0).round() / 10.0);
    };
    while BootClock.now() < until {
        for pod in part.pods {
            add(
                "sidecar_rss_mb".to_owned(),
                usage::rss_mb(pod.process.pid()),
            );
        }
        for (place, node) in part.cluster.nodes.iter().enumerate() {
            let place = place + 1;
            add(
                format!("core{place}_rss_mb"),
                usage::rss_mb(node.process.pid()),
            );
            add(format!("core{place}_disk_mb"), usage::disk_mb(&node.data));
        }
        tokio::time::sleep(every).await;
    }
    series
}
