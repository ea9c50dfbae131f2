//! An ordinary deployment: jobs at a moderate rate in several pods, with links and disks that take time.

mod deployment;
mod interruptions;
pub mod popular;
mod workloads;

use super::bench::Bench;
use deployment::{BASELINE, DELEGATED, Deployment, ETCD, UNDELEGATED};

pub async fn run(bench: &mut Bench) -> anyhow::Result<()> {
    let mut deployments =
        Deployment::start_all(bench, &[DELEGATED, BASELINE, UNDELEGATED, ETCD]).await?;
    workloads::run(bench, &mut deployments).await?;
    interruptions::run(bench, &mut deployments).await
}
