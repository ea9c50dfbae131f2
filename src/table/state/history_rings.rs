//! Divides each team's history into one ring for each class of locks and each tier, and each ring into the chunks that are stored.
//!
//! A ring grows at its end and shrinks at its start, so only its first and last chunks ever change. Both limits below are part
//! of the table's rules: a change needs a new table version.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use super::history_tier::HistoryTier;
use crate::id::Revision;
use crate::team::Team;
use sidelock_mutants::{self as mutants, Mutant};

/// How many classes of one team have rings of their own. Otherwise names such as `17/stock` would leave each class one record.
const CLASSES_MAX: usize = 64;
/// A chunk is full when the footprints of its records reach this sum: usually after some 80 records.
const FULL_CHUNK_BYTES: u64 = 32 << 10;
/// The class of the ring for all records that have no other.
pub(crate) const NO_CLASS: &str = "";

/// Names the stored object that has a history record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChunkKey {
    /// The record with which the chunk began. That record may be dropped already.
    pub start: Revision,
    /// The prefix of all lock names in the ring. May be empty.
    pub class: Arc<str>,
    pub team: Team,
    pub tier: HistoryTier,
}

impl ChunkKey {
    /// Stands for a team's records from before [`crate::version::Feature::Rings`], which are stored one by one.
    pub(crate) fn of_single_records(team: &Team) -> Self {
        Self {
            start: Revision(0),
            class: Arc::default(),
            team: team.clone(),
            tier: HistoryTier::Routine,
        }
    }

    pub(crate) fn is_stored(&self) -> bool {
        self.start != Revision(0)
    }
}

/// No team, class or chunk is empty.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct HistoryRings(BTreeMap<Team, BTreeMap<Arc<str>, ClassRings>>);

