//! Uncontended pairs of acquire and release at full speed. Each worker has its own lock.

use super::bench::{Bench, Case};
use crate::measure::plan::{Locks, Plan};

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let measured = bench.options.measured_or(bench.by_form(500, 1_000, 2_000));
    let mut workers = bench.options.workers.clone();
    if workers.is_empty() {
        workers = bench.by_form(vec![64], vec![1, 64], vec![1, 16, 64, 256, 512]);
    }
    let contestants = bench.contestants(&[]).await?;
    for workers in workers {
        let case = Case::workers("pairs", workers);
        for round in 0..bench.rounds {
            for one in &contestants {
                let plan = Plan {
                    locks: Locks::Own(format!("pairs/{}", one.name)),
                    ..Plan::closed(workers, measured)
                };
                bench.measure(&case, *one, round, &plan).await?;
            }
        }
    }
    Ok(())
}
