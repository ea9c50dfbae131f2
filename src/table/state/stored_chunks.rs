//! Converts the history and the free locks into stored objects and back.

use std::sync::Arc;

use super::history_rings::ChunkKey;
use super::lock_table::{FreeLock, HistoryRecord, Lock, StoredKey, StoredObject, Table};
use crate::id::Revision;

impl Table {
    /// `None` for a record that is stored in a chunk.
    pub(super) fn single_record(&self, at: Revision) -> Option<StoredObject> {
        let record = self.history.get(&at)?;
        let singles = ChunkKey::of_single_records(&record.team);
        self.history_rings
            .records(&singles)?
            .binary_search(&at)
            .ok()?;
        Some(StoredObject::History(HistoryRecord::clone(record)))
    }

    pub(super) fn history_chunk(&self, key: &ChunkKey) -> Option<StoredObject> {
        let revisions = self
            .history_rings
            .records(key)
            .filter(|_| key.is_stored())?;
        let records = revisions.iter().map(|at| (*at, self.history[at].clone()));
        Some(StoredObject::HistoryChunk(records.collect()))
    }

    pub(super) fn free_lock_chunk(&self, number: u64) -> Option<StoredObject> {
        let locks = Vec::from_iter(self.locks.chunk(number).map(|(name, lock)| FreeLock {
            name: name.clone(),
            newest_tokens: lock.newest_tokens,
            revision: lock.revision,
            value_checksums: lock.value_checksums,
            team: lock.team.clone(),
        }));
        (!locks.is_empty()).then_some(StoredObject::FreeLocks(locks))
    }

    /// Ordered by kind and key.
    pub(super) fn chunks(&self) -> impl Iterator<Item = (StoredKey, StoredObject)> {
        let history = self
            .history_rings
            .chunk_keys()
            .into_iter()
            .filter_map(|key| {
                let chunk = self.history_chunk(&key)?;
                Some((StoredKey::HistoryChunk(key), chunk))
            });
        let free_locks =
            |number| Some((StoredKey::FreeLocks(number), self.free_lock_chunk(number)?));
        history.chain(self.locks.chunk_numbers().filter_map(free_locks))
    }

    /// Returns false if the record exists already, or belongs to another ring.
    pub(super) fn load_record(
        &mut self,
        key: &ChunkKey,
        at: Revision,
        mut record: Arc<HistoryRecord>,
    ) -> bool {
        if let Some(record) = Arc::get_mut(&mut record) {
            self.history_by_team.weights().share_text(&mut record.team);
        }
        let has_class = record
            .locks
            .iter()
            .all(|it| it.name.as_str().starts_with(&*key.class));
        has_class
            && record.team == key.team
            && key.start <= at
            && self.insert_record(key, at, record)
    }

    /// Returns false if the lock exists already.
    pub(super) fn load_free_lock(&mut self, chunk: u64, free: FreeLock) -> bool {
        let lock = Lock {
            newest_tokens: free.newest_tokens,
            revision: free.revision,
            value_checksums: free.value_checksums,
            team: free.team,
            ..Lock::default()
        };
        self.locks.load(&free.name, lock, Some(chunk))
    }
}
