//! What operators do with a node whose table is full: restart it, replace its disk, and back it up.

use std::time::Duration;

use anyhow::{Context, ensure};
use hyper::Method;
use tokio::process::Command;

use super::deployment::Deployment;
use crate::clients::http::Http;
use crate::clients::unique;
use crate::measure::scrape::{APPLIED_INDEX, PURGED_INDEX, SNAPSHOT_INDEX, scrape};
use crate::measure::usage;
use crate::peers::process::wait_for;
use crate::peers::scratch;
use crate::peers::sidelock::{Cluster, Node, Pod};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Few enough that most requests get a log entry of their own.
const LOG_WRITERS: usize = 4;

#[derive(Debug, Clone, Copy)]
pub enum Step {
    Restart,
    ReplaceDisk,
    Backup,
}

impl Step {
    pub const ALL: [Self; 3] = [Self::Restart, Self::ReplaceDisk, Self::Backup];

    pub fn name(self) -> &'static str {
        match self {
            Self::Restart => "restart",
            Self::ReplaceDisk => "new disk",
            Self::Backup => "backup",
        }
    }

    /// Returns the figures that only this step has.
    pub async fn run(
        self,
        deployment: &mut Deployment<'_>,
    ) -> anyhow::Result<Vec<(&'static str, f64)>> {
        ensure!(deployment.nodes.kills() == 0, "a node was killed before");
        let cluster = &mut deployment.cluster;
        let leader = cluster.leader().await.context("no leader")?;
        let follower = (leader + 1) % cluster.nodes.len();
        let applied = metric(&cluster.nodes[leader], APPLIED_INDEX).await?;
        match self {
            Self::Restart => {
                cluster.nodes[follower].process.kill();
                cluster.restart(follower)?;
                caught_up(&cluster.nodes[follower], applied).await?;
                Ok(Vec::new())
            }
            Self::ReplaceDisk => {
                let is_purged = metric(&cluster.nodes[leader], PURGED_INDEX).await? > 0.0;
                replace_disk(cluster, follower, leader).await?;
                caught_up(&cluster.nodes[follower], applied).await?;
                let has_snapshot = metric(&cluster.nodes[follower], SNAPSHOT_INDEX).await? > 0.0;
                Ok(vec![(
                    "snapshot_sent",
                    f64::from(is_purged && has_snapshot),
                )])
            }
            Self::Backup => {
                let folder = scratch("backup")?;
                let file = folder.path().join("backup").display().to_string();
                operate(cluster, leader, &["backup", "--out", &file]).await?;
                Ok(vec![("backup_mb", usage::disk_mb(folder.path()))])
            }
        }
    }
}

/// Makes log entries until the leader has purged the start of its log. Only then does an empty node need a snapshot.
pub async fn purge_log(deployment: &Deployment<'_>) -> anyhow::Result<()> {
    let cluster = &deployment.cluster;
    let leader = &cluster.nodes[cluster.leader().await.context("no leader")?];
    let purged = async {
        while metric(leader, PURGED_INDEX).await? < 1.0 {
            tokio::time::sleep(5 * POLL_INTERVAL).await;
        }
        Ok(())
    };
    let writers = (0..LOG_WRITERS).map(|_| write_entries(&deployment.other));
    tokio::select! {
        done = purged => done,
        failed = futures::future::try_join_all(writers) => failed.map(drop),
    }
}

/// The release of an unknown claim gets a log entry at once, even if the table is full. A renewal would wait 50 ms for one.
async fn write_entries(pod: &Pod) -> anyhow::Result<()> {
    let mut http = Http::connect(&pod.url).await?;
    let path = format!("/v1/claims/{}{}", unique(), unique());
    loop {
        let status = http.send(Method::DELETE, &path, "").await?.status;
        ensure!(
            status == 404 || status >= 500,
            "a release got status {status}"
        );
    }
}

async fn replace_disk(cluster: &mut Cluster, follower: usize, leader: usize) -> anyhow::Result<()> {
    cluster.rejoin_empty(follower, leader)?;
    let id = (follower + 1).to_string();
    let mut last = Ok(());
    // The command fails until the node has asked to join.
    let admitted = wait_for("the replaced node", async || {
        tokio::time::sleep(POLL_INTERVAL).await;
        last = operate(cluster, leader, &["cluster", "replace", &id]).await;
        last.is_ok()
    });
    admitted.await.or(last)
}

async fn operate(cluster: &Cluster, node: usize, args: &[&str]) -> anyhow::Result<()> {
    let mut command = Command::new(cluster.binary());
    command
        .args(args)
        .args(["--core-url", &cluster.nodes[node].url()]);
    let output = command.kill_on_drop(true).output().await?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}: {}", args[0], errors.trim());
    Ok(())
}

async fn caught_up(node: &Node, index: f64) -> anyhow::Result<()> {
    wait_for("the table of the node", async || {
        tokio::time::sleep(POLL_INTERVAL).await;
        metric(node, APPLIED_INDEX)
            .await
            .is_ok_and(|applied| applied >= index)
    })
    .await?;
    node.ready().await
}

async fn metric(node: &Node, name: &str) -> anyhow::Result<f64> {
    let counters = scrape(&node.url()).await?;
    counters
        .get(name)
        .copied()
        .with_context(|| format!("no metric {name}"))
}
