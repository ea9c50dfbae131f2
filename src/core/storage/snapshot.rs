//! Snapshots of the stored state. A thread writes them from a fixed view of the database while the state machine goes on.

use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::durable_writer::PendingResult;
use super::error::StorageError;
use super::keys;
use super::open_disk::OpenDisk;
use super::snapshot_file::{Snapshot, SnapshotDir, SnapshotDraft, SnapshotFile};
use super::stored_messages::read_message;
use crate::raft_codec;
use crate::raft_types::{SnapshotMeta, TypeConfig};
use sidelock_platform::backoff::Backoff;
use sidelock_platform::storage_engine::{KeyReader, Keyspace};
use sidelock_telemetry::metrics::core_metrics::CountedEvent;
use sidelock_wire::disk;

const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
/// Each attempt reads the whole state, and may fill the disk for a moment.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(300);

/// A snapshot that a thread is going to write.
struct PendingFile {
    started: PendingResult<()>,
    file: oneshot::Receiver<io::Result<(SnapshotMeta, SnapshotFile)>>,
}

/// The current snapshot, shared by the state machine and its snapshot builder.
#[derive(Clone)]
pub(super) struct CurrentSnapshot {
    dir: SnapshotDir,
    /// Never locked while the disk works.
    snapshot: Arc<Mutex<Option<Snapshot>>>,
    /// Locked while a file gets its name and the others are removed.
    publishing: Arc<Mutex<()>>,
}

impl CurrentSnapshot {
    /// Loads and checks the newest snapshot that covers no entry after `applied`, and removes the others.
    pub fn open(data_dir: &Path, applied: u64) -> Result<Self, StorageError> {
        let dir = SnapshotDir::new(data_dir);
        let snapshot = dir.load_newest(applied)?;
        Ok(Self {
            dir,
            snapshot: Arc::new(Mutex::new(snapshot)),
            publishing: Arc::default(),
        })
    }

    pub fn get(&self) -> Option<Snapshot> {
        self.snapshot.lock().clone()
    }

    /// Makes this the current snapshot, unless a newer one was installed meanwhile. The state that it contains must be
    /// durable already.
    pub async fn publish(
        &self,
        disk: &OpenDisk,
        meta: SnapshotMeta,
        file: SnapshotFile,
    ) -> io::Result<Snapshot> {
        let this = self.clone();
        disk.run_blocking(move || this.replace(meta, file)).await
    }

    fn replace(&self, meta: SnapshotMeta, file: SnapshotFile) -> io::Result<Snapshot> {
        let _publishing = self.publishing.lock();
        // Also keeps the old file open until the lock below is free: closing a removed file takes time.
        let before = self.get();
        if let Some(newer) = &before
            && newer.meta.last_log_id > meta.last_log_id
        {
            return Ok(newer.clone());
        }
        let snapshot = file.publish(&self.dir, &meta)?;
        let snapshot = Snapshot { meta, snapshot };
        *self.snapshot.lock() = Some(snapshot.clone());
        Ok(snapshot)
    }
}

/// Writes a snapshot of the state at the moment when the builder was created.
pub struct SnapshotBuilder {
    /// openraft does not cancel a builder when it stops, and one that waits must not keep the disk open.
    disk: Weak<OpenDisk>,
    current_snapshot: CurrentSnapshot,
    first_attempt: Option<io::Result<PendingFile>>,
    retries: bool,
}

impl SnapshotBuilder {
    /// `stored` is the result of writing all changes to the disk. The builder returns its error later, because openraft's
    /// trait cannot fail here.
    ///
    /// openraft stops the node if a builder fails. With `retries`, the builder tries again instead, with the state of then.
    pub(super) fn start(
        disk: &Arc<OpenDisk>,
        current: &CurrentSnapshot,
        stored: io::Result<()>,
        retries: bool,
    ) -> Self {
        Self {
            disk: Arc::downgrade(disk),
            current_snapshot: current.clone(),
            retries: retries && stored.is_ok(),
            first_attempt: Some(stored.map(|()| start_writing(disk, current))),
        }
    }

