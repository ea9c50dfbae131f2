//! One write of the lock table's changes. The changes are copied at once, but encoded in parts between log entries.

use super::keys;
use super::stored_table::encode_record;
use sidelock_platform::storage_engine::{Keyspace, WriteBatch};
use sidelock_table::Table;
use sidelock_table::state::lock_table::{StoredKey, StoredObject};

/// About 500 history records. A write can have twenty times as many, and no entry should wait for all of them.
const PART_BYTES: usize = 64 << 10;

pub(super) struct StateWrite {
    /// Not yet encoded. `None` stands for an object that no longer exists.
    objects: std::vec::IntoIter<(StoredKey, Option<StoredObject>)>,
    batch: WriteBatch,
}

impl StateWrite {
    /// Takes the table's changes, to add them to `batch`. The table does not report them again, so the write must be finished
    /// before any later one.
    pub(super) fn start(table: &mut Table, batch: WriteBatch) -> Self {
        let objects = table.take_changes().into_iter().map(|key| {
            let object = table.object(&key);
            (key, object)
        });
        Self {
            objects: Vec::from_iter(objects).into_iter(),
            batch,
        }
    }

    /// Returns whether all objects are encoded.
    pub(super) fn encode_part(&mut self) -> bool {
        let mut bytes = 0;
        while bytes < PART_BYTES {
            match self.objects.next() {
                Some((key, Some(object))) => {
                    let (key, value) = encode_record(&key, &object);
                    bytes += key.len() + value.len();
                    self.batch.put(Keyspace::State, key, value);
                }
                Some((key, None)) => self.batch.delete(Keyspace::State, keys::object(&key)),
                None => return true,
            }
        }
        false
    }

    pub(super) fn finish(mut self) -> WriteBatch {
        while !self.encode_part() {}
        self.batch
    }
}
