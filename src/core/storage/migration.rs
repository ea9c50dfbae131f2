//! Migrates a data directory of the first format (release 30decd0) in place, before anything else reads it.
//!
//! Only the encoding changes. Log ids, vote, members and the applied position stay, so Raft continues as after any restart:
//! it replays the log, helps nodes that lag, and decides about entries that were not committed. Migrated commands keep the
//! rules of their release, so all nodes get the same table, wherever each of them had stopped.
//!
//! 1. Convert everything once without changing the data. After an error, the old release can still use the directory.
//! 2. Mark the migration as started. From here on, the old release refuses the directory.
//! 3. Rewrite the log in parts, and replace the snapshot. Repeating this has no further effect.
//! 4. Rewrite the table and mark the migration as finished, in one write.
//!
//! After a crash, the next start begins again at step 1.

use std::ops::ControlFlow;
use std::path::Path;

use prost::Message;

use super::error::StorageError;
use super::keys;
use super::snapshot::SnapshotRecords;
use super::snapshot_file::{self, Snapshot, SnapshotDir};
use super::stored_messages::{decode_message, put_message, read_message};
use super::stored_table::{encode_record, load_table_with, put_object, read_objects};
use sidelock_platform::storage_engine::{Engine, Keyspace, WriteBatch};
use sidelock_table::state::lock_table::StoredKey;
use sidelock_wire::convert::disk as stored;
use sidelock_wire::{disk, first_format};

/// Log entries in one write. A busy cluster's whole log may not fit into memory.
const WRITE_ENTRIES_MAX: usize = 64;

/// Migrates the directory if it has the first format. Returns whether it has ever had that format.
pub(super) fn migrate(engine: &dyn Engine, dir: &Path) -> Result<bool, StorageError> {
    let migration = Migration { engine, dir };
    let what = migration.describe("migration mark");
    match read_message::<disk::MigrationMark>(engine, Keyspace::Meta, &keys::migration(), &what)? {
        Some(mark) if mark.is_finished => Ok(true),
        None if !migration.has_first_format()? => Ok(false),
        Some(_) | None => migration.run().map(|()| true),
    }
}

struct Migration<'a> {
    engine: &'a dyn Engine,
    dir: &'a Path,
}

