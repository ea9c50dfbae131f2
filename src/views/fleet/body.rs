//! What one cluster knows about its fleet.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use sidelock_table::Table;
use sidelock_table::fleet::command::{FleetCluster, SlotOwner};
use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::fleet::placement::Placement;
use sidelock_table::version::Feature;

/// Names of clusters are also names of directories.
const CLUSTER_NAME_MAX: usize = 63;

/// The body of `GET /v1/fleet`: what one cluster knows.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = Fleet)]
pub struct FleetBody {
    /// The name of the cluster in its fleet. Null if it belongs to none.
    pub name: Option<String>,
    /// The `--fleet-name` of the node that answers: the name that this cluster gets if it becomes the first of a fleet.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub configured_name: Option<String>,
    pub cluster_id: String,
    pub region: String,
    /// Whether an operator has removed the cluster from its fleet.
    pub removed: bool,
    /// Whether the cluster was restored from a backup.
    pub restored: bool,
    /// Version of `clusters`.
    pub version: u64,
    pub clusters: BTreeMap<String, ClusterBody>,
    /// The owner of each slot.
    pub slots: Vec<SlotRange>,
    /// How many slots are open here.
    pub slots_open: u64,
    /// Slots that nobody serves, because this cluster was restored from a backup and has not opened them again.
    pub slots_unserved: Vec<u16>,
    /// Slots that this cluster has given away. It can tell the next cluster how to continue.
    pub slots_given_away: Vec<u16>,
    /// Slots that are open here because an operator has moved them.
    pub slots_pinned: Vec<u16>,
    pub last_token: u64,
    /// How far the last restore has put the tokens ahead of the clock. Earlier releases do not report it.
    pub clock_lead: Option<u64>,
    /// The version of the lock table. Releases before 0.3.0 do not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub table_version: Option<u32>,
    pub revision: u64,
    pub locks_in_use: u64,
    pub claims_per_second: f64,
    pub joint_claims: Vec<JointClaimBody>,
}

/// A cluster of the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = FleetCluster)]
pub struct ClusterBody {
    pub id: String,
    #[serde(default)]
    pub region: String,
    /// HOST:PORT of the nodes, for sidecars.
    pub grpc: Vec<String>,
    /// HOST:PORT of the nodes, for operators.
    pub http: Vec<String>,
}

/// Consecutive slots with the same owner and epoch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SlotRange {
    pub first: u16,
    pub count: u16,
    pub cluster: String,
    pub epoch: u64,
}

/// Claims combine locks of two slots, which can therefore not be in different clusters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = JointClaim)]
pub struct JointClaimBody {
    pub slots: [u16; 2],
    /// An example.
    pub locks: [String; 2],
}

impl FleetBody {
    /// The part that is in the lock table.
    pub fn from_table(table: &Table) -> Self {
        let (placement, sizes, counters) = (table.placement(), table.sizes(), table.counters());
        let fleet = placement.fleet();
        let clusters = fleet.iter().flat_map(|fleet| &fleet.clusters);
        let is_own = |cluster: &str| fleet.is_some_and(|fleet| *fleet.own_name == *cluster);
        let is_open = |slot: &HashSlot| placement.moved(*slot).is_none();
        let is_unserved = |slot: &HashSlot| {
            let moved = placement.moved(*slot).and_then(|moved| moved.to);
            moved.is_some_and(|to| is_own(&to))
        };
        let is_given_away = |slot: &HashSlot| placement.slot(*slot).handover(*slot).is_some();
        let owners: Vec<SlotOwner> = placement.owners().collect();
        let owners = owners
            .iter()
            .map(|it| (it.slot.number(), &*it.cluster, it.epoch));
        let is_pinned = |slot: &HashSlot| is_open(slot) && placement.slot(*slot).is_pinned;
        Self {
            name: fleet.map(|fleet| fleet.own_name.to_string()),
            configured_name: None,
            cluster_id: String::new(),
            region: String::new(),
            removed: fleet.is_some_and(|fleet| fleet.is_retired),
            restored: !table.origin().predecessors.is_empty(),
            version: fleet.map_or(0, |fleet| fleet.version),
            clusters: clusters
                .map(|(name, cluster)| (name.to_string(), cluster.into()))
                .collect(),
            slots: SlotRange::join(owners),
            slots_open: HashSlot::all().filter(is_open).count() as u64,
            slots_unserved: slot_numbers(is_unserved),
            slots_given_away: slot_numbers(is_given_away),
            slots_pinned: slot_numbers(is_pinned),
            last_token: counters.last_token,
            clock_lead: Some(table.origin().clock_lead),
            table_version: Some(counters.table_version),
            revision: counters.revision.0,
            locks_in_use: (sizes.locks - sizes.free_locks) as u64,
            claims_per_second: 0.0,
            joint_claims: joint_claims(placement),
        }
    }

