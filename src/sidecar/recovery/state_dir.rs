//! The state directory has a file of records from which the next process of this sidecar continues.
//!
//! The file is not synced. If the process crashes, the kernel still has all records. After a crash of the machine, the
//! file is not used: it is only valid for one boot, and only in the place where it was written.

use std::borrow::Borrow;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Read, Write};
use std::ops::RangeInclusive;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use prost::Message;

use super::record::{SavedRecord, SavedState};
use super::record_codec::{decode_bytes, encode};
use sidelock_platform::directory_lock::DirectoryLock;
use sidelock_platform::os::{OperatingSystem as _, Os};
use sidelock_wire::state;

/// Version of the file format. Files with another version are not read.
const FORMAT_VERSION: u32 = 2;
/// Files are not rewritten below this size. On a tmpfs, it grows with the file system, which must have room for the old file and the
/// new one. The room elsewhere is not known: a kubelet evicts a pod whose volume is larger than its limit.
const REWRITE_BYTES_MIN: RangeInclusive<u64> = 1 << 17..=2 << 20;
const FILE_SYSTEM_DIVISOR: u64 = 32;
/// The file is rewritten when it has grown by this factor.
const REWRITE_GROWTH: u64 = 2;
const FILE_NAME: &str = "claims";
/// Each record starts with its length, a checksum of the length, and a checksum of the record. Without the first
/// checksum, a damaged length would look like a record that was not completely written.
const RECORD_HEADER_BYTES: usize = 12;

/// Why a state directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// A system call has failed.
    #[error("{}: {error}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error.
        error: io::Error,
    },
    /// Another process uses the directory.
    #[error("{}: another sidecar uses it", .0.display())]
    InUse(PathBuf),
    /// The file is intact, and stays as it is for the version that wrote it.
    #[error("{} has a format that this version does not know: to continue with its claims, start the version that ran here before, or a newer version of Sidelock", .0.display())]
    UnknownFormat(PathBuf),
}

/// The directory, which stays locked until this is dropped.
#[derive(Debug)]
pub struct StateDir {
    path: PathBuf,
    _lock: DirectoryLock,
}

/// The open file in the directory.
#[derive(Debug)]
pub struct StateFile {
    state_dir: StateDir,
    file: File,
    size: u64,
    size_after_rewrite: u64,
    rewrite_bytes_min: u64,
}

impl StateDir {
    /// Locks the directory, and reads what an earlier process has left there. That is `None` if it is not valid.
    pub fn open(dir: &Path) -> Result<(Self, Option<SavedState>), StateError> {
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |error: io::Error| StateError::Io { path, error }
        };
        let made = DirBuilder::new().recursive(true).mode(0o700).create(dir);
        made.map_err(failed(dir))?;
        let lock = DirectoryLock::acquire(dir, "lock").map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => StateError::InUse(dir.to_owned()),
            _ => failed(dir)(error),
        })?;
        let path = dir.join(FILE_NAME);
        let saved = match File::open(&path) {
            Ok(mut file) => {
                let mut bytes = Vec::new();
                file.read_to_end(&mut bytes).map_err(failed(&path))?;
                read_records(&path, &bytes, &file_origin(&file).map_err(failed(&path))?)?
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(failed(&path)(error)),
        };
        let place = Self {
            path: dir.to_owned(),
            _lock: lock,
        };
        Ok((place, saved))
    }

    /// Whether an earlier process has left claims in a directory.
    pub fn has_file(dir: &Path) -> bool {
        dir.join(FILE_NAME).exists()
    }

    /// Whether no write to the directory waits for a device, as on a tmpfs.
    pub fn is_in_memory(dir: &Path) -> bool {
        Os::is_in_memory(dir)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Creates a file with these records, which replaces an earlier one.
    pub fn create_file(self, records: &[SavedRecord]) -> io::Result<StateFile> {
        self.create_encoded(&encode_records(records))
    }

    pub(super) fn create_encoded(self, records: &[u8]) -> io::Result<StateFile> {
        let (file, size) = replace_file(&self.path, records)?;
        let space = rustix::fs::statvfs(&self.path)
            .ok()
            .filter(|_| Self::is_in_memory(&self.path));
        let space = space.map_or(0, |it| it.f_blocks.saturating_mul(it.f_frsize));
        let (lowest, highest) = REWRITE_BYTES_MIN.into_inner();
        Ok(StateFile {
            rewrite_bytes_min: (space / FILE_SYSTEM_DIVISOR).clamp(lowest, highest),
            state_dir: self,
            file,
            size,
            size_after_rewrite: size,
        })
    }
}

impl StateFile {
    /// Appends records.
    pub fn append(&mut self, records: &[SavedRecord]) -> io::Result<()> {
        self.append_encoded(&encode_records(records))
    }

    pub(super) fn append_encoded(&mut self, records: &[u8]) -> io::Result<()> {
        self.file.write_all(records)?;
        self.size += records.len() as u64;
        Ok(())
    }

