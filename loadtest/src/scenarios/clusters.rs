//! One to three clusters that share the namespace: the processor time of their nodes, the cost of a rebalancing, and the first
//! claim of a sidecar at a cluster that it has not used yet.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use serde_json::json;
use sidelock::platform::clock::{BootClock, Clock};

use super::bench::{Bench, Case};
use super::bench::{loaded, loaded_by, number};
use crate::measure::load::{self, Target};
use crate::measure::outcome::Outcome;
use crate::measure::plan::Plan;
use crate::measure::scrape::Counters;
use crate::peers::sidelock::{Cluster, ClusterUse, Pod, WITHOUT_DELEGATIONS};
use crate::peers::{Access, RunningSystem};

const CLUSTERS_MAX: usize = 3;
const WORKERS: usize = 64;

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let measured = Duration::from_secs(bench.by_form(1, 4, 10));
    let binary = bench.systems.binaries().sidelock.clone();
    let mut clusters = vec![Cluster::start(&binary).await?];
    let pods = [clusters[0].pod(WITHOUT_DELEGATIONS).await?];
    for count in 1..=CLUSTERS_MAX {
        if count > 1 {
            clusters.push(Cluster::start(&binary).await?);
            add_cluster(&binary, &clusters).await?;
            rebalance(bench, &binary, &clusters, &pods).await?;
        }
        let case = Case::new("clusters", format!("{count} clusters"), number(count));
        // The same load for each cluster.
        let plan = Plan::closed(WORKERS * count, measured);
        let fleet = Fleet {
            clusters: &clusters,
            pods: &pods,
        };
        let target = fleet.target();
        let (_, mut run) = loaded(&case.by("sidelock", 0), &target, &fleet, &plan).await?;
        let cores = run.figures.get("cpu_core_us_per_pair").copied();
        let node = cores.unwrap_or_default() / number(3 * count);
        run.figures.insert("cpu_node_us_per_pair".to_owned(), node);
        bench.record(run)?;
    }
    first_claims(bench, &binary, &mut clusters).await
}

fn name(place: usize) -> String {
    format!("c{}", place + 1)
}

async fn fleet_command(binary: &Path, first: &Cluster, args: &[&str]) -> anyhow::Result<String> {
    let mut command = tokio::process::Command::new(binary);
    command.arg("fleet").args(args);
    let output = command.args(["--core-url", &first.nodes[0].url()]).output();
    let output = output.await?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let errors = String::from_utf8_lossy(&output.stderr);
    anyhow::ensure!(output.status.success(), "{args:?}: {text}{errors}");
    Ok(text)
}

async fn add_cluster(binary: &Path, clusters: &[Cluster]) -> anyhow::Result<()> {
    let new = clusters.last().context("a cluster was started")?;
    let urls = new.nodes.iter().map(|node| node.url());
    let addresses: Vec<String> = urls.map(|url| url.replace("http://", "")).collect();
    let described = format!("{}={}", name(clusters.len() - 1), addresses.join(","));
    let own_name = name(0);
    let args = ["add", &described, "--own-name", &own_name];
    fleet_command(binary, &clusters[0], &args).await?;
    Ok(())
}

/// Moves slots while workers use locks.
async fn rebalance(
    bench: &mut Bench,
    binary: &Path,
    clusters: &[Cluster],
    pods: &[Pod],
) -> anyhow::Result<()> {
    let case = Case::new(
        "clusters",
        format!("rebalancing to {}", clusters.len()),
        number(clusters.len()),
    );
    let fleet = Fleet { clusters, pods };
    let target = fleet.target();
    let mut moves = (0, Duration::ZERO);
    let work = async {
        let began = BootClock.now();
        let moving = async {
            // A slot is busy as long as a worker holds its lock, which is never for long.
            let text = fleet_command(binary, &clusters[0], &["rebalance", "--max-closed", "10s"]);
            let moved = text.await?.matches(" moved from ").count();
            anyhow::Ok((moved, BootClock.now().since(began)))
        };
        let plan = Plan::closed(WORKERS, Duration::from_secs(bench.by_form(1, 4, 4)));
        let (outcome, moved) = tokio::join!(load::run(&target, &plan), moving);
        moves = moved?;
        outcome
    };
    let (_, mut run) = loaded_by(&case.by("sidelock", 0), &fleet, work).await?;
    let (moved, took) = moves;
    run.figures.insert("slots_moved".to_owned(), number(moved));
    let each = took.as_secs_f64() * 1e3 / number(moved.max(1));
    run.figures.insert("move_ms".to_owned(), each);
    bench.record(run)
}

/// New sidecars claim a lock at each cluster, and then another one.
async fn first_claims(
    bench: &mut Bench,
    binary: &Path,
    clusters: &mut [Cluster],
) -> anyhow::Result<()> {
    let sidecars = bench.by_form(2, 10, 20);
    let (home, other) = ("{home}", "{other}");
    for (tag, place) in [(home, 0), (other, 1)] {
        let args = ["move", tag, "--to", &name(place)];
        fleet_command(binary, &clusters[0], &args).await?;
    }
    let mut outcomes = [(); 3].map(|()| Outcome::default());
    for sidecar in 0..sidecars {
        let pod = clusters[0].pod(WITHOUT_DELEGATIONS).await?;
        // The first claim of a sidecar also warms up its API.
        claim(&pod, &format!("{home}/warm-up/{sidecar}")).await?;
        for (outcome, lock) in outcomes.iter_mut().zip([
            format!("{home}/{sidecar}"),
            format!("{other}/first/{sidecar}"),
            format!("{other}/second/{sidecar}"),
        ]) {
            outcome.acquire.record(claim(&pod, &lock).await?);
        }
    }
    let names = [
        "a claim at the first cluster",
        "the first claim at another cluster",
        "the second claim there",
    ];
    for (outcome, name) in outcomes.iter().zip(names) {
        let case = Case::new("clusters", name, 0.0);
        bench.record(case.by("sidelock", 0).latencies(outcome))?;
    }
    Ok(())
}

async fn claim(pod: &Pod, lock: &str) -> anyhow::Result<Duration> {
    let began = BootClock.now();
    let claimed = pod.claim(&json!({"lock": lock, "wait_ms": 5_000})).await?;
    claimed.context("a free lock was refused")?;
    Ok(BootClock.now().since(began))
}

/// Several clusters and the sidecars that use them.
struct Fleet<'a> {
    clusters: &'a [Cluster],
    pods: &'a [Pod],
}

impl<'a> Fleet<'a> {
    fn parts(&self) -> impl Iterator<Item = ClusterUse<'a>> + use<'a> {
        let pods = self.pods;
        let clusters = self.clusters.iter().enumerate();
        clusters.map(move |(place, cluster)| ClusterUse {
            cluster,
            pods: if place == 0 { pods } else { &[] },
        })
    }

    fn target(&self) -> Target {
        let home = ClusterUse {
            cluster: &self.clusters[0],
            pods: self.pods,
        };
        home.target()
    }
}

#[async_trait]
impl RunningSystem for Fleet<'_> {
    fn url(&self, _access: Access) -> String {
        self.pods[0].url.clone()
    }

    fn processes(&self) -> Vec<(&'static str, u32)> {
        self.parts().flat_map(|part| part.processes()).collect()
    }

    fn version(&self) -> String {
        String::new()
    }

    async fn counters(&self) -> Vec<(&'static str, Counters)> {
        let mut all = Vec::new();
        for part in self.parts() {
            all.extend(part.counters().await);
        }
        all
    }
}