    /// What the cluster knows about the owner of a slot.
    pub fn range_of(&self, slot: u16) -> Option<&SlotRange> {
        let mut ranges = self.slots.iter();
        ranges.find(|it| (it.first..it.first + it.count).contains(&slot))
    }

    /// Whether the table version of the cluster is known to have a feature.
    pub fn has(&self, feature: Feature) -> bool {
        self.table_version >= Some(feature.since())
    }

    /// Whether the cluster serves a slot that it owns.
    pub fn serves(&self, slot: u16) -> bool {
        !self.slots_unserved.contains(&slot)
    }
}

/// # Errors
/// A text that states which names a cluster can have.
pub fn parse_cluster_name(name: &str) -> Result<String, String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    match !name.is_empty() && name.len() <= CLUSTER_NAME_MAX && name.chars().all(is_allowed) {
        true => Ok(name.to_owned()),
        false => Err(format!(
            "the name of a cluster has 1 to {CLUSTER_NAME_MAX} characters, only a-z, 0-9 and -: {name:?}"
        )),
    }
}

fn slot_numbers(matches: impl FnMut(&HashSlot) -> bool) -> Vec<u16> {
    let slots = HashSlot::all().filter(matches);
    slots.map(HashSlot::number).collect()
}

fn joint_claims(placement: &Placement) -> Vec<JointClaimBody> {
    let joint_claims = placement.joint_claims();
    let joint_claims = joint_claims.map(|((first, second), joint)| JointClaimBody {
        slots: [first.number(), second.number()],
        locks: joint.locks.each_ref().map(ToString::to_string),
    });
    joint_claims.collect()
}

impl SlotRange {
    /// Joins consecutive slots with the same cluster and epoch. The slots must be sorted.
    pub fn join<'a>(slots: impl IntoIterator<Item = (u16, &'a str, u64)>) -> Vec<Self> {
        let mut ranges: Vec<Self> = Vec::new();
        for (number, cluster, epoch) in slots {
            match ranges.last_mut() {
                Some(last)
                    if last.first + last.count == number
                        && last.cluster == cluster
                        && last.epoch == epoch =>
                {
                    last.count += 1;
                }
                _ => ranges.push(Self {
                    first: number,
                    count: 1,
                    cluster: cluster.to_owned(),
                    epoch,
                }),
            }
        }
        ranges
    }
}

impl From<&FleetCluster> for ClusterBody {
    fn from(cluster: &FleetCluster) -> Self {
        let texts = |list: &[std::sync::Arc<str>]| list.iter().map(ToString::to_string).collect();
        Self {
            id: cluster.id.to_string(),
            region: cluster.region.to_string(),
            grpc: texts(&cluster.grpc_addresses),
            http: texts(&cluster.http_addresses),
        }
    }
}

impl From<ClusterBody> for FleetCluster {
    fn from(body: ClusterBody) -> Self {
        let texts = |list: Vec<String>| list.into_iter().map(Into::into).collect();
        Self {
            id: body.id.into(),
            region: body.region.into(),
            grpc_addresses: texts(body.grpc),
            http_addresses: texts(body.http),
        }
    }
}