impl Migration<'_> {
    /// A young node has stored no table yet, and the log of an idle one has no claims. A directory with neither is the same
    /// in both formats.
    fn has_first_format(&self) -> Result<bool, StorageError> {
        let key = keys::object(&StoredKey::Counters);
        let counters = self.engine.get(Keyspace::State, &key);
        let counters =
            counters.map_err(|error| StorageError::from_read(&self.describe("state"), error))?;
        if counters
            .as_ref()
            .is_some_and(|value| !are_first_counters(&key, value))
        {
            return Ok(false);
        }
        let mut log_is_first = None;
        self.scan_log(|_, entry| {
            if let Some(disk::entry::Payload::Normal(batch)) = &entry.payload {
                log_is_first = first_format::batch_is_first(batch);
            }
            Ok(log_is_first.map_or(ControlFlow::Continue(()), |_| ControlFlow::Break(())))
        })?;
        Ok(log_is_first.unwrap_or(counters.is_some()))
    }

    fn run(&self) -> Result<(), StorageError> {
        tracing::info!(dir = %self.dir.display(), "migrating the data directory from the first format");
        let snapshots = SnapshotDir::new(self.dir);
        let snapshot = self.convert_snapshot(&snapshots)?;
        let mut last_write = self.convert_table()?;
        self.convert_log(|_| Ok(()))?;

        self.mark_started()?;
        self.convert_log(|part| self.write(part))?;
        if let Some(Snapshot { meta, snapshot }) = snapshot {
            let published = snapshot.publish(&snapshots, &meta);
            published.map_err(|error| StorageError::io(self.dir, error))?;
        }
        put_mark(&mut last_write, true);
        self.write_durably(&last_write)?;
        tracing::info!(dir = %self.dir.display(), "data directory migrated");
        Ok(())
    }

    /// The old release reads the identity first, and stops at the format number that it gets here.
    fn mark_started(&self) -> Result<(), StorageError> {
        let mut batch = WriteBatch::default();
        let (key, what) = (keys::identity(), self.describe("identity"));
        if let Some(identity) =
            read_message::<disk::DiskIdentity>(self.engine, Keyspace::Meta, &key, &what)?
        {
            let value = keys::encode_newest_value(&key, &identity.encode_to_vec());
            batch.put(Keyspace::Meta, key, value);
        }
        put_mark(&mut batch, false);
        self.write_durably(&batch)
    }

    /// Returns the write that replaces all stored objects.
    fn convert_table(&self) -> Result<WriteBatch, StorageError> {
        let what = self.describe("state");
        let records = read_objects(self.engine, &what)?;
        let table = load_table_with(&what, &records, first_format::decode_object)?;
        let mut batch = WriteBatch::default();
        for (key, object) in table.objects() {
            put_object(&mut batch, &key, &object);
        }
        Ok(batch)
    }

    /// Passes the writes that replace the entries to `write`.
    fn convert_log(
        &self,
        write: impl Fn(&WriteBatch) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let mut part = WriteBatch::default();
        self.scan_log(|key, mut entry| {
            if let Some(disk::entry::Payload::Normal(batch)) = &mut entry.payload {
                let commands = first_format::decode_batch(batch).map_err(|error| {
                    StorageError::unknown_format(self.describe_entry(key), error)
                })?;
                *batch = stored::encode_batch(&commands).encode_to_vec().into();
                entry.format = entry.format.max(stored::entry_format(&commands));
                put_message(&mut part, Keyspace::Log, key.to_vec(), &entry);
            }
            if part.0.len() >= WRITE_ENTRIES_MAX {
                write(&std::mem::take(&mut part))?;
            }
            Ok(ControlFlow::Continue(()))
        })?;
        if part.0.is_empty() {
            Ok(())
        } else {
            write(&part)
        }
    }

    /// Writes the converted snapshot under a temporary name. `None` if there is no snapshot of the first format.
    fn convert_snapshot(&self, snapshots: &SnapshotDir) -> Result<Option<Snapshot>, StorageError> {
        let what = self.describe("applied mark");
        let applied =
            read_message::<disk::Applied>(self.engine, Keyspace::State, &keys::applied(), &what)?;
        let applied = applied.and_then(|it| it.log_id).map_or(0, |id| id.index);
        let Some(old) = snapshots.load_newest(applied)? else {
            return Ok(None);
        };
        let mut records = SnapshotRecords::new();
        let meta = snapshot_file::read(&old.snapshot, &mut |key, value| {
            records.push((keys::with_prefix(key), value.to_vec()));
            Ok(())
        })?;
        // The counters have the smallest key.
        if !records
            .first()
            .is_some_and(|(key, value)| are_first_counters(key, value))
        {
            return Ok(None);
        }
        let table = load_table_with(
            &self.describe("snapshot"),
            &records,
            first_format::decode_object,
        )?;
        let write = || {
            let mut draft = snapshots.create_draft()?;
            draft.write_meta(&meta)?;
            for (key, object) in table.objects() {
                let (key, value) = encode_record(&key, &object);
                draft.write_record(&key[keys::PREFIX_BYTES..], &value)?;
            }
            draft.finish()
        };
        let snapshot = write().map_err(|error| StorageError::io(self.dir, error))?;
        Ok(Some(Snapshot { meta, snapshot }))
    }

    fn scan_log(
        &self,
        mut visit: impl FnMut(&[u8], disk::Entry) -> Result<ControlFlow<()>, StorageError>,
    ) -> Result<(), StorageError> {
        let (from, to) = keys::group_range();
        let mut outcome = Ok(());
        let scanned = self
            .engine
            .scan(Keyspace::Log, &from, &to, &mut |key, value| {
                let entry = decode_message(key, value, &self.describe_entry(key));
                entry
                    .and_then(|entry| visit(key, entry))
                    .unwrap_or_else(|error| {
                        outcome = Err(error);
                        ControlFlow::Break(())
                    })
            });
        outcome.and(scanned.map_err(|error| StorageError::from_read(&self.describe("log"), error)))
    }

    fn write(&self, batch: &WriteBatch) -> Result<(), StorageError> {
        self.engine
            .write(batch)
            .map_err(|error| StorageError::io(self.dir, error))
    }

    fn write_durably(&self, batch: &WriteBatch) -> Result<(), StorageError> {
        self.write(batch)?;
        self.engine
            .sync()
            .map_err(|error| StorageError::io(self.dir, error))
    }

    fn describe(&self, part: &str) -> String {
        format!("the {part} in {}", self.dir.display())
    }

    fn describe_entry(&self, key: &[u8]) -> String {
        match keys::entry_index(key) {
            Some(index) => format!("log entry {index} in {}", self.dir.display()),
            None => self.describe("log"),
        }
    }
}

fn are_first_counters(key: &[u8], value: &[u8]) -> bool {
    keys::decode_value(key, value).is_ok_and(first_format::counters_are_first)
}

fn put_mark(batch: &mut WriteBatch, is_finished: bool) {
    put_message(
        batch,
        Keyspace::Meta,
        keys::migration(),
        &disk::MigrationMark { is_finished },
    );
}
