//! The identity of a disk: a random id created with the data directory, and the cluster that the disk belongs to.

use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use rand::TryRng;
use rand::rngs::SysRng;

use super::error::StorageError;
use super::keys;
use super::stored_messages::{put_message, read_message};
use crate::raft_types::DiskId;
use sidelock_platform::storage_engine::{Engine, Keyspace, WriteBatch};
use sidelock_wire::disk;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskIdentity {
    pub disk_id: DiskId,
    /// The operator's node id, 1 to 65535; `None` before the disk joins a cluster.
    pub node_id: Option<u16>,
    /// `None` before the disk joins a cluster.
    pub cluster_id: Option<String>,
    /// `None` before the disk joins a cluster.
    pub raft_id: Option<u64>,
    /// Set if the disk must never take part in its cluster again.
    pub departure: Option<Departure>,
}

/// The cluster of a disk, and the disk's Raft id in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterBinding {
    pub cluster_id: String,
    pub raft_id: u64,
}

impl DiskIdentity {
    pub fn cluster_binding(&self) -> Option<ClusterBinding> {
        Some(ClusterBinding {
            cluster_id: self.cluster_id.clone()?,
            raft_id: self.raft_id?,
        })
    }
}

/// Why a disk must never take part in its cluster again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Departure {
    /// The node was removed, or another disk replaced this one.
    Removed,
    /// Another process runs from the same disk. One of the two is a copy, which lacks later entries of the original.
    Copied,
}

/// Loads the identity. A new directory gets one, which is durable on return.
pub(super) fn load_or_create(
    engine: &dyn Engine,
    dir: &Path,
) -> Result<DiskIdentity, StorageError> {
    let what = format!("the identity in {}", dir.display());
    let stored =
        read_message::<disk::DiskIdentity>(engine, Keyspace::Meta, &keys::identity(), &what)?;
    if let Some(stored) = stored {
        return identity_from_proto(stored)
            .ok_or_else(|| StorageError::unknown_format(what, "a field has an unknown value"));
    }
    if !is_empty_disk(engine).map_err(|error| StorageError::from_read(&what, error))? {
        return Err(StorageError::damaged(what, "it is missing"));
    }
    let disk_id = random_disk_id().map_err(|error| StorageError::io(dir, error))?;
    let identity = DiskIdentity {
        disk_id,
        node_id: None,
        cluster_id: None,
        raft_id: None,
        departure: None,
    };
    let written = engine
        .write(&write_identity(&identity))
        .and_then(|()| engine.sync());
    written.map_err(|error| StorageError::io(dir, error))?;
    Ok(identity)
}

/// The write that stores an identity.
pub(super) fn write_identity(identity: &DiskIdentity) -> WriteBatch {
    let mut batch = WriteBatch::default();
    let message = disk::DiskIdentity {
        disk_id: identity.disk_id.0.to_be_bytes().into(),
        node_id: identity.node_id.map(u32::from),
        cluster_id: identity.cluster_id.clone(),
        raft_id: identity.raft_id,
        departure: identity.departure.map(|departure| match departure {
            Departure::Removed => disk::Departure::Removed.into(),
            Departure::Copied => disk::Departure::Copied.into(),
        }),
    };
    put_message(&mut batch, Keyspace::Meta, keys::identity(), &message);
    batch
}

/// `None` if a field has an impossible value.
fn identity_from_proto(stored: disk::DiskIdentity) -> Option<DiskIdentity> {
    let disk_id = u128::from_be_bytes(stored.disk_id.try_into().ok()?);
    let node_id = stored.node_id.map(u16::try_from).transpose().ok()?;
    let departure = match stored
        .departure
        .map(disk::Departure::try_from)
        .transpose()
        .ok()?
    {
        None => None,
        Some(disk::Departure::Unspecified) => return None,
        Some(disk::Departure::Removed) => Some(Departure::Removed),
        Some(disk::Departure::Copied) => Some(Departure::Copied),
    };
    Some(DiskIdentity {
        disk_id: DiskId(disk_id),
        node_id,
        cluster_id: stored.cluster_id,
        raft_id: stored.raft_id,
        departure,
    })
}

/// Whether nothing was ever stored here. The identity is always the first write.
fn is_empty_disk(engine: &dyn Engine) -> io::Result<bool> {
    let mut empty = true;
    for space in [Keyspace::Log, Keyspace::Meta, Keyspace::State] {
        engine.scan(space, &[], &[0xff; 5], &mut |_, _| {
            empty = false;
            ControlFlow::Break(())
        })?;
    }
    Ok(empty)
}

/// Random bytes of the kernel: two disks with the same id would pass for one node.
fn random_disk_id() -> io::Result<DiskId> {
    let mut bytes = [0; 16];
    SysRng
        .try_fill_bytes(&mut bytes)
        .map_err(io::Error::other)?;
    Ok(DiskId(u128::from_be_bytes(bytes)))
}
