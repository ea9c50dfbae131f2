//! The ids of older ended claims, in 14 bytes each: a hash of the id, how the claim ended, and when it may be forgotten.
//!
//! 62 bits of a keyed hash stand for an id. In a full store, a new id is taken for an ended one once in 9 × 10^12 claims. Its
//! request then fails with `claim-lost`; no lock is granted twice.

use std::collections::VecDeque;
use std::time::Duration;

use crate::service::{ClaimReason, ClaimState};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_platform::memory_budget::{MemoryBudget, MemoryUse, Reservation};

/// With more ids, the oldest is forgotten early and can be claimed again. Enough for 8,000 claims a second over the minute for which
/// they should be remembered.
pub const ENDED_IDS_MAX: usize = 500_000;
/// Beyond this number, the store grows only while all caches have less than a third of the memory budget.
const ENDED_IDS_MIN: usize = 16_384;
const BUDGET_DIVISOR: usize = 3;
/// With the unused room in its bucket.
const ID_BYTES: usize = 16;
/// About 30 ids each when the store is full.
const BUCKETS: usize = 1 << 14;
/// A bucket grows and shrinks by so many ids. Doubling would waste a third of the memory.
const BUCKET_STEP: usize = 4;
/// Smaller revisions are kept exactly.
const EXACT_REVISIONS_MAX: u64 = 16;
/// Expired ids that one call forgets, so that no request waits for all of them.
const EXPIRED_PER_CALL_MAX: usize = 1_024;

/// How a claim has ended, without anything that is its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EndSummary {
    pub state: ClaimState,
    pub reason: Option<ClaimReason>,
    pub revision: u64,
    pub id_used_up: bool,
    pub was_queued: bool,
    pub is_durable: bool,
    pub granted_locally: bool,
    pub is_saved: bool,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    /// 48 bits of the hash that do not choose the bucket.
    tag: [u16; 3],
    /// The index in [`EndedIds::endings`].
    ending: u16,
    /// In seconds since the boot; 0 if the id was forgotten out of turn.
    forget_at_s: u32,
}

#[derive(Debug)]
pub struct EndedIds {
    /// Empty, or [`BUCKETS`] lists, each oldest first.
    buckets: Vec<Vec<Entry>>,
    /// The bucket of each entry, oldest first.
    by_age: VecDeque<u16>,
    /// Claims end in few different ways.
    endings: Vec<EndSummary>,
    memory: Reservation,
}

impl EndedIds {
    pub fn new(memory: &MemoryBudget) -> Self {
        Self {
            buckets: Vec::new(),
            by_age: VecDeque::new(),
            endings: Vec::new(),
            memory: memory.charge(MemoryUse::Caches, 0),
        }
    }

    /// Forgets the oldest id if the store is full.
    pub fn insert(&mut self, hash: u64, ending: EndSummary, forget_at: Instant) {
        let count = self.by_age.len();
        let lacks_memory = count >= ENDED_IDS_MIN && self.memory.is_use_beyond(BUDGET_DIVISOR);
        if count >= ENDED_IDS_MAX || lacks_memory {
            if mutants::is_active(Mutant::NewestIdForgotten) {
                return;
            }
            self.forget_oldest();
        }
        let Some(ending) = self.index_of(ending) else {
            return;
        };
        self.buckets.resize_with(BUCKETS, Vec::new);
        let (number, tag) = split(hash);
        let bucket = &mut self.buckets[usize::from(number)];
        if bucket.len() == bucket.capacity() {
            bucket.reserve_exact(BUCKET_STEP);
        }
        bucket.push(Entry {
            tag,
            ending,
            forget_at_s: seconds(forget_at).saturating_add(1),
        });
        self.by_age.push_back(number);
        self.memory.grow(ID_BYTES);
    }

    /// The ending, and when it may be forgotten. That time may have passed.
    pub fn get(&self, hash: u64) -> Option<(EndSummary, Instant)> {
        let (number, tag) = split(hash);
        let bucket = self.buckets.get(usize::from(number))?;
        let entry = bucket.iter().rfind(|entry| entry.tag == tag)?;
        let forget_at = Instant::from_boot(Duration::from_secs(entry.forget_at_s.into()));
        Some((self.endings[usize::from(entry.ending)], forget_at))
    }

