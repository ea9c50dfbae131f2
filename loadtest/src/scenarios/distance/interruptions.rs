//! What reads, other pods and failures cost the users of delegated locks.

use std::time::Duration;

use anyhow::Context;
use futures::future::try_join_all;
use hyper::Method;
use serde_json::{Value, json};
use sidelock::platform::clock::{BootClock, Clock};
use tokio::time::sleep;

use super::deployment::{DeployedSystem, Deployment, UNDELEGATED, with_job_counts};
use super::workloads::ordinary_jobs;
use crate::clients::{GiveUp, WaitLimit, http, unique};
use crate::measure::load;
use crate::measure::plan::Plan;
use crate::measure::spread::{ACCOUNTS, Spread};
use crate::peers::sidelock::{Cluster, ClusterUse, Pod};
use crate::report::raw::Run;
use crate::scenarios::bench::{Bench, Case, RunLabel, number};
use crate::scenarios::form::Form;

const PODS: usize = 4;
const SECONDS: u64 = 6;
const OTHER_HOLD: Duration = Duration::from_millis(1_200);
/// A job that waits longer has met a backlog. A virtual machine can stall for a good part of this time.
const BACKLOG_WAIT: Duration = Duration::from_millis(200);

#[derive(Clone, Copy)]
enum Interruption {
    PageAndScript,
    OneList,
    OtherPod,
    Failover,
}

/// `None` is the death of a pod. It comes last, because the pod's session outlasts the run.
const CASES: [(&str, Option<Interruption>); 5] = [
    (
        "busy lock, page and script",
        Some(Interruption::PageAndScript),
    ),
    ("busy lock, one list", Some(Interruption::OneList)),
    (
        "busy lock, another pod's hold",
        Some(Interruption::OtherPod),
    ),
    ("busy lock, failover", Some(Interruption::Failover)),
    ("a pod dies", None),
];

pub async fn run(bench: &mut Bench, all: &mut [Deployment]) -> anyhow::Result<()> {
    let rounds = if bench.form == Form::Full {
        bench.rounds
    } else {
        1
    };
    for (name, interruption) in CASES {
        if !bench.options.has_case(name) {
            continue;
        }
        for round in 0..rounds {
            for one in all.iter_mut().filter(|it| it.name != UNDELEGATED) {
                one.grow_to(PODS).await?;
                let label = Case::new("distance", name, number(PODS)).by(one.name, round);
                if let DeployedSystem::Sidelock(pods, cluster) = &mut one.system {
                    bench.record(match interruption {
                        Some(kind) => {
                            measure_recovery(&label, cluster, pods, kind, bench.options.wait())
                                .await?
                        }
                        None => measure_death(&label, cluster, pods).await?,
                    })?;
                }
            }
        }
    }
    Ok(())
}

/// One pod takes one lock about three times as often as the cluster could grant it.
async fn measure_recovery(
    label: &RunLabel,
    cluster: &mut Cluster,
    pods: &[Pod],
    kind: Interruption,
    wait: Duration,
) -> anyhow::Result<Run> {
    let folder = unique();
    let plan = Plan {
        workers: 400,
        hold: Duration::ZERO,
        limit: Some(WaitLimit {
            after: wait,
            by: GiveUp::Timeout,
        }),
        log_grants: true,
        ..ordinary_jobs(
            folder.clone(),
            Spread::OneLock,
            1,
            Duration::from_secs(SECONDS),
        )
    };
    let target = ClusterUse {
        cluster,
        pods: &pods[..1],
    }
    .target();
    let interruption = async {
        let began = BootClock.now();
        interrupt(cluster, &pods[1], &folder, kind).await?;
        anyhow::Ok(plan.warm_up + BootClock.now().since(began))
    };
    let (outcome, ended) = load::run_watched(&target, &plan, interruption).await?;
    let late = outcome.grants.iter().filter(|it| it.waited > BACKLOG_WAIT);
    let last = Duration::from_nanos(late.map(|it| it.granted_ns).max().unwrap_or(0));
    let recovery = last.saturating_sub(ended?);
    let mut run = with_job_counts(label.latencies(&outcome), &outcome);
    if !matches!(kind, Interruption::PageAndScript) {
        run.figures
            .insert("recovery_s".to_owned(), recovery.as_secs_f64());
    }
    Ok(run)
}

async fn interrupt(
    cluster: &mut Cluster,
    other: &Pod,
    folder: &str,
    kind: Interruption,
) -> anyhow::Result<()> {
    let list = format!("/v1/locks?prefix={folder}&consistency=linearizable");
    match kind {
        Interruption::PageAndScript => {
            let why = format!("/v1/locks/{folder}%2F0/why?consistency=cached");
            let mut ticks = tokio::time::interval(Duration::from_secs(1));
            for _ in 0..SECONDS {
                ticks.tick().await;
                for path in [
                    "/v1/held-locks?consistency=cached",
                    &why,
                    "/v1/sessions",
                    &list,
                ] {
                    http::get(&other.url, path).await?;
                }
            }
        }
        Interruption::OneList => drop(http::get(&other.url, &list).await?),
        Interruption::OtherPod => {
            let body = json!({"lock": format!("{folder}/0"), "wait_ms": 5_000});
            let id = other
                .claim(&body)
                .await?
                .context("the other pod got no grant")?;
            sleep(OTHER_HOLD).await;
            http::once(
                Method::DELETE,
                &other.url,
                &format!("/v1/claims/{id}"),
                &Value::Null,
            )
            .await?;
        }
        Interruption::Failover => {
            let leader = cluster.leader().await.context("no leader")?;
            cluster.nodes[leader].process.kill();
            other.touch(&unique()).await?;
            cluster.restart(leader)?;
        }
    }
    Ok(())
}

/// The pod holds nothing when it dies. It has used some locks alone until 3 s before, and others together with all pods.
async fn measure_death(
    label: &RunLabel,
    cluster: &Cluster,
    pods: &mut Vec<Pod>,
) -> anyhow::Result<Run> {
    let (rested, shared) = (unique(), unique());
    for (folder, count) in [(&rested, 1), (&shared, PODS)] {
        let plan = ordinary_jobs(folder.clone(), Spread::Uniform, count, Duration::ZERO);
        load::run(
            &ClusterUse {
                cluster,
                pods: &pods[..count],
            }
            .target(),
            &plan,
        )
        .await?;
    }
    pods.remove(0).process.kill();
    let (shared, rested) = tokio::try_join!(
        blocked_share(&pods[0], &shared),
        blocked_share(&pods[0], &rested)
    )?;
    Ok(label.figures([("blocked_shared", shared), ("blocked_rested", rested)]))
}

async fn blocked_share(pod: &Pod, folder: &str) -> anyhow::Result<f64> {
    let bodies = Vec::from_iter((0..ACCOUNTS).map(|it| json!({"lock": format!("{folder}/{it}")})));
    let claims = try_join_all(bodies.iter().map(|body| pod.claim(body))).await?;
    Ok(number(claims.iter().filter(|it| it.is_none()).count()) / number(ACCOUNTS))
}
