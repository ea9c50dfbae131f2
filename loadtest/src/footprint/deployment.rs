//! Three nodes and two sidecars with the memory limits of the chart and the injector, and a bystander at each sidecar.

use std::path::Path;
use std::time::Duration;

use super::bystander::Bystander;
use super::monitor::Monitor;
use crate::measure::usage;
use crate::peers::cgroup::ParentCgroup;
use crate::peers::sidelock::{Cluster, Pod, PodOptions};

const SIDECAR_LIMIT_MIB: u64 = 128;
const NODE_LIMIT_MIB: u64 = 1_024;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The monitors come last, because they remove the cgroups, which must be empty by then.
pub struct Deployment<'a> {
    bystanders: [Bystander; 2],
    /// The sidecar that gets the flood.
    pub flooded: Pod,
    pub other: Pod,
    pub cluster: Cluster,
    parent: &'a ParentCgroup,
    pub sidecars: Monitor,
    pub nodes: Monitor,
}

/// Kills and losses count from the start of the deployment, and peaks from the previous observation.
pub struct Observation {
    pub sidecar_kills: usize,
    pub node_kills: usize,
    pub sidecar_peak_mb: f64,
    pub node_peak_mb: f64,
    /// Whether the bystander at the flooded sidecar has lost its lock, and whether the other one has.
    pub lost: [bool; 2],
}

impl<'a> Deployment<'a> {
    pub async fn start(binary: &Path, parent: &'a ParentCgroup) -> anyhow::Result<Self> {
        let (sidecars, nodes) = (Monitor::start(), Monitor::start());
        let mut cgroups = Vec::new();
        for _ in 0..3 {
            cgroups.push(nodes.watch(parent.child(NODE_LIMIT_MIB)?));
        }
        let mut cluster = Cluster::start_in(binary, cgroups).await?;
        let flooded = limited_pod(&mut cluster, parent, &sidecars).await?;
        let other = limited_pod(&mut cluster, parent, &sidecars).await?;
        let bystanders = [
            Bystander::start(&flooded.url, "bystander/near").await?,
            Bystander::start(&other.url, "bystander/far").await?,
        ];
        Ok(Self {
            bystanders,
            flooded,
            other,
            cluster,
            parent,
            sidecars,
            nodes,
        })
    }

    /// Starts a sidecar with a new identity.
    pub async fn add_pod(&mut self) -> anyhow::Result<Pod> {
        limited_pod(&mut self.cluster, self.parent, &self.sidecars).await
    }

    /// Completes when the kernel kills a further process.
    pub async fn next_kill(&self) {
        let kills = || self.sidecars.kills() + self.nodes.kills();
        let before = kills();
        while kills() == before {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// The data directory of the largest node.
    pub fn disk_mb(&self) -> f64 {
        let sizes = self
            .cluster
            .nodes
            .iter()
            .map(|node| usage::disk_mb(&node.data));
        sizes.fold(0.0, f64::max)
    }

    pub async fn observe(&mut self) -> Observation {
        let [near, far] = &mut self.bystanders;
        let lost = tokio::join!(near.has_lost_lock(), far.has_lost_lock());
        Observation {
            sidecar_kills: self.sidecars.kills(),
            node_kills: self.nodes.kills(),
            sidecar_peak_mb: self.sidecars.take_peak_mb(),
            node_peak_mb: self.nodes.take_peak_mb(),
            lost: lost.into(),
        }
    }
}

async fn limited_pod(
    cluster: &mut Cluster,
    parent: &ParentCgroup,
    sidecars: &Monitor,
) -> anyhow::Result<Pod> {
    let cgroup = sidecars.watch(parent.child(SIDECAR_LIMIT_MIB)?);
    let options = PodOptions {
        cgroup: Some(&cgroup),
        ..PodOptions::default()
    };
    cluster.pod_as(options).await
}
