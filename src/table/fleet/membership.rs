//! How a cluster joins its fleet, learns of the others, and leaves.

use std::sync::Arc;

use super::command::{FleetCommand, FleetError, FleetReply, FleetUpdate, SlotOwner};
use super::hash_slot::HashSlot;
use super::placement::{CLUSTERS_MAX, Fleet, JointClaim, Placement, Slot, SlotState};
use crate::apply::restore::ALL_LOCKS;
use crate::claim::LockRequest;
use crate::effect::Effect;
use crate::id::Revision;
use crate::state::apply_context::ApplyContext;
use crate::state::lock_table::{StoredKey, Table};
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

impl Table {
    pub fn placement(&self) -> &Placement {
        &self.placement
    }

    pub(crate) fn apply_fleet_command(
        &mut self,
        context: &mut ApplyContext,
        command: &FleetCommand,
    ) -> Result<FleetReply, FleetError> {
        if !self.has(Feature::Fleets) {
            return Err(FleetError::NotFinalized);
        }
        match command {
            FleetCommand::Update(update) => self.update_fleet(context, update)?,
            FleetCommand::Retire => self.retire(context)?,
            FleetCommand::Close {
                slot,
                to,
                max_closed_ms,
            } => self.close_slot(context, *slot, to, *max_closed_ms)?,
            FleetCommand::Reopen { slot, since } => self.reopen_slot(context, *slot, *since),
            FleetCommand::GiveAway { slot } => {
                return self
                    .give_slot_away(context, *slot)
                    .map(FleetReply::GivenAway);
            }
            FleetCommand::Open(open) => self.open_slot(context, open)?,
        }
        Ok(FleetReply::Done)
    }

    fn update_fleet(
        &mut self,
        context: &mut ApplyContext,
        update: &FleetUpdate,
    ) -> Result<(), FleetError> {
        if update.clusters.len() > CLUSTERS_MAX {
            return Err(FleetError::TooManyClusters(CLUSTERS_MAX));
        }
        if !update.clusters.contains_key(&update.name) {
            return Err(FleetError::UnknownCluster(update.name.clone()));
        }
        let is_new = match self.placement.fleet() {
            Some(fleet) if fleet.is_retired => return Err(FleetError::Retired),
            Some(fleet) if fleet.own_name != update.name => {
                return Err(FleetError::OtherName(fleet.own_name.clone()));
            }
            Some(fleet) if update.joins && !has_common_cluster(fleet, update) => {
                return Err(FleetError::OtherFleet);
            }
            Some(fleet) if is_outdated(fleet, update) => return Err(FleetError::Outdated),
            Some(_) => false,
            None => true,
        };
        if is_new && update.joins && self.counters.last_token > 0 && !joins_after_grants() {
            return Err(FleetError::HasGranted);
        }
        self.placement.set_fleet(Fleet {
            own_name: update.name.clone(),
            is_retired: false,
            version: update.version,
            clusters: update.clusters.clone(),
        });
        if is_new && update.joins {
            self.leave_all_slots();
        }
        for owner in &update.slots {
            self.learn_owner(owner);
        }
        self.mark_fleet_changed(context);
        if is_new {
            // The review adds all existing locks to the index by slot.
            self.start_review(&ALL_LOCKS.into());
            // The review skips these locks. Their number is bounded.
            for (name, _) in self.locks.retired() {
                self.placement.index_lock(name);
            }
            self.continue_policy_reviews(context);
        }
        Ok(())
    }

    /// Notes where a slot is, unless this cluster serves it or knows better.
    fn learn_owner(&mut self, owner: &SlotOwner) {
        let fleet = self.placement.fleet();
        if fleet.is_some_and(|fleet| fleet.own_name == owner.cluster) {
            // It will open the slot at this epoch.
            return;
        }
        let known = self.placement.slot(owner.slot);
        let SlotState::Away { to, .. } = &known.state else {
            return;
        };
        if owner.epoch > known.epoch || owner.epoch == known.epoch && owner.cluster != *to {
            let state = SlotState::Away {
                to: owner.cluster.clone(),
                given_away: None,
            };
            let slot = Slot {
                epoch: owner.epoch,
                state,
                ..Slot::default()
            };
            self.set_slot(owner.slot, slot);
        }
    }

