//! Claims whose lock moves to another cluster of the fleet.

use std::collections::{BTreeMap, BTreeSet};

use super::claim::Claim;
use crate::ids::ClaimKey;
use sidelock_platform::clock::Instant;
use sidelock_table::fleet::placement::MovedSlot;

/// A claim for the lock manager of another cluster.
#[derive(Debug)]
pub struct DepartedClaim {
    pub claim: Claim,
    /// Where its lock is.
    pub slot: MovedSlot,
}

/// Claims that wait until their lock has moved or opens again.
#[derive(Debug, Default)]
pub struct MovingClaims {
    by_time: BTreeSet<(Instant, ClaimKey)>,
    slots: BTreeMap<ClaimKey, MovedSlot>,
    /// Claims that another lock manager has to take.
    pub departed: Vec<DepartedClaim>,
}

impl MovingClaims {
    /// When the next claim is to be requested again.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// The slot that a claim waits for, or has waited for before its last request.
    pub fn slot_of(&self, key: ClaimKey) -> Option<MovedSlot> {
        self.slots.get(&key).cloned()
    }

    /// Requests a claim again at this time.
    pub fn add(&mut self, at: Instant, key: ClaimKey, slot: MovedSlot) {
        self.by_time.insert((at, key));
        self.slots.insert(key, slot);
    }

    /// The next claim that is to be requested again.
    pub fn pop_due(&mut self, now: Instant) -> Option<ClaimKey> {
        let (_, key) = *self.by_time.first().filter(|(at, _)| *at <= now)?;
        self.by_time.pop_first();
        Some(key)
    }

    /// The claim does not wait for its slot any more.
    pub fn forget_slot(&mut self, key: ClaimKey) {
        self.slots.remove(&key);
    }
}
