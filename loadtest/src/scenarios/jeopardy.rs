//! The leader is killed while thousands of simulated sidecars are connected with mutual TLS. No session may come near
//! its deadline.

use std::process::Command;

use anyhow::{Context, ensure};
use sidelock::tls::connector::Connector;

use super::bench::number;
use super::fleet::Fleet;
use super::{Bench, Case};
use crate::clients::session::{PING_EVERY, TTL, Way, serving};
use crate::commands::sessions::credentials;
use crate::peers::process::wait_for;
use crate::peers::scratch;
use crate::peers::sidelock::Cluster;

/// The simulated sidecars run on the processors of the nodes. Twice as many saturate them before the leader is killed.
const SIDECARS_PER_PROCESSOR: usize = 2_500;

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let fitting = SIDECARS_PER_PROCESSOR * std::thread::available_parallelism()?.get();
    let sidecars: usize = bench.by_form(50, 500, fitting.min(10_000));
    let folder = scratch("certificates")?;
    let binary = &bench.systems.binaries().sidelock;
    let made = Command::new(binary)
        .args(["certs", "--out"])
        .arg(folder.path())
        .output()?;
    ensure!(made.status.success(), "{made:?}");
    let paths = |name: &str| {
        [
            format!("{name}.pem"),
            format!("{name}-key.pem"),
            "ca.pem".to_owned(),
        ]
        .map(|file| folder.path().join(file))
    };
    let of_core = paths("core").map(|path| path.display().to_string());
    let flags: Vec<String> = ["--tls-cert", "--tls-key", "--tls-ca"]
        .into_iter()
        .zip(of_core)
        .flat_map(|(flag, path)| [flag.to_owned(), path])
        .collect();
    let mut cluster = Cluster::launch(binary, &flags)?;
    let cores = cluster.cores();
    let of_sidecars = paths("sidecar");
    let way = Way {
        ping: PING_EVERY,
        connector: Connector::new(Some(credentials(&of_sidecars)?)),
    };
    wait_for("a leader", async || serving(&cores, &way).await.is_some()).await?;
    let tls: Vec<String> = std::iter::once("--tls".to_owned())
        .chain(of_sidecars.map(|path| path.display().to_string()))
        .collect();
    let fleet = Fleet::start(&cores, sidecars, &tls).await?;
    tokio::time::sleep(TTL / 2).await;
    let before = fleet.seen()?;
    let leader = serving(&cores, &way).await.context("a leader")?;
    cluster.nodes[leader].process.kill();
    // Longer than a lease, so that every missing renewal shows.
    tokio::time::sleep(TTL + TTL / 2).await;
    let after = fleet.seen()?;
    let case = Case::new("jeopardy", format!("{sidecars} sidecars"), number(sidecars));
    let run = case.by("sidelock", 0).figures([
        ("jeopardies_before", f64_of(before.jeopardies)),
        ("jeopardies", f64_of(after.jeopardies - before.jeopardies)),
        (
            "renewals_per_s",
            f64_of(after.acknowledged - before.acknowledged) / (TTL + TTL / 2).as_secs_f64(),
        ),
        ("failed_connects", f64_of(after.failed_connects)),
        ("lost_streams", f64_of(after.lost - before.lost)),
    ]);
    bench.record(run)?;
    let renewed = after.acknowledged > before.acknowledged;
    ensure!(renewed, "nobody was renewed after the leader's death");
    Ok(())
}

#[expect(
    clippy::cast_precision_loss,
    reason = "counts of a run are far below 2^52"
)]
fn f64_of(count: u64) -> f64 {
    count as f64
}
