//! Chooses the node of a cluster that gets a request.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use reqwest::Method;
use serde_json::{Value, json};

use crate::client::Client;
use crate::error::ClientError;

/// A membership change waits until the new node has caught up.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);

/// The node that is ready first, else any that answers: without a quorum, it still has lists and backups. All are asked at
/// once, so that one that hangs costs no time.
pub async fn best_node(nodes: &[Client]) -> Result<Client, ClientError> {
    if let [only] = nodes {
        return Ok(only.clone());
    }
    let probes = nodes.iter();
    let mut probes: FuturesUnordered<_> = probes
        .map(|node| async move { (node, node.get("/readyz").await) })
        .collect();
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
