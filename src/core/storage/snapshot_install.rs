//! Replaces the stored state by that of a snapshot.
//!
//! A small snapshot is one atomic write. A large one would need several times its size in memory that way, so it is written in
//! parts. Meanwhile the state has the mark [`keys::installing`], and the snapshot has a second name, under which a node that has
//! crashed finds it and writes it again.

use std::io;
use std::path::PathBuf;

use super::error::StorageError;
use super::keys;
use super::open_disk::OpenDisk;
use super::snapshot_file::{self, SnapshotFile};
use super::stored_messages::put_message;
use super::stored_table::RecordLoader;
use crate::raft_codec;
use crate::raft_types::SnapshotMeta;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::storage_engine::{Keyspace, WriteBatch};
use sidelock_table::Table;

/// Keys and values in one write.
const PART_BYTES: usize = 2 << 20;

/// Checks a snapshot and builds its table. Blocks on the disk.
pub(super) fn load_snapshot(
    snapshot: &SnapshotFile,
) -> Result<(SnapshotMeta, Table), StorageError> {
    let mut loader = RecordLoader::new("the snapshot");
    let meta = snapshot_file::read(snapshot, &mut |key, value| {
        loader.add(&keys::with_prefix(key), value);
        Ok(())
    })?;
    Ok((meta, loader.finish()?))
}

/// Whether the install may need several writes, and so [`keep_for_restart`] before them.
pub(super) fn is_large(snapshot: &SnapshotFile) -> bool {
    snapshot.size() >= PART_BYTES as u64
}

/// Blocks on the disk.
pub(super) fn keep_for_restart(disk: &OpenDisk, snapshot: &SnapshotFile) -> io::Result<()> {
    remove_kept(disk)?;
    snapshot.keep_as(&kept_path(disk))
}

/// The install must be durable. Blocks on the disk.
pub(super) fn remove_kept(disk: &OpenDisk) -> io::Result<()> {
    match std::fs::remove_file(kept_path(disk)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Passes all writes but the last to `write`, in order, and returns the last. Blocks on the disk.
pub(super) fn split_into_writes(
    snapshot: &SnapshotFile,
    mut write: impl FnMut(WriteBatch) -> io::Result<()>,
) -> io::Result<WriteBatch> {
    let is_split = is_large(snapshot);
    let mut batch = WriteBatch::default();
    delete_old_state(&mut batch);
    if is_split {
        let mark = keys::encode_value(&keys::installing(), &[]);
        batch.put(Keyspace::State, keys::installing(), mark);
    }
    let (mut bytes, mut written) = (0, Ok(()));
    let meta = snapshot_file::read(snapshot, &mut |key, value| {
        if written.is_ok() {
            bytes += key.len() + value.len();
            batch.put(Keyspace::State, keys::with_prefix(key), value.to_vec());
        }
        if is_split && bytes >= PART_BYTES {
            (bytes, written) = (0, write(std::mem::take(&mut batch)));
        }
        Ok(())
    })?;
    written?;
    let applied = raft_codec::applied_to_proto(meta.last_log_id, &meta.last_membership);
    put_message(&mut batch, Keyspace::State, keys::applied(), &applied);
    if is_split {
        batch.delete(Keyspace::State, keys::installing());
    }
    Ok(batch)
}

/// Repeats an install that a crash has interrupted. Must run before anything else uses the state.
pub(super) fn finish_interrupted(disk: &OpenDisk) -> Result<(), StorageError> {
    let (engine, path) = (disk.engine(), kept_path(disk));
    let mark = engine.get(Keyspace::State, &keys::installing());
    let mark = mark.map_err(|error| StorageError::from_read(&disk.describe("state"), error))?;
    let failed = |error| StorageError::io(&path, error);
    if mark.is_some() && !mutants::is_active(Mutant::InstallNotFinished) {
        tracing::info!("finishing the install of a snapshot");
        let snapshot = snapshot_file::open(&path)?;
        let last = split_into_writes(&snapshot, |batch| engine.write(&batch));
        engine.write(&last.map_err(failed)?).map_err(failed)?;
    }
    if path.exists() {
        let removed = engine.sync().and_then(|()| remove_kept(disk));
        removed.map_err(failed)?;
    }
    Ok(())
}

fn kept_path(disk: &OpenDisk) -> PathBuf {
    disk.dir.join("snapshots").join("installing")
}

/// Nothing of the old state may remain next to a new one.
fn delete_old_state(batch: &mut WriteBatch) {
    let (from, to) = keys::group_range();
    if !mutants::is_active(Mutant::InstallKeepsOld) {
        batch.delete_range(Keyspace::State, from, to);
    }
}
