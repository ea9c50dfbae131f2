//! Reads a backup: the table at its beginning, and then one log entry after the other.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use openraft::EntryPayload;
use sha2::{Digest, Sha256};

use super::error::BackupError;
use crate::raft_codec;
use crate::raft_types::LogEntry;
use crate::storage::frames::{FrameReader, Magic};
use crate::storage::stored_table::RecordLoader;
use crate::storage::{keys, snapshot_file};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_table::invariants::checker;
use sidelock_table::{Command, Table};
use sidelock_wire::disk;

/// The first bytes of a backup of format 1.
pub(super) const MAGIC: &Magic = b"SLBACK01";
/// All formats begin like this.
const MAGIC_START: &[u8] = b"SLBACK";
const BUFFER_BYTES: usize = 1 << 16;

/// What a backup contains.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupSummary {
    /// The cluster that was copied.
    pub cluster_id: Arc<str>,
    /// The version of the program that wrote the file.
    pub version: String,
    /// The last log entry.
    pub index: u64,
    /// The revision of the table after that entry.
    pub revision: u64,
    /// How many log entries can be replayed.
    pub entries: u64,
    /// How many locks are in use.
    pub locks: u64,
    pub sessions: u64,
    /// When the backup was taken, by the clock of its node.
    pub unix_ms: Option<u64>,
    /// Whether the node could not confirm with a quorum that it was up to date.
    pub is_unconfirmed: bool,
}

/// The id of the cluster that was copied. Reads only the first bytes of the file.
///
/// # Errors
/// As [`BackupReader::open`].
pub fn read_cluster_id(path: &Path) -> Result<String, BackupError> {
    Ok(read_header(path)?.1.cluster_id)
}

fn read_header(
    path: &Path,
) -> Result<(FrameReader<BufReader<File>>, disk::BackupHeader), BackupError> {
    let name = path.display().to_string();
    let file = File::open(path).map_err(|error| BackupError::io(&name, error))?;
    let mut frames = FrameReader::new(BufReader::with_capacity(BUFFER_BYTES, file), &name);
    match frames.read_magic() {
        Ok(magic) if magic == *MAGIC => {}
        Ok(magic) if magic.starts_with(MAGIC_START) => return Err(BackupError::newer(&name)),
        Ok(_) | Err(_) => return Err(BackupError::NotBackup { path: name }),
    }
    let header = frames.read();
    let header = header.map_err(|error| BackupError::from_storage(&name, error))?;
    Ok((frames, header))
}

/// A backup from which the table is rebuilt step by step.
pub struct BackupReader {
    path: String,
    frames: FrameReader<BufReader<File>>,
    header: disk::BackupHeader,
    table: Table,
    /// The last applied entry. `None` before the first entry of a cluster.
    index: Option<u64>,
    entries: u64,
    /// The commands of the last applied entry that are still to be applied.
    commands: VecDeque<Command>,
    entry_unix_ms: u64,
    end: Option<disk::BackupEnd>,
}

impl BackupReader {
    /// Opens a backup and loads the table before its first log entry.
    ///
    /// # Errors
    /// If the file is not a backup that this version can read.
    pub fn open(path: &Path) -> Result<Self, BackupError> {
        let name = path.display().to_string();
        let (mut frames, header) = read_header(path)?;
        let storage_error = |error| BackupError::from_storage(&name, error);
        let mut loader = RecordLoader::new(&name);
        let mut index = None;
        if header.has_snapshot {
            let meta = snapshot_file::read_frames(&mut frames, &mut |key, value| {
                loader.add(&keys::with_prefix(key), value);
                Ok(())
            });
            index = meta.map_err(storage_error)?.last_log_id.map(|id| id.index);
        }
        let table = loader.finish().map_err(storage_error)?;
        let reader = Self {
            path: name,
            frames,
            header,
            table,
            index,
            entries: 0,
            commands: VecDeque::new(),
            entry_unix_ms: 0,
            end: None,
        };
        reader.check_counters()?;
        Ok(reader)
    }

    /// No cluster counts that far, and the commands of the log would make such a counter overflow.
    fn check_counters(&self) -> Result<(), BackupError> {
        let it = self.table.counters();
        let counters = [
            it.revision.0,
            it.last_token,
            it.last_delay.0,
            it.last_arrival,
            self.index.unwrap_or(0),
        ];
        match counters.into_iter().find(|it| *it > u64::MAX / 2) {
            Some(value) => Err(self.damaged(format!("a counter has the impossible value {value}"))),
            None => Ok(()),
        }
    }

    /// The cluster that was copied.
    pub fn cluster_id(&self) -> &str {
        &self.header.cluster_id
    }

    /// The table after the last applied command.
    pub fn table(&self) -> &Table {
        &self.table
    }

    /// When the table had which revision: pairs of a revision and a Unix time in milliseconds, oldest first.
    pub fn times(&self) -> impl Iterator<Item = (u64, u64)> {
        let times = self.header.times.iter();
        times.map(|time| (time.revision, time.unix_ms))
    }

