//! Gray failures: for each fault, the longest pause and the locks lost, beside etcd.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::ensure;
use futures::future::join_all;
use sidelock_testkit::faults::namespace;

use super::bench::{Bench, Case};
use crate::peers::{program, scratch};

/// Rows of the tests' table. The others are variants of these, or shift clocks, which works only for Sidelock.
const FAULTS: [&str; 18] = [
    "leader-out-of-reach",
    "only-follower-in-reach",
    "leader-port-blocked",
    "leader-loses-packets",
    "leader-isolated",
    "leader-cannot-send",
    "partial-partition",
    "leader-flaps",
    "resets",
    "black-holes",
    "all-syncs-300-650ms",
    "all-syncs-800ms",
    "all-syncs-2s",
    "leader-sync-hangs",
    "leader-writes-300-600ms",
    "leader-killed",
    "slow-follower-and-kill",
    "node-logs-full",
];

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    if let Err(why) = namespace::probe() {
        bench.print_line(&format!(
            "gray is left out: it needs network namespaces and nftables ({why})"
        ));
        return Ok(());
    }
    let binaries = bench.systems.binaries().clone();
    let mut peers = vec![("sidelock", binaries.sidelock)];
    peers.extend(binaries.baseline.map(|it| ("baseline", it)));
    if !bench.contestants(&["etcd-gateway"]).await?.is_empty() {
        peers.push(("etcd-gateway", program(Some(&binaries.built), "etcd")?));
    }
    bench.systems.clear();
    let faults = Vec::from_iter(FAULTS.into_iter().filter(|it| bench.options.has_case(it)));
    for round in 0..bench.options.rounds.unwrap_or(1) {
        for &fault in &faults {
            let case = Case::new("gray", fault, 0.0);
            // The systems mostly wait, so they can run at the same time.
            let runs = peers
                .iter()
                .map(|(peer, binary)| measure(peer, binary, fault));
            for ((peer, _), figures) in peers.iter().zip(join_all(runs).await) {
                bench.record(case.by(peer, round).with(figures?))?;
            }
        }
    }
    Ok(())
}

async fn measure(peer: &str, binary: &Path, fault: &str) -> anyhow::Result<BTreeMap<String, f64>> {
    let folder = scratch("gray")?;
    let mut command = tokio::process::Command::from(namespace::isolated(std::env::current_exe()?)?);
    command.args(["gray", peer]).arg(binary);
    command.arg(fault).arg(folder.path());
    let output = command.kill_on_drop(true).output().await?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{peer}, {fault}: {errors}");
    Ok(serde_json::from_slice(&output.stdout)?)
}

#[cfg(test)]
mod tests {
    use sidelock_testkit::faults::rows;

    #[test]
    fn every_fault_is_a_row_of_the_tests() {
        for fault in super::FAULTS {
            assert!(rows::named(fault).is_some(), "{fault}");
        }
    }
}
