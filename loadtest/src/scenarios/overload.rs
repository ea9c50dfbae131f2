//! Three times the measured maximum, at a rate that does not wait for responses.

use std::time::Duration;

use super::bench::loaded;
use super::bench::{Bench, Case};
use crate::measure::plan::{Pace, Plan};
use crate::measure::usage;
use crate::peers::sidelock::{Cluster, ClusterUse, WITHOUT_DELEGATIONS};

/// More than a sidecar sends to the cluster at once, so that it has to refuse some.
const WORKERS: usize = 8192;
const TIMES: f64 = 3.0;

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let measured = Duration::from_secs(bench.by_form(1, 2, 4));
    let mut cluster = Cluster::start(&bench.systems.binaries().sidelock).await?;
    let pods = cluster.pods(1, WITHOUT_DELEGATIONS).await?;
    let part = ClusterUse {
        cluster: &cluster,
        pods: &pods,
    };
    let (peak, over) = (
        Case::new("overload", "the peak", 1.0),
        Case::new("overload", "three times the peak", TIMES),
    );
    for round in 0..bench.rounds {
        let plan = Plan::closed(256, measured);
        let label = peak.by("sidelock", round);
        let (outcome, run) = loaded(&label, &part.target(), &part, &plan).await?;
        let most = run.figures.get("pairs_per_s").copied().unwrap_or(0.0);
        let usual = outcome.service.percentile(99.0).unwrap_or(0.0);
        bench.record(run)?;
        let plan = Plan {
            pace: Pace::Open {
                per_second: TIMES * most,
            },
            ..Plan::closed(WORKERS, measured)
        };
        let label = over.by("sidelock", round);
        let (outcome, mut run) = loaded(&label, &part.target(), &part, &plan).await?;
        let goodput = run.figures.get("pairs_per_s").copied().unwrap_or(0.0);
        let p99 = outcome.service.percentile(99.0).unwrap_or(0.0);
        run.figures
            .insert("goodput_of_peak".to_owned(), goodput / most);
        run.figures.insert("p99_of_peak".to_owned(), p99 / usual);
        let memory = usage::rss_mb(pods[0].process.pid());
        run.figures.insert("sidecar_rss_mb".to_owned(), memory);
        bench.record(run)?;
    }
    Ok(())
}
