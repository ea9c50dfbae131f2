//! The clusters that a command covers.

use std::time::Duration;

use super::coverage::note_missing;
use crate::admin_client::cluster::ClusterClient;
use crate::admin_client::fleet::{ByCluster, FleetClient};
use crate::admin_client::lock_client::LockClient;
use crate::admin_client::{Client, ClientError};
use crate::cli::exit::Failure;
use crate::cli::print;
use crate::table::fleet::placement::FIRST_CLUSTER;
use crate::views::fleet::directory::FleetDirectory;

/// How long a list waits for each answer of another cluster. It asks twice: the leader, and then any node.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub struct ClusterChoice {
    /// In a fleet, apply the command only to this cluster. Default: all clusters
    #[arg(long, value_name = "NAME", global = true)]
    pub only_cluster: Option<String>,
}

pub struct Targets {
    /// Never empty. The cluster at --core-url comes first.
    pub covered: FleetClient,
    /// The other clusters of the fleet.
    pub left_out: Vec<String>,
}

impl Targets {
    /// Needs no quorum.
    pub async fn for_reads(node: &Client, only: Option<&str>) -> Result<Self, Failure> {
        let directory = match read_directory(node, "cached").await {
            Err(error @ ClientError::Problem { .. }) if error.is_outage() => {
                print::note("the node cannot say now whether other clusters share its locks");
                FleetDirectory::default()
            }
            directory => directory?,
        };
        Self::new(node, &directory, only)
    }

    /// All clusters, for a list that can name those that it lacks. So a cluster that hangs does not hold it up for long.
    pub async fn for_lists(node: &Client) -> Result<Self, Failure> {
        let mut targets = Self::for_reads(node, None).await?;
        for (_, other) in targets.covered.clusters.iter_mut().skip(1) {
            other.set_read_timeout(LIST_TIMEOUT);
        }
        Ok(targets)
    }

    /// Asks the leader, so that the change misses no cluster that has just joined.
    pub async fn for_changes(node: &Client, only: Option<&str>) -> Result<Self, Failure> {
        Self::new(node, &read_directory(node, "linearizable").await?, only)
    }

    fn new(node: &Client, directory: &FleetDirectory, only: Option<&str>) -> Result<Self, Failure> {
        let mut covered = FleetClient::others(node, directory);
        // The operator may reach this cluster only at --core-url, for example through a tunnel.
        let (own, node) = match &directory.name {
            Some(name) => (name.as_str(), node.only_for(name)),
            None => (FIRST_CLUSTER, node.clone()),
        };
        let first = (own.to_owned(), ClusterClient::new(vec![node]));
        covered.clusters.insert(0, first);
        let left_out = Vec::new();
        let mut targets = Self { covered, left_out };
        let (only, reason) = match only {
            Some(only) => (only, "--only-cluster names another one"),
            None if directory.is_detached() => (
                own,
                "the cluster at --core-url was removed from the fleet, or restored and not added again",
            ),
            None => return Ok(targets),
        };
        targets.named(only)?;
        let all = &mut targets.covered.clusters;
        for (name, _) in all.extract_if(.., |(name, _)| name != only) {
            note_missing(&name, reason);
            targets.left_out.push(name);
        }
        Ok(targets)
    }

    pub fn named(&self, name: &str) -> Result<ClusterClient, Failure> {
        let all = &self.covered.clusters;
        if let Some((_, cluster)) = all.iter().find(|(known, _)| known == name) {
            return Ok(cluster.clone());
        }
        let known: Vec<&str> = all.iter().map(|(name, _)| name.as_str()).collect();
        let text = format!("there is no cluster {name:?}, only {}", known.join(", "));
        Err(Failure::usage(text))
    }

    pub fn is_fleet(&self) -> bool {
        self.covered.clusters.len() + self.left_out.len() > 1
    }

    /// Reads the parts of a list, and names the clusters that it lacks. Fails only if no cluster answers.
    pub async fn gather<T>(
        &self,
        read: impl AsyncFn(LockClient) -> Result<T, Failure>,
    ) -> Result<(ByCluster<T>, Vec<String>), Failure> {
        let read = |node| read(LockClient::Node(node));
        let results = self.covered.ask_all(read).await;
        let has_answer = results.iter().any(|(_, result)| result.is_ok());
        let (mut parts, mut missing) = (Vec::new(), self.left_out.clone());
        for (cluster, result) in results {
            match result {
                Err(failure) if has_answer => {
                    note_missing(&cluster, &failure.message);
                    missing.push(cluster);
                }
                part => parts.push((cluster, part?)),
            }
        }
        Ok((parts, missing))
    }
}

/// For commands that concern one cluster by their nature. They have done their work, so a failure here does not fail them.
pub async fn note_other_clusters(node: &Client, advice: &str) {
    let directory = read_directory(node, "cached").await.unwrap_or_default();
    let others = directory.other_names().join(", ");
    if let Some(own) = directory.name.filter(|_| !others.is_empty()) {
        print::note(&format!(
            "this covers cluster {own}, and not {others}: {advice}"
        ));
    }
}

async fn read_directory(node: &Client, consistency: &str) -> Result<FleetDirectory, ClientError> {
    let path = format!("/v1/fleet/clusters?consistency={consistency}");
    match node.read(&path).await {
        // `sidelock replay` lacks the route, too.
        Err(error) if error.code() == "not-found" => node.check_release().await?,
        // The caller may still have the right for the command itself. The node then forwards a change.
        Err(error) if error.code() == "forbidden" => print::note(
            "you may not see whether other clusters share these locks, so only this node is asked",
        ),
        directory => return directory,
    }
    Ok(FleetDirectory::default())
}
