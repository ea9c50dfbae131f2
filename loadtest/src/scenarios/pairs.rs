//! Uncontended pairs of acquire and release.

use super::bench::{Bench, Case, in_turn};
use super::options::or_default;
use crate::measure::plan::{Locks, Pace, Plan};

const STEADY_PER_SECOND: f64 = 2_000.0;

/// At full speed. Each worker has its own lock.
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
            for one in in_turn(&contestants, round) {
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

/// At full speed, with a new name for each pair, as with order numbers.
pub async fn run_new_names(bench: &mut Bench) -> anyhow::Result<()> {
    // Each row runs close to the one by which it is divided.
    let names = [
        "baseline",
        "sidelock",
        "etcd-grpc",
        "sidelock-async",
        "sidelock-kept",
        "sidelock-tls",
        "etcd-grpc-tls",
    ];
    let mut contestants = bench.contestants(&names).await?;
    contestants.sort_by_key(|one| names.iter().position(|name| *name == one.name));
    for workers in or_default(&bench.options.workers, &[1, 64]) {
        let case = Case::workers("new-names", workers);
        for round in 0..bench.headline_rounds() {
            for one in in_turn(&contestants, round) {
                let plan = Plan {
                    locks: match one.name {
                        // For comparison: only a lock that is used again is delegated.
                        "sidelock-kept" => Locks::Own("repeated".to_owned()),
                        _ => Locks::New("orders".to_owned()),
                    },
                    ..Plan::closed(workers, bench.options.measured_or(1_500))
                };
                bench.measure(&case, *one, round, &plan).await?;
            }
        }
    }
    Ok(())
}

/// New names at a fixed rate, so that the latencies of two binaries can be compared.
pub async fn run_steady(bench: &mut Bench) -> anyhow::Result<()> {
    let contestants = bench.contestants(&["sidelock", "baseline"]).await?;
    let case = Case::new(
        "steady",
        format!("{STEADY_PER_SECOND} pairs/s"),
        STEADY_PER_SECOND,
    );
    let plan = Plan {
        pace: Pace::Open {
            per_second: STEADY_PER_SECOND,
        },
        locks: Locks::New("orders".to_owned()),
        // Each worker's pairs are due 128 ms apart, so only a longer stall makes one wait for its worker.
        ..Plan::closed(256, bench.options.measured_or(3_000))
    };
    for round in 0..bench.headline_rounds() {
        for one in in_turn(&contestants, round) {
            bench.measure(&case, *one, round, &plan).await?;
        }
    }
    Ok(())
}
