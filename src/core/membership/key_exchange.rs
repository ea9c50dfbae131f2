//! Gets the keys of the token issuer from other nodes that have newer ones. So a node with an empty disk has keys while the
//! issuer is down, and a node that cannot reach the issuer follows their rotation.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use super::local_node::LocalNode;
use crate::auth::issuer_keys::IssuerKeys;
use crate::raft::status::MemberStatus;
use sidelock_mutants::{self as mutants, Mutant};

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval of a node that has no keys, and so admits no sidecar with a token.
const KEYLESS_INTERVAL: Duration = Duration::from_millis(200);

/// Asks the other nodes regularly. Never ends.
pub async fn run(node: &LocalNode, keys: &IssuerKeys) {
    loop {
        let addresses = peer_addresses(node);
        join_all(addresses.iter().map(|address| ask(node, keys, address))).await;
        let interval = match keys.has_keys() {
            true => INTERVAL,
            false => KEYLESS_INTERVAL,
        };
        sleep(interval).await;
    }
}

async fn ask(node: &LocalNode, keys: &IssuerKeys, address: &str) {
    if mutants::is_active(Mutant::PeerKeysIgnored) {
        return;
    }
    let reply = node.peer_client().issuer_keys(address, keys.request());
    if let Ok(Some(set)) = reply.await
        && let Err(error) = keys.adopt(set, address)
    {
        tracing::warn!(address, error, "ignoring another node's keys for tokens");
    }
}

/// The other members. Until this node knows any, the nodes that its flags name.
fn peer_addresses(node: &LocalNode) -> BTreeSet<String> {
    let config = node.config();
    let members = node.group().as_ref().map(MemberStatus::list);
    let members = members.unwrap_or_default();
    if members.is_empty() {
        let peers = config.peers.iter();
        let peers = peers.filter(|peer| peer.node_id != config.node_id);
        let peers = peers.map(|peer| peer.address.clone());
        return peers.chain(config.join_address.clone()).collect();
    }
    let others = members.into_iter();
    let others = others.filter(|it| it.member.node_id != config.node_id);
    let address = |it: MemberStatus| match node.peer_addresses().get(it.raft_id) {
        Some(moved) => moved.to_string(),
        None => it.member.grpc_address,
    };
    others.map(address).collect()
}
