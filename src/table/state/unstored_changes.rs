//! What has changed since the storage last wrote the table, and when that is worth a write. None of it is replicated.
//!
//! A reply need not wait for this write: the log holds every command, and a restart replays those whose effects are not on
//! disk. Most objects are deleted before the next write, so they are never written at all.
//!
//! A history record never changes, so it can reach the disk before the write that it belongs to. These *early records* keep
//! that write small. A table that is loaded in between ignores them.

use std::ops::Bound;

use super::early_records::EarlyRecords;
use super::lock_table::{StoredKey, Table};
use crate::id::Revision;
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

/// With more objects, a write would take longer than a few milliseconds.
const UNSTORED_OBJECTS_MAX: usize = 2_048;
/// The changes of a sweep are final, so it saves nothing to gather them. Requests wait for a shorter write.
const UNSTORED_EXPIRIES_MAX: usize = 64;
/// More than the default length of the history, so that most records of a busy cluster are dropped before they are written.
const UNSTORED_RECORDS_MAX: u64 = 12_288;
/// A write is built in memory, so large objects must not gather in such numbers.
const UNSTORED_LARGE_BYTES_MAX: u64 = 4 << 20;
/// The counts above are enough for objects up to this size.
const SMALL_OBJECT_BYTES_MAX: u64 = 2_048;
/// Limits how much of the log a restart replays.
const UNSTORED_REVISIONS_MAX: u64 = 65_536;
/// Early records are written in groups of about this size, which takes some 0.3 ms. The whole default history takes 20 ms.
const EARLY_REVISIONS_MIN: u64 = 64;

/// The changes that the storage must write to have the present table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateChanges {
    /// The changed objects. If [`Table::object`] returns `None` for a key, the storage deletes the object.
    pub keys: Vec<StoredKey>,
    /// The storage deletes the history up to this revision. Most records are dropped in order, so this number
    /// replaces their keys.
    pub history_dropped: Revision,
}

impl Table {
    /// Whether the storage should call [`Self::take_changes`] now.
    pub fn is_worth_storing(&self) -> bool {
        let revisions = self.counters.revision.0 - self.reported_revision.0;
        let records = revisions.min(self.history.len() as u64);
        self.dirty_keys.len() >= UNSTORED_OBJECTS_MAX
            || self.unstored_expiries >= UNSTORED_EXPIRIES_MAX
            || records >= UNSTORED_RECORDS_MAX
            || revisions >= UNSTORED_REVISIONS_MAX
            || self.unstored_large_bytes >= UNSTORED_LARGE_BYTES_MAX
    }

    /// An object of this size was added or changed.
    pub(crate) fn count_unstored(&mut self, bytes: u64) {
        if bytes > SMALL_OBJECT_BYTES_MAX {
            self.unstored_large_bytes += bytes;
        }
    }

    /// The changes since the last call.
    pub fn take_changes(&mut self) -> StateChanges {
        let mut keys = self.dirty_keys.take();
        keys.extend(self.new_history_keys());
        let evicted = std::mem::take(&mut self.evicted_records);
        keys.extend(evicted.into_iter().map(StoredKey::History));
        self.early_records = self.plan_early_records();
        self.reported_revision = self.counters.revision;
        self.unstored_large_bytes = 0;
        self.unstored_expiries = 0;
        self.unstored_records = 0;
        StateChanges {
            keys,
            history_dropped: self.history_dropped,
        }
    }

    /// New history records that the storage should write now, without the other changes. Call it between commands.
    pub fn take_early_records(&mut self) -> Vec<StoredKey> {
        let (written, newest) = (self.early_records.up_to, self.counters.revision);
        if newest.0 < written.0 + EARLY_REVISIONS_MIN || !self.has(Feature::EarlyRecords) {
            return Vec::new();
        }
        self.early_records.up_to = newest;
        let records = self.history.range(Revision(written.0 + 1)..);
        records.map(|(at, _)| StoredKey::History(*at)).collect()
    }

    /// The next write probably covers as many revisions and records as this one. Only the last of these records
    /// are still kept by then.
    fn plan_early_records(&self) -> EarlyRecords {
        let newest = self.counters.revision.0;
        let revisions = (newest - self.reported_revision.0).min(UNSTORED_REVISIONS_MAX);
        let records = self.unstored_records.max(1);
        let dropped = records.saturating_sub(self.history_limit().into());
        EarlyRecords::starting_after(Revision(newest + revisions * dropped / records))
    }

    /// Removes the early records from a table that is being loaded. The next write deletes those that the log has not brought back.
    pub(super) fn discard_early_records(&mut self) {
        let newest = self.counters.revision;
        // No write has shown the pace of this table yet. Assume the longest period, or a replay would write every record.
        let dropped = UNSTORED_REVISIONS_MAX.saturating_sub(self.history_limit().into());
        self.early_records = EarlyRecords::starting_after(Revision(newest.0 + dropped));
        for (at, record) in self.history.split_off(&Revision(newest.0 + 1)) {
            self.history_by_team
                .remove(&record.team, &at, record.footprint());
            if !mutants::is_active(Mutant::EarlyRecordsStay) {
                self.evicted_records.push(at);
            }
        }
    }

    /// The storage gets every new history record that is still kept, unless it has it already.
    fn new_history_keys(&self) -> impl Iterator<Item = StoredKey> {
        let range = (Bound::Excluded(self.reported_revision), Bound::Unbounded);
        let records = self.history.range(range);
        records
            .filter(|(at, _)| !self.early_records.contains(**at))
            .filter(|_| !mutants::is_active(Mutant::HistoryNotStored))
            .map(|(revision, _)| StoredKey::History(*revision))
    }
}
