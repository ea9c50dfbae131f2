//! The lock table as stored objects: one value for each session, claim, lock, and so on.

use std::ops::ControlFlow;

use super::error::StorageError;
use super::keys;
use super::snapshot::SnapshotRecords;
use sidelock_platform::storage_engine::{Engine, Keyspace, WriteBatch};
use sidelock_table::state::lock_table::{StoredKey, StoredObject, Table};
use sidelock_table::state::stored_objects::LoadError;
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
    let (from, to) = keys::object_range();
    let mut records = SnapshotRecords::new();
    let scanned = engine.scan(Keyspace::State, &from, &to, &mut |key, value| {
        records.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    });
    scanned.map_err(|error| StorageError::from_read(what, error))?;
    Ok(records)
}

/// Builds the table from its stored objects.
pub(crate) fn load_table(what: &str, records: &SnapshotRecords) -> Result<Table, StorageError> {
    load_table_with(what, records, stored::decode_object)
}

/// Like [`load_table`], for objects of any format.
pub(super) fn load_table_with(
    what: &str,
    records: &SnapshotRecords,
    decode: fn(&StoredKey, &[u8]) -> Result<StoredObject, StoredDataError>,
) -> Result<Table, StorageError> {
    let objects = records.iter().map(|(key, value)| {
        let unreadable = |is_newer, error: &dyn std::fmt::Display| {
            StorageError::unreadable(what, is_newer, format!("key {key:02x?}: {error}"))
        };
        let message = keys::decode_value(key, value);
        let message = message.map_err(|error| unreadable(error.is_newer(), &error))?;
        let parsed = keys::parse_object(key);
        let parsed = parsed.ok_or_else(|| unreadable(true, &"no known object has this key"))?;
        let object = decode(&parsed, message);
        let object = object.map_err(|error| unreadable(true, &error))?;
        Ok((parsed, object))
    });
    let objects = objects.collect::<Result<Vec<_>, StorageError>>()?;
    Table::load(objects).map_err(|error| {
        let is_newer = matches!(error, LoadError::NewerVersion(_));
        StorageError::unreadable(what, is_newer, error)
    })
}
