//! One lock that two pods with one worker each take in turn.

use std::time::Duration;

use super::bench::loaded;
use super::bench::{Bench, Case};
use crate::measure::plan::{Locks, Plan};
use crate::peers::sidelock::{Cluster, ClusterUse, WITH_DELEGATIONS, WITHOUT_DELEGATIONS};

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let measured = Duration::from_millis(bench.by_form(500, 900, 3_000));
    let mut cluster = Cluster::start(&bench.systems.binaries().sidelock).await?;
    let delegated = cluster.pods(2, WITH_DELEGATIONS).await?;
    let direct = cluster.pods(2, WITHOUT_DELEGATIONS).await?;
    let others = bench
        .contestants(&["etcd-gateway", "etcd-grpc", "zookeeper"])
        .await?;
    let case = Case::workers("ping-pong", 2);
    let plan = |name: &str| Plan {
        locks: Locks::Named(vec![format!("ping-pong/{name}")]),
        ..Plan::closed(2, measured)
    };
    for round in 0..bench.rounds {
        for (name, pods) in [("sidelock-kept", &delegated), ("sidelock", &direct)] {
            if bench.is_selected(name) {
                let part = ClusterUse {
                    cluster: &cluster,
                    pods,
                };
                let label = case.by(name, round);
                let run = loaded(&label, &part.target(), &part, &plan(name)).await?.1;
                bench.record(run)?;
            }
        }
        for one in &others {
            bench.measure(&case, *one, round, &plan(one.name)).await?;
        }
    }
    Ok(())
}
