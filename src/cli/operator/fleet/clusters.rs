//! The clusters of a fleet as their leaders report them, and requests to them.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use reqwest::Method;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::cli::client::{Client, ClientError, REQUEST_TIMEOUT};
use crate::cli::exit::{self, Failure};
use crate::cli::operator::core_endpoint::CoreEndpoint;
use crate::cli::operator::routing::nodes::best_node;
use crate::platform::clock::{BootClock, Clock};
use crate::views::cluster::ClusterStatusBody;
use crate::views::fleet::body::{ClusterBody, FleetBody};
use crate::views::fleet::owners::{Owner, owners, slot_ranges};

/// How long a request is repeated while a cluster elects a leader.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a read waits until the nodes of a cluster have a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How many ranges of slots are sent at once.
const RANGES_MAX: usize = 200;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The nodes of one cluster.
#[derive(Clone)]
pub struct ClusterClient {
    nodes: Vec<Client>,
}

impl ClusterClient {
    pub fn new(core: &CoreEndpoint, addresses: &[String]) -> Result<Self, Failure> {
        let nodes = addresses.iter().map(|address| core.client_for(address));
        Ok(Self {
            nodes: nodes.collect::<Result<_, _>>()?,
        })
    }

    /// Sends a request to any node, which redirects it to the leader. Repeats it during an outage, so it must be idempotent.
    pub async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        patience: Duration,
    ) -> Result<Value, ClientError> {
        let deadline = BootClock.now() + patience;
        let timeout = REQUEST_TIMEOUT + patience;
        loop {
            let mut last_error = None;
            for node in &self.nodes {
                match node.request(method.clone(), path, body, timeout).await {
                    Err(error) if error.is_outage() || error.code() == "not-ready" => {
                        last_error = Some(error);
                    }
                    result => return result,
                }
            }
            match last_error {
                Some(error) if BootClock.now() >= deadline => return Err(error),
                _ => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    }

    pub async fn post(&self, path: &str, body: &Value) -> Result<Value, Failure> {
        let answer = self.request(Method::POST, path, Some(body), OUTAGE_TIMEOUT);
        Ok(answer.await?)
    }

    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        let answer = match self.request(Method::GET, path, None, Duration::ZERO).await {
            // The nodes are up, and elect a leader.
            Err(error @ ClientError::Problem { .. }) if error.is_outage() => {
                let answer = self.request(Method::GET, path, None, ELECTION_TIMEOUT);
                answer.await?
            }
            answer => answer?,
        };
        serde_json::from_value(answer).map_err(|error| {
            let text = format_args!("unexpected response to {path}: {error}");
            Failure::new(exit::FAILED, text)
        })
    }

    /// The addresses of all nodes, with the region of the leader.
    pub async fn describe(&self, fleet: &FleetBody) -> Result<ClusterBody, Failure> {
        let status: ClusterStatusBody = self.get("/v1/cluster").await?;
        let members = status.members.into_iter();
        let (grpc, http) = members.map(|member| (member.grpc, member.http)).unzip();
        Ok(ClusterBody {
            id: fleet.cluster_id.clone(),
            region: fleet.region.clone(),
            grpc,
            http,
        })
    }
}

/// A cluster that has answered.
pub struct Cluster {
    pub client: ClusterClient,
    pub body: FleetBody,
}

/// The clusters of a fleet by name.
pub struct Clusters {
    pub reached: BTreeMap<String, Cluster>,
    /// Clusters that do not answer, with the reason.
    pub silent: BTreeMap<String, Failure>,
}

/// The name of a cluster without a fleet.
pub const ONLY_CLUSTER: &str = "(no fleet)";

impl Clusters {
    /// As [`Self::load`], for commands that move locks.
    ///
    /// # Errors
    /// There is no fleet. Or a cluster was restored from a backup, and `sidelock fleet add` has not brought it back yet: its
    /// tokens could be lower than those that it had granted.
    pub async fn load_to_move(core: &CoreEndpoint) -> Result<Self, Failure> {
        let clusters = Self::load(core).await?;
        if clusters.reached.contains_key(ONLY_CLUSTER) {
            let text = "there is no fleet: run `sidelock fleet add`";
            return Err(Failure::usage(text));
        }
        match clusters.restored().first() {
            Some(name) => Err(Failure::new(exit::FAILED, restored_hint(name))),
            None => Ok(clusters),
        }
    }

    /// Clusters that were restored from a backup, so that the others know them by their former ids.
    pub fn restored(&self) -> Vec<&str> {
        let (_, list) = self.newest_list();
        let reached = self.reached.iter();
        let restored = reached.filter(|(name, cluster)| {
            let listed = list.get(*name);
            listed.is_some_and(|listed| listed.id != cluster.body.cluster_id)
        });
        restored.map(|(name, _)| name.as_str()).collect()
    }

