//! Ended claims, in a fixed amount of memory, until their ids may be forgotten.
//!
//! The latest ones keep their locks and tokens. Older ones move to `ended_ids.rs`, which is enough to refuse a repeated request.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use super::claim::{Claim, ClaimEventLog, ClaimOutcome, ClaimPhase, empty_request, end_event_kind};
use super::ended_ids::{EndSummary, EndedIds};
use super::parts::placement::Placement;
use crate::service::{ClaimEventKind, ClaimReason, ClaimRequest, ClaimState, TraceContext};
use sidelock_platform::clock::Instant;
use sidelock_platform::memory_budget::{MemoryBudget, MemoryUse, Reservation};
use sidelock_table::claim::LockRequest;
use sidelock_table::id::{ClaimId, Token};

/// How many of the latest tombstones each [`Group`] keeps whole, and how many a later process gets.
pub const LATEST_MAX: usize = 2_048;
/// The locks and tokens of a group. Beyond this size, the oldest tombstones lose theirs.
const LOCKS_BYTES_MAX: usize = 512 << 10;
/// With a usual id, and its place in the map.
const TOMBSTONE_BYTES: usize = 320;
const LOCK_BYTES: usize = 64;
/// How many ids of claims that were never granted are remembered.
const FAILED_ATTEMPTS_MAX: usize = 16_384;

/// Each group has its own room, so that a flood of releases does not displace the loss that an app has yet to read.
#[derive(Debug, Clone, Copy)]
enum Group {
    EndedByApp,
    EndedOtherwise,
    Durable,
}

#[derive(Debug, Clone)]
struct Tombstone {
    id: ClaimId,
    /// Counts the tombstones of all groups.
    number: u64,
    ending: EndSummary,
    locks: Box<[LockRequest]>,
    tokens: Box<[Token]>,
    /// The last few events, oldest first: enough for a stream that was open when the claim ended.
    events: [Option<ClaimEventKind>; 4],
    waited_us: u64,
    forget_at: Instant,
}

/// The tombstones of a group, oldest first. Some may have been forgotten or replaced.
#[derive(Debug, Default)]
struct GroupQueue {
    places: VecDeque<QueuePlace>,
    /// So many of the oldest have lost their locks.
    stripped: usize,
    locks_bytes: usize,
}

#[derive(Debug, Clone, Copy)]
struct QueuePlace {
    hash: u64,
    number: u64,
    forget_at: Instant,
    locks_bytes: usize,
}

/// All tombstones. They are found by a keyed hash of their id.
#[derive(Debug)]
pub struct Tombstones {
    hash_key: u64,
    latest: HashMap<u64, Tombstone>,
    groups: [GroupQueue; 3],
    last_number: u64,
    older: EndedIds,
    failed_attempts: FailedAttempts,
    memory: Reservation,
}

/// Ids of claims that were never granted.
#[derive(Debug, Default)]
struct FailedAttempts {
    hashes: HashSet<u64>,
    by_age: VecDeque<u64>,
}

impl Tombstones {
    pub fn new(memory: &MemoryBudget, hash_key: u64) -> Self {
        Self {
            hash_key,
            latest: HashMap::new(),
            groups: Default::default(),
            last_number: 0,
            older: EndedIds::new(memory),
            failed_attempts: FailedAttempts::default(),
            memory: memory.charge(MemoryUse::Caches, 0),
        }
    }

    /// Stores an ended claim. One that was restored keeps its age.
    pub fn insert(&mut self, claim: Claim) {
        // No request names a key by its id.
        if claim.lease.at_cluster().is_some_and(|lease| lease.is_key) {
            return;
        }
        let (hash, was_restored) = (self.hash(&claim.id), claim.entry.from_tombstone);
        let Some(tombstone) = Tombstone::of(claim, self.last_number + 1) else {
            return;
        };
        if was_restored {
            if let Some(known) = self.latest.get_mut(&hash) {
                known.ending = tombstone.ending;
                return;
            }
            if self.older.update(hash, tombstone.ending) {
                return;
            }
        }
        self.last_number = tombstone.number;
        let (group, locks_bytes) = (tombstone.group(), tombstone.locks_bytes());
        let queue = &mut self.groups[group as usize];
        queue.locks_bytes += locks_bytes;
        queue.places.push_back(QueuePlace {
            hash,
            number: tombstone.number,
            forget_at: tombstone.forget_at,
            locks_bytes,
        });
        self.memory.grow(TOMBSTONE_BYTES + locks_bytes);
        self.latest.insert(hash, tombstone);
        self.make_room(group);
    }

