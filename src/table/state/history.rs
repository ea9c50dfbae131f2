//! The history of the lock table: one record for each change of a claim. When it is full, the team whose records are largest in
//! sum loses the oldest record of its largest class.

use std::sync::Arc;

use super::history_rings::{ChunkKey, NO_CLASS, Removal};
use super::history_tier::HistoryTier;
use super::lock_table::{HistoryEvent, HistoryRecord, StoredKey, Table};
use super::record_details::RecordDetails;
use crate::apply::policy::policy_prefix;
use crate::claim::{ClaimInfo, EndCause, LockRequest, WaitEdge};
use crate::id::{ClaimRef, Revision};
use crate::lock_class::{class_prefix, first_part};
use crate::state::apply_context::ApplyContext;
use crate::state::lock_table::CLAIM_IS_LIVE;
use crate::team::Team;
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

/// How many records are kept unless an operator chose another number. The leader also drops old records, with
/// [`crate::command::Command::TrimHistory`].
pub const HISTORY_DEFAULT: u32 = 10_000;

/// The greatest number of records that an operator can choose. A record of a claim with one lock takes some 300 bytes.
pub const HISTORY_MAX: u32 = 1_000_000;

/// How many records one command drops because of their age. The leader proposes the next command a minute later.
const COMMAND_TRIMS_MAX: usize = 2_048;

/// How many small records make room for one of the largest records, and for its claim.
const REPLACED_RECORDS_MAX: usize = 512;

/// How many edges of a deadlock are recorded. If more owners wait for each other, the cause is the order in which all
/// of them take their locks, and the first edges show it as well.
pub const CYCLE_EDGES_MAX: usize = 32;

impl HistoryEvent {
    /// The cycle, if this record reports the victim of a deadlock.
    pub fn cycle(&self) -> Option<&Arc<[WaitEdge]>> {
        match self {
            Self::Deadlocked { cycle }
            | Self::LeftQueue {
                cause: EndCause::Deadlock,
                cycle,
            } => Some(cycle),
            Self::Queued
            | Self::Granted { .. }
            | Self::Ended { .. }
            | Self::LeftQueue { .. }
            | Self::BreakRequested { .. } => None,
        }
    }
}

