//! Memory and disk of the nodes while ever new lock names are used once. Both must level off.

use anyhow::{Context, anyhow};
use futures::future::try_join_all;

use super::bench::number;
use super::bench::{Bench, Case};
use crate::clients::{self, AcquireRequest, Client, Protocol, Shape};
use crate::measure::scrape::{PURGED_INDEX, scrape};
use crate::measure::usage;
use crate::peers::sidelock::{Cluster, Node, WITHOUT_DELEGATIONS};

/// Few enough that a million names fill the log beyond its first purge.
const WORKERS: usize = 16;

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let totals: &[usize] = bench.by_form(&[1_000], &[100_000], &[100_000, 500_000, 1_000_000]);
    for (name, protocol) in [
        ("sidelock", Protocol::Sidelock),
        ("sidelock-durable", Protocol::SidelockDurable),
        ("sidelock-redis", Protocol::Redis),
    ] {
        if !bench.is_selected(name) {
            continue;
        }
        let mut cluster = Cluster::start(&bench.systems.binaries().sidelock).await?;
        let pod = cluster.pod(WITHOUT_DELEGATIONS).await?;
        let url = match protocol {
            Protocol::Redis => &pod.redis,
            _ => &pod.url,
        };
        let mut used = 0;
        for &total in totals {
            let workers = (0..WORKERS).map(|worker| async move {
                let client = clients::connect(protocol, url).await?;
                use_names(client, (used + worker..total).step_by(WORKERS)).await
            });
            try_join_all(workers).await?;
            used = total;
            let largest = |of: fn(&Node) -> f64| cluster.nodes.iter().map(of).fold(0.0, f64::max);
            let counters = scrape(&cluster.nodes[0].url()).await?;
            let purged = *counters.get(PURGED_INDEX).context("no purged index")?;
            let case = Case::new("names", format!("{total} names"), number(total));
            bench.record(case.by(name, 0).figures([
                (
                    "heap_mb",
                    largest(|node| usage::heap_mb(node.process.pid())),
                ),
                ("disk_mb", largest(|node| usage::disk_mb(&node.data))),
                ("entries_purged", purged),
            ]))?;
        }
    }
    Ok(())
}

async fn use_names(
    mut client: Box<dyn Client>,
    numbers: impl Iterator<Item = usize>,
) -> anyhow::Result<()> {
    for number in numbers {
        let (lock, shape) = (&format!("names/{number}"), Shape::Exclusive);
        let pair = async {
            let held = client
                .acquire(AcquireRequest {
                    lock,
                    shape,
                    limit: None,
                })
                .await?;
            client.release(&held).await
        };
        pair.await
            .map_err(|failure| anyhow!("{lock}: {failure:?}"))?;
    }
    Ok(())
}
