//! Requests to a cluster, and the choice of the node that gets them.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use reqwest::Method;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::answer::parse;
use crate::client::{Client, REQUEST_TIMEOUT};
use crate::error::ClientError;
use crate::exit::Failure;
use sidelock_platform::clock::{BootClock, Clock};
use sidelock_views::cluster::ClusterStatusBody;
use sidelock_views::fleet::body::{ClusterBody, FleetBody};
use sidelock_views::fleet::moves::GiveAwayResult;
use sidelock_views::fleet::requests::{FleetChange, GiveAwayBody};

/// How long a request is repeated while a cluster elects a leader.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a read waits until the nodes of a cluster have a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// A membership change waits until the new node has caught up.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);

/// The nodes of one cluster.
#[derive(Clone)]
pub struct ClusterClient {
    nodes: Vec<Client>,
    /// Gets each request first, which saves the probes of [`best_node`].
    preferred: Option<Client>,
}

impl ClusterClient {
    pub fn new(nodes: Vec<Client>) -> Self {
        let preferred = None;
        Self { nodes, preferred }
    }

    /// The member `name` of a fleet, with the credentials of `client`. Its nodes forward no change.
    pub fn member(client: &Client, name: &str, addresses: &[String]) -> Self {
        Self::new(client.only_for(name).at_each(addresses))
    }

    /// Lets [`Self::request`] try this node first. It must be one of the cluster's nodes.
    pub fn prefer(&mut self, node: Client) {
        self.preferred = (self.nodes.len() > 1).then_some(node);
    }

    pub fn set_read_timeout(&mut self, timeout: Duration) {
        for node in &mut self.nodes {
            *node = node.with_read_timeout(timeout);
        }
    }

    pub async fn node(&self) -> Result<Client, ClientError> {
        best_node(&self.nodes).await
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
        let send = async |node: Client| node.request(method.clone(), path, body, timeout).await;
        if let Some(node) = self.preferred.clone() {
            match send(node).await {
                Err(error) if error.is_node_unavailable() => {}
                answer => return answer,
            }
        }
        loop {
            let attempt = async {
                let answer = send(self.node().await?).await;
                // A ready node may still redirect to a dead leader, while another one knows the new leader.
                if answer.as_ref().is_err_and(|it| {
                    it.is_node_unavailable() && !matches!(it, ClientError::Problem { .. })
                }) {
                    for node in &self.nodes {
                        if let Ok(body) = send(node.clone()).await {
                            return Ok(body);
                        }
                    }
                }
                answer
            };
            match attempt.await {
                Err(error) if error.is_node_unavailable() && BootClock.now() < deadline => {}
                answer => return answer,
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn write(&self, method: Method, path: &str, body: Value) -> Result<Value, Failure> {
        let answer = self.request(method, path, Some(&body), OUTAGE_TIMEOUT);
        Ok(answer.await?)
    }

    pub async fn send(&self, change: &FleetChange) -> Result<(), Failure> {
        let (method, path, body) = change.to_request();
        self.write(method, &path, body).await.map(drop)
    }

    pub async fn give_away(
        &self,
        slot: u16,
        body: &GiveAwayBody,
    ) -> Result<GiveAwayResult, Failure> {
        let path = format!("/v1/fleet/slots/{slot}/give-away");
        Ok(parse(&self.write(Method::POST, &path, json!(body)).await?)?)
    }

    pub async fn retire(&self) -> Result<(), Failure> {
        let answer = self.write(Method::POST, "/v1/fleet/retire", json!({}));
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
        parse(&answer).map_err(|error| {
            Failure::failed(format_args!("{path}: {}", Failure::from(error).message))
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

/// The node that is ready first, else any that answers: without a quorum, it still has lists and backups. All are asked at
/// once, so that one that hangs costs no time.
pub async fn best_node(nodes: &[Client]) -> Result<Client, ClientError> {
    if let [only] = nodes {
        return Ok(only.clone());
    }
    let mut probes = FuturesUnordered::new();
    for node in nodes {
        probes.push(async move { (node, node.get("/readyz").await) });
    }
    let mut best = Err(ClientError::Unreachable("no address is known".to_owned()));
    while let Some((node, answer)) = probes.next().await {
        match answer {
            Ok(_) => return Ok(node.clone()),
            Err(error) if error.code() == "not-ready" => best = Ok(node.clone()),
            Err(error) => best = best.or(Err(error)),
        }
    }
    best
}

/// Changes the nodes, and returns the status of the cluster afterwards.
pub async fn change_members(
    client: &Client,
    verb: &str,
    node: Option<u16>,
) -> Result<Value, ClientError> {
    let body = node.map_or_else(|| json!({}), |node| json!({ "node": node }));
    let path = format!("/v1/cluster/{verb}");
    client
        .request(Method::POST, &path, Some(&body), CHANGE_TIMEOUT)
        .await
}
