//! The leader is killed while thousands of simulated sidecars with mutual TLS hold a lock each. No session may come near
//! its deadline. The simulated sidecars share the processors with the nodes, so the figures also show who has used them.

use anyhow::{Context, ensure};
use sidelock::config::limits::SESSION_TTL_DEFAULT as TTL;
use sidelock::platform::clock::{BootClock, Clock, Instant};

use super::bench::number;
use super::bench::{Bench, Case};
use super::fleet::{Fleet, Seen};
use crate::measure::scrape::{Counters, LAST_INDEX, SERVING, SESSIONS_EXPIRED, STALLS, TERM};
use crate::measure::usage;
use crate::peers::sidelock::Cluster;

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let sidecars: usize = bench.by_form(50, 500, 10_000);
    let mut cluster = Cluster::launch_with_tls(&bench.systems.binaries().sidelock)?;
    let fleet = Fleet::start(&cluster, sidecars).await?;
    let first_term = highest(&scrape_nodes(&cluster).await?, TERM);
    fleet.hold().await?;
    let started = Sample::take(&cluster, &fleet).await?;
    tokio::time::sleep(TTL / 2).await;
    let before = Sample::take(&cluster, &fleet).await?;
    let serves = |node: &Counters| node.get(SERVING).is_some_and(|it| *it > 0.0);
    let leader = before.nodes.iter().position(serves).context("a leader")?;
    cluster.nodes.remove(leader).process.kill();
    // Longer than a lease, so that every missing renewal shows. An overloaded leader waits for two more.
    tokio::time::sleep(bench.by_form(3, 3, 7) * TTL / 2).await;
    let after = Sample::take(&cluster, &fleet).await?;
    let cores_used = |of: fn(&Sample) -> f64| {
        (of(&before) - of(&started)) / before.at.since(started.at).as_secs_f64()
    };
    // The killed node's counters are gone afterwards.
    let total = |name: &str| -> f64 {
        let survivors = after.nodes.iter().chain([&before.nodes[leader]]);
        survivors.filter_map(|node| node.get(name)).sum()
    };
    let term_before = highest(&before.nodes, TERM);
    let case = Case::new("jeopardy", format!("{sidecars} sidecars"), number(sidecars));
    let run = case.by("sidelock", 0).figures([
        ("jeopardies_before", before.seen.jeopardies),
        ("jeopardies", after.seen.jeopardies - before.seen.jeopardies),
        ("sessions_expired", total(SESSIONS_EXPIRED)),
        ("elections_before", term_before - first_term),
        // The kill causes one.
        ("elections", highest(&after.nodes, TERM) - term_before),
        ("sessions_lost", number(after.seen.lost)),
        ("node_cores", cores_used(|sample| sample.node_seconds)),
        (
            "generator_cores",
            cores_used(|sample| sample.generator_seconds),
        ),
        ("node_stalls", total(STALLS)),
        (
            "generator_delay_ms",
            after.seen.delay_max.as_secs_f64() * 1e3,
        ),
    ]);
    bench.record(run)?;
    ensure!(
        highest(&after.nodes, LAST_INDEX) > highest(&before.nodes, LAST_INDEX) + 3.0,
        "nobody was renewed after the leader's death"
    );
    Ok(())
}

/// The counts of the running nodes and of the simulated sidecars at one moment.
struct Sample {
    at: Instant,
    seen: Seen,
    /// Processor time.
    node_seconds: f64,
    generator_seconds: f64,
    nodes: Vec<Counters>,
}

impl Sample {
    async fn take(cluster: &Cluster, fleet: &Fleet) -> anyhow::Result<Self> {
        let nodes = scrape_nodes(cluster).await?;
        Ok(Self {
            at: BootClock.now(),
            seen: fleet.seen()?,
            node_seconds: usage::cpu_seconds_of(&cluster.core_pids()),
            generator_seconds: usage::cpu_seconds_of(&fleet.pids()),
            nodes,
        })
    }
}

async fn scrape_nodes(cluster: &Cluster) -> anyhow::Result<Vec<Counters>> {
    let mut all = Vec::new();
    for node in &cluster.nodes {
        all.push(cluster.scrape(node).await?);
    }
    Ok(all)
}

fn highest(nodes: &[Counters], name: &str) -> f64 {
    let values = nodes.iter().filter_map(|node| node.get(name).copied());
    values.fold(0.0, f64::max)
}
