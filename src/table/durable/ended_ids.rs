//! The ids of durable claims that have ended, so that a repeated request gets the same answer.

use std::sync::Arc;

use crate::checksum::checksum;
use crate::claim::{ClaimSummary, EndCause, LockRequest};
use crate::collections::shares::EvictionOrder;
use crate::id::{ClaimId, Revision};
use crate::reply::Refusal;
use crate::team::{Team, TeamClaimId};

/// How many ended ids are kept, some 50 MB. The oldest of the largest team is forgotten first.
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
    /// Weighted by their bytes. Derived from `buckets`.
    by_age: EvictionOrder<(Revision, ClaimId)>,
}

#[derive(Debug, Clone)]
struct BucketEntry {
    checksum: u32,
    record: Box<IdRecord>,
}

#[derive(Debug, Clone)]
struct IdRecord {
    id: TeamClaimId,
    ended: EndedId,
}

impl PartialEq for EndedIds {
    fn eq(&self, other: &Self) -> bool {
        let mut records = self.buckets.iter().flatten().map(|entry| &entry.record);
        self.by_age == other.by_age && records.all(|it| other.get(&it.id) == Some(&it.ended))
    }
}

impl EndedIds {
    pub(crate) fn get(&self, id: &TeamClaimId) -> Option<&EndedId> {
        let (bucket, place) = self.find(id);
        place.ok().map(|at| &self.buckets[bucket][at].record.ended)
    }

    /// The teams that have used this id.
    pub(crate) fn teams_with<'a>(&'a self, id: &'a ClaimId) -> impl Iterator<Item = &'a Team> {
        let (bucket, Ok(at) | Err(at)) = self.find(&TeamClaimId::without_team(id));
        let entries = self.buckets.get(bucket).into_iter();
        let keys = entries
            .flat_map(move |it| &it[at..])
            .map(|it| &it.record.id);
        keys.take_while(move |it| it.id == *id).map(|it| &it.team)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.by_age.weights().total()
    }

    /// All ids in their order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&TeamClaimId, &EndedId)> {
        let records = self.buckets.iter().flatten().map(|entry| &entry.record);
        let mut all: Vec<_> = records.map(|record| (&record.id, &record.ended)).collect();
        all.sort_unstable_by_key(|(id, _)| *id);
        all.into_iter()
    }

    pub(crate) fn insert(&mut self, mut id: TeamClaimId, ended: EndedId) -> Option<EndedId> {
        let old = self.remove(&id);
        self.buckets.resize_with(BUCKETS, Vec::new);
        self.by_age.weights().share_text(&mut id.team);
        let (age, bytes) = ((ended.revision, id.id.clone()), ended.footprint(&id.id));
        self.by_age.insert(&id.team, age, bytes);
        let checksum = checksum(id.id.as_str());
        let (bucket, Ok(at) | Err(at)) = self.find(&id);
        let record = Box::new(IdRecord { id, ended });
        self.buckets[bucket].insert(at, BucketEntry { checksum, record });
        old
    }

    pub(crate) fn remove(&mut self, id: &TeamClaimId) -> Option<EndedId> {
        let (bucket, place) = self.find(id);
        let at = place.ok()?;
        let IdRecord { id, ended } = *self.buckets[bucket].remove(at).record;
        let bytes = ended.footprint(&id.id);
        self.by_age
            .remove(&id.team, &(ended.revision, id.id), bytes);
        Some(ended)
    }

    /// Sets [`EndedId::is_used_up`]. Returns whether the id is known.
    pub(crate) fn set_used_up(&mut self, id: &TeamClaimId, is_used_up: bool) -> bool {
        let (bucket, place) = self.find(id);
        if let Ok(at) = place {
            self.buckets[bucket][at].record.ended.is_used_up = is_used_up;
        }
        place.is_ok()
    }

    /// The bucket of an id, and the result of a binary search in it.
    fn find(&self, id: &TeamClaimId) -> (usize, Result<usize, usize>) {
        let checksum = checksum(id.id.as_str());
        let bucket = checksum as usize % BUCKETS;
        let entries = self.buckets.get(bucket).map_or(&[][..], Vec::as_slice);
        let place = entries.binary_search_by(|entry| {
            let by_checksum = entry.checksum.cmp(&checksum);
            by_checksum.then_with(|| entry.record.id.cmp(id))
        });
        (bucket, place)
    }

    /// Up to `limit` ids that ended at or before `up_to`.
    pub(crate) fn ended_up_to(&self, up_to: Revision, limit: usize) -> Vec<TeamClaimId> {
        if up_to == Revision(0) {
            return Vec::new(); // the usual case, without a look at each team
        }
        let outdated = self.by_age.teams().flat_map(|(team, ids)| {
            let ids = ids.iter().take_while(|(revision, _)| *revision <= up_to);
            ids.map(|(_, id)| TeamClaimId::new(team, id))
        });
        outdated.take(limit).collect()
    }

    /// The id to forget next, if the ids are too many or too large.
    pub(crate) fn excess(&self, bytes_max: u64) -> Option<TeamClaimId> {
        if self.by_age.len() <= ENDED_IDS_MAX && self.bytes() <= bytes_max {
            return None;
        }
        let (team, (_, id)) = self.by_age.next_victim()?;
        Some(TeamClaimId::new(team, id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::claim::ClaimInfo;
    use crate::id::{ClaimRef, Seq, SessionId};

    fn ended(id: &TeamClaimId, revision: u64) -> EndedId {
        let (session, seq) = (SessionId(1), Seq(revision));
        EndedId {
            claim: ClaimSummary {
                claim: ClaimRef { session, seq },
                info: ClaimInfo::new(id.id.clone()),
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
        let [one, other] = [one, other].map(|id| TeamClaimId::without_team(&id));
        let mut ids = EndedIds::default();
        ids.insert(one.clone(), ended(&one, 1));
        assert_eq!(ids.get(&other), None);
        ids.insert(other.clone(), ended(&other, 2));
        assert!(ids.set_used_up(&one, true));
        assert_eq!(ids.get(&other), Some(&ended(&other, 2)));
        assert_eq!(ids.teams_with(&other.id).count(), 1);
        assert_eq!(ids.ended_up_to(Revision(1), 2), std::slice::from_ref(&one));
        assert!(ids.remove(&one).is_some());
        assert_eq!(ids.remove(&other), Some(ended(&other, 2)));
        assert_eq!(ids, EndedIds::default());
    }
}
