//! Snapshot files: their format, and how a file gets its final name once it is complete and durable.
//!
//! A file starts with `MAGIC`. Frames (see `frames.rs`) follow: a `SnapshotMeta`, a `SnapshotRecord` for each stored object,
//! and a last record with an empty key and the number of records.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::error::StorageError;
use super::frames::{FrameReader, FrameWriter};
use super::keys::ValueError;
use crate::raft_codec;
use crate::raft_types::{SnapshotMeta, TypeConfig};
use sidelock_platform::private_files;
use sidelock_wire::{RAFT_GROUP, disk};

/// A snapshot with the last entry and the membership that it covers.
pub type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotFile>;

/// The magic bytes of format 1.
const MAGIC: &[u8; 8] = b"SLSNAP01";
/// All formats begin like this.
const MAGIC_START: &[u8] = b"SLSNAP";
const READ_BUFFER_BYTES: usize = 1 << 16;
const FINAL_EXTENSION: &str = "snap";
const TEMPORARY_EXTENSION: &str = "tmp";

/// The directory `snapshots/0` of the data directory. It is created with its first file.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotDir(PathBuf);

impl SnapshotDir {
    pub fn new(data_dir: &Path) -> Self {
        Self(data_dir.join("snapshots").join(RAFT_GROUP.to_string()))
    }

    pub fn create_draft(&self) -> io::Result<SnapshotDraft> {
        let (file, temporary) = self.create_temporary()?;
        Ok(SnapshotDraft {
            frames: FrameWriter::new(BufWriter::new(file), MAGIC)?,
            temporary,
            records: 0,
        })
    }

    /// Creates a file for the chunks that a leader sends.
    pub fn create_incoming(&self) -> io::Result<IncomingSnapshot> {
        let (file, temporary) = self.create_temporary()?;
        let file = BufWriter::new(file);
        Ok(IncomingSnapshot { file, temporary })
    }

    /// Reads the newest snapshot that covers no entry after `applied`, and removes all other files. A crash can leave a
    /// newer snapshot, if it happens between the rename of the file and the fsync of a later write. Such a snapshot covers
    /// more than the state on this disk.
    pub fn load_newest(&self, applied: u64) -> Result<Option<Snapshot>, StorageError> {
        let mut newest: Option<Snapshot> = None;
        for path in self.files()?.iter().filter(|path| has_final_name(path)) {
            let snapshot = open(path)?;
            let meta = read(&snapshot, &mut |_, _| Ok(()))?;
            let is_covered = meta.last_log_id.is_none_or(|last| last.index <= applied);
            let is_newer = |other: &Snapshot| other.meta.last_log_id < meta.last_log_id;
            if is_covered && newest.as_ref().is_none_or(is_newer) {
                newest = Some(Snapshot { meta, snapshot });
            }
        }
        let keep = newest.as_ref().map(|snapshot| snapshot.snapshot.path());
        self.remove_all_but(keep)
            .map_err(|source| StorageError::io(&self.0, source))?;
        Ok(newest)
    }

    fn files(&self) -> Result<Vec<PathBuf>, StorageError> {
        let list = || {
            let entries = fs::read_dir(&self.0)?;
            entries.map(|entry| Ok(entry?.path())).collect()
        };
        let files: io::Result<Vec<PathBuf>> = list();
        match files {
            Ok(files) => Ok(files),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(source) => Err(StorageError::io(&self.0, source)),
        }
    }

    fn remove_all_but(&self, keep: Option<&Path>) -> io::Result<()> {
        for path in self.files()? {
            if Some(&*path) != keep {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// Removes all other snapshots. Temporary files belong to writers that may still use them.
    fn remove_snapshots_but(&self, keep: &Path) -> io::Result<()> {
        for path in self.files()? {
            if path != keep && has_final_name(&path) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    fn create_temporary(&self) -> io::Result<(File, TemporaryFile)> {
        /// Two files of one process never share a name; those of earlier processes were removed at the start.
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        private_files::create_dir(&self.0)?;
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let path = self.0.join(format!("{number}.{TEMPORARY_EXTENSION}"));
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(true);
        let file = file.mode(0o600);
        Ok((file.open(&path)?, TemporaryFile(path)))
    }
}

fn has_final_name(path: &Path) -> bool {
    path.extension()
        .is_some_and(|extension| extension == FINAL_EXTENSION)
}

/// A complete, durable snapshot file. Raft streams its bytes to other nodes as they are. The file stays open, so a newer
/// snapshot can replace it while it is being sent.
#[derive(Debug, Clone)]
pub struct SnapshotFile {
    path: PathBuf,
    file: Arc<File>,
    size: u64,
    /// Removes the file with the last clone, unless it has got its final name.
    _temporary: Option<Arc<TemporaryFile>>,
}

/// Removes its file when dropped, if the file still has its temporary name.
#[derive(Debug)]
struct TemporaryFile(PathBuf);

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        match fs::remove_file(&self.0) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(file = %self.0.display(), %error, "temporary file not removed")
            }
        }
    }
}

/// A snapshot that this node is writing.
pub(crate) struct SnapshotDraft {
    frames: FrameWriter<BufWriter<File>>,
    temporary: TemporaryFile,
    records: u64,
}

impl SnapshotDraft {
    /// Writes the header, which comes before all records.
    pub fn write_meta(&mut self, meta: &SnapshotMeta) -> io::Result<()> {
        self.frames.write(&raft_codec::snapshot_meta_to_proto(meta))
    }

    /// Writes a stored object. `key` comes without the first number that all keys share.
    pub fn write_record(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.records += 1;
        self.frames.write(&disk::SnapshotRecord {
            key: key.to_vec(),
            value: value.to_vec(),
            records: 0,
        })
    }

