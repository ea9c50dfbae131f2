//! Three nodes in this process that only this machine can reach.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;

use crate::core::backup::restore::RestoreOptions;
use crate::core::node::{Config, CoreNode, StartError};
use crate::platform::clock::BootClock;

const NODES: u16 = 3;
const PORT: u16 = 5626;

pub struct TestCluster {
    /// `None` once the node was killed.
    nodes: Vec<Option<CoreNode>>,
    addresses: Vec<String>,
}

impl TestCluster {
    /// Restores a backup. The nodes use addresses in 127.0.0.0/8 that nothing else uses, so the ports are free.
    pub async fn restore(backup: &Path, dir: &Path) -> Result<Self, StartError> {
        let (a, b) = rand::rng().random::<(u8, u8)>();
        let address = |node: u16| format!("127.{}.{b}.{node}:{PORT}", a.max(1));
        let peers: Vec<(u16, String)> = (1..=NODES).map(|node| (node, address(node))).collect();
        let started = peers.iter().map(|(node_id, address)| {
            let config = Config {
                node_id: *node_id,
                grpc_listen: address.parse().expect("an address and a port"),
                peers: peers.clone(),
                single_node: false,
                restore: Some(RestoreOptions {
                    path: backup.to_owned(),
                    quarantine: Some(Duration::ZERO),
                    token_floor: None,
                }),
                ..Config::single_node(dir.join(format!("node-{node_id}")))
            };
            CoreNode::start(config, Arc::new(BootClock))
        });
        let nodes = futures::future::try_join_all(started).await?;
        Ok(Self {
            nodes: nodes.into_iter().map(Some).collect(),
            addresses: peers.into_iter().map(|(_, address)| address).collect(),
        })
    }

    /// For sidecars.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// For operators: the URLs of the nodes that run.
    pub fn urls(&self) -> impl Iterator<Item = String> {
        let nodes = self.nodes.iter().flatten();
        nodes.map(|node| format!("http://{}", node.http_addr()))
    }

    /// Stops a node at once, as a crash does. Node ids begin with 1.
    pub fn kill(&mut self, node_id: usize) {
        if let Some(node) = self.nodes.get_mut(node_id.wrapping_sub(1)) {
            *node = None;
        }
    }
}
