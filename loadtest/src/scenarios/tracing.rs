//! The cost of traces: sidecars that trace nothing, 1 % or all of their requests are compared within each round.

use std::time::Duration;

use axum::Router;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::bench::loaded;
use super::bench::{Bench, Case};
use crate::measure::plan::{Locks, Plan};
use crate::peers::sidelock::{Cluster, ClusterUse, Pod, PodOptions, WITH_DELEGATIONS};

const WORKERS: usize = 64;
const PEER: &str = "sidelock-kept";
const SAMPLER: &str = "parentbased_traceidratio";

/// The name of a case and the share of traced requests. The control shows how much two sidecars with the same options
/// differ.
const SHARES: [(&str, Option<&str>); 4] = [
    ("no traces", None),
    ("no traces, a second sidecar", None),
    ("traces of 1 %", Some("0.01")),
    ("traces of all", Some("1.0")),
];

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let measured = Duration::from_millis(bench.by_form(500, 1_000, 1_000));
    // The expected ratio is close to 1 and the speed of the machine changes, so there are many short rounds.
    let rounds = bench.by_form(1, 4, 8);
    let (endpoint, _sink) = sink().await?;
    let mut cluster = Cluster::start(&bench.systems.binaries().sidelock).await?;
    for set in 0..bench.rounds {
        // New processes for each set, because the memory layout of a process can make it a few percent faster.
        let pods = sidecars(&mut cluster, &endpoint).await?;
        for round in 0..rounds {
            let number = set * rounds + round;
            measure(bench, (&cluster, &pods), number, measured).await?;
        }
    }
    Ok(())
}

async fn sidecars(cluster: &mut Cluster, endpoint: &str) -> anyhow::Result<Vec<Pod>> {
    let mut pods = Vec::new();
    for (_, share) in SHARES {
        let env = match share {
            Some(share) => vec![
                ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", endpoint),
                ("OTEL_TRACES_SAMPLER", SAMPLER),
                ("OTEL_TRACES_SAMPLER_ARG", share),
            ],
            None => Vec::new(),
        };
        let options = PodOptions {
            flags: WITH_DELEGATIONS,
            env: &env,
            ..PodOptions::default()
        };
        pods.push(cluster.pod_as(options).await?);
    }
    Ok(pods)
}

/// Measures each sidecar once. The order changes from round to round.
async fn measure(
    bench: &mut Bench,
    (cluster, pods): (&Cluster, &[Pod]),
    round: usize,
    measured: Duration,
) -> anyhow::Result<()> {
    let (mut runs, mut untraced) = (Vec::new(), None);
    for turn in 0..pods.len() {
        let which = (turn + round) % pods.len();
        let case = Case::new("tracing", SHARES[which].0, 0.0);
        let plan = Plan {
            // The sidecars of the set before were killed, and keep their delegations until their sessions expire.
            locks: Locks::Own(format!("tracing/{round}/{which}")),
            ..Plan::closed(WORKERS, measured)
        };
        let pods = &pods[which..=which];
        let part = ClusterUse { cluster, pods };
        let run = loaded(&case.by(PEER, round), &part.target(), &part, &plan)
            .await?
            .1;
        if which == 0 {
            untraced = run.figures.get("pairs_per_s").copied();
        }
        runs.push(run);
    }
    for mut run in runs {
        let rate = run.figures.get("pairs_per_s").copied();
        if let Some((rate, untraced)) = rate.zip(untraced) {
            run.figures
                .insert("of_untraced".to_owned(), rate / untraced);
        }
        bench.record(run)?;
    }
    Ok(())
}

/// A collector that accepts and drops everything.
async fn sink() -> anyhow::Result<(String, JoinSet<()>)> {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
    let endpoint = format!("http://{}/v1/traces", listener.local_addr()?);
    let router = Router::new().fallback(async || ());
    let serving = async move {
        if let Err(error) = axum::serve(listener, router).await {
            eprintln!("the sink of traces: {error}");
        }
    };
    let mut tasks = JoinSet::new();
    tasks.spawn(serving);
    Ok((endpoint, tasks))
}
