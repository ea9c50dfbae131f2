//! Writes a backup while the node works. It consists of the newest snapshot and of the log since then, up to one applied entry.
//! So nothing has to be written twice, and the log can be replayed.

use std::io::{self, Write};
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc;

use super::last_success::RecoveryTask;
use super::reader::{MAGIC, end_of};
use crate::replica::replicated_table::ReplicatedTable;
use crate::storage::data_dir::Storage;
use crate::storage::frames::FrameWriter;
use crate::storage::keys;
use crate::storage::snapshot_file::SnapshotFile;
use crate::storage::stored_messages::decode_message;
use sidelock_platform::storage_engine::{KeyReader, Keyspace};
use sidelock_wire::disk;

const CHUNK_BYTES: usize = 256 << 10;
/// Chunks that wait for the reader.
const CHUNKS_MAX: usize = 4;
/// A backup reads no faster, so that claims are hardly slower meanwhile: 16 MiB a second.
const CHUNK_INTERVAL: Duration = Duration::from_micros(15_600);
/// How long a backup waits for a quorum: longer than an election, shorter than the patience of clients.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// A backup that is being written.
pub struct BackupStream {
    /// What the backup will contain.
    pub end: disk::BackupEnd,
    /// Whether a quorum has confirmed that the backup contains everything that was acknowledged before it began.
    pub is_confirmed: bool,
    /// The bytes of the file. The backup is complete when this ends without an error.
    pub chunks: mpsc::Receiver<io::Result<Bytes>>,
}

/// Copies the table as this node has applied it. Without a quorum, the backup is marked and does not count as a success. It is
/// still written, because this node may be the last one. The backup of a drill does not count either: nobody keeps it.
///
/// # Errors
/// If the Raft group has stopped, or if the disk fails or hangs.
pub async fn start_backup(
    storage: &Storage,
    table: &ReplicatedTable,
    purpose: RecoveryTask,
) -> io::Result<BackupStream> {
    storage.check_not_hung()?;
    let confirmed = tokio::time::timeout(CONFIRM_TIMEOUT, table.reader().wait_until_confirmed());
    let is_confirmed = confirmed.await.is_ok();
    if !is_confirmed {
        tracing::warn!("writing a backup that no quorum has confirmed");
    }
    let group = table.group();
    let snapshot = group.raft().get_snapshot().await;
    let snapshot = snapshot.map_err(io::Error::other)?;
    let first = snapshot.as_ref().and_then(|it| it.meta.last_log_id);
    // The times are read last, so that they include the end.
    let end = group.applied_table().read(end_of);
    let job = BackupJob {
        header: disk::BackupHeader {
            cluster_id: group.cluster_id().to_owned(),
            version: sidelock_platform::VERSION.to_owned(),
            has_snapshot: snapshot.is_some(),
            times: revision_times(table),
            unix_ms: sidelock_platform::clock::unix_nanos() / 1_000_000,
            is_unconfirmed: !is_confirmed,
        },
        snapshot: snapshot.map(|it| it.snapshot),
        first_index: first.map_or(0, |id| id.index + 1),
        end,
    };
    let data_dir = storage.dir().to_owned();
    let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
    // The view of the database is taken after the end was chosen, so it contains all entries up to the end.
    storage
        .spawn_with_view(Box::new(move |view| {
            let writer = ChunkWriter {
                sender: sender.clone(),
                chunk: Vec::with_capacity(CHUNK_BYTES),
            };
            let written = job.write(view, writer);
            let written =
                written.and_then(|()| match is_confirmed && purpose == RecoveryTask::Backup {
                    true => RecoveryTask::Backup.record_success(&data_dir),
                    false => Ok(()),
                });
            if let Err(error) = written {
                // The caller may have stopped reading.
                sender.blocking_send(Err(error)).ok();
            }
        }))
        .await?;
    Ok(BackupStream {
        end,
        is_confirmed,
        chunks,
    })
}

struct BackupJob {
    header: disk::BackupHeader,
    snapshot: Option<SnapshotFile>,
    first_index: u64,
    end: disk::BackupEnd,
}

impl BackupJob {
    fn write(mut self, view: &dyn KeyReader, writer: ChunkWriter) -> io::Result<()> {
        let mut frames = FrameWriter::new(writer, MAGIC)?;
        frames.write(&self.header)?;
        if let Some(snapshot) = &self.snapshot {
            frames.embed(&mut snapshot.reader())?;
        }
        self.write_entries(view, &mut frames)?;
        let end = disk::backup_record::Record::End(self.end);
        frames.write(&disk::BackupRecord { record: Some(end) })?;
        frames.into_inner().flush()
    }

    fn write_entries(
        &mut self,
        view: &dyn KeyReader,
        frames: &mut FrameWriter<ChunkWriter>,
    ) -> io::Result<()> {
        let (from, to) = (self.first_index, self.end.index + 1);
        let mut written = Ok(());
        view.scan(
            Keyspace::Log,
            &keys::entry(from),
            &keys::entry(to),
            &mut |key, value| {
                written = decode_message(key, value, "the log")
                    .map_err(io::Error::from)
                    .and_then(|entry| {
                        let entry = disk::backup_record::Record::Entry(entry);
                        frames.write(&disk::BackupRecord {
                            record: Some(entry),
                        })
                    });
                self.end.entries += 1;
                match written {
                    Ok(()) => ControlFlow::Continue(()),
                    Err(_) => ControlFlow::Break(()),
                }
            },
        )?;
        written?;
        match from + self.end.entries == to.max(from) {
            true => Ok(()),
            false => Err(io::Error::other(
                "the log was shortened meanwhile: start the backup again",
            )),
        }
    }
}

/// Sends what is written in chunks, and waits for a slow reader.
struct ChunkWriter {
    sender: mpsc::Sender<io::Result<Bytes>>,
    chunk: Vec<u8>,
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.chunk.extend_from_slice(bytes);
        if self.chunk.len() >= CHUNK_BYTES {
            self.flush()?;
            std::thread::sleep(CHUNK_INTERVAL);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let chunk = std::mem::replace(&mut self.chunk, Vec::with_capacity(CHUNK_BYTES));
        let sent = self.sender.blocking_send(Ok(chunk.into()));
        sent.map_err(|_closed| io::ErrorKind::BrokenPipe.into())
    }
}

/// When this node applied which revision. Only people use these times.
fn revision_times(table: &ReplicatedTable) -> Vec<disk::RevisionTime> {
    let times = table.reader().applied_unix_times().into_iter();
    let times = times.map(|(revision, unix_ms)| disk::RevisionTime {
        revision: revision.0,
        unix_ms,
    });
    times.collect()
}
