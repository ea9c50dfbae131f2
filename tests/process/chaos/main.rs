//! Real nodes and sidecars are killed, paused and restarted, while apps take locks and change protected data. Some apps
//! pause for longer than their lease.
//!
//! `SIDELOCK_CHAOS_SECONDS` (40), `SIDELOCK_CHAOS_LOCKS` (6) and `SIDELOCK_SEED` (1) change the run.

mod app;
mod client;
#[cfg(target_arch = "x86_64")] // the machine code in wall_clock.c
mod clocks;
mod faults;
mod full_disk;
use sidelock_testkit::sidecar::guarded;
mod held;
mod linearizability;
mod preload;
mod stalled_state_dir;
mod stalled_sync;
mod stopped_leader;

use std::sync::Arc;
use std::time::Duration;

use sidelock::platform::clock::{BootClock, Clock};

use app::Record;
use client::{Client, Kind};
use faults::Setup;

const PODS: usize = 3;
const APPS_PER_POD: usize = 12;
/// The apps of a pod have these kinds in turn. All of them compete for the same locks.
const APP_KINDS: [Kind; 6] = [
    Kind::Session,
    Kind::Session,
    Kind::Session,
    Kind::Session,
    Kind::Durable,
    Kind::Redis,
];
/// The lease of every claim.
const TTL_MS: u64 = 2_000;

/// The number of exclusive and shared locks.
fn locks() -> usize {
    usize::try_from(number_from_env("SIDELOCK_CHAOS_LOCKS", 6)).unwrap_or(1)
}

/// The number of the one lock that is a semaphore.
fn pool() -> usize {
    locks()
}

fn lock_name(lock: usize) -> String {
    format!("chaos-{lock}")
}

fn number_from_env(name: &str, or: u64) -> u64 {
    let number_from_env = std::env::var(name).ok();
    number_from_env
        .and_then(|number_from_env| number_from_env.parse().ok())
        .unwrap_or(or)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: real processes for SIDELOCK_CHAOS_SECONDS (40)"]
async fn no_guarantee_breaks_while_processes_are_killed_and_paused() {
    let span = Duration::from_secs(number_from_env("SIDELOCK_CHAOS_SECONDS", 40));
    let seed = number_from_env("SIDELOCK_SEED", 1);
    let start = BootClock.now();
    let mut setup = Setup::start(PODS).await;
    let record = Arc::new(Record::default());
    let apps: Vec<_> = (0..PODS * APPS_PER_POD)
        .map(|number| {
            let (pod, kind) = (number % PODS, APP_KINDS[number / PODS % APP_KINDS.len()]);
            let client = Client::new(
                kind,
                setup.pods[pod].socket(),
                setup.redis_addresses[pod].clone(),
            );
            let app = app::App::new(number, client, record.clone(), seed);
            tokio::spawn(app.run())
        })
        .collect();
    let fault_counts = setup.cause_faults(span, seed).await;
    record.stop();
    for app in apps {
        app.await.expect("an app does not panic");
    }
    setup.check_recovery().await;
    let verdict = record.verdict();
    println!(
        "{fault_counts}{verdict}took {:?}",
        BootClock.now().since(start)
    );
    fault_counts.check_complete();
    verdict.check();
}
