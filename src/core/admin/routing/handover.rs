//! Opens a slot that this cluster has given away, in case the operator's command ends before it has done so.
//!
//! The request is the one that the command sends, with the same operator. So it is as safe as any request that arrives twice.

use std::sync::Arc;
use std::time::Duration;

use super::forward::FORWARD_TIMEOUT;
use crate::admin::context::AdminContext;
use sidelock_admin_client::Client;
use sidelock_admin_client::cluster::ClusterClient;
use sidelock_views::fleet::moves::HandoverBody;
use sidelock_views::fleet::requests::{FleetChange, OpenBody};

/// The command needs milliseconds, and also knows whether the slot is to be pinned.
const PAUSE: Duration = Duration::from_secs(10);
/// The other cluster may be down for ten minutes.
const ATTEMPTS_MAX: u32 = 60;

pub(in crate::admin) async fn open_later(
    admin: Arc<AdminContext>,
    operator: Option<Arc<str>>,
    slot: u16,
    handover: HandoverBody,
) {
    let directory = admin.fleet_directory().unwrap_or_default();
    let name = handover.cluster;
    let next = directory.clusters.get(&name);
    let Some(next) = next.filter(|_| !directory.is_detached()) else {
        return;
    };
    let body = OpenBody {
        cluster: name.clone(),
        cluster_id: next.id.clone(),
        epoch: handover.epoch,
        last_token: handover.last_token,
        revision: handover.revision,
        pinned: false,
        last_values: handover.last_values,
    };
    let (method, path, body) = FleetChange::Open { slot, body }.to_request();
    let credentials = admin.access_control.credentials.as_ref();
    for _ in 0..ATTEMPTS_MAX {
        tokio::time::sleep(PAUSE).await;
        // A new client has the present certificate.
        let Ok(client) = Client::for_peers(credentials, operator.clone()) else {
            continue;
        };
        let cluster = ClusterClient::member(&client, &name, &next.http);
        let Ok(node) = cluster.node().await else {
            continue;
        };
        let sent = node.request(method.clone(), &path, Some(&body), FORWARD_TIMEOUT);
        match sent.await {
            Ok(_) => return,
            // For example, the slot has moved on since.
            Err(error) if error.is_refusal() => {
                return tracing::debug!(slot, reason = ?error, "slot not opened again");
            }
            Err(_) => {}
        }
    }
    tracing::warn!(
        slot,
        cluster = name,
        "the next cluster of a slot does not answer; check `sidelock fleet status`"
    );
}