    async fn attempt(&mut self, disk: &OpenDisk) -> io::Result<Snapshot> {
        let first = self.first_attempt.take();
        let pending = first.unwrap_or_else(|| Ok(start_writing(disk, &self.current_snapshot)))?;
        pending.started.wait().await?;
        let (meta, file) = pending.file.await.map_err(io::Error::other)??;
        // State is written without an fsync. Without this one, a crash could leave the snapshot, and a log purged up to
        // it, but not the state that both belong to.
        disk.writer.wait_until_durable().await?;
        self.current_snapshot.publish(disk, meta, file).await
    }
}

impl openraft::RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let mut backoff = Backoff::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
        while let Some(disk) = self.disk.upgrade() {
            let built = self.attempt(&disk).await;
            if let Some(metrics) = disk.metrics.get() {
                metrics.count_event(match &built {
                    Ok(_) => CountedEvent::Snapshot,
                    Err(_) => CountedEvent::SnapshotFailure,
                });
            }
            let Err(error) = built else { return built };
            // Damaged state and a failed database still stop the node.
            if !self.retries || error.kind() == io::ErrorKind::InvalidData {
                return Err(error);
            }
            disk.writer.wait_until_durable().await?;
            drop(disk);
            let pause = backoff.advance();
            tracing::error!(%error, retry_in_s = pause.as_secs(), "snapshot failed, so the log keeps growing");
            tokio::time::sleep(pause).await;
        }
        Err(io::Error::other("the node has stopped"))
    }
}

/// Fixes the stored state of this moment and starts a thread that writes it.
fn start_writing(disk: &OpenDisk, current: &CurrentSnapshot) -> PendingFile {
    let (sender, file) = oneshot::channel();
    let dir = current.dir.clone();
    let started = disk.writer.spawn_with_view(Box::new(move |view| {
        let draft = dir.create_draft();
        let result = draft.and_then(|draft| write_snapshot(view, draft, &|| sender.is_closed()));
        // The builder may have been dropped.
        sender.send(result).ok();
    }));
    PendingFile { started, file }
}

/// Writes all state of `view` into the draft, unless `is_cancelled`.
fn write_snapshot(
    view: &dyn KeyReader,
    mut draft: SnapshotDraft,
    is_cancelled: &dyn Fn() -> bool,
) -> io::Result<(SnapshotMeta, SnapshotFile)> {
    if view.get(Keyspace::State, &keys::installing())?.is_some() {
        return Err(io::Error::other(
            "a snapshot of the leader is being installed",
        ));
    }
    let key = keys::applied();
    let applied = read_message::<disk::Applied>(view, Keyspace::State, &key, "the applied mark")?;
    let applied = raft_codec::applied_from_proto(applied.unwrap_or_default());
    let (last_log_id, last_membership) = applied.map_err(io::Error::other)?;
    let meta = SnapshotMeta {
        last_log_id,
        last_membership,
    };
    draft.write_meta(&meta)?;
    let (from, to) = keys::object_range();
    let mut outcome = Ok(());
    view.scan(Keyspace::State, &from, &to, &mut |key, value| {
        outcome = match (is_cancelled(), keys::decode_value(key, value)) {
            (true, _) => Err(io::Error::other("the snapshot was cancelled")),
            (false, Err(error)) => {
                let what = format!("the state at key {key:02x?}");
                Err(StorageError::damaged(what, error).into())
            }
            (false, Ok(_)) => draft.write_record(&key[keys::PREFIX_BYTES..], value),
        };
        match outcome {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    })
    .map_err(|error| StorageError::from_read("the state", error))?;
    outcome?;
    Ok((meta, draft.finish()?))
}

/// Keys and stored values of a snapshot. Only the migration has all of them in memory.
pub(crate) type SnapshotRecords = Vec<(Vec<u8>, Vec<u8>)>;