    /// A copy of the claim, if it is remembered.
    pub fn restore(&self, id: &ClaimId, now: Instant) -> Option<Claim> {
        let hash = self.hash(id);
        let tombstone = match self.latest.get(&hash) {
            Some(tombstone) => tombstone.clone(),
            None => Tombstone::bare(id, self.older.get(hash)?),
        };
        let mut claim = (tombstone.forget_at > now).then(|| tombstone.into_claim(now))?;
        claim.entry.from_tombstone = true;
        Some(claim)
    }

    /// The id is free for another claim.
    pub fn forget(&mut self, id: &ClaimId) {
        let hash = self.hash(id);
        self.latest.remove(&hash);
        self.older.forget(hash);
    }

    /// Remembers the id of a claim that was never granted.
    pub fn record_failed_attempt(&mut self, id: &ClaimId) {
        let hash = self.hash(id);
        let failed = &mut self.failed_attempts;
        if failed.hashes.insert(hash) {
            failed.by_age.push_back(hash);
        }
        if failed.by_age.len() > FAILED_ATTEMPTS_MAX
            && let Some(oldest) = failed.by_age.pop_front()
        {
            failed.hashes.remove(&oldest);
        }
    }

    /// Whether a claim with this id was not granted.
    pub fn has_failed_attempt(&self, id: &ClaimId) -> bool {
        self.failed_attempts.hashes.contains(&self.hash(id))
    }

    /// Frees the oldest tombstones, as far as their time is over.
    pub fn remove_expired(&mut self, now: Instant) {
        for group in [Group::EndedByApp, Group::EndedOtherwise, Group::Durable] {
            let is_over = |place: &QueuePlace| place.forget_at <= now;
            while self.groups[group as usize]
                .places
                .front()
                .is_some_and(is_over)
            {
                self.pop_oldest(group);
            }
        }
        self.older.forget_expired(now);
    }

    /// The claims of the session that ended last, newest first, at most [`LATEST_MAX`].
    pub fn latest(&self, now: Instant) -> impl Iterator<Item = Claim> {
        let places = |group: Group| self.groups[group as usize].places.iter().rev().peekable();
        let (mut by_app, mut others) = (places(Group::EndedByApp), places(Group::EndedOtherwise));
        let newest_first = std::iter::from_fn(move || {
            let next = by_app.peek().map(|place| place.number);
            let other = others.next_if(|place| Some(place.number) > next);
            other.or_else(|| by_app.next())
        });
        let kept = newest_first.filter_map(move |place| {
            let tombstone = self.latest.get(&place.hash)?;
            (tombstone.number == place.number && place.forget_at > now).then_some(tombstone)
        });
        kept.take(LATEST_MAX)
            .map(move |it| it.clone().into_claim(now))
    }

    fn make_room(&mut self, group: Group) {
        if self.groups[group as usize].places.len() > LATEST_MAX
            && let Some((hash, oldest)) = self.pop_oldest(group)
        {
            self.older.insert(hash, oldest.ending, oldest.forget_at);
        }
        let queue = &mut self.groups[group as usize];
        while queue.locks_bytes > LOCKS_BYTES_MAX
            && let Some(place) = queue.places.get_mut(queue.stripped)
        {
            let tombstone = self.latest.get_mut(&place.hash);
            if let Some(tombstone) = tombstone.filter(|it| it.number == place.number) {
                (tombstone.locks, tombstone.tokens) = Default::default();
            }
            self.memory.shrink(place.locks_bytes);
            queue.locks_bytes -= std::mem::take(&mut place.locks_bytes);
            queue.stripped += 1;
        }
    }