/// By tier.
type ClassRings = [Ring; HistoryTier::ALL.len()];

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Ring {
    chunks: BTreeMap<Revision, Chunk>,
    bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Chunk {
    records: VecDeque<Revision>,
    bytes: u64,
}

/// Where a removed record was.
pub(crate) struct Removal {
    pub(crate) chunk: ChunkKey,
    pub(crate) ends_chunk: bool,
    pub(crate) ends_class: bool,
}

impl HistoryRings {
    /// The chunk for a new record. A new chunk starts at `at`.
    pub(crate) fn chunk_for(
        &self,
        team: &Team,
        class: &str,
        tier: HistoryTier,
        at: Revision,
    ) -> ChunkKey {
        let no_rings = BTreeMap::new();
        let rings = self.0.get(team).unwrap_or(&no_rings);
        let has_room = rings.contains_key(class)
            || rings.len() - usize::from(rings.contains_key(NO_CLASS)) < CLASSES_MAX;
        let class = if has_room { class } else { NO_CLASS };
        let ring = rings.get_key_value(class);
        let last = ring.and_then(|(_, it)| it[tier as usize].chunks.last_key_value());
        let open = last.filter(|(start, it)| **start != Revision(0) && it.bytes < FULL_CHUNK_BYTES);
        ChunkKey {
            start: open.map_or(at, |(start, _)| *start),
            class: ring.map_or_else(|| class.into(), |(class, _)| class.clone()),
            team: team.clone(),
            tier,
        }
    }

    pub(crate) fn insert(&mut self, key: &ChunkKey, at: Revision, bytes: u64) {
        let rings = self.0.entry(key.team.clone()).or_default();
        let ring = &mut rings.entry(key.class.clone()).or_default()[key.tier as usize];
        let chunk = ring.chunks.entry(key.start).or_default();
        let index = chunk.records.partition_point(|other| *other < at);
        chunk.records.insert(index, at);
        chunk.bytes += bytes;
        ring.bytes += bytes;
    }

    /// `name` is a lock of the record. Its policy may have changed since, so the ring can be that of any prefix of the name.
    /// `None` unless the record is in the first chunk of its ring.
    pub(crate) fn remove(
        &mut self,
        team: &Team,
        name: &str,
        at: Revision,
        bytes: u64,
    ) -> Option<Removal> {
        let rings = self.0.get_mut(team)?;
        let candidates = rings.range::<str, _>((Bound::Unbounded, Bound::Included(name)));
        let mut candidates = candidates
            .rev()
            .filter(|(class, _)| name.starts_with(&***class));
        let (class, tier) = candidates.find_map(|(class, tiers)| {
            let tier = tiers.iter().position(|it| it.has_in_first_chunk(at))?;
            Some((class.clone(), HistoryTier::ALL[tier]))
        })?;
        let tiers = rings.get_mut(&class)?;
        let ring = &mut tiers[tier as usize];
        let mut first = ring.chunks.first_entry()?;
        let (start, chunk) = (*first.key(), first.get_mut());
        chunk.records.remove(chunk.records.binary_search(&at).ok()?);
        chunk.bytes -= bytes;
        ring.bytes -= bytes;
        let ends_chunk = chunk.records.is_empty();
        if ends_chunk {
            first.remove();
        }
        let ends_class = tiers.iter().all(|it| it.chunks.is_empty());
        if ends_class {
            rings.remove(&class);
        }
        if rings.is_empty() {
            self.0.remove(team);
        }
        let team = team.clone();
        Some(Removal {
            chunk: ChunkKey {
                start,
                class,
                team,
                tier,
            },
            ends_chunk,
            ends_class,
        })
    }

    /// The oldest record of a team's largest class. A ring within the reserve of its tier counts as a class of its own. Records after
    /// `recent` go last.
    pub(crate) fn next_victim(&self, team: &Team, recent: Revision) -> Option<Revision> {
        let classes = self.0.get(team)?.values();
        let team_weight = classes.clone().flatten().map(Ring::weight).sum();
        let ranks = classes.flat_map(|rings| {
            let class_weight = rings.iter().map(Ring::weight).sum();
            let rank = move |(tier, ring): (HistoryTier, &Ring)| {
                let oldest = ring.records().next()?;
                let weight = match ring.weight() <= tier.reserve(team_weight, class_weight) {
                    true => ring.weight(),
                    false => class_weight,
                };
                Some((oldest <= recent, weight, Reverse(oldest)))
            };
            HistoryTier::ALL.into_iter().zip(rings).filter_map(rank)
        });
        let (_, _, Reverse(oldest)) = ranks.max()?;
        Some(oldest)
    }

    /// In ascending order. `None` if the chunk does not exist.
    pub(crate) fn records(&self, key: &ChunkKey) -> Option<&VecDeque<Revision>> {
        let ring = &self.0.get(&key.team)?.get(&key.class)?[key.tier as usize];
        Some(&ring.chunks.get(&key.start)?.records)
    }

    /// In ascending order.
    pub(crate) fn chunk_keys(&self) -> Vec<ChunkKey> {
        let mut keys = Vec::new();
        for (team, rings) in &self.0 {
            for (class, tiers) in rings {
                for (tier, ring) in HistoryTier::ALL.into_iter().zip(tiers) {
                    keys.extend(ring.chunks.keys().map(|start| ChunkKey {
                        start: *start,
                        class: class.clone(),
                        team: team.clone(),
                        tier,
                    }));
                }
            }
        }
        keys.sort_unstable();
        keys
    }

    /// Whether each ring has its records in ascending order, and none after `newest`.
    pub(crate) fn is_ordered_up_to(&self, newest: Revision) -> bool {
        let mut rings = self.0.values().flat_map(BTreeMap::values).flatten();
        rings.all(|ring| ring.records().chain([newest]).is_sorted())
    }
}

impl Ring {
    fn has_in_first_chunk(&self, at: Revision) -> bool {
        let first = self.chunks.first_key_value();
        first.is_some_and(|(_, chunk)| chunk.records.binary_search(&at).is_ok())
    }

    fn records(&self) -> impl Iterator<Item = Revision> {
        self.chunks.values().flat_map(|it| &it.records).copied()
    }

    fn weight(&self) -> u64 {
        match mutants::is_active(Mutant::QuietClassEvicted) {
            true => 0,
            false => self.bytes,
        }
    }
}
