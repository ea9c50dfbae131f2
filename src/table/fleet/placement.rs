//! The state of the hash slots, as this cluster knows it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::command::{FleetCluster, Handover, SlotOwner};
use super::hash_slot::HashSlot;
use super::last_values::{LastValue, LastValues};
use crate::id::{LockName, Revision};

/// How many clusters a fleet can have: one for each slot.
pub const CLUSTERS_MAX: usize = super::hash_slot::HASH_SLOTS as usize;
/// How many pairs of slots are remembered because claims combine their locks.
pub const JOINT_CLAIMS_MAX: usize = 4_096;

/// Without a fleet, this is empty: the cluster serves all slots.
#[derive(Debug, Clone, Default)]
pub struct Placement {
    fleet: Option<Fleet>,
    /// Slots that were closed or have moved. All others are open since epoch 0.
    slots: BTreeMap<HashSlot, Slot>,
    /// Derived from `slots`.
    closing: BTreeSet<HashSlot>,
    /// All locks of the table by slot, once the review that follows [`super::command::FleetCommand::Update`] is complete. Empty
    /// without a fleet.
    locks: BTreeSet<(HashSlot, LockName)>,
    joint_claims: BTreeMap<SlotPair, JointClaim>,
    /// Derived from `joint_claims`.
    joint_claims_by_age: BTreeSet<(Revision, SlotPair)>,
}

/// Two different slots, the smaller one first.
pub type SlotPair = (HashSlot, HashSlot);

/// The name of the first cluster, unless an operator has chosen another one.
pub const FIRST_CLUSTER: &str = "main";

/// The clusters that share the namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fleet {
    /// The name of this cluster.
    pub own_name: Arc<str>,
    /// Whether an operator has removed this cluster.
    pub is_retired: bool,
    /// Grows with each change of `clusters`.
    pub version: u64,
    /// All clusters by name, this one included.
    pub clusters: BTreeMap<Arc<str>, FleetCluster>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Slot {
    /// Grows with each move.
    pub epoch: u64,
    /// See [`super::command::OpenSlot::is_pinned`].
    pub is_pinned: bool,
    pub state: SlotState,
    /// Of locks that a move has removed from a table. They count for a lock until a Redis client takes it here.
    pub last_values: LastValues,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum SlotState {
    #[default]
    Open,
    /// The cluster refuses claims, and waits until the slot is not in use.
    Closing {
        /// The name of the destination.
        to: Arc<str>,
        /// The revision of the closing.
        since: Revision,
        max_closed_ms: u32,
        refused_claims: u64,
        review: SlotReview,
    },
    /// Another cluster serves the slot, or will open it.
    Away {
        /// The name of the cluster.
        to: Arc<str>,
        /// `None` if the slot was not here before, or has moved again since.
        given_away: Option<GivenAway>,
    },
}

/// What the next cluster must know about a slot that this cluster has given away.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GivenAway {
    pub last_token: u64,
    pub revision: Revision,
    pub refused_claims: u64,
}

/// A hash slot that the asked cluster does not serve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MovedSlot {
    pub slot: HashSlot,
    /// Grows with each move.
    pub epoch: u64,
    /// The name of the cluster that serves the slot. `None` while the slot is about to move: then it may also stay.
    pub to: Option<Arc<str>>,
}

/// How far the locks of a closing slot were reviewed: delegations recalled, holders notified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SlotReview {
    /// Continues after this lock. `None`: from the first lock on.
    After(Option<LockName>),
    Complete,
}

/// A claim over locks of two slots. It becomes impossible if the slots move to different clusters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JointClaim {
    /// A lock of each slot, as an example.
    pub locks: [LockName; 2],
    /// The revision of the first such grant.
    pub since: Revision,
}

impl PartialEq for Placement {
    /// Compares only what is stored. The index of locks follows from the table, but is not complete at every moment.
    fn eq(&self, other: &Self) -> bool {
        self.fleet == other.fleet
            && self.slots == other.slots
            && self.joint_claims == other.joint_claims
    }
}

impl Placement {
    pub fn fleet(&self) -> Option<&Fleet> {
        self.fleet.as_ref()
    }

    pub fn slot(&self, slot: HashSlot) -> Slot {
        self.slots.get(&slot).cloned().unwrap_or_default()
    }

    /// `None` if the slot is open since epoch 0.
    pub fn stored_slot(&self, slot: HashSlot) -> Option<&Slot> {
        self.slots.get(&slot)
    }

    pub(crate) fn stored_slots(&self) -> impl Iterator<Item = (HashSlot, &Slot)> {
        self.slots.iter().map(|(slot, it)| (*slot, it))
    }

    /// The cluster that serves each slot, as far as this one knows.
    pub fn owners(&self) -> impl Iterator<Item = SlotOwner> {
        let fleet = self.fleet.as_ref();
        let own_name = fleet.map(|fleet| fleet.own_name.clone());
        let own_name = own_name.unwrap_or_default();
        HashSlot::all().map(move |slot| {
            let known = self.slots.get(&slot);
            let cluster = match known.map(|slot| &slot.state) {
                Some(SlotState::Away { to, .. }) => to.clone(),
                Some(SlotState::Open | SlotState::Closing { .. }) | None => own_name.clone(),
            };
            let epoch = known.map_or(0, |slot| slot.epoch);
            SlotOwner {
                slot,
                cluster,
                epoch,
            }
        })
    }

