//! The latency of an acquire, for each way in which pods share locks.

use std::time::Duration;

use super::deployment::{Deployment, ETCD, UNDELEGATED};
use crate::clients::{Protocol, Shape, unique};
use crate::measure::load;
use crate::measure::plan::{Locks, Pace, Plan};
use crate::measure::spread::Spread;
use crate::peers::delay_proxy;
use crate::report::raw::Run;
use crate::scenarios::bench::{Bench, Case, in_turn, number};

const SPREADS: [(&str, Spread, Shape); 6] = [
    ("uniform", Spread::Uniform, Shape::Exclusive),
    ("Zipf", Spread::Zipf, Shape::Exclusive),
    ("round robin", Spread::RoundRobin, Shape::Exclusive),
    ("each name twice", Spread::Twice, Shape::Exclusive),
    ("usual pod", Spread::UsualPod, Shape::Exclusive),
    ("readers", Spread::OneLock, Shape::Shared),
];
const LONE: &str = "lone acquire";
const ASYNC_RELEASE: &str = "new names, asynchronous release";

/// 300 jobs a second that hold their locks for 2 ms. The locks are under `folder`.
pub fn ordinary_jobs(folder: String, spread: Spread, pods: usize, measured: Duration) -> Plan {
    Plan {
        // A lock is used three times a second, so delegations take about this long to settle.
        warm_up: Duration::from_secs(3),
        pace: Pace::Open { per_second: 300.0 },
        jitter: Duration::from_millis(50),
        locks: Locks::Spread {
            folder,
            spread,
            pods,
        },
        hold: Duration::from_millis(2),
        ..Plan::closed(100, measured)
    }
}

pub async fn run(bench: &mut Bench, all: &mut [Deployment]) -> anyhow::Result<()> {
    let measured = bench.options.measured_or(bench.by_form(500, 1_000, 3_000));
    let lone = || Plan {
        pace: Pace::Open { per_second: 40.0 },
        locks: Locks::New("lone".to_owned()),
        ..Plan::closed(4, measured)
    };
    compare(bench, all, LONE, 1, lone).await?;
    measure_limit(bench, &lone()).await?;
    for (name, per_second, workers) in [
        ("new names, 10 a second", 10.0, 4),
        ("new names, 300 a second", 300.0, 100),
        (ASYNC_RELEASE, 300.0, 100),
    ] {
        let plan = || Plan {
            workers,
            warm_up: Duration::from_millis(500),
            pace: Pace::Open { per_second },
            locks: Locks::New(unique()),
            ..ordinary_jobs(unique(), Spread::OneLock, 4, measured)
        };
        compare(bench, all, name, 4, plan).await?;
    }
    let hot = || Plan {
        locks: Locks::Named(vec![unique()]),
        ..Plan::closed(4, measured)
    };
    compare(bench, all, "hand-overs", 4, hot).await?;
    let ten_locks = || Plan {
        locks: Locks::Named((0..10).map(|_| unique()).collect()),
        ..ordinary_jobs(unique(), Spread::OneLock, 1, measured)
    };
    compare(bench, all, "one pod alone", 1, ten_locks).await?;
    let in_turns = || Plan {
        locks: Locks::Named(vec![unique()]),
        ..Plan::closed(2, measured)
    };
    compare(bench, all, "two pods in turn", 2, in_turns).await?;
    for pods in bench.by_form(vec![4], vec![4], vec![4, 20]) {
        for (name, spread, shape) in SPREADS {
            let plan = || Plan {
                shape,
                ..ordinary_jobs(unique(), spread, pods, measured)
            };
            compare(bench, all, &format!("{name}, {pods} pods"), pods, plan).await?;
        }
    }
    Ok(())
}

/// `plan` names new locks for each round.
async fn compare(
    bench: &mut Bench,
    all: &mut [Deployment],
    name: &str,
    pods: usize,
    plan: impl Fn() -> Plan,
) -> anyhow::Result<()> {
    if !bench.options.has_case(name) {
        return Ok(());
    }
    for one in all.iter_mut() {
        one.grow_to(pods).await?;
    }
    let case = Case::new("distance", name, number(pods));
    let protocol = match name {
        ASYNC_RELEASE => Protocol::SidelockAsync,
        _ => Protocol::Sidelock,
    };
    for round in 0..bench.rounds {
        let (plan, mut runs) = (plan(), Vec::new());
        for one in in_turn(all, round) {
            // etcd has no shared locks.
            if one.name != ETCD || plan.shape == Shape::Exclusive {
                runs.push(
                    one.measure(&case.by(one.name, round), pods, protocol, &plan)
                        .await?,
                );
            }
        }
        add_ratios(&mut runs);
        runs.into_iter().try_for_each(|run| bench.record(run))?;
    }
    Ok(())
}

fn add_ratios(runs: &mut [Run]) {
    for (ratio, figure, peer) in [
        ("p50_of_undelegated", "acquire_p50_ms", UNDELEGATED),
        ("mean_of_undelegated", "acquire_mean_ms", UNDELEGATED),
        ("p50_of_etcd", "acquire_p50_ms", ETCD),
        ("pair_of_etcd", "pair_p50_ms", ETCD),
    ] {
        let time = |run: &Run| run.figures.get(figure).copied();
        let base = runs.iter().find(|it| it.peer == peer).and_then(time);
        for run in runs.iter_mut() {
            if let (Some(own), Some(base)) = (time(run), base) {
                run.figures.insert(ratio.to_owned(), own / base);
            }
        }
    }
}

/// An acquire needs two round trips and one sync. The proxy adds to its delay, so a request to the echo measures the round trip.
async fn measure_limit(bench: &mut Bench, plan: &Plan) -> anyhow::Result<()> {
    if !bench.options.has_case(LONE) {
        return Ok(());
    }
    let case = Case::new("distance", LONE, 1.0);
    bench.disk(&case, 0, plan.measured).await?;
    for echo in bench.contestants(&["echo"]).await? {
        let mut target = bench.systems.target(echo);
        target.urls[0] =
            delay_proxy::start_for_url(&target.urls[0], bench.options.delays().one_way)?;
        let outcome = load::run(&target, plan).await?;
        bench.record(case.by(echo.name, 0).latencies(&outcome))?;
    }
    Ok(())
}
