//! The latency of one uncontended acquire on an idle system.

use super::bench::{Bench, Case};
use crate::measure::plan::{Locks, Pace, Plan};

/// Far below the maximum of every peer.
const PER_SECOND: f64 = 40.0;

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let measured = bench.options.measured_or(bench.by_form(500, 900, 4_000));
    let mut contestants = bench.contestants(&[]).await?;
    // One worker has nobody to share with.
    contestants.retain(|one| !one.shares_connection());
    let case = Case::workers("single", 1);
    for round in 0..bench.rounds {
        bench.disk(&case, round, measured).await?;
        for one in &contestants {
            let plan = Plan {
                pace: Pace::Open {
                    per_second: PER_SECOND,
                },
                locks: Locks::Own(format!("single/{}", one.name)),
                ..Plan::closed(1, measured)
            };
            bench.measure(&case, *one, round, &plan).await?;
        }
    }
    Ok(())
}
