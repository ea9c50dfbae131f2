//! Where a claim waits for its locks or holds them, and what the cluster knows of it there.

use crate::ids::LocalLockId;
use sidelock_table::id::{Revision, Seq};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Place {
    /// The claim has no number in the session: not yet, no longer, or because it is durable.
    #[default]
    Nowhere,
    /// At this sidecar, under a delegation or in the queue for one. The cluster does not know the claim by name.
    LocalLock(LocalLockId),
    /// In the cluster, under this number from the request until the cluster has forgotten the claim.
    Cluster(Seq),
}

#[derive(Debug, Default)]
pub struct Placement {
    place: Place,
    delegation: Option<Seq>,
    granted_locally: bool,
    return_seq: Option<Seq>,
    revision: Revision,
    is_missing: bool,
    may_be_queued: bool,
    accepts_turn: bool,
}

impl Placement {
    /// The placement that a state record or a tombstone has kept.
    pub fn restored(seq: Option<Seq>, delegation: Option<Seq>, granted_locally: bool) -> Self {
        Self {
            place: seq.map_or(Place::Nowhere, Place::Cluster),
            delegation,
            granted_locally,
            ..Self::default()
        }
    }

    pub fn place(&self) -> Place {
        self.place
    }

    /// The delegation under which the claim was granted.
    pub fn delegation(&self) -> Option<Seq> {
        self.delegation
    }

    /// Whether the claim was granted without a request to the cluster.
    pub fn granted_locally(&self) -> bool {
        self.granted_locally
    }

    /// The return of a delegation that the end of this claim caused.
    pub fn return_seq(&self) -> Option<Seq> {
        self.return_seq
    }

    /// Events of the cluster up to this revision are old.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Whether the cluster has applied the request, but did not list the claim when a stream attached. The reply that is still
    /// to come is outdated then.
    pub fn is_missing(&self) -> bool {
        self.is_missing
    }

    /// Whether the request allowed the cluster to queue the claim.
    pub fn may_be_queued(&self) -> bool {
        self.may_be_queued
    }

    /// Whether the request allowed the cluster to grant the claim as a turn, and no grant has arrived.
    pub fn accepts_turn(&self) -> bool {
        self.accepts_turn
    }

    pub fn set_accepts_turn(&mut self, accepts_turn: bool) {
        self.accepts_turn = accepts_turn;
    }

    /// Only the store moves a claim, because it has an index of the numbers.
    pub(in crate::claims) fn move_to(&mut self, place: Place) {
        self.place = place;
    }

    /// A new request stands for the claim.
    pub fn record_request(&mut self, may_be_queued: bool) {
        (self.may_be_queued, self.is_missing) = (may_be_queued, false);
    }

    pub fn record_delegation(&mut self, delegation: Seq, granted_locally: bool) {
        (self.delegation, self.granted_locally) = (Some(delegation), granted_locally);
    }

    pub fn await_return(&mut self, seq: Seq) {
        self.return_seq = Some(seq);
    }

    pub fn set_revision(&mut self, revision: Revision) {
        self.revision = revision;
    }

    pub fn mark_missing(&mut self) {
        self.is_missing = true;
    }
}
