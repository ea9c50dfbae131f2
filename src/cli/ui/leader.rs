//! Keeps the page at the leader: only it measures contention, and knows refused tries and who uses a delegated lock.

use std::convert::Infallible;
use std::time::Duration;

use tokio::sync::watch;

use crate::admin_client::Client;
use crate::admin_client::cluster::best_node;
use crate::cli::operator::core_endpoint::CoreEndpoint;
use crate::views::cluster::ClusterStatusBody;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

pub struct LeaderTracker<'a> {
    core: &'a CoreEndpoint,
    shown: watch::Sender<Client>,
    last_status: ClusterStatusBody,
}

impl<'a> LeaderTracker<'a> {
    pub fn new(core: &'a CoreEndpoint, first: Client) -> (Self, watch::Receiver<Client>) {
        let (shown, receiver) = watch::channel(first);
        let last_status = ClusterStatusBody::default();
        (
            Self {
                core,
                shown,
                last_status,
            },
            receiver,
        )
    }

    pub async fn follow(&mut self) -> Infallible {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            self.update().await;
        }
    }

    /// Stays at a follower if only that can be reached, as through a tunnel.
    pub async fn update(&mut self) {
        let shown = self.shown.borrow().clone();
        let mut addresses = Vec::new();
        let mut nodes = Vec::new();
        if let Some(status) = read_status(&shown).await {
            self.last_status = status;
            let ClusterStatusBody { members, node, .. } = &self.last_status;
            addresses.extend(members.iter().find(|it| it.leader && it.node != *node));
        } else {
            addresses.extend(&self.last_status.members);
            nodes.extend(self.core.client());
        }
        // New clients also have the certificate after its renewal.
        nodes.extend(
            addresses
                .iter()
                .flat_map(|it| self.core.client_for(&it.http)),
        );
        // On this side of a tunnel, a member's address may belong to another cluster.
        if let Ok(node) = best_node(&nodes).await
            && let Some(status) = read_status(&node).await
            && status.cluster_id == self.last_status.cluster_id
        {
            self.shown.send_replace(node);
        }
    }
}

async fn read_status(node: &Client) -> Option<ClusterStatusBody> {
    node.read("/v1/cluster").await.ok()
}
