//! The clusters of a fleet and their addresses: all that is needed to route an operator's request.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::body::ClusterBody;
use sidelock_table::Table;

/// Limits a request to the cluster with this name.
pub const CLUSTER_HEADER: &str = "sidelock-cluster";
/// The identity for which a node forwards a change.
pub const OPERATOR_HEADER: &str = "sidelock-operator";
/// The clusters that a response does not cover, separated by commas.
pub const MISSING_HEADER: &str = "sidelock-missing-clusters";
/// The same as a list in the body.
pub const MISSING_FIELD: &str = "missing_clusters";

/// The clusters of the fleet, as one of them knows them. `GET /v1/fleet` has these fields, too.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct FleetDirectory {
    /// The name of this cluster. Null if it belongs to no fleet.
    pub name: Option<String>,
    /// The id of this cluster. After a restore, it differs from the one in `clusters`.
    pub cluster_id: String,
    /// Whether an operator has removed this cluster from its fleet.
    pub removed: bool,
    /// All clusters by name, this one included.
    pub clusters: BTreeMap<String, ClusterBody>,
}

impl FleetDirectory {
    pub fn new(table: &Table, cluster_id: &str) -> Self {
        let fleet = table.placement().fleet();
        let clusters = fleet.iter().flat_map(|fleet| &fleet.clusters);
        Self {
            name: fleet.map(|fleet| fleet.own_name.to_string()),
            cluster_id: cluster_id.to_owned(),
            removed: fleet.is_some_and(|fleet| fleet.is_retired),
            clusters: clusters
                .map(|(name, cluster)| (name.to_string(), cluster.into()))
                .collect(),
        }
    }

    pub fn others(&self) -> impl Iterator<Item = (&String, &ClusterBody)> {
        let clusters = self.clusters.iter();
        clusters.filter(|(name, _)| Some(*name) != self.name.as_ref())
    }

    pub fn other_names(&self) -> Vec<String> {
        self.others().map(|(name, _)| name.clone()).collect()
    }

    /// Whether the cluster was removed, or restored and not brought back. It must not act for the fleet then: its list may be
    /// old, and it may be somebody's test of a backup.
    pub fn is_detached(&self) -> bool {
        let listed = self.name.as_ref().and_then(|name| self.clusters.get(name));
        self.removed || listed.is_some_and(|listed| listed.id != self.cluster_id)
    }
}

/// The clusters whose locks are not in this table.
pub fn other_clusters(table: &Table) -> Vec<String> {
    FleetDirectory::new(table, "").other_names()
}
