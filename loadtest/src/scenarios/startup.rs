//! The time from the start of a process to a successful /readyz, and its memory when idle.

use std::process::Command;
use std::time::Duration;

use sidelock::platform::clock::{BootClock, Clock};

use super::bench::{Bench, Case};
use crate::measure::usage;
use crate::peers::process::{Process, free_port, wait_for};
use crate::peers::sidelock::{Cluster, WITH_DELEGATIONS, ready};
use crate::peers::{scratch, scratch_in_memory};

/// After this time the memory use no longer changes.
const IDLE: Duration = Duration::from_millis(1_500);

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    for round in 0..bench.rounds {
        sidecar(bench, round).await?;
        dev(bench, round).await?;
    }
    Ok(())
}

async fn sidecar(bench: &mut Bench, round: usize) -> anyhow::Result<()> {
    let began = BootClock.now();
    let mut cluster = Cluster::start(&bench.systems.binaries().sidelock).await?;
    let formed = BootClock.now().since(began);
    let memory = scratch_in_memory("state")?;
    let (cores, state) = (cluster.cores().join(","), memory.path().join("state"));
    let args = [
        "sidecar",
        "--core",
        &cores,
        "--state-dir",
        &state.to_string_lossy(),
    ];
    let (process, took) = alone(bench, &args).await?;
    // This sidecar also has its session.
    let pod = cluster.pod(WITH_DELEGATIONS).await?;
    tokio::time::sleep(IDLE).await;
    drop(process);
    let case = Case::new("startup", "sidecar", 0.0);
    let run = case.by("sidelock", round).figures([
        ("ready_ms", took.as_secs_f64() * 1e3),
        ("idle_rss_mb", usage::rss_mb(pod.process.pid())),
        ("idle_heap_mb", usage::heap_mb(pod.process.pid())),
    ]);
    bench.record(run)?;
    let memory = cluster
        .core_pids()
        .into_iter()
        .map(usage::rss_mb)
        .fold(0.0, f64::max);
    let case = Case::new("startup", "3 core nodes that form a cluster", 0.0);
    let run = case.by("sidelock", round).figures([
        ("ready_ms", formed.as_secs_f64() * 1e3),
        ("idle_rss_mb", memory),
    ]);
    bench.record(run)
}

async fn dev(bench: &mut Bench, round: usize) -> anyhow::Result<()> {
    let (process, took) = alone(bench, &["dev"]).await?;
    tokio::time::sleep(IDLE).await;
    let case = Case::new("startup", "sidelock dev", 0.0);
    let run = case.by("sidelock", round).figures([
        ("ready_ms", took.as_secs_f64() * 1e3),
        ("idle_rss_mb", usage::rss_mb(process.0.pid())),
    ]);
    bench.record(run)
}

/// A process, its folder, and the time until it was ready.
async fn alone(
    bench: &Bench,
    args: &[&str],
) -> anyhow::Result<((Process, tempfile::TempDir), Duration)> {
    let folder = scratch("startup")?;
    let address = format!("127.0.0.1:{}", free_port());
    let url = format!("http://{address}");
    let mut command = Command::new(&bench.systems.binaries().sidelock);
    // `dev` uses a temporary directory, which a killed process cannot remove.
    command
        .args(args)
        .args(["--http", &address])
        .env("TMPDIR", folder.path());
    let began = BootClock.now();
    let process = Process::start(folder.path(), "alone", &mut command)?;
    wait_for("a process", async || ready(&url).await).await?;
    Ok(((process, folder), BootClock.now().since(began)))
}
