//! Chooses the node of a cluster that gets a request.

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::cli::client::{Client, ClientError};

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
