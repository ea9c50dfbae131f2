//! Eight pods that request one lock, one of them with eight workers. The lock is shared fairly between pods.

use std::time::Duration;

use super::bench::loaded;
use super::bench::{Bench, Case};
use crate::measure::fairness::jain;
use crate::measure::load::Target;
use crate::measure::plan::{Locks, Plan};
use crate::peers::sidelock::{Cluster, ClusterUse, WITH_DELEGATIONS};

const PODS: usize = 8;

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let measured = Duration::from_millis(bench.by_form(500, 2_000, 5_000));
    let mut cluster = Cluster::start(&bench.systems.binaries().sidelock).await?;
    let pods = cluster.pods(PODS, WITH_DELEGATIONS).await?;
    let part = ClusterUse {
        cluster: &cluster,
        pods: &pods,
    };
    let mut urls = vec![pods[0].url.clone(); PODS];
    urls.extend(pods[1..].iter().map(|pod| pod.url.clone()));
    let target = Target {
        urls,
        ..part.target()
    };
    let case = Case::new("greedy", "8 workers in 1 pod, 1 in each of 7", 15.0);
    for round in 0..bench.rounds {
        let plan = Plan {
            locks: Locks::Named(vec!["greedy/lock".to_owned()]),
            hold: Duration::from_millis(5),
            warm_up: Duration::from_secs(1),
            ..Plan::closed(target.urls.len(), measured)
        };
        let label = case.by("sidelock-kept", round);
        let (outcome, mut run) = loaded(&label, &target, &part, &plan).await?;
        let (first, others) = outcome.by_url.split_at(PODS);
        let mut shares = vec![first.iter().sum::<u64>()];
        shares.extend(others);
        run.figures.insert("jain_pods".to_owned(), jain(&shares));
        bench.record(run)?;
    }
    Ok(())
}
