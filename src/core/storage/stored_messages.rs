//! Protobuf messages as stored values: encoded with a format byte and a checksum, see `keys.rs`.

use prost::Message;

use super::error::StorageError;
use super::keys;
use sidelock_platform::storage_engine::{KeyReader, Keyspace, WriteBatch};

/// Reads the message under `key`. Errors call it `what`.
pub(super) fn read_message<M: Message + Default>(
    reader: &(impl KeyReader + ?Sized),
    space: Keyspace,
    key: &[u8],
    what: &str,
) -> Result<Option<M>, StorageError> {
    let value = reader.get(space, key);
    let value = value.map_err(|error| StorageError::from_read(what, error))?;
    value
        .map(|value| decode_message(key, &value, what))
        .transpose()
}

/// Decodes the value stored under `key`. Errors call it `what`.
pub(crate) fn decode_message<M: Message + Default>(
    key: &[u8],
    value: &[u8],
    what: &str,
) -> Result<M, StorageError> {
    let message = keys::decode_value(key, value)
        .map_err(|error| StorageError::unreadable(what, error.is_newer(), error))?;
    M::decode(message).map_err(|error| StorageError::unknown_format(what, error))
}

/// Adds a write of `message` to the batch.
pub(super) fn put_message(
    batch: &mut WriteBatch,
    space: Keyspace,
    key: Vec<u8>,
    message: &impl Message,
) {
    let value = keys::encode_value(&key, &message.encode_to_vec());
    batch.put(space, key, value);
}
