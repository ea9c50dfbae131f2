//! The lock table as stored objects: one value for each session, claim, lock, and so on.

use std::ops::ControlFlow;

use super::error::StorageError;
use super::keys;
use super::snapshot::SnapshotRecords;
use sidelock_platform::storage_engine::{Engine, Keyspace, WriteBatch};
use sidelock_table::state::lock_table::{StoredKey, StoredObject, Table};
use sidelock_table::state::stored_objects::{LoadError, TableLoader};
use sidelock_wire::convert::disk::{self as stored, StoredDataError};

/// Adds a write of an object to the batch.
pub(super) fn put_object(batch: &mut WriteBatch, key: &StoredKey, object: &StoredObject) {
    let (key, value) = encode_record(key, object);
    batch.put(Keyspace::State, key, value);
}

/// The key and the value under which an object is stored.
pub(super) fn encode_record(key: &StoredKey, object: &StoredObject) -> (Vec<u8>, Vec<u8>) {
    let stored_key = keys::object(key);
    let bytes = stored::encode_object(key, object);
    let value = keys::encode_object_value(&stored_key, object, &bytes);
    (stored_key, value)
}

pub(super) fn read_objects(
    engine: &dyn Engine,
    what: &str,
) -> Result<SnapshotRecords, StorageError> {
    let mut records = SnapshotRecords::new();
    scan_objects(engine, what, |key, value| {
        records.push((key.to_vec(), value.to_vec()));
    })?;
    Ok(records)
}

fn scan_objects(
    engine: &dyn Engine,
    what: &str,
    mut visit: impl FnMut(&[u8], &[u8]),
) -> Result<(), StorageError> {
    let (from, to) = keys::object_range();
    let scanned = engine.scan(Keyspace::State, &from, &to, &mut |key, value| {
        visit(key, value);
        ControlFlow::Continue(())
    });
    scanned.map_err(|error| StorageError::from_read(what, error))
}

type Decode = fn(&StoredKey, &[u8]) -> Result<StoredObject, StoredDataError>;

/// Builds a table from stored values as they are read, so that they need not all be in memory beside it.
pub(crate) struct RecordLoader<'a> {
    what: &'a str,
    decode: Decode,
    table: TableLoader,
    /// The first one. Later records are ignored.
    error: Option<StorageError>,
}

impl<'a> RecordLoader<'a> {
    /// Errors call the table `what`.
    pub(crate) fn new(what: &'a str) -> Self {
        Self {
            what,
            decode: stored::decode_object,
            table: TableLoader::default(),
            error: None,
        }
    }

    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) {
        if self.error.is_none() {
            self.error = self.try_add(key, value).err();
        }
    }

    pub(crate) fn finish(self) -> Result<Table, StorageError> {
        if let Some(error) = self.error {
            return Err(error);
        }
        let table = self.table.finish();
        table.map_err(|error| load_error(self.what, &error))
    }

    fn try_add(&mut self, key: &[u8], value: &[u8]) -> Result<(), StorageError> {
        let what = self.what;
        let unreadable = |is_newer, error: &dyn std::fmt::Display| {
            StorageError::unreadable(what, is_newer, format!("key {key:02x?}: {error}"))
        };
        let message = keys::decode_value(key, value);
        let message = message.map_err(|error| unreadable(error.is_newer(), &error))?;
        let parsed = keys::parse_object(key);
        let parsed = parsed.ok_or_else(|| unreadable(true, &"no known object has this key"))?;
        let object = (self.decode)(&parsed, message);
        let object = object.map_err(|error| unreadable(true, &error))?;
        let added = self.table.add(parsed, object);
        added.map_err(|error| load_error(what, &error))
    }
}

fn load_error(what: &str, error: &LoadError) -> StorageError {
    let is_newer = matches!(error, LoadError::NewerVersion(_));
    StorageError::unreadable(what, is_newer, error)
}

/// Builds the table that the database has.
pub(super) fn load_table(engine: &dyn Engine, what: &str) -> Result<Table, StorageError> {
    let mut loader = RecordLoader::new(what);
    scan_objects(engine, what, |key, value| loader.add(key, value))?;
    loader.finish()
}

/// Builds a table from objects of any format.
pub(super) fn load_table_with(
    what: &str,
    records: &SnapshotRecords,
    decode: Decode,
) -> Result<Table, StorageError> {
    let mut loader = RecordLoader {
        decode,
        ..RecordLoader::new(what)
    };
    for (key, value) in records {
        loader.add(key, value);
    }
    loader.finish()
}
