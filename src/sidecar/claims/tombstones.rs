//! Ended claims, stored in little memory until their ids may be forgotten.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::time::Duration;

use super::claim::{Claim, ClaimEventLog, ClaimOutcome, ClaimPhase};
use super::view::empty_request;
use crate::service::{ClaimEventKind, ClaimReason, ClaimRequest, ClaimState, TraceContext};
use sidelock_platform::clock::Instant;
use sidelock_table::claim::LockRequest;
use sidelock_table::id::{ClaimId, Token};

/// With more tombstones, the oldest is forgotten early and its id can be claimed again. Enough for 8,000 claims a
/// second over the minute for which they should be remembered.
pub const TOMBSTONES_MAX: usize = 500_000;
/// Tombstones that expire within the same slot of this length are forgotten together, none of them early.
const EXPIRY_SLOT: Duration = Duration::from_millis(100);

/// How many of the latest tombstones a later process gets: see [`Tombstones::latest`].
pub const LATEST_MAX: usize = 2_048;
/// How many ids of claims that were never granted are remembered.
const FAILED_ATTEMPTS_MAX: usize = 16_384;

#[derive(Debug)]
struct Tombstone {
    locks: Box<[LockRequest]>,
    tokens: Box<[Token]>,
    events: LastEvents,
    waited_us: u64,
    forget_at: Instant,
    state: ClaimState,
    reason: Option<ClaimReason>,
    id_used_up: bool,
    was_queued: bool,
    is_durable: bool,
    granted_locally: bool,
    is_saved: bool,
}

/// The last few events of a claim: enough for a stream that was open when the claim ended.
#[derive(Debug, Clone, Copy)]
struct LastEvents {
    revision: u64,
    kinds: [Option<ClaimEventKind>; 4],
}

/// All tombstones.
#[derive(Debug, Default)]
pub struct Tombstones {
    by_id: HashMap<ClaimId, Tombstone>,
    /// By the time slot in which they may be forgotten.
    by_expiry: BTreeSet<(u64, ClaimId)>,
    /// The claims that ended last, oldest first. Some may have been forgotten.
    latest: VecDeque<ClaimId>,
    failed_attempts: FailedAttempts,
}

/// Ids of claims that were never granted.
#[derive(Debug, Default)]
struct FailedAttempts {
    ids: HashSet<ClaimId>,
    by_age: VecDeque<ClaimId>,
}

impl Tombstones {
    /// Stores an ended claim.
    pub fn insert(&mut self, claim: Claim) {
        let ClaimPhase::Ended(ended) = claim.phase else {
            return;
        };
        // No request names a key by its id.
        if claim.lease.at_cluster().is_some_and(|lease| lease.is_key) {
            return;
        }
        if !claim.from_tombstone && !claim.request.is_durable {
            self.latest.push_back(claim.id.clone());
            if self.latest.len() > LATEST_MAX {
                self.latest.pop_front();
            }
        }
        let waited = claim.waited.unwrap_or_default();
        let tombstone = Tombstone {
            is_durable: claim.request.is_durable,
            locks: claim.request.locks.into_boxed_slice(),
            tokens: ended.tokens.into_boxed_slice(),
            events: LastEvents::from_log(&claim.events),
            waited_us: u64::try_from(waited.as_micros()).unwrap_or(u64::MAX),
            forget_at: ended.forget_at,
            state: ended.state,
            reason: ended.reason,
            id_used_up: ended.id_used_up,
            was_queued: claim.queue,
            granted_locally: claim.granted_locally,
            is_saved: claim.is_saved,
        };
        self.by_expiry
            .insert((tombstone.expiry_slot(), claim.id.clone()));
        self.by_id.insert(claim.id, tombstone);
    }

    /// Restores a claim, if it is remembered.
    pub fn take(&mut self, id: &ClaimId, now: Instant) -> Option<Claim> {
        let (id, tombstone) = self.by_id.remove_entry(id)?;
        self.by_expiry
            .remove(&(tombstone.expiry_slot(), id.clone()));
        Some(Claim {
            from_tombstone: true,
            ..restore_claim(id, tombstone, now)
        })
    }

