//! More load than a system can serve, at a rate that does not wait for responses: on many locks, on one, and in a burst.

use std::time::Duration;

use super::bench::loaded;
use super::bench::{Bench, Case, number};
use super::hot_lock::{Entrant, entrants, patient, sidelock_rows};
use super::options::{ClaimKind, or_default};
use crate::clients::{GiveUp, WaitLimit};
use crate::measure::outcome::Grant;
use crate::measure::plan::{Pace, Plan};
use crate::measure::usage;
use crate::peers::sidelock::{Cluster, ClusterUse, WITHOUT_DELEGATIONS};

/// More than a sidecar sends to the cluster at once, so that it has to refuse some.
const WORKERS: usize = 8192;
const TIMES: f64 = 3.0;

/// With their retries, these jobs offer about ten times the capacity.
const BURST_JOBS: usize = 1_500;
const BURST_SECOND: usize = 1;
/// The load beside the burst, as a share of each system's own capacity.
const STEADY_SHARE: f64 = 1.0 / 3.0;
/// A system with at most this many open jobs has recovered.
const RECOVERED_JOBS: f64 = 10.0;

/// Three times the measured maximum of uncontended pairs.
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

/// Holds of one lock against the offered load. All systems get the same loads: multiples of the first one's capacity.
pub async fn run_goodput(bench: &mut Bench) -> anyhow::Result<()> {
    let entrants = with_capacities(bench, "goodput").await?;
    let Some((_, capacity)) = entrants.first() else {
        return Ok(());
    };
    let (wait, measured) = (bench.options.wait(), bench.options.measured_or(2_000));
    for times in or_default(&bench.options.loads, &[0.5, 1.0, 2.0, 5.0, 10.0]) {
        let per_second = times * capacity;
        let case = Case::new(
            "goodput",
            format!("{times} times, {per_second:.0} jobs/s"),
            per_second,
        );
        // Each worker has a second to clean up before its next job is due.
        let workers = jobs_in(wait + Duration::from_secs(1), per_second);
        for round in 0..bench.options.rounds.unwrap_or(1) {
            for (entrant, own_capacity) in &entrants {
                let plan = Plan {
                    // At twice the capacity, the first waiter gives up after this time.
                    warm_up: 2 * wait,
                    pace: Pace::Open { per_second },
                    limit: Some(timeout(wait)),
                    ..patient(workers, measured)
                };
                let (_, mut run) = entrant
                    .measure(bench, (&case, round), ClaimKind::Session, &plan)
                    .await?;
                let share = run.figures["pairs_per_s"] / own_capacity;
                run.figures.insert("share_kept".to_owned(), share);
                bench.record(run)?;
            }
        }
    }
    Ok(())
}

/// A burst of jobs on one lock, beside a steady load. Each job retries until it has held the lock.
pub async fn run_burst(bench: &mut Bench) -> anyhow::Result<()> {
    let entrants = with_capacities(bench, "burst").await?;
    let at = Duration::from_secs(BURST_SECOND as u64);
    let measured = at + bench.options.measured_or(22_000);
    let case = Case::new("burst", format!("{BURST_JOBS} jobs"), number(BURST_JOBS));
    for round in 0..bench.options.rounds.unwrap_or(1) {
        for (entrant, capacity) in &entrants {
            let per_second = STEADY_SHARE * capacity;
            let plan = Plan {
                warm_up: Duration::ZERO,
                pace: Pace::Burst {
                    per_second,
                    jobs: BURST_JOBS,
                    at,
                },
                limit: Some(timeout(bench.options.wait())),
                log_grants: true,
                // A worker for each job, so that retries delay no arrival.
                ..patient(BURST_JOBS + jobs_in(measured, per_second), measured)
            };
            let (outcome, mut run) = entrant
                .measure(bench, (&case, round), ClaimKind::Session, &plan)
                .await?;
            let open = open_jobs(&outcome.grants, per_second, measured);
            let recovery = open[BURST_SECOND..]
                .iter()
                .position(|jobs| *jobs <= RECOVERED_JOBS);
            run.figures
                .extend(recovery.map(|seconds| ("recovery_s".to_owned(), number(seconds))));
            run.figures
                .extend(open.last().map(|jobs| ("open_at_end".to_owned(), *jobs)));
            run.series.insert("open_jobs".to_owned(), open);
            bench.record(run)?;
        }
    }
    Ok(())
}

/// Starts the systems, and measures the holds per second of each with 16 patient waiters.
async fn with_capacities(
    bench: &mut Bench,
    scenario: &'static str,
) -> anyhow::Result<Vec<(Entrant, f64)>> {
    let [sidelock, baseline] = sidelock_rows(bench);
    let case = Case::new(scenario, "capacity", 0.0);
    let mut all = Vec::new();
    for entrant in entrants(
        bench,
        &[sidelock, baseline, "etcd-grpc", "zookeeper", "redis"],
    )
    .await?
    {
        if entrant.name == "zookeeper" {
            // Lets the JVM compile the server.
            let plan = Plan::closed(64, Duration::from_secs(6));
            entrant
                .measure(bench, (&case, 0), ClaimKind::Session, &plan)
                .await?;
        }
        // Without a limit, the clients of Redis do not back off, and so keep the lock busy.
        let plan = Plan {
            limit: None,
            ..patient(16, Duration::from_millis(1_200))
        };
        let (_, run) = entrant
            .measure(bench, (&case, 0), ClaimKind::Session, &plan)
            .await?;
        let capacity = run.figures["pairs_per_s"];
        anyhow::ensure!(
            capacity > 0.0,
            "{} granted no lock: {:?}",
            entrant.name,
            run.errors
        );
        bench.record(run)?;
        all.push((entrant, capacity));
    }
    Ok(all)
}

fn timeout(after: Duration) -> WaitLimit {
    WaitLimit {
        after,
        by: GiveUp::Timeout,
    }
}

/// The jobs of a constant rate that are due before `time`.
fn jobs_in(time: Duration, per_second: f64) -> usize {
    (time.as_secs_f64() * per_second).ceil() as usize
}

/// The jobs that have arrived but have no grant yet, at each full second from 0 on.
fn open_jobs(grants: &[Grant], per_second: f64, measured: Duration) -> Vec<f64> {
    let times = (0..=measured.as_secs()).map(Duration::from_secs);
    let open = times.enumerate().map(|(second, time)| {
        let burst = if second >= BURST_SECOND {
            BURST_JOBS
        } else {
            0
        };
        let granted = grants
            .iter()
            .filter(|grant| Duration::from_nanos(grant.granted_ns) < time);
        number((burst + jobs_in(time, per_second)).saturating_sub(granted.count()))
    });
    open.collect()
}
