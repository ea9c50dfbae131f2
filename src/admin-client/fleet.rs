//! Reads and changes at several clusters of a fleet.

use std::time::Duration;

use futures::{StreamExt, stream};
use serde_json::Value;

use crate::client::Client;
use crate::cluster::ClusterClient;
use crate::error::ClientError;
use crate::exit::{self, Failure};
use sidelock_config::inert_text;
use sidelock_views::fleet::directory::FleetDirectory;

/// Each cluster takes a connection to each of its nodes.
const CONCURRENT_CLUSTERS_MAX: usize = 32;

/// Something for each cluster, with the cluster's name.
pub type ByCluster<T> = Vec<(String, T)>;

#[derive(Clone)]
pub struct FleetClient {
    pub clusters: ByCluster<ClusterClient>,
    /// How long each cluster has for the choice of a node and the request together.
    pub time_limit: Duration,
    /// How many clusters are called at once.
    pub concurrency: usize,
}

/// A change that has not reached all clusters.
pub struct PartialChange {
    /// The clusters that have not confirmed it.
    pub missing: Vec<String>,
    /// The message also names those that have.
    pub failure: Failure,
}

impl FleetClient {
    /// All clusters but the one that the directory comes from, with the credentials of `client` and without a time limit.
    pub fn others(client: &Client, directory: &FleetDirectory) -> Self {
        let clusters = directory
            .others()
            .map(|(name, it)| (name.clone(), ClusterClient::member(client, name, &it.http)));
        Self {
            clusters: clusters.collect(),
            time_limit: Duration::MAX,
            concurrency: CONCURRENT_CLUSTERS_MAX,
        }
    }

    /// Sends a request to one node of each cluster.
    pub async fn ask_all<T, F>(
        &self,
        request: impl Fn(Client) -> F,
    ) -> ByCluster<Result<T, Failure>>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let mut requests = Vec::new();
        for (name, cluster) in &self.clusters {
            let sent = async { request(cluster.node().await?).await };
            requests.push(async move {
                let result = tokio::time::timeout(self.time_limit, sent).await;
                let late = |_elapsed| Err(Failure::unavailable("no answer in time"));
                (name.clone(), result.unwrap_or_else(late))
            });
        }
        let results = stream::iter(requests).buffered(self.concurrency);
        results.collect().await
    }

    /// Makes a change that can be repeated. If the first cluster refuses it, no other gets it. There must be a first one.
    pub async fn change_all<T, F>(
        &self,
        change: impl Fn(Client) -> F,
    ) -> Result<ByCluster<T>, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let mut others = self.clone();
        let (name, cluster) = others.clusters.remove(0);
        let first = (name, change(cluster.node().await?).await?);
        let done = others.finish_change(first, change).await;
        done.map_err(|partial| partial.failure)
    }

    /// Sends these clusters a change that another one has accepted. `first` has the name and the result of that one.
    pub async fn finish_change<T, F>(
        &self,
        first: (String, T),
        change: impl Fn(Client) -> F,
    ) -> Result<ByCluster<T>, PartialChange>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let (mut done, mut missing, mut reasons) = (vec![first], Vec::new(), Vec::new());
        let mut exit_code = exit::UNAVAILABLE;
        for (name, result) in self.ask_all(change).await {
            match result {
                Ok(value) => done.push((name, value)),
                Err(failure) => {
                    if failure.exit_code != exit::UNAVAILABLE {
                        exit_code = exit::FAILED;
                    }
                    reasons.push(format!("{name} ({})", failure.message));
                    missing.push(name);
                }
            }
        }
        if missing.is_empty() {
            return Ok(done);
        }
        let reached: Vec<String> = done.into_iter().map(|(name, _)| name).collect();
        let text = format!(
            "the change is in force in {}, but not confirmed by {}; repeat it to finish",
            reached.join(", "),
            reasons.join(", ")
        );
        let failure = Failure::new(exit_code, inert_text::escape(&text));
        Err(PartialChange { missing, failure })
    }

    /// Deletes a rule. It is "not found" only if no cluster had it: an earlier attempt may have reached some.
    pub async fn delete(&self, path: &str) -> Result<(), Failure> {
        let delete = async |node: Client| allow_absent(node.delete(path).await);
        let answers = self.change_all(delete).await?.into_iter();
        match answers.map(|(_, it)| it).reduce(Result::or) {
            Some(Err(error)) => Err(error.into()),
            Some(Ok(_)) | None => Ok(()),
        }
    }
}

/// A cluster that lacks a rule has not failed, so `not-found` becomes the inner error.
pub fn allow_absent(
    answer: Result<Value, ClientError>,
) -> Result<Result<Value, ClientError>, Failure> {
    match answer {
        Err(error) if error.code() != "not-found" => Err(error.into()),
        answer => Ok(answer),
    }
}
