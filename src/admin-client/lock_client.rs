//! Requests about locks. A sidecar finds the leader of the right cluster by itself; with a node, this client does.

use std::time::Duration;

use serde::Serialize;
use serde_json::Value;

use crate::client::Client;
use crate::cluster::ClusterClient;
use crate::error::ClientError;
use crate::staleness::Staleness;

/// During a move, two clusters name each other. With the pauses, a request waits for about 5 s.
const HOPS_MAX: u32 = 32;
/// Each pause is longer than the one before by this time.
const HOP_PAUSE: Duration = Duration::from_millis(10);

#[derive(Clone)]
pub enum LockClient {
    Sidecar(Client),
    Node(Client),
}

impl LockClient {
    /// Reads something about one lock.
    pub async fn get(&self, path: &str) -> Result<Value, ClientError> {
        let read = async |node: &Client| read_newest(node, path).await;
        match self {
            Self::Sidecar(sidecar) => sidecar.get(path).await,
            Self::Node(node) => Ok(follow(node, read).await?.0),
        }
    }

    /// Reads a page of a list. That of a node covers its own cluster.
    pub async fn get_page(&self, path: &str) -> Result<(Value, Option<Staleness>), ClientError> {
        match self {
            Self::Sidecar(sidecar) => sidecar.get_with_staleness(path).await,
            Self::Node(node) => read_newest(node, path).await,
        }
    }

    pub async fn post(&self, path: &str, body: &impl Serialize) -> Result<Value, ClientError> {
        let post = async |server: &Client| server.post(path, body).await;
        match self {
            Self::Sidecar(sidecar) => post(sidecar).await,
            Self::Node(node) => follow(node, post).await,
        }
    }
}

/// Only the leader learns who uses a delegated lock, and only a linearizable read is redirected to it. Without a leader, the
/// node says what it knows.
async fn read_newest(node: &Client, path: &str) -> Result<(Value, Option<Staleness>), ClientError> {
    let separator = if path.contains('?') { '&' } else { '?' };
    let newest = format!("{path}{separator}consistency=linearizable");
    match node.get_with_staleness(&newest).await {
        Err(error) if error.is_node_unavailable() => {
            let cached = format!("{path}{separator}consistency=cached");
            node.get_with_staleness(&cached).await
        }
        answer => answer,
    }
}

/// Sends the request to the cluster that serves its lock.
async fn follow<T>(
    first: &Client,
    request: impl AsyncFn(&Client) -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let mut answer = request(first).await;
    for hop in 0..HOPS_MAX {
        let Err(ClientError::Problem {
            served_by: Some(next),
            ..
        }) = answer
        else {
            return answer;
        };
        tokio::time::sleep(HOP_PAUSE * hop).await;
        let cluster = ClusterClient::member(first, &next.cluster, &next.addresses);
        answer = match cluster.node().await {
            Ok(node) => request(&node).await,
            Err(error) => Err(error),
        };
        if let Err(ClientError::NotConnected(text) | ClientError::Unreachable(text)) = &mut answer {
            *text = format!("cluster {} serves the lock: {text}", next.cluster);
        }
    }
    answer.map_err(|error| match error.code() {
        "wrong-cluster" => ClientError::Unreachable(
            "no cluster serves the lock, because its move is not complete: see `sidelock fleet status`".to_owned(),
        ),
        _ => error,
    })
}