    /// Remembers the id of a claim that was never granted.
    pub fn record_failed_attempt(&mut self, id: ClaimId) {
        if self.failed_attempts.ids.insert(id.clone()) {
            self.failed_attempts.by_age.push_back(id);
        }
        if self.failed_attempts.by_age.len() > FAILED_ATTEMPTS_MAX
            && let Some(oldest) = self.failed_attempts.by_age.pop_front()
        {
            self.failed_attempts.ids.remove(&oldest);
        }
    }

    /// Whether a claim with this id was not granted.
    pub fn has_failed_attempt(&self, id: &ClaimId) -> bool {
        self.failed_attempts.ids.contains(id)
    }

    /// Forgets expired tombstones, and the oldest beyond the limit. Returns those that the state directory has.
    pub fn remove_expired(&mut self, now: Instant) -> Vec<ClaimId> {
        let mut saved = Vec::new();
        while let Some((first, _)) = self.by_expiry.first()
            && (*first <= expiry_slot_at(now) || self.by_id.len() > TOMBSTONES_MAX)
            && let Some((_, id)) = self.by_expiry.pop_first()
        {
            if self
                .by_id
                .remove(&id)
                .is_some_and(|tombstone| tombstone.is_saved)
            {
                saved.push(id);
            }
        }
        saved
    }

    /// The claims that ended last, newest first, at most [`LATEST_MAX`].
    pub fn latest(&self, now: Instant) -> impl Iterator<Item = Claim> {
        let ids = self.latest.iter().rev();
        let tombstones = ids.filter_map(|id| self.by_id.get_key_value(id));
        tombstones.map(move |(id, tombstone)| {
            let copy = Tombstone {
                locks: tombstone.locks.clone(),
                tokens: tombstone.tokens.clone(),
                ..*tombstone
            };
            restore_claim(id.clone(), copy, now)
        })
    }
}

impl Tombstone {
    /// The slot in which the tombstone may be forgotten.
    fn expiry_slot(&self) -> u64 {
        expiry_slot_at(self.forget_at) + 1
    }
}

impl LastEvents {
    fn from_log(events: &ClaimEventLog) -> Self {
        let mut last = events.newest_first();
        let mut kinds = [None; 4];
        kinds.iter_mut().rev().for_each(|kind| *kind = last.next());
        Self {
            revision: events.revision(),
            kinds,
        }
    }
}

impl From<LastEvents> for ClaimEventLog {
    fn from(last: LastEvents) -> Self {
        let kinds = last.kinds.into_iter().flatten();
        let mut events = Self::after_revision(last.revision - kinds.clone().count() as u64);
        kinds.for_each(|kind| events.push(kind));
        events
    }
}

fn restore_claim(id: ClaimId, tombstone: Tombstone, now: Instant) -> Claim {
    let request = ClaimRequest {
        locks: tombstone.locks.into_vec(),
        is_durable: tombstone.is_durable,
        ..empty_request(&id)
    };
    let mut claim = Claim::new(id, request, TraceContext::default(), now);
    claim.waited = Some(Duration::from_micros(tombstone.waited_us));
    claim.queue = tombstone.was_queued;
    claim.granted_locally = tombstone.granted_locally;
    claim.is_saved = tombstone.is_saved;
    claim.events = tombstone.events.into();
    claim.phase = ClaimPhase::Ended(ClaimOutcome {
        state: tombstone.state,
        reason: tombstone.reason,
        tokens: tombstone.tokens.into_vec(),
        id_used_up: tombstone.id_used_up,
        release_at: None,
        forget_at: tombstone.forget_at,
    });
    claim
}

fn expiry_slot_at(at: Instant) -> u64 {
    u64::try_from(at.since_boot().as_millis() / EXPIRY_SLOT.as_millis()).unwrap_or(u64::MAX)
}
