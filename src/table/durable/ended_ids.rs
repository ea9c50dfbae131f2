//! The ids of durable claims that have ended, so that a repeated request gets the same answer.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::checksum::checksum;
use crate::claim::{ClaimSummary, EndCause, LockRequest};
use crate::id::{ClaimId, Revision};
use crate::reply::Refusal;

/// How many ended ids are kept, some 50 MB. The oldest is forgotten first.
pub const ENDED_IDS_MAX: usize = 131_072;

/// Hash buckets, with about eight ids each at the limit. A single tree would cost a cache miss on each of its levels.
const BUCKETS: usize = 16_384;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndedId {
    pub claim: ClaimSummary,
    /// In the order of the request.
    pub locks: Arc<[LockRequest]>,
    /// See [`crate::command::Take::attempt`].
    pub attempt: u64,
    pub cause: EndCause,
    /// Why the claim was refused after it had waited.
    pub refusal: Option<Box<Refusal>>,
    /// The revision of the end.
    pub revision: Revision,
    /// Whether no later request may take a claim with this id. Otherwise the app never held anything under the id, and
    /// may try again.
    pub is_used_up: bool,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct EndedIds {
    /// Empty, or [`BUCKETS`] lists. Each is sorted by checksum and id, so that ids with equal checksums are found quickly too.
    buckets: Vec<Vec<BucketEntry>>,
    /// Derived from `buckets`.
    by_age: BTreeSet<(Revision, ClaimId)>,
    /// Derived from `buckets`.
    bytes: u64,
}

#[derive(Debug, Clone)]
struct BucketEntry {
    checksum: u32,
    record: Box<IdRecord>,
}

#[derive(Debug, Clone)]
struct IdRecord {
    id: ClaimId,
    ended: EndedId,
}

impl PartialEq for EndedIds {
    fn eq(&self, other: &Self) -> bool {
        let mut ids = self.by_age.iter();
        self.by_age == other.by_age && ids.all(|(_, id)| self.get(id) == other.get(id))
    }
}

impl EndedIds {
    pub(crate) fn get(&self, id: &ClaimId) -> Option<&EndedId> {
        let (bucket, place) = self.find(checksum(id.as_str()), id);
        place.ok().map(|at| &self.buckets[bucket][at].record.ended)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// All ids in their order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&ClaimId, &EndedId)> {
        let records = self.buckets.iter().flatten().map(|entry| &entry.record);
        let mut all: Vec<_> = records.map(|record| (&record.id, &record.ended)).collect();
        all.sort_unstable_by_key(|(id, _)| *id);
        all.into_iter()
    }

    pub(crate) fn insert(&mut self, id: ClaimId, ended: EndedId) -> Option<EndedId> {
        let old = self.remove(&id);
        self.buckets.resize_with(BUCKETS, Vec::new);
        self.by_age.insert((ended.revision, id.clone()));
        self.bytes += ended.footprint(&id);
        let checksum = checksum(id.as_str());
        let (bucket, Ok(at) | Err(at)) = self.find(checksum, &id);
        let record = Box::new(IdRecord { id, ended });
        self.buckets[bucket].insert(at, BucketEntry { checksum, record });
        old
    }

    pub(crate) fn remove(&mut self, id: &ClaimId) -> Option<EndedId> {
        let (bucket, place) = self.find(checksum(id.as_str()), id);
        let at = place.ok()?;
        let IdRecord { id, ended } = *self.buckets[bucket].remove(at).record;
        self.bytes -= ended.footprint(&id);
        self.by_age.remove(&(ended.revision, id));
        Some(ended)
    }

    /// Sets [`EndedId::is_used_up`]. Returns whether the id is known.
    pub(crate) fn set_used_up(&mut self, id: &ClaimId, is_used_up: bool) -> bool {
        let (bucket, place) = self.find(checksum(id.as_str()), id);
        if let Ok(at) = place {
            self.buckets[bucket][at].record.ended.is_used_up = is_used_up;
        }
        place.is_ok()
    }

    /// The bucket of an id, and the result of a binary search in it.
    fn find(&self, checksum: u32, id: &ClaimId) -> (usize, Result<usize, usize>) {
        let bucket = checksum as usize % BUCKETS;
        let entries = self.buckets.get(bucket).map_or(&[][..], Vec::as_slice);
        let place = entries.binary_search_by(|entry| {
            let by_checksum = entry.checksum.cmp(&checksum);
            by_checksum.then_with(|| entry.record.id.cmp(id))
        });
        (bucket, place)
    }

    /// Removes the oldest id if the ids are too many or too large, or if it ended at or before `up_to`.
    pub(crate) fn pop_outdated(&mut self, up_to: Revision, bytes_max: u64) -> Option<ClaimId> {
        let (revision, id) = self.by_age.first()?;
        if *revision > up_to && self.by_age.len() <= ENDED_IDS_MAX && self.bytes <= bytes_max {
            return None;
        }
        let id = id.clone();
        self.remove(&id);
        Some(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::claim::ClaimInfo;
    use crate::id::{ClaimRef, Seq, SessionId};

    fn ended(id: &ClaimId, revision: u64) -> EndedId {
        let (session, seq) = (SessionId(1), Seq(revision));
        EndedId {
            claim: ClaimSummary {
                claim: ClaimRef { session, seq },
                info: ClaimInfo::new(id.clone()),
                identity: "pod".into(),
            },
            locks: [].into(),
            attempt: 1,
            cause: EndCause::Released,
            refusal: None,
            revision: Revision(revision),
            is_used_up: false,
        }
    }

    #[test]
    fn ids_with_equal_checksums_stay_apart() {
        let [one, other] = ["plumless", "buckeroo"].map(|id| ClaimId::parse(id).unwrap());
        assert_eq!(checksum(one.as_str()), checksum(other.as_str()));
        let mut ids = EndedIds::default();
        ids.insert(one.clone(), ended(&one, 1));
        assert_eq!(ids.get(&other), None);
        ids.insert(other.clone(), ended(&other, 2));
        assert!(ids.set_used_up(&one, true));
        assert_eq!(ids.get(&other), Some(&ended(&other, 2)));
        assert_eq!(ids.pop_outdated(Revision(1), u64::MAX), Some(one));
        assert_eq!(ids.remove(&other), Some(ended(&other, 2)));
        assert_eq!(ids, EndedIds::default());
    }
}