impl Table {
    /// [`NO_CLASS`] unless all its locks have the same one.
    fn class_of<'a>(&self, record: &'a HistoryRecord) -> &'a str {
        let names = record.locks.iter().map(|it| it.name.as_str());
        let mut classes = names.map(|name| match self.has(Feature::PolicyClasses) {
            true => class_prefix(name, &record.team.0, policy_prefix(&self.policies, name)),
            false => first_part(name, &record.team.0),
        });
        let first = classes.next().flatten();
        first
            .filter(|_| classes.all(|other| other == first))
            .unwrap_or(NO_CLASS)
    }

    /// How many history records are kept. There are more for a while after the number was reduced.
    pub fn history_limit(&self) -> u32 {
        match self.counters.history_limit {
            0 => HISTORY_DEFAULT,
            limit => limit,
        }
    }

    /// The number of history records.
    pub fn history_len(&self) -> usize {
        self.history.len()
    }

    /// The newest records, as far back as none was dropped to make room. Newest first.
    pub fn gapless_history(&self) -> impl Iterator<Item = (Revision, &HistoryRecord)> {
        let gap = self.newest_evicted_record(|_| true);
        self.history().take_while(move |(at, _)| *at > gap)
    }

    fn has_excess_history(&self) -> bool {
        self.history.len() > self.history_limit() as usize || self.has_excess_history_bytes()
    }

    /// One record stays, however large it is.
    fn has_excess_history_bytes(&self) -> bool {
        self.history_by_team.weights().total() > self.history_bytes_max() && self.history.len() > 1
    }

    /// The next revision. Every change has its own.
    pub(crate) fn next_revision(&mut self) -> Revision {
        self.counters.revision = Revision(self.counters.revision.0 + 1);
        self.counters.revision
    }

    /// Adds a record about a live claim and returns its revision.
    pub(crate) fn record_event(
        &mut self,
        context: &mut ApplyContext,
        claim_ref: ClaimRef,
        event: HistoryEvent,
    ) -> Revision {
        let tier = HistoryTier::of_event(&event);
        self.record_in_tier(context, claim_ref, (event, tier))
    }

    /// As [`Self::record_event`], if the caller knows more about the claim than the event says.
    pub(crate) fn record_in_tier(
        &mut self,
        context: &mut ApplyContext,
        claim_ref: ClaimRef,
        event: (HistoryEvent, HistoryTier),
    ) -> Revision {
        let claim = self.claims.get(&claim_ref).expect(CLAIM_IS_LIVE);
        let (info, locks) = (claim.info.clone(), claim.locks.clone());
        self.append_in_tier(context, claim_ref, info, locks, event)
    }

    /// Adds a record about any claim, live or not, and returns its revision.
    pub(crate) fn append_record(
        &mut self,
        context: &mut ApplyContext,
        claim_ref: ClaimRef,
        info: ClaimInfo,
        locks: Arc<[LockRequest]>,
        event: HistoryEvent,
    ) -> Revision {
        let tier = HistoryTier::of_event(&event);
        self.append_in_tier(context, claim_ref, info, locks, (event, tier))
    }

    fn append_in_tier(
        &mut self,
        context: &mut ApplyContext,
        claim_ref: ClaimRef,
        info: ClaimInfo,
        locks: Arc<[LockRequest]>,
        (event, mut tier): (HistoryEvent, HistoryTier),
    ) -> Revision {
        if !self.has(Feature::HistoryTiers) || mutants::is_active(Mutant::IncidentEvicted) {
            tier = HistoryTier::Routine;
        }
        let revision = self.next_revision();
        let record = HistoryRecord {
            log_index: context.log_index,
            event,
            details: RecordDetails {
                time: context.time,
                ..RecordDetails::default()
            },
            locks,
            claim: claim_ref,
            info: self.rules.recorded_info(info),
            identity: self.identity_of(claim_ref),
            team: self.team_of_claim(claim_ref),
        };
        let chunk = match self.has(Feature::Rings) {
            true => {
                self.history_rings
                    .chunk_for(&record.team, self.class_of(&record), tier, revision)
            }
            false => ChunkKey::of_single_records(&record.team),
        };
        self.count_unstored(record.footprint());
        self.insert_record(&chunk, revision, Arc::new(record));
        self.record_new_history(chunk, revision);
        // After the limit was reduced, each new record replaces two old ones.
        for _ in 0..2 {
            if self.has_excess_history() {
                self.evict_record();
            }
        }
        for _ in 0..REPLACED_RECORDS_MAX {
            if !self.has_excess_history_bytes() {
                break;
            }
            self.evict_record();
        }
        revision
    }

    /// Adds details to a record of the current command. Earlier records are stored already, and must not change.
    pub(crate) fn add_details(&mut self, revision: Revision, add: impl FnOnce(&mut RecordDetails)) {
        if self.has(Feature::RecordDetails)
            && let Some(record) = self.history.get_mut(&revision)
        {
            add(&mut Arc::make_mut(record).details);
        }
    }

    /// Sets how many records are kept, and drops those up to and including `up_to`.
    pub(crate) fn limit_history(
        &mut self,
        context: &mut ApplyContext,
        records: u32,
        up_to: Revision,
    ) {
        self.counters.history_limit = records.clamp(1, HISTORY_MAX);
        self.trim_history(context, up_to);
    }

    /// Drops the records up to and including `up_to` and those beyond the limit, [`COMMAND_TRIMS_MAX`] at most.
    pub(crate) fn trim_history(&mut self, context: &mut ApplyContext, up_to: Revision) {
        self.forget_history_gaps(up_to);
        for _ in 0..self.rules.bound(COMMAND_TRIMS_MAX) {
            match self.history.first_key_value() {
                Some((oldest, _)) if *oldest <= up_to => _ = self.remove_record(*oldest),
                Some(_) if self.has_excess_history() => self.evict_record(),
                Some(_) | None => return,
            }
            context.budget.spend(1);
        }
    }

    /// The newest record that was dropped to make room, of the name prefixes for which `is_read` holds. 0 if there is none.
    pub(crate) fn newest_evicted_record(&self, is_read: impl Fn(&Team) -> bool) -> Revision {
        let gaps = self.history_gaps.iter().filter(|(team, _)| is_read(team));
        gaps.map(|(_, newest)| *newest).max().unwrap_or_default()
    }

    /// Returns false if the revision has a record already.
    pub(crate) fn insert_record(
        &mut self,
        chunk: &ChunkKey,
        at: Revision,
        record: Arc<HistoryRecord>,
    ) -> bool {
        if record.event.cycle().is_some() {
            self.deadlock_records.insert(at);
        }
        let bytes = record.footprint();
        self.history_by_team.insert(&record.team, at, bytes);
        self.history_rings.insert(chunk, at, bytes);
        self.history.insert(at, record).is_none()
    }

    /// Release 0.4.0 stores records ahead of the table. The replay of the log creates them again.
    pub(super) fn discard_records_ahead(&mut self) {
        while let Some((&at, _)) = self.history.last_key_value()
            && at > self.counters.revision
        {
            self.remove_record(at);
        }
        if mutants::is_active(Mutant::EarlyRecordsStay) {
            self.dirty_records.take();
        }
    }

    fn record_new_history(&mut self, chunk: ChunkKey, at: Revision) {
        if mutants::is_active(Mutant::HistoryNotStored) {
            return;
        }
        let is_new = chunk.start == at;
        match chunk.is_stored() {
            true => self.dirty_chunks.record_put(chunk, is_new),
            false => self.dirty_records.record_put(at, true),
        }
    }

    /// Up to half of a team's share is for its newest records, of any class. Otherwise many quiet classes would leave a busy
    /// one so few records that a reader could not follow them.
    fn next_victim_record(&self) -> Option<Revision> {
        let (team, records) = self.history_by_team.largest()?;
        let recent = self
            .counters
            .revision
            .0
            .saturating_sub(records.len() as u64 / 2);
        self.history_rings.next_victim(team, Revision(recent))
    }

    fn evict_record(&mut self) {
        if let Some(at) = self.next_victim_record()
            && let Some((record, removal)) = self.remove_record(at)
            && self.has(Feature::Teams)
        {
            self.record_gap(at, &record, removal);
        }
    }

    /// Readers select by name, so a gap belongs to a prefix of all the record's locks.
    fn record_gap(&mut self, mut at: Revision, record: &HistoryRecord, removal: Removal) {
        let class = Team(removal.chunk.class);
        if class.has_prefix() {
            if !removal.ends_class {
                return self.widen_gap(class, at);
            }
            // The team takes the gap over, so that the classes with a gap are bounded like the rings.
            if let Some(newest) = self.history_gaps.remove(&class) {
                at = at.max(newest);
                self.dirty_keys.insert(StoredKey::HistoryGap(class));
            }
        }
        // Any team may read a shared lock.
        let mut names = record.locks.iter().map(|lock| lock.name.as_str());
        match names.all(|name| record.team.covers(name)) {
            true => self.widen_gap(removal.chunk.team, at),
            false => self.widen_gap(Team::default(), at),
        }
    }

    fn widen_gap(&mut self, prefix: Team, at: Revision) {
        let newest = self.history_gaps.entry(prefix.clone()).or_default();
        *newest = at.max(*newest);
        self.dirty_keys.insert(StoredKey::HistoryGap(prefix));
    }

    /// Records of this age would be gone by now in any case.
    fn forget_history_gaps(&mut self, up_to: Revision) {
        for (team, _) in self.history_gaps.extract_if(.., |_, at| *at <= up_to) {
            self.dirty_keys.insert(StoredKey::HistoryGap(team));
        }
    }

    fn remove_record(&mut self, at: Revision) -> Option<(Arc<HistoryRecord>, Removal)> {
        let record = self.history.remove(&at)?;
        let bytes = record.footprint();
        self.history_by_team.remove(&record.team, &at, bytes);
        self.deadlock_records.remove(&at);
        let name = record.locks.first().map_or(NO_CLASS, |it| it.name.as_str());
        let removal = self.history_rings.remove(&record.team, name, at, bytes)?;
        match (removal.chunk.is_stored(), removal.ends_chunk) {
            (true, true) => self.dirty_chunks.record_removal(removal.chunk.clone()),
            (true, false) => self.dirty_chunks.insert(removal.chunk.clone()),
            (false, _) => self.dirty_records.record_removal(at),
        }
        Some((record, removal))
    }
}
