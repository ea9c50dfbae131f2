//! What has changed since the storage last wrote the table, and when that is worth a write. None of it is replicated.
//!
//! A reply need not wait for this write: the log holds every command, and a restart replays those whose effects are not on
//! disk. Most objects are deleted before the next write, so they are never written at all.

use super::lock_table::{StoredKey, Table};

/// With more objects, a write would take longer than a few milliseconds.
const UNSTORED_OBJECTS_MAX: u64 = 2_048;
/// The changes of a sweep are final, so it saves nothing to gather them. Requests wait for a shorter write.
const UNSTORED_EXPIRIES_MAX: u64 = 64;
/// More than the default length of the history, so that most records of a busy cluster are dropped before they are written.
const UNSTORED_RECORDS_MAX: u64 = 12_288;
/// A write is built in memory, so large objects must not gather in such numbers.
const UNSTORED_LARGE_BYTES_MAX: u64 = 4 << 20;
/// The counts above are enough for objects up to this size.
const SMALL_OBJECT_BYTES_MAX: u64 = 2_048;
/// Limits how much of the log a restart replays.
const UNSTORED_REVISIONS_MAX: u64 = 65_536;

impl Table {
    /// From 100 on, the storage should call [`Self::take_changes`] soon.
    pub fn unstored_percent(&self) -> u64 {
        let revisions = self.counters.revision.0 - self.reported_revision.0;
        let objects = self.dirty_keys.len() + self.dirty_chunks.len() + self.locks.dirty_count();
        let amounts = [
            (objects as u64, UNSTORED_OBJECTS_MAX),
            (self.unstored_expiries as u64, UNSTORED_EXPIRIES_MAX),
            (
                revisions.min(self.history.len() as u64),
                UNSTORED_RECORDS_MAX,
            ),
            // In a full history, each new record also deletes one.
            (self.dirty_records.len() as u64, 2 * UNSTORED_RECORDS_MAX),
            (revisions, UNSTORED_REVISIONS_MAX),
            (self.unstored_large_bytes, UNSTORED_LARGE_BYTES_MAX),
        ];
        let percents = amounts.map(|(amount, max)| amount.saturating_mul(100) / max);
        percents.into_iter().fold(0, u64::max)
    }

    /// An object of this size was added or changed.
    pub(crate) fn count_unstored(&mut self, bytes: u64) {
        if bytes > SMALL_OBJECT_BYTES_MAX {
            self.unstored_large_bytes += bytes;
        }
    }

    /// The objects that have changed since the last call. If [`Self::object`] returns `None` for a key, the storage deletes
    /// the object.
    pub fn take_changes(&mut self) -> Vec<StoredKey> {
        let mut keys = self.dirty_keys.take();
        keys.extend(
            self.dirty_chunks
                .take()
                .into_iter()
                .map(StoredKey::HistoryChunk),
        );
        keys.extend(
            self.dirty_records
                .take()
                .into_iter()
                .map(StoredKey::History),
        );
        let (names, chunks) = self.locks.take_dirty();
        keys.extend(names.into_iter().map(StoredKey::Lock));
        keys.extend(chunks.into_iter().map(StoredKey::FreeLocks));
        self.reported_revision = self.counters.revision;
        self.unstored_large_bytes = 0;
        self.unstored_expiries = 0;
        keys
    }
}
