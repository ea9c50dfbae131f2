//! Two pods whose workers take a lock of the other pod once in twenty times.

use std::time::Duration;

use super::bench::loaded;
use super::bench::{Bench, Case};
use crate::measure::plan::{Locks, Plan};
use crate::peers::sidelock::{Cluster, ClusterUse, WITH_DELEGATIONS, WITHOUT_DELEGATIONS};

const WORKERS: usize = 64;

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let measured = Duration::from_millis(bench.by_form(500, 900, 3_000));
    let mut cluster = Cluster::start(&bench.systems.binaries().sidelock).await?;
    let delegated = cluster.pods(2, WITH_DELEGATIONS).await?;
    let direct = cluster.pods(2, WITHOUT_DELEGATIONS).await?;
    let echo = bench.contestants(&["echo"]).await?;
    let case = Case::workers("locality", WORKERS);
    for round in 0..bench.rounds {
        for (name, pods) in [("sidelock-kept", &delegated), ("sidelock", &direct)] {
            if !bench.is_selected(name) {
                continue;
            }
            let plan = Plan {
                locks: Locks::Local {
                    folder: format!("locality/{name}"),
                    percent: 95,
                },
                ..Plan::closed(WORKERS, measured)
            };
            let part = ClusterUse {
                cluster: &cluster,
                pods,
            };
            let run = loaded(&case.by(name, round), &part.target(), &part, &plan)
                .await?
                .1;
            bench.record(run)?;
        }
        for one in &echo {
            bench
                .measure(&case, *one, round, &Plan::closed(WORKERS, measured))
                .await?;
        }
    }
    Ok(())
}
