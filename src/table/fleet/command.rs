//! The commands that change which cluster serves which hash slots, and their replies.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::hash_slot::HashSlot;
use super::last_values::LastValue;
use crate::id::Revision;
use sidelock_mutants::{self as mutants, Mutant};

/// Needs [`crate::version::Feature::Fleets`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FleetCommand {
    /// Makes this cluster part of a fleet, or renews what it knows of the other clusters.
    Update(FleetUpdate),
    /// An operator removes this cluster, which has given all slots away. It never serves one again.
    Retire,
    /// Closes a slot, so that it can be given away.
    Close {
        slot: HashSlot,
        /// The name of the destination.
        to: Arc<str>,
        /// If the slot is still in use after this time, it opens again. In milliseconds.
        max_closed_ms: u32,
    },
    /// Opens a slot that was closed for too long. No effect if it was closed anew since.
    Reopen {
        slot: HashSlot,
        /// See [`super::placement::SlotState::Closing`].
        since: Revision,
    },
    /// Gives a closed slot away if nothing in it is in use. A repeated command returns the first answer. The slot may have
    /// been closed anew since the proposer has closed it: see [`Handover::check_destination`].
    GiveAway { slot: HashSlot },
    /// Opens a slot that another cluster has given away, or pins one that is open at the same epoch.
    Open(OpenSlot),
}

/// What a cluster must know of its fleet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FleetUpdate {
    /// The name of the cluster that applies this command.
    pub name: Arc<str>,
    /// Whether the cluster is new. All slots stay where they are, and the cluster must never have granted a lock.
    pub joins: bool,
    /// Grows with each change of `clusters`.
    pub version: u64,
    /// All clusters of the fleet by name.
    pub clusters: BTreeMap<Arc<str>, FleetCluster>,
    /// Where the slots were last seen.
    pub slots: Vec<SlotOwner>,
}

/// How to reach a cluster of the fleet.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FleetCluster {
    /// The id of the cluster, which is another one after a restore.
    pub id: Arc<str>,
    /// For people. Empty if the nodes have no region.
    pub region: Arc<str>,
    /// `HOST:PORT` for sidecars.
    pub grpc_addresses: Vec<Arc<str>>,
    /// `HOST:PORT` for operators.
    pub http_addresses: Vec<Arc<str>>,
}

/// A cluster that serves a slot, or for which the slot is intended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlotOwner {
    pub slot: HashSlot,
    /// The name of the cluster.
    pub cluster: Arc<str>,
    /// Grows with each move of the slot.
    pub epoch: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenSlot {
    pub owner: SlotOwner,
    /// The id of the cluster that opens the slot. After a restore from a backup it has another id, and knows less.
    pub cluster_id: Arc<str>,
    /// The newest token of the cluster that gave the slot away. All later tokens here are greater.
    pub last_token: u64,
    /// The revision of that cluster. All later revisions here are greater, so that readers can wait for changes of a lock
    /// across moves.
    pub revision: Revision,
    /// Whether an operator has chosen this cluster for the slot, so that a rebalancing leaves it there.
    pub is_pinned: bool,
    /// Ignored without [`crate::version::Feature::MovedValues`].
    pub last_values: Vec<LastValue>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FleetReply {
    Done,
    /// Reply to [`FleetCommand::GiveAway`].
    GivenAway(Handover),
}

/// What the next cluster needs to open a slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Handover {
    pub owner: SlotOwner,
    /// See [`OpenSlot::last_token`].
    pub last_token: u64,
    /// See [`OpenSlot::revision`].
    pub revision: Revision,
    /// How many claims were refused while the slot was closed.
    pub refused_claims: u64,
    /// See [`OpenSlot::last_values`].
    pub last_values: Vec<LastValue>,
}

impl Handover {
    /// Whether the operator who asked for a move to `to` may have this handover. The command line of 0.4.0 and earlier opens the
    /// slot at `to`, whichever cluster the handover names.
    ///
    /// # Errors
    /// The slot has opened again meanwhile, and another operator has closed it for another destination.
    pub fn check_destination(&self, to: &str) -> Result<(), FleetError> {
        if *self.owner.cluster == *to || mutants::is_active(Mutant::ForeignHandoverReturned) {
            return Ok(());
        }
        Err(FleetError::Moving {
            slot: self.owner.slot,
            to: self.owner.cluster.clone(),
        })
    }
}

/// Why a command about the fleet was refused. Nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FleetError {
    #[error("some nodes may run an older version: run `sidelock cluster finalize` first")]
    NotFinalized,
    #[error("this cluster belongs to no fleet: run `sidelock fleet add` first")]
    NoFleet,
    #[error("this cluster has the name {0:?} in its fleet")]
    OtherName(Arc<str>),
    #[error(
        "this cluster has granted locks before or was created with --token-floor, so its tokens could contradict those of the fleet: start a cluster with empty data directories and without that flag"
    )]
    HasGranted,
    #[error(
        "this cluster was removed from its fleet for good: start a cluster with empty data directories"
    )]
    Retired,
    #[error("the fleet has no other cluster {0:?}")]
    UnknownCluster(Arc<str>),
    #[error("this cluster already belongs to another fleet")]
    OtherFleet,
    #[error("another operator has changed the fleet meanwhile: run the command again")]
    Outdated,
    #[error(
        "locks with the prefix {0:?} are closed, and would be open at the other cluster: run `sidelock locks open`, or wait until the quarantine after a restore is over"
    )]
    LocksClosed(Arc<str>),
    #[error("a fleet can have at most {0} clusters")]
    TooManyClusters(usize),
    #[error("slot {0} is still here: move it to another cluster first")]
    HasSlots(HashSlot),
    #[error("an earlier change is not complete yet: try again")]
    NotReady,
    #[error("slot {slot} is on its way to cluster {to:?}")]
    Moving { slot: HashSlot, to: Arc<str> },
    #[error("slot {0} is not closed")]
    NotClosed(HashSlot),
    #[error("slot {0} is in use")]
    InUse(HashSlot),
    #[error("this cluster was restored from a backup meanwhile: run `sidelock fleet add` for it")]
    Restored,
    #[error("slot {slot} has moved on: this cluster knows epoch {epoch}")]
    OldEpoch { slot: HashSlot, epoch: u64 },
}