    /// Changes the ending of an id, which keeps its age. False if the id is not known.
    pub fn update(&mut self, hash: u64, ending: EndSummary) -> bool {
        let ending = self.index_of(ending);
        let found = self.entry_mut(hash).zip(ending);
        found.map(|(entry, ending)| entry.ending = ending).is_some()
    }

    pub fn forget(&mut self, hash: u64) {
        if let Some(entry) = self.entry_mut(hash) {
            entry.forget_at_s = 0;
        }
    }

    /// Frees the oldest ids, as far as their time is over.
    pub fn forget_expired(&mut self, now: Instant) {
        for _ in 0..EXPIRED_PER_CALL_MAX {
            let oldest = self
                .by_age
                .front()
                .map(|it| &self.buckets[usize::from(*it)][0]);
            if oldest.is_none_or(|entry| entry.forget_at_s > seconds(now)) {
                return;
            }
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        let Some(number) = self.by_age.pop_front() else {
            return;
        };
        let bucket = &mut self.buckets[usize::from(number)];
        bucket.remove(0);
        if bucket.capacity() - bucket.len() >= 2 * BUCKET_STEP {
            bucket.shrink_to(bucket.len() + BUCKET_STEP);
        }
        self.memory.shrink(ID_BYTES);
    }

    fn entry_mut(&mut self, hash: u64) -> Option<&mut Entry> {
        let (number, tag) = split(hash);
        let bucket = self.buckets.get_mut(usize::from(number))?;
        bucket.iter_mut().rfind(|entry| entry.tag == tag)
    }

    /// Rounds the revision up, so that a client never sees it decrease.
    fn index_of(&mut self, mut ending: EndSummary) -> Option<u16> {
        if ending.revision > EXACT_REVISIONS_MAX {
            let rounded = ending.revision.checked_next_power_of_two();
            ending.revision = rounded.unwrap_or(ending.revision);
        }
        let known = self.endings.iter().position(|it| *it == ending);
        let index = u16::try_from(known.unwrap_or(self.endings.len())).ok()?;
        if known.is_none() {
            self.endings.push(ending);
        }
        Some(index)
    }
}

/// The number of the bucket, and the tag.
fn split(hash: u64) -> (u16, [u16; 3]) {
    let [a, b, c, d, e, f, g, h] = hash.to_le_bytes();
    let number = u16::from_le_bytes([a, b]) >> (u16::BITS - BUCKETS.ilog2());
    (number, [[c, d], [e, f], [g, h]].map(u16::from_le_bytes))
}

fn seconds(at: Instant) -> u32 {
    u32::try_from(at.since_boot().as_secs()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const RELEASED: EndSummary = EndSummary {
        state: ClaimState::Released,
        reason: None,
        revision: 3,
        id_used_up: true,
        was_queued: false,
        is_durable: false,
        granted_locally: false,
        is_saved: false,
    };

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    fn hash(number: usize) -> u64 {
        (number as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    #[test]
    fn a_full_store_has_the_newest_ids_in_a_fixed_size() {
        let memory = MemoryBudget::new(Some(80 << 20));
        let mut ids = EndedIds::new(&memory);
        for number in 0..ENDED_IDS_MAX + 1_000 {
            // The newest would be the first to expire.
            ids.insert(hash(number), RELEASED, at(1_000_000 - number as u64));
        }
        let is_known = |number| ids.get(hash(number)).is_some();
        assert!(!(0..1_000).any(is_known));
        assert!((1_000..ENDED_IDS_MAX + 1_000).all(is_known));
        let entries: usize = ids.buckets.iter().map(Vec::capacity).sum();
        let bytes = entries * size_of::<Entry>() + ids.by_age.capacity() * 2;
        assert!(bytes <= memory.total_used(), "{bytes}");
    }

    #[test]
    fn no_id_expires_early_and_no_revision_decreases() {
        let mut ids = EndedIds::new(&MemoryBudget::default());
        let renewed_often = EndSummary {
            revision: 100,
            ..RELEASED
        };
        ids.insert(hash(0), renewed_often, at(60) + Duration::from_millis(1));
        ids.forget_expired(at(60));
        let (ending, forget_at) = ids.get(hash(0)).unwrap();
        assert_eq!((ending.revision, forget_at), (128, at(61)));
        ids.forget_expired(at(61));
        assert_eq!((ids.get(hash(0)), ids.memory.bytes()), (None, 0));
    }
}