    /// Whether most of the file is probably outdated.
    pub fn needs_rewrite(&self) -> bool {
        self.size
            > self
                .rewrite_bytes_min
                .max(self.size_after_rewrite * REWRITE_GROWTH)
    }

    /// As [`StateDir::create_file`].
    pub(super) fn rewrite(&mut self, records: &[u8]) -> io::Result<()> {
        (self.file, self.size) = replace_file(&self.state_dir.path, records)?;
        self.size_after_rewrite = self.size;
        Ok(())
    }

    /// Deletes the file, because it is not needed or not valid any more.
    pub fn remove(self) -> io::Result<()> {
        std::fs::remove_file(self.state_dir.path.join(FILE_NAME))
    }
}

/// Writes a new file with its origin, and then replaces the old file.
fn replace_file(dir: &Path, records: &[u8]) -> io::Result<(File, u64)> {
    let path = dir.join("claims.new");
    // An existing file is never reused. So each file has another inode or another time of creation.
    match std::fs::remove_file(&path) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    let mut file = OpenOptions::new()
        .create_new(true)
        .append(true)
        .mode(0o600)
        .open(&path)?;
    let first = state::Record {
        record: Some(state::record::Record::Origin(file_origin(&file)?)),
        newer: None,
    };
    let mut bytes = Vec::new();
    encode_record(&mut bytes, &first);
    file.write_all(&bytes)?;
    file.write_all(records)?;
    let size = (bytes.len() + records.len()) as u64;
    std::fs::rename(path, dir.join(FILE_NAME))?;
    Ok((file, size))
}

pub(super) fn encode_records(
    records: impl IntoIterator<Item = impl Borrow<SavedRecord>>,
) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_records_into(&mut bytes, records);
    bytes
}

pub(super) fn encode_records_into(
    bytes: &mut Vec<u8>,
    records: impl IntoIterator<Item = impl Borrow<SavedRecord>>,
) {
    for record in records {
        encode_record(bytes, &encode(record.borrow()));
    }
}

/// Identifies this file and this boot.
fn file_origin(file: &File) -> io::Result<state::Origin> {
    let identity = Os::file_identity(file)?;
    Ok(state::Origin {
        format: FORMAT_VERSION,
        boot_id: Os::boot_id()?,
        device: identity.device,
        inode: identity.inode,
        born_s: identity.created.0,
        born_ns: identity.created.1,
    })
}

fn encode_record(bytes: &mut Vec<u8>, record: &state::Record) {
    let start = bytes.len();
    bytes.extend_from_slice(&[0; RECORD_HEADER_BYTES]);
    record.encode(bytes).expect("a vector grows");
    let (header, body) = bytes[start..].split_at_mut(RECORD_HEADER_BYTES);
    let length = u32::try_from(body.len()).expect("a claim has at most some 100 KiB");
    let length = length.to_le_bytes();
    header[..4].copy_from_slice(&length);
    header[4..8].copy_from_slice(&crc32c::crc32c(&length).to_le_bytes());
    header[8..].copy_from_slice(&crc32c::crc32c(body).to_le_bytes());
}

/// The state that the records add up to. `None` if the file is damaged, a copy, or from another boot.
fn read_records(
    path: &Path,
    bytes: &[u8],
    here: &state::Origin,
) -> Result<Option<SavedState>, StateError> {
    let unknown_format = || StateError::UnknownFormat(path.to_owned());
    let mut records = RecordReader { remaining: bytes };
    let Some(Some(first)) = records.next() else {
        return Ok(None);
    };
    let first = state::Record::decode(first).ok().and_then(|it| it.record);
    match first.ok_or_else(unknown_format)? {
        state::record::Record::Origin(origin) if origin == *here => {}
        state::record::Record::Origin(origin)
            if origin.format != here.format && origin.boot_id == here.boot_id =>
        {
            return Err(unknown_format());
        }
        _ => {
            tracing::warn!("the state file is a copy or from another boot; starting without it");
            return Ok(None);
        }
    }
    let mut saved = SavedState::default();
    for record in records {
        let Some(record) = record else {
            tracing::error!("the state file is damaged; starting without it");
            return Ok(None);
        };
        saved.apply(decode_bytes(record).ok_or_else(unknown_format)?);
    }
    Ok(Some(saved))
}

/// The records of a file, up to one that was not completely written. Nobody had learnt of that change.
struct RecordReader<'a> {
    remaining: &'a [u8],
}

impl<'a> Iterator for RecordReader<'a> {
    /// `None` for a damaged record.
    type Item = Option<&'a [u8]>;

    fn next(&mut self) -> Option<Self::Item> {
        let (head, body) = self.remaining.split_at_checked(RECORD_HEADER_BYTES)?;
        let number = |at: usize| Some(u32::from_le_bytes(head.get(at..at + 4)?.try_into().ok()?));
        if crc32c::crc32c(&head[..4]) != number(4)? {
            self.remaining = &[];
            return Some(None);
        }
        let (body, rest) = body.split_at_checked(usize::try_from(number(0)?).ok()?)?;
        self.remaining = rest;
        let whole = crc32c::crc32c(body) == number(8)?;
        Some(whole.then_some(body))
    }
}
