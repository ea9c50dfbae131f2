//! One run: workers that take and release locks at full speed or at a constant rate. Latency counts from when an
//! operation was due.

use std::sync::Arc;

use parking_lot::Mutex;

use sidelock::platform::clock::{BootClock, Clock};

use super::outcome::Outcome;
use super::plan::{Plan, Window};
use super::worker::{self, Recorder};
use crate::clients::{self, Protocol};

/// The number of recorders. With several, threads seldom wait for each other.
const SHARDS: usize = 8;

/// The address of a system.
#[derive(Debug, Clone)]
pub struct Target {
    pub protocol: Protocol,
    /// The workers are spread over these URLs.
    pub urls: Vec<String>,
}

pub async fn run(target: &Target, plan: &Plan) -> anyhow::Result<Outcome> {
    run_watched(target, plan, async {})
        .await
        .map(|(run, ())| run)
}

/// The same, with other work that starts after the warm-up.
pub async fn run_watched<W: Future>(
    target: &Target,
    plan: &Plan,
    watch: W,
) -> anyhow::Result<(Outcome, W::Output)> {
    let clients = clients::connect_workers(target.protocol, &target.urls, plan.workers).await?;
    let start = BootClock.now();
    let from = start + plan.warm_up;
    let window = Window {
        start,
        from,
        until: from + plan.measured,
    };
    let urls = target.urls.len();
    let shards: Vec<_> = (0..SHARDS)
        .map(|_| Arc::new(Mutex::new(Outcome::of(urls, plan.measured))))
        .collect();
    let plan = Arc::new(plan.clone());
    let mut workers = Vec::new();
    for (number, client) in clients.into_iter().enumerate() {
        let recorder = Recorder {
            outcome: Arc::clone(&shards[number % SHARDS]),
            worker: number,
            window,
            logs: plan.log_grants,
        };
        let work = worker::run(client, Arc::clone(&plan), recorder);
        workers.push(tokio::spawn(work));
    }
    tokio::time::sleep(plan.warm_up).await;
    let watched = watch.await;
    for worker in workers {
        worker.await?;
    }
    let mut outcome = Outcome::of(urls, plan.measured);
    for shard in shards {
        let shard = Arc::into_inner(shard).expect("all workers have ended");
        outcome.merge(shard.into_inner());
    }
    Ok((outcome, watched))
}
