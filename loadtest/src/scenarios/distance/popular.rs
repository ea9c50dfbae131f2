//! The holds a second of one lock with a queue, beside Postgres and Redis.

use std::time::Duration;

use anyhow::{Context, ensure};

use super::deployment::{
    BASELINE, DELEGATED, DeployedSystem, Deployment, ETCD, POSTGRES, REDIS, with_job_counts,
};
use crate::clients::{GiveUp, WaitLimit, unique};
use crate::measure::load::{self, Target};
use crate::measure::outcome::Hold;
use crate::measure::plan::{Locks, Pace, Plan};
use crate::peers::process::wait_for;
use crate::peers::sidelock::ClusterUse;
use crate::report::raw::{Run, UNSUPPORTED};
use crate::scenarios::bench::{Bench, Case, RunLabel, in_turn, number};

/// The deployment `DELEGATED`, with a lock under `GROUPING_POLICY`.
const GROUPED: &str = "sidelock-grouped";
/// Each lock's name starts with the name of its peer.
const GROUPING_POLICY: &str = "policies: [{prefix: sidelock-grouped/, group_waiters: true}]";

const WORKERS: usize = 32;
const BURST_TASKS: usize = 1_000;
/// With a commit for each hand-over and holds of 10 ms, a burst takes about 20 s.
const BURST_MAX: Duration = Duration::from_secs(60);
const HOLDS_MS: [u64; 2] = [1, 10];

#[derive(Clone, Copy, PartialEq)]
enum Load {
    FourPods,
    Skewed,
    TwentyPods,
    Delegated,
    Burst,
}

const FOUR_PODS: &str = "4 pods";
const ONE_POD: &str = "one pod, delegated";

/// Each peer runs close to the one by which it is divided.
const CASES: [(&str, Load, &[&str]); 5] = [
    (
        FOUR_PODS,
        Load::FourPods,
        &[BASELINE, DELEGATED, GROUPED, POSTGRES, REDIS, ETCD],
    ),
    ("30 of 32 in a pod", Load::Skewed, &[BASELINE, DELEGATED]),
    ("20 pods", Load::TwentyPods, &[BASELINE, DELEGATED]),
    (ONE_POD, Load::Delegated, &[DELEGATED]),
    ("one pod, burst", Load::Burst, &[DELEGATED, BASELINE]),
];

impl Load {
    fn pods(self) -> usize {
        match self {
            Self::Delegated | Self::Burst => 1,
            Self::Skewed => 3,
            Self::FourPods => 4,
            Self::TwentyPods => 20,
        }
    }

    fn plan(self, lock: String, hold: Duration, measured: Duration) -> Plan {
        let closed = Plan {
            warm_up: Duration::from_millis(500),
            locks: Locks::Named(vec![lock]),
            hold,
            log_holds: true,
            ..Plan::closed(WORKERS, measured)
        };
        match self {
            Self::FourPods | Self::Skewed | Self::Delegated => closed,
            Self::TwentyPods => Plan {
                workers: self.pods(),
                ..closed
            },
            Self::Burst => Plan {
                workers: BURST_TASKS,
                warm_up: Duration::ZERO,
                measured: BURST_MAX,
                pace: Pace::Burst {
                    per_second: 0.0,
                    jobs: BURST_TASKS,
                    at: Duration::ZERO,
                },
                limit: Some(WaitLimit {
                    after: BURST_MAX,
                    by: GiveUp::Timeout,
                }),
                ..closed
            },
        }
    }
}

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let mut all =
        Deployment::start_all(bench, &[DELEGATED, BASELINE, ETCD, POSTGRES, REDIS]).await?;
    let mut can_group = true;
    for one in &all {
        if let (DELEGATED, DeployedSystem::Sidelock(_, cluster)) = (one.name, &one.system)
            && let Err(error) = cluster.apply_policies(GROUPING_POLICY)
        {
            bench.note_absent(GROUPED, format!("not supported: {error:#}"))?;
            can_group = false;
        }
    }
    for round in 0..bench.rounds {
        for hold_ms in HOLDS_MS {
            let mut runs = measure_round(bench, &mut all, round, hold_ms, can_group).await?;
            add_divisors(&mut runs);
            runs.into_iter().try_for_each(|run| bench.record(run))?;
        }
    }
    Ok(())
}