    fn retire(&mut self, context: &mut ApplyContext) -> Result<(), FleetError> {
        let fleet = self.placement.fleet().ok_or(FleetError::NoFleet)?;
        let mut fleet = fleet.clone();
        let is_away =
            |slot: &HashSlot| matches!(self.placement.slot(*slot).state, SlotState::Away { .. });
        if let Some(slot) = HashSlot::all().find(|slot| !is_away(slot)) {
            return Err(FleetError::HasSlots(slot));
        }
        fleet.is_retired = true;
        self.placement.set_fleet(fleet);
        self.mark_fleet_changed(context);
        Ok(())
    }

    fn mark_fleet_changed(&mut self, context: &mut ApplyContext) {
        self.dirty_keys.insert(StoredKey::Fleet);
        context.effects.push(Effect::FleetChanged);
    }

    pub(super) fn set_slot(&mut self, number: HashSlot, slot: Slot) {
        self.placement.set_slot(number, slot);
        self.dirty_keys.insert(StoredKey::Slot(number));
    }

    /// Remembers that a claim needs two slots at the same cluster. Operators see it before they move one of them.
    pub(crate) fn record_joint_claim(&mut self, locks: &[LockRequest], revision: Revision) {
        let Some((first, others)) = locks.split_first() else {
            return;
        };
        if others.is_empty() || !self.has(Feature::Fleets) {
            return;
        }
        let first_slot = HashSlot::of(first.name.as_str());
        // Once for each grant, so that claims over many random names do not each rewrite dozens of objects. A pair that is
        // still in use comes back with a later grant.
        let mut may_evict = self.has(Feature::JointClaimsEvicted);
        for other in others {
            let other_slot = HashSlot::of(other.name.as_str());
            let pair = (first_slot.min(other_slot), first_slot.max(other_slot));
            let is_known = self.placement.joint_claim(pair).is_some();
            if first_slot == other_slot || is_known {
                continue;
            }
            if !self.placement.has_room_for_joint_claims() {
                if !std::mem::take(&mut may_evict) {
                    return;
                }
                if let Some(oldest) = self.placement.remove_oldest_joint_claim() {
                    self.dirty_keys
                        .record_removal(StoredKey::JointClaim(oldest));
                }
            }
            let locks = match first_slot < other_slot {
                true => [first.name.clone(), other.name.clone()],
                false => [other.name.clone(), first.name.clone()],
            };
            let joint = JointClaim {
                locks,
                since: revision,
            };
            self.placement.insert_joint_claim(pair, joint);
            self.dirty_keys
                .record_put(StoredKey::JointClaim(pair), true);
        }
    }

    /// Serves no slot any more. Changes nothing without a fleet.
    pub(crate) fn leave_all_slots(&mut self) {
        let Some(fleet) = self.placement.fleet() else {
            return;
        };
        let own_name: Arc<str> = fleet.own_name.clone();
        for number in HashSlot::all() {
            let slot = self.placement.slot(number);
            if matches!(slot.state, SlotState::Away { .. }) {
                continue;
            }
            let state = SlotState::Away {
                to: own_name.clone(),
                given_away: None,
            };
            self.set_slot(number, Slot { state, ..slot });
        }
    }
}

/// Whether another cluster of the fleet is in the new list, too.
fn has_common_cluster(fleet: &Fleet, update: &FleetUpdate) -> bool {
    let mut others = fleet.clusters.iter();
    others.any(|(name, other)| {
        *name != fleet.own_name && update.clusters.values().any(|it| it.id == other.id)
    })
}

/// Whether somebody has changed the list of clusters since the update was prepared.
fn is_outdated(fleet: &Fleet, update: &FleetUpdate) -> bool {
    update.version < fleet.version
        || update.version == fleet.version && update.clusters != fleet.clusters
}

/// Another cluster of the fleet may have granted the same tokens.
fn joins_after_grants() -> bool {
    mutants::is_active(Mutant::UsedClusterJoins)
}
