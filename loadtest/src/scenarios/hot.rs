//! One lock that many workers request: the time between two grants, fairness, and messages to the cluster.
//!
//! Nobody holds the lock for any time, so the gap between two grants is the hand-over alone.

use std::time::Duration;

use super::bench::{Bench, Case};
use super::bench::{RunLabel, in_turn, loaded, number};
use super::hot_lock::{entrants, new_lock};
use super::options::{ClaimKind, or_all, or_default, value_name};
use crate::measure::fairness::{gaps, jain};
use crate::measure::histogram::Latencies;
use crate::measure::load::Target;
use crate::measure::outcome::Outcome;
use crate::measure::plan::{Locks, Plan};
use crate::peers::RunningSystem;
use crate::peers::sidelock::{Cluster, ClusterUse, WITH_DELEGATIONS, WITHOUT_DELEGATIONS};
use crate::report::raw::Run;

const PODS: usize = 8;
/// The peers with a queue, and Redis, whose clients retry.
const OTHERS: &[&str] = &["etcd-gateway", "etcd-grpc", "redis", "zookeeper"];

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let rounds = bench.rounds.min(bench.by_form(1, 2, 5));
    let waiters: &[usize] = bench.by_form(&[16], &[2, 1000], &[2, 16, 128, 1000]);
    let mut cluster = Cluster::start(&bench.systems.binaries().sidelock).await?;
    let delegated = cluster.pods(PODS, WITH_DELEGATIONS).await?;
    let direct = cluster.pods(PODS, WITHOUT_DELEGATIONS).await?;
    let others = bench.contestants(OTHERS).await?;
    for waiters in waiters {
        for pods in [1, PODS] {
            let case = case(*waiters, pods);
            for round in 0..rounds {
                for (name, all) in [("sidelock-kept", &delegated), ("sidelock", &direct)] {
                    if !bench.is_selected(name) {
                        continue;
                    }
                    let part = ClusterUse {
                        cluster: &cluster,
                        // Two waiters need at most two pods.
                        pods: &all[..pods.min(*waiters)],
                    };
                    let run = hot(&case.by(name, round), &part.target(), &part, *waiters).await?;
                    bench.record(run)?;
                }
                // The other peers have no sidecars.
                for one in others.iter().filter(|_| pods == 1) {
                    let target = bench.systems.target(*one);
                    let running = bench.systems.running(*one);
                    let run = hot(&case.by(one.name, round), &target, running, *waiters).await?;
                    bench.record(run)?;
                }
            }
        }
    }
    Ok(())
}

/// Hand-overs among four pods, and their log entries, for each kind of claim.
pub async fn run_queue(bench: &mut Bench) -> anyhow::Result<()> {
    let names = [
        "sidelock-kept",
        "sidelock",
        "baseline-kept",
        "baseline",
        "etcd-grpc",
    ];
    let entrants = entrants(bench, &names).await?;
    for kind in or_all(&bench.options.claims) {
        let is_compared = kind == ClaimKind::Session;
        // The other kinds run for their counts of entries, which vary less than rates.
        let (usual, rounds): (&[usize], _) = match is_compared {
            true => (&[16, 200], bench.headline_rounds()),
            false => (&[16], bench.options.rounds.unwrap_or(1)),
        };
        for waiters in or_default(&bench.options.waiters, usual) {
            let name = format!("{}, {waiters} waiters", value_name(&kind));
            let case = Case::new("queue", name, number(waiters));
            for round in 0..rounds {
                for entrant in in_turn(&entrants, round)
                    .into_iter()
                    .filter(|one| is_compared || !one.pods().is_empty())
                {
                    let plan = Plan {
                        locks: Locks::Named(vec![new_lock()]),
                        log_grants: true,
                        ..Plan::closed(waiters, bench.options.measured_or(1_500))
                    };
                    let (outcome, run) =
                        entrant.measure(bench, (&case, round), kind, &plan).await?;
                    bench.record(with_hand_overs(run, &outcome, waiters))?;
                }
            }
        }
    }
    Ok(())
}

fn case(waiters: usize, pods: usize) -> Case {
    let pods = match pods {
        1 => "1 pod".to_owned(),
        more => format!("{more} pods"),
    };
    Case::new(
        "hot",
        format!("{waiters} waiters in {pods}"),
        number(waiters),
    )
}

async fn hot(
    label: &RunLabel,
    target: &Target,
    running: &dyn RunningSystem,
    waiters: usize,
) -> anyhow::Result<Run> {
    let plan = Plan {
        // Long enough that each of 1,000 workers gets the lock once.
        warm_up: Duration::from_millis(if waiters >= 100 { 1_000 } else { 300 }),
        locks: Locks::Named(vec!["hot/lock".to_owned()]),
        log_grants: true,
        ..Plan::closed(waiters, Duration::from_millis(1_500))
    };
    let (outcome, run) = loaded(label, target, running, &plan).await?;
    Ok(with_hand_overs(run, &outcome, waiters))
}

fn with_hand_overs(mut run: Run, outcome: &Outcome, waiters: usize) -> Run {
    run.figures.extend(contention(outcome, waiters));
    let acquisitions = number(outcome.grants.len());
    run.figures.insert("grants".to_owned(), acquisitions);
    for (per, name) in [
        ("entries", "entries_per_grant"),
        ("local_grants", "local_share"),
        ("frames_sent", "frames_per_grant"),
        ("operations_sent", "operations_per_grant"),
    ] {
        if let Some(count) = run.figures.get(per).filter(|_| acquisitions > 0.0) {
            run.figures.insert(name.to_owned(), count / acquisitions);
        }
    }
    let histogram = gap_histogram(outcome);
    run.histograms.insert("gap".to_owned(), histogram.encode());
    run
}

/// Gaps between grants, and Jain's fairness index.
fn contention(outcome: &Outcome, waiters: usize) -> Vec<(String, f64)> {
    let mut shares = vec![0; waiters];
    for grant in &outcome.grants {
        shares[grant.worker] += 1;
    }
    let gaps = gap_histogram(outcome);
    let figures = [
        ("gap_mean_ms", gaps.mean()),
        ("gap_p50_ms", gaps.percentile(50.0)),
        ("gap_p99_ms", gaps.percentile(99.0)),
        ("jain_workers", Some(jain(&shares))),
    ];
    let there = figures
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)));
    there.collect()
}

fn gap_histogram(outcome: &Outcome) -> Latencies {
    let mut histogram = Latencies::default();
    for gap in gaps(
        outcome
            .grants
            .iter()
            .map(|grant| grant.granted_ns)
            .collect(),
    ) {
        histogram.record(Duration::from_nanos(gap));
    }
    histogram
}