    /// Asks all clusters that the one at --core-url knows.
    pub async fn load(core: &CoreEndpoint) -> Result<Self, Failure> {
        let mut client = ClusterClient {
            nodes: vec![core.client()?],
        };
        let own: FleetBody = client.get("/v1/fleet").await?;
        if let Some(known) = own.name.as_ref().and_then(|name| own.clusters.get(name)) {
            // This node may fail meanwhile.
            client
                .nodes
                .extend(ClusterClient::new(core, &known.http)?.nodes);
        }
        let own_name = own.name.clone().unwrap_or_else(|| ONLY_CLUSTER.to_owned());
        let others = own.clusters.iter().filter(|(name, _)| **name != own_name);
        let others = others.map(async |(name, cluster)| {
            let reached = async {
                let mut client = ClusterClient::new(core, &cluster.http)?;
                if client.nodes.len() > 1 {
                    // Otherwise each request would wait for a first node that hangs.
                    let best = best_node(&client.nodes).await?;
                    client.nodes.insert(0, best);
                }
                let body = client.get("/v1/fleet").await?;
                Ok(Cluster { client, body })
            };
            (name.clone(), reached.await)
        });
        let others = join_all(others).await;
        let mut clusters = Self {
            reached: BTreeMap::from([(own_name, Cluster { client, body: own })]),
            silent: BTreeMap::new(),
        };
        for (name, reached) in others {
            match reached {
                Ok(cluster) => _ = clusters.reached.insert(name, cluster),
                Err(failure) => _ = clusters.silent.insert(name, failure),
            }
        }
        Ok(clusters)
    }

    /// # Errors
    /// A cluster does not answer.
    pub fn require_all(&self) -> Result<(), Failure> {
        match self.silent.iter().next() {
            None => Ok(()),
            Some((name, failure)) => Err(Failure::unavailable(format_args!(
                "cluster {name} must answer for this: {}",
                failure.message
            ))),
        }
    }

    pub fn get(&self, name: &str) -> Result<&Cluster, Failure> {
        if let Some(cluster) = self.reached.get(name) {
            return Ok(cluster);
        }
        match self.silent.get(name) {
            Some(failure) => Err(Failure::unavailable(format_args!(
                "cluster {name} does not answer: {}",
                failure.message
            ))),
            None => {
                let known: Vec<&str> = self.reached.keys().map(String::as_str).collect();
                Err(Failure::usage(format_args!(
                    "the fleet has no cluster {name:?}, only {}",
                    known.join(", ")
                )))
            }
        }
    }

    /// Where the slots are, as far as the clusters know that have answered.
    pub fn owners(&self) -> BTreeMap<u16, Owner> {
        let bodies = self.reached.iter();
        owners(&bodies.map(|(name, it)| (name.clone(), &it.body)).collect())
    }

    /// Whether a cluster can serve slots. Otherwise it was removed.
    pub fn is_member(&self, name: &str) -> bool {
        let reached = self.reached.get(name);
        reached.map_or_else(
            || self.newest_list().1.contains_key(name),
            |cluster| !cluster.body.removed,
        )
    }

    /// The list of clusters with the greatest version.
    pub fn newest_list(&self) -> (u64, BTreeMap<String, ClusterBody>) {
        let bodies = self.reached.values().map(|cluster| &cluster.body);
        let newest = bodies.max_by_key(|body| body.version);
        newest.map_or_else(Default::default, |body| {
            (body.version, body.clusters.clone())
        })
    }

    /// Sends the list of clusters and the places of all slots to each cluster that answers.
    pub async fn publish(
        &self,
        version: u64,
        list: &BTreeMap<String, ClusterBody>,
        owners: &BTreeMap<u16, Owner>,
    ) -> Result<(), Failure> {
        for (name, cluster) in &self.reached {
            let client = &cluster.client;
            client
                .put_fleet(name, (version, list), owners, false)
                .await?;
        }
        Ok(())
    }
}

pub fn restored_hint(name: &str) -> String {
    format!(
        "cluster {name} was restored from a backup: run `sidelock fleet add {name}=HOST:PORT` before anything else"
    )
}

impl ClusterClient {
    /// Tells the cluster `name` of its fleet.
    pub async fn put_fleet(
        &self,
        name: &str,
        (version, list): (u64, &BTreeMap<String, ClusterBody>),
        owners: &BTreeMap<u16, Owner>,
        joins: bool,
    ) -> Result<(), Failure> {
        // A body must not be too large, and the order of the parts does not matter.
        for slots in slot_ranges(owners).chunks(RANGES_MAX) {
            let update = json!({
                "name": name,
                "joins": joins,
                "version": version,
                "clusters": list,
                "slots": slots,
            });
            let sent = self.request(Method::PUT, "/v1/fleet", Some(&update), OUTAGE_TIMEOUT);
            sent.await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_with_another_id_than_the_others_know_was_restored() {
        let listed = |id: &str| ClusterBody {
            id: id.to_owned(),
            region: String::new(),
            grpc: Vec::new(),
            http: Vec::new(),
        };
        let list = BTreeMap::from([
            ("main".to_owned(), listed("1")),
            ("eu-1".to_owned(), listed("2")),
        ]);
        let cluster = |id: &str| Cluster {
            client: ClusterClient { nodes: Vec::new() },
            body: FleetBody {
                cluster_id: id.to_owned(),
                version: 1,
                clusters: list.clone(),
                ..FleetBody::default()
            },
        };
        let mut clusters = Clusters {
            reached: BTreeMap::from([
                ("main".to_owned(), cluster("1")),
                ("eu-1".to_owned(), cluster("2")),
            ]),
            silent: BTreeMap::new(),
        };
        assert!(clusters.restored().is_empty());
        clusters.reached.insert("eu-1".to_owned(), cluster("3"));
        assert_eq!(clusters.restored(), ["eu-1"]);
    }
}