    /// When the leader proposed the last applied command, if the log has that time.
    pub fn entry_unix_ms(&self) -> Option<u64> {
        (self.entry_unix_ms > 0).then_some(self.entry_unix_ms)
    }

    /// Applies the next command of the log. `false` after the last one.
    ///
    /// # Errors
    /// If the file is damaged.
    pub fn apply_next(&mut self) -> Result<bool, BackupError> {
        loop {
            if let Some(command) = self.commands.pop_front() {
                self.table
                    .apply_at(self.index.unwrap_or(0), self.entry_unix_ms, &command);
                return Ok(true);
            }
            if !self.begin_entry()? {
                return Ok(false);
            }
        }
    }

    /// Reads the next log entry. `false` after the last one.
    fn begin_entry(&mut self) -> Result<bool, BackupError> {
        let Some(entry) = self.next_entry()? else {
            return Ok(false);
        };
        let index = entry.log_id.index;
        if index != self.index.map_or(0, |last| last + 1) {
            return Err(self.damaged(format!("entry {index} does not follow the entry before it")));
        }
        if let EntryPayload::Normal(batch) = &entry.payload {
            self.entry_unix_ms = batch.unix_ms();
            self.commands.extend(batch.commands().iter().cloned());
        }
        self.index = Some(index);
        self.entries += 1;
        Ok(true)
    }

    /// Applies all remaining entries and checks the result.
    ///
    /// # Errors
    /// If anything in the file is damaged, or breaks an invariant of the table.
    pub fn finish(mut self) -> Result<(Table, BackupSummary), BackupError> {
        while self.apply_next()? {}
        let end = self.end.take().unwrap_or_else(|| self.expected_end());
        if end != self.expected_end() {
            return Err(self.damaged("its log does not lead to the state that its end describes"));
        }
        checker::check(&self.table).map_err(|violation| self.damaged(violation))?;
        // Earlier releases wrote only the times of revisions.
        let unix_ms = Some(self.header.unix_ms).filter(|ms| *ms > 0);
        let unix_ms = unix_ms.or(self.header.times.last().map(|time| time.unix_ms));
        let summary = BackupSummary {
            unix_ms,
            is_unconfirmed: self.header.is_unconfirmed,
            cluster_id: self.header.cluster_id.into(),
            version: self.header.version,
            index: end.index,
            revision: end.revision,
            entries: end.entries,
            locks: end.locks,
            sessions: end.sessions,
        };
        Ok((self.table, summary))
    }

    fn next_entry(&mut self) -> Result<Option<LogEntry>, BackupError> {
        if self.end.is_some() {
            return Ok(None);
        }
        let record = match self.frames.read::<disk::BackupRecord>() {
            Ok(record) => record.record,
            Err(_) if accepts_half_a_backup() => return Ok(None),
            Err(error) => return Err(BackupError::from_storage(&self.path, error)),
        };
        match record {
            Some(disk::backup_record::Record::Entry(entry)) => {
                let entry = raft_codec::entry_from_proto(entry);
                entry.map(Some).map_err(|_| BackupError::newer(&self.path))
            }
            Some(disk::backup_record::Record::End(end)) => {
                let ended = self.frames.expect_end();
                ended.map_err(|error| BackupError::from_storage(&self.path, error))?;
                self.end = Some(end);
                Ok(None)
            }
            None => Err(BackupError::newer(&self.path)),
        }
    }

    fn expected_end(&self) -> disk::BackupEnd {
        disk::BackupEnd {
            entries: self.entries,
            ..end_of(&self.table, self.index.unwrap_or(0))
        }
    }

    fn damaged(&self, detail: impl ToString) -> BackupError {
        BackupError::damaged(&self.path, detail)
    }
}

/// Describes the table after the entry at `index`.
pub(super) fn end_of(table: &Table, index: u64) -> disk::BackupEnd {
    let sizes = table.sizes();
    disk::BackupEnd {
        entries: 0,
        index,
        revision: table.counters().revision.0,
        locks: (sizes.locks - sizes.free_locks) as u64,
        sessions: sizes.sessions as u64,
    }
}

/// The SHA-256 hash of a file in hex, as `sha256sum` prints it.
///
/// # Errors
/// If the file cannot be read.
pub fn checksum(path: &Path) -> Result<String, BackupError> {
    let hash = || {
        let mut file = File::open(path)?;
        let mut hasher = Sha256::new();
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            match file.read(&mut buffer)? {
                0 => return Ok(hasher.finalize()),
                read => hasher.update(&buffer[..read]),
            }
        }
    };
    let hash = hash().map_err(|error| BackupError::io(&path.display().to_string(), error))?;
    Ok(HEXLOWER.encode(&hash))
}

/// The end of a backup shows that it is complete.
fn accepts_half_a_backup() -> bool {
    mutants::is_active(Mutant::HalfBackupAccepted)
}
