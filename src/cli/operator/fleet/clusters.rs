//! The clusters of a fleet as their leaders report them, and requests to them.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use reqwest::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::admin_client::cluster::best_node;
use crate::admin_client::{Client, ClientError, REQUEST_TIMEOUT};
use crate::cli::answers;
use crate::cli::exit::{self, Failure};
use crate::cli::operator::core_endpoint::CoreEndpoint;
use crate::fleet::slot_move::{Move, MoveError};
use crate::fleet::survey::FleetSurvey;
use crate::platform::clock::{BootClock, Clock};
use crate::views::cluster::ClusterStatusBody;
use crate::views::fleet::body::{ClusterBody, FleetBody};
use crate::views::fleet::moves::GiveAwayResult;
use crate::views::fleet::requests::{FleetChange, GiveAwayBody};

/// How long a request is repeated while a cluster elects a leader.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a read waits until the nodes of a cluster have a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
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

    async fn write(&self, method: Method, path: &str, body: Value) -> Result<Value, Failure> {
        let answer = self.request(method, path, Some(&body), OUTAGE_TIMEOUT);
        Ok(answer.await?)
    }

    pub async fn send(&self, change: &FleetChange) -> Result<(), Failure> {
        let (method, path, body) = match change {
            FleetChange::Update(body) => (Method::PUT, "/v1/fleet".to_owned(), to_json(body)),
            FleetChange::Open { slot, body } => {
                let path = format!("/v1/fleet/slots/{slot}/open");
                (Method::POST, path, to_json(body))
            }
        };
        self.write(method, &path, body).await.map(drop)
    }

    pub async fn give_away(
        &self,
        slot: u16,
        body: &GiveAwayBody,
    ) -> Result<GiveAwayResult, Failure> {
        let path = format!("/v1/fleet/slots/{slot}/give-away");
        let answer = self.write(Method::POST, &path, to_json(body)).await?;
        Ok(answers::parse(&answer)?)
    }

    pub async fn retire(&self) -> Result<(), Failure> {
        let answer = self.write(Method::POST, "/v1/fleet/retire", Map::new().into());
        answer.await.map(drop)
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

fn to_json(body: &impl Serialize) -> Value {
    serde_json::to_value(body).expect("all keys of a body are strings")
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
        match clusters.survey().restored().first() {
            Some(name) => Err(Failure::new(exit::FAILED, restored_hint(name))),
            None => Ok(clusters),
        }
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
        self.reached.get(name).ok_or_else(|| self.not_reached(name))
    }

    fn not_reached(&self, name: &str) -> Failure {
        match self.silent.get(name) {
            Some(failure) => Failure::unavailable(format_args!(
                "cluster {name} does not answer: {}",
                failure.message
            )),
            None => {
                let known: Vec<&str> = self.reached.keys().map(String::as_str).collect();
                Failure::usage(format_args!(
                    "the fleet has no cluster {name:?}, only {}",
                    known.join(", ")
                ))
            }
        }
    }

    pub fn move_failure(&self, error: MoveError) -> Failure {
        match error {
            MoveError::UnknownSlot(slot) => {
                Failure::new(exit::FAILED, format_args!("no cluster knows slot {slot}"))
            }
            MoveError::NotReached(name) => self.not_reached(&name),
            MoveError::Restored(name) => Failure::new(exit::FAILED, restored_hint(&name)),
            MoveError::Overtaken(Move { slot, to, .. }) => Failure::new(
                exit::FAILED,
                format_args!(
                    "another operator has moved slot {slot} to cluster {to} meanwhile: run the command again"
                ),
            ),
        }
    }

    pub fn survey(&self) -> FleetSurvey<'_> {
        FleetSurvey::new(self.reached.iter().map(|(name, it)| (name, &it.body)))
    }

    /// Sends each change to its cluster, in order. Stops at the first failure.
    pub async fn send(&self, changes: &[FleetChange]) -> Result<(), Failure> {
        for change in changes {
            self.get(change.cluster())?.client.send(change).await?;
        }
        Ok(())
    }
}

pub fn restored_hint(name: &str) -> String {
    format!(
        "cluster {name} was restored from a backup: run `sidelock fleet add {name}=HOST:PORT` before anything else"
    )
}
