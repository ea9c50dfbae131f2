//! Fleets: the clusters, their hash slots, and the commands that change them.

use std::sync::Arc;

use super::error::{ConvertError, ConvertResult, FieldProblem, invalid, parse_lock_name, require};
use super::field::{Field, fields, zero_if_none};
use crate::{convert_oneof, convert_struct, convert_wrapper, disk, message_field, v1};
use sidelock_table::fleet::command::FleetCluster;
use sidelock_table::fleet::command::{FleetCommand, FleetUpdate, OpenSlot, SlotOwner};
use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::fleet::last_values::{LastValue, LastValues};
use sidelock_table::fleet::placement::{
    Fleet, GivenAway, JointClaim, MovedSlot, Placement, Slot, SlotReview, SlotState,
};
use sidelock_table::id::Revision;

/// What a cluster tells sidecars about its fleet. `None` if it belongs to none.
pub fn encode_placement(placement: &Placement) -> Option<v1::Fleet> {
    let fleet = encode_fleet(placement.fleet()?);
    let slots = encode_slots(placement.owners());
    Some(v1::Fleet { slots, ..fleet })
}

/// The fleet without its slots.
pub(super) fn encode_fleet(fleet: &Fleet) -> v1::Fleet {
    let clusters = fleet.clusters.iter();
    v1::Fleet {
        name: fleet.own_name.to_string(),
        clusters: clusters.map(encode_cluster).collect(),
        slots: Vec::new(),
        retired: fleet.is_retired,
        version: fleet.version,
    }
}

pub(super) fn decode_fleet(fleet: v1::Fleet) -> Fleet {
    Fleet {
        own_name: fleet.name.into(),
        is_retired: fleet.retired,
        version: fleet.version,
        clusters: fleet.clusters.into_iter().map(decode_cluster).collect(),
    }
}

fn encode_cluster((name, cluster): (&Arc<str>, &FleetCluster)) -> v1::FleetCluster {
    let texts = |list: &[Arc<str>]| list.iter().map(ToString::to_string).collect();
    v1::FleetCluster {
        name: name.to_string(),
        id: cluster.id.to_string(),
        region: cluster.region.to_string(),
        grpc_addresses: texts(&cluster.grpc_addresses),
        http_addresses: texts(&cluster.http_addresses),
    }
}

fn decode_cluster(cluster: v1::FleetCluster) -> (Arc<str>, FleetCluster) {
    let texts = |list: Vec<String>| list.into_iter().map(Into::into).collect();
    let decoded = FleetCluster {
        id: cluster.id.into(),
        region: cluster.region.into(),
        grpc_addresses: texts(cluster.grpc_addresses),
        http_addresses: texts(cluster.http_addresses),
    };
    (cluster.name.into(), decoded)
}

/// Joins consecutive slots with the same owner and epoch.
fn encode_slots(owners: impl IntoIterator<Item = SlotOwner>) -> Vec<v1::SlotRange> {
    let mut ranges: Vec<v1::SlotRange> = Vec::new();
    for owner in owners {
        let first = u32::from(owner.slot.number());
        if let Some(last) = ranges.last_mut()
            && last.first + last.count == first
            && *last.cluster == *owner.cluster
            && last.epoch == owner.epoch
        {
            last.count += 1;
            continue;
        }
        ranges.push(v1::SlotRange {
            first,
            count: 1,
            cluster: owner.cluster.to_string(),
            epoch: owner.epoch,
        });
    }
    ranges
}

/// # Errors
/// If a slot does not exist.
pub fn decode_slots(ranges: Vec<v1::SlotRange>) -> ConvertResult<Vec<SlotOwner>> {
    let mut owners = Vec::new();
    for range in ranges {
        let cluster: Arc<str> = range.cluster.into();
        let end = range.first.checked_add(range.count);
        let Some(end) = end.filter(|end| *end <= HashSlot::all().count() as u32) else {
            return invalid("SlotRange.count", FieldProblem::Range);
        };
        for number in range.first..end {
            owners.push(SlotOwner {
                slot: decode_slot(number)?,
                cluster: cluster.clone(),
                epoch: range.epoch,
            });
        }
    }
    Ok(owners)
}

fn decode_slot(number: u32) -> ConvertResult<HashSlot> {
    let slot = u16::try_from(number).ok().and_then(HashSlot::new);
    slot.ok_or(ConvertError {
        field: "slot",
        problem: FieldProblem::Range,
    })
}

fields! {
    HashSlot as u32: |slot| slot.number().into(), |_, number| decode_slot(number);
    LastValue as u64: |value| value.0, |_, raw| Ok(Self(raw));
    SlotOwner as (u32, String, u64):
        |owner| (owner.slot.encode(), owner.cluster.encode(), owner.epoch),
        |_, (slot, name, epoch)| Ok(Self { slot: decode_slot(slot)?, cluster: name.into(), epoch });
}

convert_struct!(MovedSlot <=> v1::Moved { slot, epoch, to as zero_if_none });

/// The fleet that a node has sent to a sidecar.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FleetView {
    pub fleet: Fleet,
    pub slots: Vec<SlotOwner>,
}

impl From<&FleetView> for v1::Fleet {
    fn from(view: &FleetView) -> Self {
        Self {
            slots: encode_slots(view.slots.iter().cloned()),
            ..encode_fleet(&view.fleet)
        }
    }
}

