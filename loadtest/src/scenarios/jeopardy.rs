//! The leader is killed while thousands of simulated sidecars are connected with mutual TLS. No session may come near
//! its deadline. The simulated sidecars share the processors with the nodes, so the figures also show who has used them.

use anyhow::{Context, ensure};
use sidelock::platform::clock::{BootClock, Clock, Instant};
use sidelock::tls::connector::Connector;

use super::bench::number;
use super::bench::{Bench, Case};
use super::fleet::{Fleet, Seen};
use crate::clients::session::{PING_EVERY, TTL, Way, serving};
use crate::measure::scrape::{Counters, SESSIONS_EXPIRED, STALLS, TERM};
use crate::measure::usage;
use crate::peers::certificates::Subject;
use crate::peers::process::wait_for;
use crate::peers::sidelock::Cluster;

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let sidecars: usize = bench.by_form(50, 500, 10_000);
    let mut cluster = Cluster::launch_with_tls(&bench.systems.binaries().sidelock)?;
    let cores = cluster.cores();
    let certificates = cluster.certificates().context("no certificates")?;
    let of_sidecars = Subject::Client.files(certificates.folder());
    let credentials = certificates.client_credentials()?;
    let way = Way {
        ping: PING_EVERY,
        connector: Connector::new(Some(credentials)),
    };
    wait_for("a leader", async || serving(&cores, &way).await.is_some()).await?;
    let tls: Vec<String> = std::iter::once("--tls".to_owned())
        .chain(of_sidecars.map(|path| path.display().to_string()))
        .collect();
    let first_term = highest(&scrape_nodes(&cluster).await?, TERM);
    let fleet = Fleet::start(&cores, sidecars, &tls).await?;
    let started = Sample::take(&cluster, &fleet).await?;
    tokio::time::sleep(TTL / 2).await;
    let before = Sample::take(&cluster, &fleet).await?;
    let leader = serving(&cores, &way).await.context("a leader")?;
    cluster.nodes.remove(leader).process.kill();
    // Longer than a lease, so that every missing renewal shows.
    tokio::time::sleep(TTL + TTL / 2).await;
    let after = Sample::take(&cluster, &fleet).await?;
    let since_kill = |of: fn(&Seen) -> u64| f64_of(of(&after.seen) - of(&before.seen));
    let cores_used = |of: fn(&Sample) -> f64| {
        (of(&before) - of(&started)) / before.at.since(started.at).as_secs_f64()
    };
    // The killed node's counters are gone afterwards.
    let total = |name: &str| -> f64 {
        let survivors = after.nodes.iter().chain([&before.nodes[leader]]);
        survivors.filter_map(|node| node.get(name)).sum()
    };
    let renewals = since_kill(|seen| seen.acknowledged);
    let term_before = highest(&before.nodes, TERM);
    let case = Case::new("jeopardy", format!("{sidecars} sidecars"), number(sidecars));
    let run = case.by("sidelock", 0).figures([
        ("jeopardies_before", f64_of(before.seen.jeopardies)),
        ("jeopardies", since_kill(|seen| seen.jeopardies)),
        ("sessions_expired", total(SESSIONS_EXPIRED)),
        ("elections_before", term_before - first_term),
        // The kill causes one.
        ("elections", highest(&after.nodes, TERM) - term_before),
        (
            "renewals_per_s",
            renewals / after.at.since(before.at).as_secs_f64(),
        ),
        ("failed_connects", f64_of(after.seen.failed_connects)),
        ("lost_streams", since_kill(|seen| seen.lost)),
        ("node_cores", cores_used(|sample| sample.node_seconds)),
        (
            "generator_cores",
            cores_used(|sample| sample.generator_seconds),
        ),
        ("node_stalls", total(STALLS)),
        ("generator_delay_ms", f64_of(after.seen.delay_max_ms)),
    ]);
    bench.record(run)?;
    ensure!(
        renewals > 0.0,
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

#[expect(
    clippy::cast_precision_loss,
    reason = "counts of a run are far below 2^52"
)]
fn f64_of(count: u64) -> f64 {
    count as f64
}