    /// Frees the oldest place of a group. Returns its tombstone, unless that was forgotten or replaced.
    fn pop_oldest(&mut self, group: Group) -> Option<(u64, Tombstone)> {
        let queue = &mut self.groups[group as usize];
        let place = queue.places.pop_front()?;
        queue.stripped = queue.stripped.saturating_sub(1);
        queue.locks_bytes -= place.locks_bytes;
        self.memory.shrink(TOMBSTONE_BYTES + place.locks_bytes);
        match self.latest.entry(place.hash) {
            Entry::Occupied(it) if it.get().number == place.number => Some(it.remove_entry()),
            Entry::Occupied(_) | Entry::Vacant(_) => None,
        }
    }

    fn hash(&self, id: &ClaimId) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.hash_key, id.as_str()).hash(&mut hasher);
        hasher.finish()
    }
}

impl Tombstone {
    /// `None` if the claim has not ended.
    fn of(claim: Claim, number: u64) -> Option<Self> {
        let ClaimPhase::Ended(outcome) = claim.phase else {
            return None;
        };
        let mut events = [None; 4];
        for (place, kind) in events.iter_mut().rev().zip(claim.events.newest_first()) {
            *place = Some(kind);
        }
        let waited = claim.waited.unwrap_or_default();
        Some(Self {
            id: claim.id,
            number,
            ending: EndSummary {
                state: outcome.state,
                reason: outcome.reason,
                revision: claim.events.revision(),
                id_used_up: outcome.id_used_up,
                was_queued: claim.queue,
                is_durable: claim.request.is_durable,
                granted_locally: claim.placement.granted_locally(),
                is_saved: claim.entry.is_saved,
            },
            locks: claim.request.locks.into_boxed_slice(),
            tokens: outcome.tokens.into_boxed_slice(),
            events,
            waited_us: u64::try_from(waited.as_micros()).unwrap_or(u64::MAX),
            forget_at: outcome.forget_at,
        })
    }

    fn bare(id: &ClaimId, (ending, forget_at): (EndSummary, Instant)) -> Self {
        Self {
            id: id.clone(),
            number: 0,
            ending,
            locks: Box::default(),
            tokens: Box::default(),
            events: [None, None, None, Some(end_event_kind(ending.state))],
            waited_us: 0,
            forget_at,
        }
    }

    fn group(&self) -> Group {
        let is_deleted = self.ending.reason.is_some_and(ClaimReason::is_deleted);
        match self.ending.state {
            _ if self.ending.is_durable => Group::Durable,
            ClaimState::Released => Group::EndedByApp,
            _ if is_deleted => Group::EndedByApp,
            _ => Group::EndedOtherwise,
        }
    }

    fn locks_bytes(&self) -> usize {
        let names = self.locks.iter().map(|lock| lock.name.as_str().len());
        names.map(|bytes| bytes + LOCK_BYTES).sum()
    }

    fn into_claim(self, now: Instant) -> Claim {
        let ending = self.ending;
        let request = ClaimRequest {
            locks: self.locks.into_vec(),
            is_durable: ending.is_durable,
            ..empty_request(&self.id)
        };
        let kinds = self.events.into_iter().flatten();
        let earlier = ending.revision.saturating_sub(kinds.clone().count() as u64);
        let mut claim = Claim::new(self.id, request, TraceContext::default(), now);
        claim.waited = Some(Duration::from_micros(self.waited_us));
        claim.queue = ending.was_queued;
        claim.placement = Placement::restored(None, None, ending.granted_locally);
        claim.entry.is_saved = ending.is_saved;
        claim.events = ClaimEventLog::after_revision(earlier);
        kinds.for_each(|kind| claim.events.push(kind));
        claim.phase = ClaimPhase::Ended(ClaimOutcome {
            state: ending.state,
            reason: ending.reason,
            tokens: self.tokens.into_vec(),
            id_used_up: ending.id_used_up,
            release_at: None,
            forget_at: self.forget_at,
        });
        claim
    }
}
