//! The lease of a durable claim.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::grant_stage::GrantStage;
use crate::claim::EndCause;
use crate::id::{ClaimId, ClaimRef, RenewalNumber, Revision, SessionId};
use crate::team::{Team, TeamClaimId};
use sidelock_mutants::{self as mutants, Mutant};

/// The longest time that one [`crate::command::Command::AdvanceClock`] logs, in milliseconds.
pub const CLOCK_STEP_MS: u32 = 60_000;

/// How long a grant to a waiter lasts until the sidecar has confirmed it, in milliseconds. Sidecars do so at once.
pub(super) const CONFIRM_TIMEOUT_MS: u32 = 10_000;

/// What the table keeps about a durable claim besides its [`crate::state::lock_table::ClaimRecord`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lease {
    /// The whole claim id. Everything else in the table has the shown id.
    pub id: TeamClaimId,
    /// See [`crate::command::Take::attempt`].
    pub attempt: u64,
    /// See [`crate::command::Take::fingerprint`].
    pub fingerprint: u64,
    /// The host or pod name of the sidecar that took the claim, whose session may have ended.
    pub identity: Arc<str>,
    /// How long the claim holds without a renewal, in milliseconds.
    pub ttl_ms: u32,
    /// The last `ttl_ms` that a renewal has asked for. Renewals without one get it, once the longer promises are over.
    pub requested_ttl_ms: Option<u32>,
    /// How long the locks stay closed after the grant, in milliseconds, even if the claim ends earlier.
    pub min_hold_ms: u32,
    /// See [`crate::command::Take::hold_max_ms`]. The leader applies it to each renewal.
    pub hold_max_ms: Option<u32>,
    /// Whether a Redis client has made the claim. Whoever may claim the lock can change it; see [`super::transaction`].
    pub is_key: bool,
    /// The last renewal, which also stores the [`GrantStage`].
    pub number: RenewalNumber,
    /// Whether all renewals after the first were repeated confirmations. False if there were none.
    pub is_reconfirmed: bool,
    /// The revision of the grant or of the last renewal. The timer counts from here.
    pub renewed_at: Revision,
    /// The table's clock at that time, rounded up to the next step.
    pub clock_ms: u64,
    /// The revision of the last change that an app can see, renewals included.
    pub changed_at: Revision,
    pub state: LeaseState,
}

impl Lease {
    pub fn grant_stage(&self) -> GrantStage {
        GrantStage::of(self.number)
    }

    /// Whether no app has renewed the claim. The first renewal is part of the grant.
    pub fn can_be_given_back(&self) -> bool {
        if self.is_reconfirmed && mutants::is_active(Mutant::ReconfirmedGrantKept) {
            return false;
        }
        self.grant_stage().can_be_given_back() || self.is_reconfirmed
    }

    /// The length that a renewal without `ttl_ms` asks for, in milliseconds.
    pub fn default_ttl_ms(&self) -> u32 {
        if mutants::is_active(Mutant::ShorterTtlForgotten) {
            return self.ttl_ms;
        }
        self.requested_ttl_ms.unwrap_or(self.ttl_ms)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseState {
    Renewable,
    /// The lease reaches the end of the maximum hold time. The claim is not revoked: it can be renewed up to that time.
    Last,
    /// The claim holds until its lease is over, and renewals are refused.
    Revoked(EndCause),
    /// The claim has ended for the app. Its locks stay closed for the rest of its minimum hold.
    MinHold(EndCause),
}

/// What a node needs to time the lease of a claim that holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseTimer {
    /// The renewal that [`crate::command::Command::ExpireLeases`] must name.
    pub number: RenewalNumber,
    /// The work of the expiry grows with it.
    pub lock_count: usize,
    /// The whole time from `renewed_at`, in milliseconds.
    pub ttl_ms: u32,
    /// The revision from which the lease counts.
    pub renewed_at: Revision,
    /// How much of the lease has certainly passed according to the log, in milliseconds. A node that knows when it
    /// applied `renewed_at` knows better.
    pub logged_age_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Leases {
    by_claim: BTreeMap<ClaimRef, Lease>,
    /// All leases except those in their minimum hold. Derived from `by_claim`.
    by_id: BTreeMap<TeamClaimId, ClaimRef>,
    /// Claims that wait, or whose sidecar has not confirmed the grant. Derived from `by_claim`.
    unconfirmed: BTreeSet<ClaimRef>,
}

impl Leases {
    pub(crate) fn get(&self, claim: ClaimRef) -> Option<&Lease> {
        self.by_claim.get(&claim)
    }

    /// The lease, to change fields that nothing here is derived from.
    pub(super) fn get_mut(&mut self, claim: ClaimRef) -> Option<&mut Lease> {
        self.by_claim.get_mut(&claim)
    }

    pub(crate) fn claim_of(&self, id: &TeamClaimId) -> Option<ClaimRef> {
        self.by_id.get(id).copied()
    }

    /// The claims of all teams with this id.
    pub(crate) fn claims_with<'a>(
        &'a self,
        id: &'a ClaimId,
    ) -> impl Iterator<Item = (&'a Team, ClaimRef)> {
        let claims = self.by_id.range(TeamClaimId::without_team(id)..);
        let claims = claims.take_while(move |(key, _)| key.id == *id);
        claims.map(|(key, claim)| (&key.team, *claim))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ClaimRef, &Lease)> {
        self.by_claim.iter().map(|(claim, lease)| (*claim, lease))
    }

    /// Adds or replaces the lease of a claim. Returns whether the claim or the id had a lease before.
    pub(crate) fn insert(&mut self, claim: ClaimRef, lease: Lease) -> bool {
        if lease.grant_stage() == GrantStage::Unconfirmed {
            self.unconfirmed.insert(claim);
        } else {
            self.unconfirmed.remove(&claim);
        }
        let other = match lease.state {
            LeaseState::MinHold(_) => {
                // Another claim may use the id already.
                if self.by_id.get(&lease.id) == Some(&claim) {
                    self.by_id.remove(&lease.id);
                }
                None
            }
            LeaseState::Renewable | LeaseState::Last | LeaseState::Revoked(_) => {
                self.by_id.insert(lease.id.clone(), claim)
            }
        };
        self.by_claim.insert(claim, lease).is_some() || other.is_some()
    }

    pub(crate) fn remove(&mut self, claim: ClaimRef) -> Option<Lease> {
        let lease = self.by_claim.remove(&claim)?;
        self.unconfirmed.remove(&claim);
        if self.by_id.get(&lease.id) == Some(&claim) {
            self.by_id.remove(&lease.id);
        }
        Some(lease)
    }

    /// The claims of a session that end with it.
    pub(crate) fn unconfirmed_of(&self, session: SessionId) -> impl Iterator<Item = ClaimRef> {
        let (first, last) = ClaimRef::range_of(session);
        self.unconfirmed.range(first..=last).copied()
    }

    pub(crate) fn is_unconfirmed(&self, claim: ClaimRef) -> bool {
        self.unconfirmed.contains(&claim)
    }
}