    pub(crate) fn has_room_for_joint_claims(&self) -> bool {
        self.joint_claims.len() < JOINT_CLAIMS_MAX
    }

    pub fn joint_claims(&self) -> impl Iterator<Item = (SlotPair, &JointClaim)> {
        self.joint_claims.iter().map(|(pair, it)| (*pair, it))
    }

    pub(crate) fn joint_claim(&self, pair: SlotPair) -> Option<&JointClaim> {
        self.joint_claims.get(&pair)
    }

    /// Slots that are closing.
    pub fn closing_slots(&self) -> impl Iterator<Item = (HashSlot, &Slot)> {
        let closing = self.closing.iter();
        closing.filter_map(|slot| Some((*slot, self.slots.get(slot)?)))
    }

    /// Some locks of a slot with a greater name than `after`, by name.
    pub fn locks_of(
        &self,
        slot: HashSlot,
        after: Option<&LockName>,
    ) -> impl Iterator<Item = &LockName> {
        let first = || LockName::parse("\u{20}").expect("no name sorts before a space");
        let from = match after {
            Some(name) => Bound::Excluded((slot, name.clone())),
            None => Bound::Included((slot, first())),
        };
        let locks = self.locks.range((from, Bound::Unbounded));
        let locks = locks.take_while(move |(other, _)| *other == slot);
        locks.map(|(_, name)| name)
    }

    /// Where a slot is, if this cluster does not serve it.
    pub fn moved(&self, number: HashSlot) -> Option<MovedSlot> {
        let slot = self.slots.get(&number)?;
        let to = match &slot.state {
            SlotState::Open => return None,
            SlotState::Closing { .. } => None,
            SlotState::Away { to, .. } => Some(to.clone()),
        };
        Some(MovedSlot {
            slot: number,
            epoch: slot.epoch,
            to,
        })
    }

    /// Whether another cluster serves a lock, or will open its slot.
    pub fn is_away(&self, lock: &LockName) -> bool {
        let slot = self.slots.get(&HashSlot::of(lock.as_str()));
        slot.is_some_and(|slot| matches!(slot.state, SlotState::Away { .. }))
    }

    /// Whether the last Redis client that held a lock before its move had the value with this checksum.
    pub(crate) fn had_value(&self, lock: &LockName, checksum: u32) -> bool {
        if self.serves_all_slots() {
            return false;
        }
        let slot = self.slots.get(&HashSlot::of(lock.as_str()));
        slot.is_some_and(|slot| slot.last_values.contains(LastValue::new(lock, checksum)))
    }

    /// Whether no slot was ever closed or moved.
    pub(crate) fn serves_all_slots(&self) -> bool {
        self.slots.is_empty()
    }

    /// Whether the slot of a lock is closing.
    pub(crate) fn is_closing(&self, lock: &LockName) -> bool {
        !self.closing.is_empty() && self.closing.contains(&HashSlot::of(lock.as_str()))
    }

    pub(crate) fn set_fleet(&mut self, fleet: Fleet) {
        self.fleet = Some(fleet);
    }

    pub(crate) fn set_slot(&mut self, number: HashSlot, slot: Slot) {
        match slot.state {
            SlotState::Closing { .. } => _ = self.closing.insert(number),
            SlotState::Open | SlotState::Away { .. } => _ = self.closing.remove(&number),
        }
        self.slots.insert(number, slot);
    }

    pub(crate) fn insert_joint_claim(&mut self, pair: SlotPair, joint: JointClaim) {
        self.joint_claims_by_age.insert((joint.since, pair));
        self.joint_claims.insert(pair, joint);
    }

    pub(crate) fn remove_oldest_joint_claim(&mut self) -> Option<SlotPair> {
        let (_, pair) = self.joint_claims_by_age.pop_first()?;
        self.joint_claims.remove(&pair);
        Some(pair)
    }

    /// Must follow each insertion of a lock into the table.
    pub(crate) fn index_lock(&mut self, lock: &LockName) {
        if self.fleet.is_some() {
            self.locks
                .insert((HashSlot::of(lock.as_str()), lock.clone()));
        }
    }

    /// Must follow each removal of a lock from the table. Returns its slot if that is closing and has no other lock.
    pub(crate) fn unindex_lock(&mut self, lock: &LockName) -> Option<HashSlot> {
        self.fleet.as_ref()?;
        let slot = HashSlot::of(lock.as_str());
        self.locks.remove(&(slot, lock.clone()));
        let is_drained = self.closing.contains(&slot) && !self.is_in_use(slot);
        is_drained.then_some(slot)
    }

    /// Whether the table has a lock of a closing slot. Free ones are removed before the slot leaves.
    pub(crate) fn is_in_use(&self, slot: HashSlot) -> bool {
        self.locks_of(slot, None).next().is_some()
    }
}

impl Slot {
    /// What the next cluster needs, if this one has given the slot away.
    pub fn handover(&self, slot: HashSlot) -> Option<Handover> {
        let SlotState::Away {
            to,
            given_away: Some(given_away),
        } = &self.state
        else {
            return None;
        };
        Some(Handover {
            owner: SlotOwner {
                slot,
                cluster: to.clone(),
                epoch: self.epoch,
            },
            last_token: given_away.last_token,
            revision: given_away.revision,
            refused_claims: given_away.refused_claims,
            last_values: self.last_values.values().to_vec(),
        })
    }
}
