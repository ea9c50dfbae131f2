//! The first acquire of a lock that is delegated to another pod but not in use.

use std::time::Duration;

use serde_json::json;
use sidelock::platform::clock::{BootClock, Clock};

use super::bench::{Bench, Case};
use crate::measure::outcome::Outcome;
use crate::peers::sidelock::{Cluster, Pod, WITH_DELEGATIONS, WITHOUT_DELEGATIONS};

/// After this many uses, a lock is delegated to the sidecar.
const TOUCHES: usize = 3;

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let locks = bench.by_form(10, 30, 100);
    let mut cluster = Cluster::start(&bench.systems.binaries().sidelock).await?;
    let pods = cluster.pods(2, WITH_DELEGATIONS).await?;
    let plain = cluster.pod(WITHOUT_DELEGATIONS).await?;
    let (delegated, trip) = (Outcome::default(), Outcome::default());
    let mut outcomes = [delegated, trip];
    for number in 0..locks {
        let lock = format!("idle/{number}");
        for _ in 0..TOUCHES {
            pods[0].touch(&lock).await?;
        }
        for (outcome, (pod, lock)) in outcomes
            .iter_mut()
            .zip([(&pods[1], lock), (&plain, format!("trip/{number}"))])
        {
            outcome.acquire.record(first(pod, &lock).await?);
        }
    }
    for (outcome, (name, peer)) in outcomes.iter().zip([
        ("kept and idle elsewhere", "sidelock-kept"),
        ("free, a round trip to the core", "sidelock"),
    ]) {
        let case = Case::new("hand-over", name, 0.0);
        bench.record(case.by(peer, 0).latencies(outcome))?;
    }
    Ok(())
}

async fn first(pod: &Pod, lock: &str) -> anyhow::Result<Duration> {
    let began = BootClock.now();
    let body = json!({"lock": lock, "wait_ms": 5_000});
    anyhow::ensure!(
        pod.claim(&body).await?.is_some(),
        "an idle lock was refused"
    );
    Ok(BootClock.now().since(began))
}
