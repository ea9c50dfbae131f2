//! The clusters that a command covers, and reads and changes at all of them.

use std::time::Duration;

use futures::{StreamExt, stream};

use super::coverage::note_missing;
use crate::admin_client::cluster::best_node;
use crate::admin_client::{Client, ClientError};
use crate::cli::answers;
use crate::cli::exit::{self, Failure};
use crate::cli::print;
use crate::table::fleet::placement::FIRST_CLUSTER;
use crate::views::fleet::directory::{FleetDirectory, partial_change_text};

/// How many clusters are called at once. Each takes a connection to each of its nodes.
const CONCURRENT_CLUSTERS_MAX: usize = 32;
/// How long a list waits for each answer of another cluster. It asks twice: the leader, and then any node.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub struct ClusterChoice {
    /// In a fleet, apply the command only to this cluster. Default: all clusters
    #[arg(long, value_name = "NAME", global = true)]
    pub only_cluster: Option<String>,
}

#[derive(Clone)]
pub struct Target {
    pub name: String,
    nodes: Vec<Client>,
}

impl Target {
    pub async fn client(&self) -> Result<Client, ClientError> {
        best_node(&self.nodes).await
    }
}

pub struct Targets {
    /// Never empty. The cluster at --core-url comes first.
    covered: Vec<Target>,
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
        let others = targets.covered.iter_mut().skip(1);
        for node in others.flat_map(|target| &mut target.nodes) {
            *node = node.with_read_timeout(LIST_TIMEOUT);
        }
        Ok(targets)
    }

    /// Asks the leader, so that the change misses no cluster that has just joined.
    pub async fn for_changes(node: &Client, only: Option<&str>) -> Result<Self, Failure> {
        Self::new(node, &read_directory(node, "linearizable").await?, only)
    }

    fn new(node: &Client, directory: &FleetDirectory, only: Option<&str>) -> Result<Self, Failure> {
        let mut all = all_clusters(node, directory);
        let own = all[0].name.clone();
        let (only, reason) = match only {
            Some(only) => (only, "--only-cluster names another one"),
            None if directory.is_detached() => (
                own.as_str(),
                "the cluster at --core-url was removed from the fleet, or restored and not added again",
            ),
            None => {
                return Ok(Self {
                    covered: all,
                    left_out: Vec::new(),
                });
            }
        };
        let covered = vec![take_named(&mut all, only)?];
        let left_out: Vec<String> = all.into_iter().map(|it| it.name).collect();
        for name in &left_out {
            note_missing(name, reason);
        }
        Ok(Self { covered, left_out })
    }

    pub fn all(&self) -> &[Target] {
        &self.covered
    }

    pub fn named(mut self, name: &str) -> Result<Target, Failure> {
        take_named(&mut self.covered, name)
    }

    pub fn is_fleet(&self) -> bool {
        self.covered.len() + self.left_out.len() > 1
    }

    /// The result of each cluster, with its name.
    pub async fn ask<T>(
        &self,
        request: impl AsyncFn(&Client) -> Result<T, Failure>,
    ) -> Vec<(String, Result<T, Failure>)> {
        ask_each(&self.covered, &request).await
    }

    /// Makes a change that can be repeated. If the first cluster refuses it, no other gets it.
    ///
    /// # Errors
    /// Unless all clusters have confirmed the change. The message names those that have.
    pub async fn change<T>(
        &self,
        change: impl AsyncFn(&Client) -> Result<T, Failure>,
    ) -> Result<Vec<(String, T)>, Failure> {
        let (first, others) = (&self.covered[0], &self.covered[1..]);
        let mut done = vec![(first.name.clone(), change(&first.client().await?).await?)];
        let (mut failed, mut exit_code) = (Vec::new(), exit::UNAVAILABLE);
        for (name, result) in ask_each(others, &change).await {
            match result {
                Ok(value) => done.push((name, value)),
                Err(failure) => {
                    if failure.exit_code != exit::UNAVAILABLE {
                        exit_code = exit::FAILED;
                    }
                    failed.push((name, failure.message));
                }
            }
        }
        if failed.is_empty() {
            return Ok(done);
        }
        let reached: Vec<String> = done.into_iter().map(|(name, _)| name).collect();
        let text = partial_change_text(&reached, &failed);
        Err(Failure::new(exit_code, print::sanitize(&text)))
    }

    /// Deletes a rule. It is "not found" only if no cluster had it: an earlier attempt may have reached some.
    pub async fn delete(&self, path: &str) -> Result<(), Failure> {
        let delete = async |client: &Client| match client.delete(path).await {
            Ok(_) => Ok(None),
            Err(error) if error.code() == "not-found" => Ok(Some(error)),
            Err(error) => Err(Failure::from(error)),
        };
        let absent = self.change(delete).await?.into_iter().map(|(_, it)| it);
        match absent.reduce(Option::and).flatten() {
            Some(error) => Err(error.into()),
            None => Ok(()),
        }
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
    // Earlier releases have only the second route, or no fleets.
    for path in [path.as_str(), "/v1/fleet"] {
        match node.get(path).await {
            Err(error) if error.code() == "not-found" => {}
            // The caller may still have the right for the command itself. The node then forwards a change.
            Err(error) if error.code() == "forbidden" => {
                print::note(
                    "you may not see whether other clusters share these locks, so only this node is asked",
                );
                break;
            }
            answer => return answers::parse(&answer?),
        }
    }
    Ok(FleetDirectory::default())
}

fn all_clusters(node: &Client, directory: &FleetDirectory) -> Vec<Target> {
    // The operator may reach this cluster only at --core-url, for example through a tunnel.
    let own = match &directory.name {
        Some(name) => Target {
            name: name.clone(),
            nodes: vec![node.only_for(name)],
        },
        None => Target {
            name: FIRST_CLUSTER.to_owned(),
            nodes: vec![node.clone()],
        },
    };
    let others = directory.others().map(|(name, cluster)| Target {
        name: name.clone(),
        nodes: node.only_for(name).at_each(&cluster.http),
    });
    std::iter::once(own).chain(others).collect()
}

fn take_named(targets: &mut Vec<Target>, name: &str) -> Result<Target, Failure> {
    if let Some(index) = targets.iter().position(|it| it.name == name) {
        return Ok(targets.remove(index));
    }
    let known: Vec<&str> = targets.iter().map(|it| it.name.as_str()).collect();
    let text = format!("there is no cluster {name:?}, only {}", known.join(", "));
    Err(Failure::usage(text))
}

async fn ask_each<T>(
    targets: &[Target],
    request: &impl AsyncFn(&Client) -> Result<T, Failure>,
) -> Vec<(String, Result<T, Failure>)> {
    let requests = targets.iter().map(|target| async move {
        let result = match target.client().await {
            Ok(client) => request(&client).await,
            Err(error) => Err(error.into()),
        };
        (target.name.clone(), result)
    });
    let results = stream::iter(requests).buffered(CONCURRENT_CLUSTERS_MAX);
    results.collect().await
}
