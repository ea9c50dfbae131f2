//! The bodies of the requests that change a fleet, and the commands that they stand for. Doc comments on the bodies appear
//! in the OpenAPI document.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::body::{ClusterBody, SlotRange, parse_cluster_name};
use crate::problem::Problem;
use sidelock_table::fleet::command::{FleetCommand, FleetUpdate, OpenSlot, SlotOwner};
use sidelock_table::fleet::hash_slot::{HASH_SLOTS, HashSlot};
use sidelock_table::fleet::last_values::{LastValue, SLOT_VALUES_MAX};
use sidelock_table::id::Revision;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(
    deny_unknown_fields,
    expecting = "an object such as {\"name\": \"eu-1\", \"version\": 2, \"clusters\": {}, \"slots\": []}"
)]
#[schema(as = FleetRequest)]
pub struct UpdateBody {
    /// The name of this cluster.
    pub name: String,
    /// Whether this cluster is new in the fleet.
    #[serde(default)]
    pub joins: bool,
    /// Version of `clusters`.
    pub version: u64,
    pub clusters: BTreeMap<String, ClusterBody>,
    #[serde(default)]
    pub slots: Vec<SlotRange>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(
    deny_unknown_fields,
    expecting = "an object such as {\"to\": \"eu-1\", \"max_closed_ms\": 2000}"
)]
#[schema(as = GiveAwayRequest)]
pub struct GiveAwayBody {
    /// The name of the next cluster.
    pub to: String,
    /// How long the slot may stay closed.
    #[schema(maximum = 60000)]
    pub max_closed_ms: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(
    deny_unknown_fields,
    expecting = "the answer of give-away at the old cluster, and the `cluster_id` of this one"
)]
#[schema(as = OpenSlotRequest)]
pub struct OpenBody {
    pub cluster: String,
    pub cluster_id: String,
    pub epoch: u64,
    pub last_token: u64,
    pub revision: u64,
    #[serde(default)]
    pub pinned: bool,
    /// Ignored below table version 3.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 10000)]
    pub last_values: Vec<String>,
}

/// A request that can be repeated, and whose response has no content.
#[derive(Debug, PartialEq, Eq)]
pub enum FleetChange {
    /// `PUT /v1/fleet`
    Update(UpdateBody),
    /// `POST /v1/fleet/slots/{slot}/open`
    Open { slot: u16, body: OpenBody },
}

impl FleetChange {
    /// The name of the cluster that gets the request.
    pub fn cluster(&self) -> &str {
        match self {
            Self::Update(body) => &body.name,
            Self::Open { body, .. } => &body.cluster,
        }
    }

    /// The method, the path and the body.
    pub fn to_request(&self) -> (Method, String, Value) {
        match self {
            Self::Update(body) => (Method::PUT, "/v1/fleet".to_owned(), json!(body)),
            Self::Open { slot, body } => {
                let path = format!("/v1/fleet/slots/{slot}/open");
                (Method::POST, path, json!(body))
            }
        }
    }

    pub fn into_command(self) -> Result<FleetCommand, Problem> {
        match self {
            Self::Update(body) => body.into_command(),
            Self::Open { slot, body } => body.into_command(parse_slot(slot)?),
        }
    }
}

impl UpdateBody {
    pub fn into_command(self) -> Result<FleetCommand, Problem> {
        for name in self.clusters.keys() {
            parse_cluster_name(name).map_err(Problem::invalid)?;
        }
        let mut slots = Vec::new();
        for range in self.slots {
            let cluster: Arc<str> = range.cluster.into();
            for number in range.first..range.first.saturating_add(range.count) {
                slots.push(SlotOwner {
                    slot: parse_slot(number)?,
                    cluster: cluster.clone(),
                    epoch: range.epoch,
                });
            }
        }
        let clusters = self.clusters.into_iter();
        let update = FleetUpdate {
            name: self.name.into(),
            joins: self.joins,
            version: self.version,
            clusters: clusters
                .map(|(name, it)| (name.into(), it.into()))
                .collect(),
            slots,
        };
        Ok(FleetCommand::Update(update))
    }
}

impl GiveAwayBody {
    /// The first command of the request. [`FleetCommand::GiveAway`] follows until the slot is no longer in use.
    pub fn into_close(self, slot: HashSlot) -> FleetCommand {
        FleetCommand::Close {
            slot,
            to: self.to.into(),
            max_closed_ms: self.max_closed_ms,
        }
    }
}

impl OpenBody {
    pub fn into_command(self, slot: HashSlot) -> Result<FleetCommand, Problem> {
        let open = OpenSlot {
            owner: SlotOwner {
                slot,
                cluster: self.cluster.into(),
                epoch: self.epoch,
            },
            cluster_id: self.cluster_id.into(),
            last_token: self.last_token,
            revision: Revision(self.revision),
            is_pinned: self.pinned,
            last_values: parse_last_values(&self.last_values)?,
        };
        Ok(FleetCommand::Open(open))
    }
}

pub fn parse_slot(number: u16) -> Result<HashSlot, Problem> {
    let slot = HashSlot::new(number);
    slot.ok_or_else(|| {
        let last = HASH_SLOTS - 1;
        Problem::invalid(format!("slot {number} does not exist: use 0 to {last}"))
    })
}

fn parse_last_values(texts: &[String]) -> Result<Vec<LastValue>, Problem> {
    let parse = |text: &String| {
        let is_valid = text.len() == 16 && text.bytes().all(|it| it.is_ascii_hexdigit());
        let number = u64::from_str_radix(text, 16).ok().filter(|_| is_valid);
        number.map(LastValue)
    };
    let values: Option<Vec<LastValue>> = texts.iter().map(parse).collect();
    values
        .filter(|it| it.len() <= SLOT_VALUES_MAX)
        .ok_or_else(|| {
            Problem::invalid(format!(
                "`last_values` must have at most {SLOT_VALUES_MAX} texts of 16 hexadecimal digits"
            ))
        })
}
