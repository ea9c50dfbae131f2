//! Whether waiters are served in order of arrival. Each waiter is in the queue before the next one arrives.

use anyhow::{Context, bail};
use hyper::Method;
use serde_json::{Value, json};
use sidelock::platform::clock::{BootClock, Clock};

use super::bench::{Bench, Case};
use super::bench::{RunLabel, number};
use crate::clients::http::Http;
use crate::measure::fairness::overtaken;
use crate::peers::sidelock::{Cluster, Pod, WITH_DELEGATIONS, WITHOUT_DELEGATIONS};
use crate::report::raw::Run;

const PODS: usize = 8;

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let waiters = bench.by_form(16, 128, 1000);
    let mut cluster = Cluster::start(&bench.systems.binaries().sidelock).await?;
    let delegated = cluster.pods(PODS, WITH_DELEGATIONS).await?;
    let direct = cluster.pods(PODS, WITHOUT_DELEGATIONS).await?;
    for pods in [1, PODS] {
        let name = match pods {
            1 => format!("{waiters} in line in 1 pod"),
            more => format!("{waiters} in line in {more} pods"),
        };
        let case = Case::new("fifo", name, number(pods));
        for round in 0..bench.rounds {
            for (name, all) in [("sidelock-kept", &delegated), ("sidelock", &direct)] {
                if bench.is_selected(name) {
                    let run =
                        measure_order(&case.by(name, round), &all[..pods], waiters, round).await?;
                    bench.record(run)?;
                }
            }
        }
    }
    Ok(())
}

async fn measure_order(
    label: &RunLabel,
    pods: &[Pod],
    waiters: usize,
    round: usize,
) -> anyhow::Result<Run> {
    let lock = format!("fifo/{}/{round}", pods.len());
    let holder = pods[0]
        .claim(&json!({"lock": lock, "ttl_ms": 600_000}))
        .await?;
    let holder = holder.context("the lock of a new round is free")?;
    let mut queued = Vec::new();
    for place in 0..waiters {
        let pod = place % pods.len();
        let mut http = Http::connect(&pods[pod].url).await?;
        let body = json!({"lock": lock, "queue": true, "wait_ms": 600_000, "ttl_ms": 600_000});
        let answer = http
            .send(Method::POST, "/v1/claims", serde_json::to_vec(&body)?)
            .await?;
        if answer.status != 202 {
            bail!(
                "the claim is not queued: {}",
                String::from_utf8_lossy(&answer.body)
            );
        }
        let claim: Value = serde_json::from_slice(&answer.body)?;
        queued.push(tokio::spawn(wait_for_grant(http, claim, place, pod)));
    }
    let began = BootClock.now();
    let mut http = Http::connect(&pods[0].url).await?;
    http.send(Method::DELETE, &format!("/v1/claims/{holder}"), Vec::new())
        .await?;
    let mut grants = Vec::new();
    for grant in queued {
        grants.push(grant.await??);
    }
    let took = BootClock.now().since(began);
    grants.sort_unstable_by_key(|grant| grant.token);
    let places = |of: Option<usize>| -> Vec<usize> {
        let of = |grant: &&Grant| of.is_none_or(|pod| grant.pod == pod);
        grants.iter().filter(of).map(|grant| grant.place).collect()
    };
    let within: usize = (0..pods.len())
        .map(|pod| overtaken(&places(Some(pod))))
        .sum();
    Ok(label.figures([
        ("overtaken_in_pod", number(within)),
        ("overtaken_among_pods", number(overtaken(&places(None)))),
        ("gap_mean_ms", took.as_secs_f64() * 1e3 / number(waiters)),
    ]))
}

/// The position of a waiter and the token of its grant.
struct Grant {
    place: usize,
    pod: usize,
    token: u64,
}

/// Waits for the grant and releases the lock at once.
async fn wait_for_grant(
    mut http: Http,
    mut claim: Value,
    place: usize,
    pod: usize,
) -> anyhow::Result<Grant> {
    let id = claim["claim_id"]
        .as_str()
        .context("no claim id")?
        .to_owned();
    while claim["state"] == "queued" {
        let revision = claim["revision"].as_u64().unwrap_or(0);
        let path = format!("/v1/claims/{id}?wait_revision={revision}&wait_ms=30000");
        let answer = http.send(Method::GET, &path, Vec::new()).await?;
        claim = serde_json::from_slice(&answer.body)?;
    }
    let token = claim["token"]
        .as_u64()
        .with_context(|| format!("no token: {claim}"))?;
    http.send(Method::DELETE, &format!("/v1/claims/{id}"), Vec::new())
        .await?;
    Ok(Grant { place, pod, token })
}