    /// Makes the file durable under its temporary name.
    pub fn finish(mut self) -> io::Result<SnapshotFile> {
        self.frames.write(&disk::SnapshotRecord {
            key: Vec::new(),
            value: Vec::new(),
            records: self.records,
        })?;
        SnapshotFile::from_temporary(self.frames.into_inner(), self.temporary)
    }
}

/// A snapshot that a leader is sending. The file is removed if this is dropped before [`IncomingSnapshot::finish`].
pub struct IncomingSnapshot {
    file: BufWriter<File>,
    temporary: TemporaryFile,
}

impl IncomingSnapshot {
    /// Appends the next bytes. Blocks on the disk.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)
    }

    /// Makes the file durable and checks every frame. Blocks on the disk.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] if the file is not a complete snapshot.
    pub fn finish(self) -> io::Result<SnapshotFile> {
        let file = SnapshotFile::from_temporary(self.file, self.temporary)?;
        read(&file, &mut |_, _| Ok(()))?;
        Ok(file)
    }
}

impl SnapshotFile {
    /// The path that the file has, or had before a newer snapshot replaced it.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The size in bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// Fills `buffer` from `offset` (in bytes) and returns how much was read: less than the buffer's length only at the
    /// end of the file. Blocks on the disk.
    pub fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            let read = self
                .file
                .read_at(&mut buffer[filled..], offset + filled as u64)?;
            if read == 0 {
                break;
            }
            filled += read;
        }
        Ok(filled)
    }

    /// Reads the bytes of the file from the beginning.
    pub fn reader(&self) -> impl Read + '_ {
        let reader = OffsetReader {
            snapshot: self,
            offset: 0,
        };
        BufReader::with_capacity(READ_BUFFER_BYTES, reader)
    }

    fn from_temporary(file: BufWriter<File>, temporary: TemporaryFile) -> io::Result<Self> {
        let file = file.into_inner().map_err(io::IntoInnerError::into_error)?;
        file.sync_all()?;
        Ok(Self {
            path: temporary.0.clone(),
            size: file.metadata()?.len(),
            file: Arc::new(file),
            _temporary: Some(Arc::new(temporary)),
        })
    }

    /// Gives the file a second name, durably. Copies it on file systems without hard links.
    pub(super) fn keep_as(&self, path: &Path) -> io::Result<()> {
        if fs::hard_link(&self.path, path).is_err() {
            let mut options = OpenOptions::new();
            let mut copy = options
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(path)?;
            io::copy(&mut self.reader(), &mut copy)?;
            copy.sync_all()?;
        }
        File::open(path.parent().unwrap_or(path))?.sync_all()
    }

    /// Gives the file its final name, durably, and removes older snapshots.
    pub(super) fn publish(self, dir: &SnapshotDir, meta: &SnapshotMeta) -> io::Result<Self> {
        let name = meta.last_log_id.map_or("empty".into(), |last| {
            format!("{}-{}", last.index, last.leader_id.term)
        });
        let path = dir.0.join(format!("{name}.{FINAL_EXTENSION}"));
        if path != self.path {
            fs::rename(&self.path, &path)?;
        }
        File::open(&dir.0)?.sync_all()?;
        dir.remove_snapshots_but(&path)?;
        Ok(Self {
            path,
            file: self.file,
            size: self.size,
            _temporary: None,
        })
    }
}

/// Called for each record with its key (without the first number that all keys share) and its stored value.
pub(crate) type RecordVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> Result<(), ValueError> + 'a;

/// Reads a whole snapshot and checks every frame.
pub(super) fn read(
    snapshot: &SnapshotFile,
    visit: &mut RecordVisitor<'_>,
) -> Result<SnapshotMeta, StorageError> {
    let mut frames = FrameReader::new(snapshot.reader(), snapshot.path.display());
    let meta = read_frames(&mut frames, visit)?;
    frames.expect_end()?;
    Ok(meta)
}

/// Reads a snapshot that may be a part of a larger file, and checks every frame.
pub(crate) fn read_frames(
    frames: &mut FrameReader<impl Read>,
    visit: &mut RecordVisitor<'_>,
) -> Result<SnapshotMeta, StorageError> {
    let magic = frames.read_magic()?;
    if !magic.starts_with(MAGIC_START) {
        return Err(frames.damage_error("it does not start like a snapshot"));
    }
    if magic != *MAGIC {
        return Err(frames.format_error(format!("it starts with {}", magic.escape_ascii())));
    }
    let meta = raft_codec::snapshot_meta_from_proto(frames.read::<disk::SnapshotMeta>()?);
    let meta = meta.map_err(|error| frames.format_error(error))?;
    let mut records = 0;
    loop {
        let record = frames.read::<disk::SnapshotRecord>()?;
        if record.key.is_empty() {
            return match record.records == records {
                true => Ok(meta),
                false => Err(frames.damage_error("its number of records is wrong")),
            };
        }
        visit(&record.key, &record.value).map_err(|error| match error.is_newer() {
            true => frames.format_error(error),
            false => frames.damage_error(error),
        })?;
        records += 1;
    }
}

pub(super) fn open(path: &Path) -> Result<SnapshotFile, StorageError> {
    let opened = || {
        let file = File::open(path)?;
        Ok((file.metadata()?.len(), file))
    };
    let (size, file) = opened().map_err(|source| StorageError::io(path, source))?;
    Ok(SnapshotFile {
        path: path.to_owned(),
        file: Arc::new(file),
        size,
        _temporary: None,
    })
}

/// Reads a shared file without moving the file's own cursor.
struct OffsetReader<'a> {
    snapshot: &'a SnapshotFile,
    offset: u64,
}

impl Read for OffsetReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.snapshot.read_at(self.offset, buffer)?;
        self.offset += read as u64;
        Ok(read)
    }
}