impl TryFrom<v1::Fleet> for FleetView {
    type Error = ConvertError;

    fn try_from(mut fleet: v1::Fleet) -> ConvertResult<Self> {
        let slots = decode_slots(std::mem::take(&mut fleet.slots))?;
        let fleet = decode_fleet(fleet);
        Ok(Self { fleet, slots })
    }
}

convert_wrapper!(FleetCommand <=> disk::FleetCommand.command, else Newer);

convert_oneof!(FleetCommand <=> disk::fleet_command::Command, in FleetCommand {
    Update(update) <=> Update,
    Close { slot, to, max_closed_ms } <=> Close(disk::CloseSlot),
    Reopen { slot, since } <=> Reopen(disk::ReopenSlot),
    Open(open) <=> Open,
} encode {
    FleetCommand::Retire => Wire::Retire(true),
    FleetCommand::GiveAway { slot } => Wire::GiveAway(slot.encode()),
} decode {
    Wire::Retire(_) => FleetCommand::Retire,
    Wire::GiveAway(slot) => FleetCommand::GiveAway { slot: decode_slot(slot)? },
});

convert_struct!(OpenSlot <=> disk::OpenSlot {
    owner: slot + cluster + epoch,
    cluster_id,
    last_token,
    revision,
    is_pinned: pinned,
    last_values,
});

impl From<&FleetUpdate> for disk::FleetUpdate {
    fn from(update: &FleetUpdate) -> Self {
        Self {
            fleet: Some(v1::Fleet {
                name: update.name.to_string(),
                clusters: update.clusters.iter().map(encode_cluster).collect(),
                slots: encode_slots(update.slots.iter().cloned()),
                retired: false,
                version: update.version,
            }),
            joins: update.joins,
        }
    }
}

impl TryFrom<disk::FleetUpdate> for FleetUpdate {
    type Error = ConvertError;

    fn try_from(update: disk::FleetUpdate) -> ConvertResult<Self> {
        let view = FleetView::try_from(require("FleetUpdate.fleet", update.fleet)?)?;
        Ok(Self {
            name: view.fleet.own_name,
            joins: update.joins,
            version: view.fleet.version,
            clusters: view.fleet.clusters,
            slots: view.slots,
        })
    }
}

message_field!(FleetUpdate <=> disk::FleetUpdate);

convert_struct!(GivenAway <=> disk::GivenAway { last_token, revision, refused_claims });

impl From<&Slot> for disk::Slot {
    fn from(slot: &Slot) -> Self {
        use disk::slot::State as Wire;
        let state = match &slot.state {
            SlotState::Open => None,
            SlotState::Closing {
                to,
                since,
                max_closed_ms,
                refused_claims,
                review,
            } => Some(Wire::Closing(disk::ClosingSlot {
                to: to.to_string(),
                since: since.0,
                max_closed_ms: *max_closed_ms,
                refused_claims: *refused_claims,
                review_after: match review {
                    SlotReview::Complete => None,
                    SlotReview::After(lock) => {
                        Some(lock.as_ref().map(ToString::to_string).unwrap_or_default())
                    }
                },
            })),
            SlotState::Away { to, given_away } => Some(Wire::Away(disk::AwaySlot {
                to: to.to_string(),
                given_away: given_away.encode(),
            })),
        };
        Self {
            epoch: slot.epoch,
            pinned: slot.is_pinned,
            state,
            last_values: slot.last_values.values().iter().map(|it| it.0).collect(),
            last_values_since: slot.last_values.since().0,
        }
    }
}

impl TryFrom<disk::Slot> for Slot {
    type Error = ConvertError;

    fn try_from(slot: disk::Slot) -> ConvertResult<Self> {
        use disk::slot::State as Wire;
        let state = match slot.state {
            None => SlotState::Open,
            Some(Wire::Closing(closing)) => SlotState::Closing {
                to: closing.to.into(),
                since: Revision(closing.since),
                max_closed_ms: closing.max_closed_ms,
                refused_claims: closing.refused_claims,
                review: match closing.review_after.as_deref() {
                    None => SlotReview::Complete,
                    Some("") => SlotReview::After(None),
                    Some(lock) => {
                        let lock = parse_lock_name("ClosingSlot.review_after", lock)?;
                        SlotReview::After(Some(lock))
                    }
                },
            },
            Some(Wire::Away(away)) => SlotState::Away {
                to: away.to.into(),
                given_away: Field::decode("AwaySlot.given_away", away.given_away)?,
            },
        };
        Ok(Self {
            epoch: slot.epoch,
            is_pinned: slot.pinned,
            state,
            last_values: LastValues::new(
                slot.last_values.into_iter().map(LastValue),
                Revision(slot.last_values_since),
            ),
        })
    }
}

impl From<&JointClaim> for disk::JointClaim {
    fn from(joint: &JointClaim) -> Self {
        let [first, second] = &joint.locks;
        Self {
            first_lock: first.to_string(),
            second_lock: second.to_string(),
            since: joint.since.0,
        }
    }
}

impl TryFrom<disk::JointClaim> for JointClaim {
    type Error = ConvertError;

    fn try_from(joint: disk::JointClaim) -> ConvertResult<Self> {
        Ok(Self {
            locks: [
                parse_lock_name("JointClaim.first_lock", &joint.first_lock)?,
                parse_lock_name("JointClaim.second_lock", &joint.second_lock)?,
            ],
            since: Revision(joint.since),
        })
    }
}