async fn measure_round(
    bench: &Bench,
    all: &mut [Deployment],
    round: usize,
    hold_ms: u64,
    can_group: bool,
) -> anyhow::Result<Vec<Run>> {
    let (hold, measured) = (
        Duration::from_millis(hold_ms),
        bench.options.measured_or(1_000),
    );
    let mut runs = Vec::new();
    for (name, load, peers) in CASES {
        let name = format!("{name}, holds of {hold_ms} ms");
        let case = Case::new("popular", &name, number(load.pods()));
        for &peer in in_turn(peers, round) {
            // These bursts take 10 s or more, so only the first round has them.
            let is_slow = load == Load::Burst && (peer == BASELINE || hold_ms > 1);
            let is_due = bench.options.has_case(&name) && (round == 0 || !is_slow);
            let deployed = if peer == GROUPED { DELEGATED } else { peer };
            let Some(one) = all.iter_mut().find(|it| is_due && it.name == deployed) else {
                continue;
            };
            let label = case.by(peer, round);
            if peer == GROUPED && !can_group {
                runs.push(label.figures([(UNSUPPORTED, 1.0)]));
                continue;
            }
            let plan = load.plan(format!("{peer}/{}", unique()), hold, measured);
            let run = measure(one, &label, load, &plan).await;
            runs.push(run.with_context(|| format!("{name}, {peer}"))?);
        }
    }
    Ok(runs)
}

async fn measure(
    one: &mut Deployment,
    label: &RunLabel,
    load: Load,
    plan: &Plan,
) -> anyhow::Result<Run> {
    one.grow_to(load.pods()).await?;
    let mut target = match &one.system {
        DeployedSystem::Sidelock(pods, cluster) => ClusterUse {
            cluster,
            pods: &pods[..load.pods()],
        }
        .target(),
        DeployedSystem::Other(_, target) => target.clone(),
    };
    match load {
        Load::Skewed => target.urls.resize(WORKERS, target.urls[0].clone()),
        Load::Delegated => earn_delegation(&target, plan).await?,
        _ => {}
    }
    let mut outcome = load::run(&target, plan).await?;
    let end = end_of_holds(&mut outcome.holds)?;
    if load == Load::Burst {
        let done = outcome.holds.len();
        ensure!(done == BURST_TASKS, "{done} holds for {BURST_TASKS} tasks");
        outcome.seconds = end.as_secs_f64();
    }
    let mut run = with_job_counts(label.run(&outcome), &outcome);
    // A starved waiter gets its grant only after the measured time, when the others have stopped.
    let counted = outcome.holds.iter().filter(|it| it.began >= plan.warm_up);
    let longest = counted.map(|it| it.waited).max().unwrap_or_default();
    run.figures
        .insert("longest_wait_ms".to_owned(), longest.as_secs_f64() * 1e3);
    Ok(run)
}

async fn earn_delegation(target: &Target, plan: &Plan) -> anyhow::Result<()> {
    let alone = Plan {
        locks: plan.locks.clone(),
        ..Plan::closed(1, Duration::from_millis(50))
    };
    let is_delegated = async || {
        load::run(target, &alone)
            .await
            .is_ok_and(|it| it.local_grants > 0)
    };
    wait_for("a delegation", is_delegated).await
}

/// Fails if two holds overlap.
fn end_of_holds(holds: &mut [Hold]) -> anyhow::Result<Duration> {
    holds.sort_by_key(|it| it.began);
    for pair in holds.windows(2) {
        ensure!(
            pair[0].ended <= pair[1].began,
            "two holds overlap: {pair:?}"
        );
    }
    Ok(holds.last().context("the lock was never granted")?.ended)
}

/// Adds the rates that `report::ratios` divides by, and that are not those of one peer in the same case.
fn add_divisors(runs: &mut [Run]) {
    let rate = |case: &str, peer: &str| {
        let run = runs
            .iter()
            .find(|it| it.case.starts_with(case) && it.peer == peer)?;
        run.figures.get("pairs_per_s").copied()
    };
    let single_servers = rate(FOUR_PODS, POSTGRES).zip(rate(FOUR_PODS, REDIS));
    let divisors = [
        ("single_server_per_s", single_servers.map(|(a, b)| a.max(b))),
        ("delegated_per_s", rate(ONE_POD, DELEGATED)),
    ];
    for run in runs {
        let known = divisors
            .iter()
            .filter_map(|&(name, rate)| Some((name.to_owned(), rate?)));
        run.figures.extend(known);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_holds_fail_the_run() {
        let end = |holds: [(u64, u64); 3]| {
            end_of_holds(&mut holds.map(|(began, ended)| Hold {
                began: Duration::from_millis(began),
                ended: Duration::from_millis(ended),
                waited: Duration::ZERO,
            }))
        };
        assert_eq!(end([(5, 9), (0, 2), (2, 4)]).unwrap().as_millis(), 9);
        assert!(end([(5, 9), (0, 2), (2, 6)]).is_err());
    }
}
