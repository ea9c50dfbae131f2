//! The latency of an acquire if hosts are 2 ms apart, beside its limit: two round trips and one fdatasync.

use std::time::Duration;

use anyhow::Context;

use super::bench::{Bench, Case};
use crate::clients::Protocol;
use crate::measure::load::{self, Target};
use crate::measure::plan::{Pace, Plan};
use crate::peers::sidelock::{Cluster, ClusterUse, WITHOUT_DELEGATIONS};
use crate::peers::{delay_proxy, named};

const ONE_WAY: Duration = Duration::from_millis(1);

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let measured = Duration::from_millis(bench.by_form(500, 1_500, 4_000));
    let plan = Plan {
        pace: Pace::Open { per_second: 40.0 },
        ..Plan::closed(1, measured)
    };
    let mut cluster = Cluster::start_distant(&bench.systems.binaries().sidelock, ONE_WAY).await?;
    let pods = cluster.pods(1, WITHOUT_DELEGATIONS).await?;
    let sidelock = ClusterUse {
        cluster: &cluster,
        pods: &pods,
    };
    // The proxy adds to the delay, so the round trip is measured: one request to the echo behind such a proxy.
    let targets = [
        ("sidelock", sidelock.target()),
        ("echo", distant_echo(bench).await?),
    ];
    let case = Case::new("distance", "2 ms round trips", 2.0);
    for round in 0..bench.rounds {
        bench.disk(&case, round, measured).await?;
        for (name, target) in &targets {
            let outcome = load::run(target, &plan).await?;
            bench.record(case.by(name, round).latencies(&outcome))?;
        }
    }
    Ok(())
}

async fn distant_echo(bench: &mut Bench) -> anyhow::Result<Target> {
    let echo = named("echo").context("no echo")?;
    bench
        .systems
        .ready(echo)
        .await
        .map_err(anyhow::Error::msg)?;
    let direct = bench.systems.target(echo);
    let (_, port) = direct.urls[0].rsplit_once(':').context("no port")?;
    let port = delay_proxy::start(port.parse()?, ONE_WAY)?;
    Ok(Target {
        protocol: Protocol::Echo,
        urls: vec![format!("http://127.0.0.1:{port}")],
    })
}
