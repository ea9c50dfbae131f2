//! The memory that a million held locks need, and how long a node takes to restart with them.

use anyhow::Context;
use sidelock::platform::clock::{BootClock, Clock};

use super::bench::number;
use super::bench::{Bench, Case};
use crate::clients::bulk_claims::claim_many;
use crate::measure::usage;
use crate::peers::sidelock::{Cluster, WITHOUT_DELEGATIONS};

const WORKERS: usize = 128;
/// A million locks count about as much as the default quota of 1 GiB.
const QUOTA: &str = "2Gi";

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let count = bench.by_form(2_000, 20_000, 1_000_000);
    let mut cluster = Cluster::start_with_quota(&bench.systems.binaries().sidelock, QUOTA).await?;
    let pods = cluster.pods(4, WITHOUT_DELEGATIONS).await?;
    let urls: Vec<_> = pods.iter().map(|pod| pod.url.clone()).collect();
    let leader = cluster.leader().await.context("no leader")?;
    let idle = usage::rss_mb(cluster.nodes[leader].process.pid());
    let began = BootClock.now();
    claim_many(&urls, WORKERS, count, 0).await?;
    let took = BootClock.now().since(began);
    let leader = cluster.leader().await.context("no leader")?;
    let memory = usage::rss_mb(cluster.nodes[leader].process.pid());
    let disk = usage::disk_mb(&cluster.nodes[leader].data);
    let sidecars: f64 = pods
        .iter()
        .map(|pod| usage::rss_mb(pod.process.pid()))
        .sum();
    let follower = (leader + 1) % cluster.nodes.len();
    cluster.nodes[follower].process.kill();
    let began = BootClock.now();
    cluster.restart(follower)?;
    cluster.nodes[follower].ready().await?;
    let restart = BootClock.now().since(began);
    let case = Case::new("held", format!("{count} held locks"), number(count));
    let run = case.by("sidelock", 0).figures([
        ("locks", number(count)),
        ("taken_per_s", number(count) / took.as_secs_f64()),
        ("leader_idle_rss_mb", idle),
        ("leader_rss_mb", memory),
        ("sidecars_rss_mb", sidecars),
        ("leader_disk_mb", disk),
        ("restart_s", restart.as_secs_f64()),
    ]);
    bench.record(run)
}
