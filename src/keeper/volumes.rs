//! Deletes the volumes of removed nodes, and lets those of the others grow.

use clap::builder::BoolishValueParser;
use serde_json::json;

use super::kubernetes::{Kind, Kubernetes, text};
use super::membership;
use super::nodes::{NODES_MAX, Nodes};
use super::workload::Workload;
use sidelock_admin_client::exit::Failure;
use sidelock_injector::quantity;
use sidelock_views::cluster::ClusterStatusBody;

#[derive(Debug, clap::Args)]
pub struct VolumeArgs {
    /// Delete the volume claim of a node that has left the cluster
    #[arg(long, env = "SIDELOCK_KEEPER_DELETE_REMOVED", value_parser = BoolishValueParser::new())]
    delete_removed: bool,
    /// Enlarge the nodes' volume claims to this size, such as 16Gi. This is needed because a StatefulSet's volume claim
    /// template cannot be changed
    #[arg(long, value_name = "SIZE", env = "SIDELOCK_KEEPER_VOLUME_SIZE")]
    volume_size: Option<String>,
}

impl VolumeArgs {
    /// The cluster never accepts the disk of a removed node again. `status` is the leader's view.
    pub async fn delete_removed(
        &self,
        kubernetes: &Kubernetes,
        nodes: &Nodes,
        workload: &Workload,
        status: &ClusterStatusBody,
    ) -> Result<(), Failure> {
        let surplus = workload.replicas.saturating_add(1)..=NODES_MAX;
        for node in surplus.filter(|node| self.delete_removed && !workload.pods.contains_key(node))
        {
            let name = claim_name(workload, node);
            let claim = kubernetes.get(Kind::VolumeClaim, &name).await?;
            let Some(claim) = claim.filter(|it| it["metadata"]["deletionTimestamp"].is_null())
            else {
                continue;
            };
            if !membership::is_agreed_gone(nodes, status, node).await {
                let text =
                    format!("{name} stays until all members confirm that node {node} has left");
                return Err(Failure::unavailable(text));
            }
            kubernetes
                .delete(Kind::VolumeClaim, &name, text(&claim["metadata"]["uid"]))
                .await?;
            tracing::info!(
                claim = name,
                node,
                "deleted the volume of a node that has left the cluster"
            );
        }
        Ok(())
    }

    /// Never makes a claim smaller: Kubernetes cannot shrink volumes.
    pub async fn grow(&self, kubernetes: &Kubernetes, workload: &Workload) -> Result<(), Failure> {
        let Some(size) = &self.volume_size else {
            return Ok(());
        };
        let unsupported = || Failure::usage(format!("{size:?} is not a size such as 16Gi or 20G"));
        let wanted = quantity::bytes(size).ok_or_else(unsupported)?;
        for node in 1..=workload.replicas.min(NODES_MAX) {
            let name = claim_name(workload, node);
            let claim = kubernetes
                .get(Kind::VolumeClaim, &name)
                .await?
                .unwrap_or_default();
            let requested =
                quantity::bytes(text(&claim["spec"]["resources"]["requests"]["storage"]));
            // Kubernetes accepts a new size only for a claim that has its volume.
            if claim["status"]["phase"] == "Bound" && requested.is_some_and(|bytes| bytes < wanted)
            {
                let patch = json!({"spec": {"resources": {"requests": {"storage": size}}}});
                kubernetes.patch(Kind::VolumeClaim, &name, &patch).await?;
                tracing::info!(claim = name, size, "requested a larger volume");
            }
        }
        Ok(())
    }
}

fn claim_name(workload: &Workload, node: u16) -> String {
    format!("data-{}", workload.pod_name(node))
}
