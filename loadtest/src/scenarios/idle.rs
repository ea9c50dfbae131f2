//! What idle sidecars cost the nodes: first without claims, then with one lock each. Several clusters are measured at the same
//! time, so that their figures can be compared. Each figure for one sidecar is the difference to a cluster without any.

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use hyper::Method;
use serde_json::json;
use sidelock::config::limits::SESSION_TTL_DEFAULT;
use sidelock::platform::clock::{BootClock, Clock};

use super::bench::{Bench, Case, number};
use super::fleet::Fleet;
use crate::clients::http::Http;
use crate::clients::session::{HOLD, await_turn};
use crate::measure::scrape::{LAST_INDEX, TERM};
use crate::measure::usage;
use crate::peers::sidelock::{Cluster, Pod, WITH_DELEGATIONS};

/// A cluster and its sidecars.
struct Deployment {
    peer: &'static str,
    /// The sidecars end before the nodes.
    sidecars: Sidecars,
    cluster: Cluster,
    count: usize,
}

enum Sidecars {
    Real(Vec<Pod>),
    Simulated(Fleet),
}

/// The totals of the three nodes, and the memory of the largest.
struct Sample {
    cpu_seconds: f64,
    entries: f64,
    term: f64,
    heap_mb: f64,
}

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let binaries = bench.systems.binaries().clone();
    let few = bench.by_form(5, 20, 200);
    let ours = &binaries.sidelock;
    let mut group = vec![
        Deployment::real("sidelock", ours, 0).await?,
        Deployment::real("sidelock", ours, few).await?,
        Deployment::simulated(Cluster::start(ours).await?, few).await?,
    ];
    if let Some(baseline) = &binaries.baseline {
        group.push(Deployment::real("baseline", baseline, 0).await?);
        group.push(Deployment::real("baseline", baseline, few).await?);
    }
    measure_group(bench, group).await?;

    let mut group = vec![Deployment::real("sidelock", ours, 0).await?];
    for count in [5, 15, 50].map(|factor| factor * few) {
        group.push(Deployment::simulated(Cluster::launch_with_tls(ours)?, count).await?);
    }
    measure_group(bench, group).await
}

async fn measure_group(bench: &mut Bench, group: Vec<Deployment>) -> anyhow::Result<()> {
    measure(bench, &group, "without claims").await?;
    for deployment in &group {
        deployment.hold().await?;
    }
    measure(bench, &group, "holders").await
}

async fn measure(bench: &mut Bench, group: &[Deployment], role: &str) -> anyhow::Result<()> {
    // Unused sessions rest after their lease and one more renewal. The full time includes the rarest ping.
    tokio::time::sleep(SESSION_TTL_DEFAULT * 3 / 2).await;
    let measured = Duration::from_secs(bench.by_form(3, 15, 90));
    let before = sample_all(group).await;
    tokio::time::sleep(measured).await;
    let after = sample_all(group).await;
    let per_second = |place: usize, of: fn(&Sample) -> f64| {
        (of(&after[place]) - of(&before[place])) / measured.as_secs_f64()
    };
    for (place, deployment) in group.iter().enumerate() {
        let is_empty = |it: &Deployment| it.peer == deployment.peer && it.count == 0;
        let Some(empty) = group.iter().position(is_empty).filter(|it| *it != place) else {
            continue;
        };
        let cores = |place| per_second(place, |it| it.cpu_seconds);
        let (heap_mb, count) = (after[place].heap_mb, number(deployment.count));
        let case = Case::new("idle", format!("{}, {role}", deployment.name()), count);
        bench.record(case.by(deployment.peer, 0).figures([
            ("cores_used", cores(place)),
            (
                "us_per_s_and_sidecar",
                (cores(place) - cores(empty)) * 1e6 / count,
            ),
            ("entries_per_s", per_second(place, |it| it.entries)),
            ("elections", after[place].term - before[place].term),
            ("node_heap_mb", heap_mb),
            (
                "kib_per_sidecar",
                (heap_mb - after[empty].heap_mb) * 1024.0 / count,
            ),
        ]))?;
    }
    Ok(())
}

async fn sample_all(group: &[Deployment]) -> Vec<Sample> {
    futures::future::join_all(group.iter().map(Deployment::sample)).await
}

impl Deployment {
    async fn real(peer: &'static str, binary: &Path, count: usize) -> anyhow::Result<Self> {
        let mut cluster = Cluster::start(binary).await?;
        let sidecars = Sidecars::Real(cluster.pods(count, WITH_DELEGATIONS).await?);
        Ok(Self {
            peer,
            sidecars,
            cluster,
            count,
        })
    }

    async fn simulated(cluster: Cluster, count: usize) -> anyhow::Result<Self> {
        let sidecars = Sidecars::Simulated(Fleet::start(&cluster, count).await?);
        Ok(Self {
            peer: "sidelock",
            sidecars,
            cluster,
            count,
        })
    }

    fn name(&self) -> String {
        let kind = match (&self.sidecars, self.cluster.certificates()) {
            (Sidecars::Real(_), _) => "real sidecars",
            (Sidecars::Simulated(_), None) => "simulated sidecars",
            (Sidecars::Simulated(_), Some(_)) => "simulated sidecars with TLS",
        };
        format!("{} {kind}", self.count)
    }

    async fn hold(&self) -> anyhow::Result<()> {
        let pods = match &self.sidecars {
            Sidecars::Simulated(fleet) => return fleet.hold().await,
            Sidecars::Real(pods) => pods,
        };
        let began = BootClock.now();
        for (place, pod) in pods.iter().enumerate() {
            await_turn(began, place, pods.len()).await;
            let claim = json!({"lock": format!("idle-{place}"), "ttl_ms": HOLD.as_millis()});
            let mut http = Http::connect(&pod.url).await?;
            let body = serde_json::to_vec(&claim)?;
            let status = http.send(Method::POST, "/v1/claims", body).await?.status;
            ensure!(status == 201, "a claim got the status {status}");
        }
        Ok(())
    }

    async fn sample(&self) -> Sample {
        let (pids, nodes) = (self.cluster.core_pids(), self.cluster.counters().await);
        let highest = |name: &str| {
            let values = nodes.iter().filter_map(|node| node.get(name).copied());
            values.fold(0.0, f64::max)
        };
        Sample {
            cpu_seconds: usage::cpu_seconds_of(&pids),
            entries: highest(LAST_INDEX),
            term: highest(TERM),
            heap_mb: pids.into_iter().map(usage::heap_mb).fold(0.0, f64::max),
        }
    }
}
