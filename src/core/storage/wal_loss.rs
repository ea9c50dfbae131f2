//! Notices that a file of the write-ahead log (WAL) was deleted or emptied, as clean-ups of `*.log` do.
//!
//! RocksDB's manifest covers only closed files. So a marker file names the newest WAL file that has a synced record. The marker
//! is written after that sync, and is never synced itself. A crash or an earlier release can leave it behind, but never ahead.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::error::StorageError;
use super::wal_check::{HEADER_BYTES, log_files};

const MARKER_FILE: &str = "SYNCED-WAL";

/// The WAL files that this process has synced records to.
pub(super) struct SyncedFiles {
    dir: PathBuf,
    marker: File,
    numbers: BTreeSet<u64>,
}

impl SyncedFiles {
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        let marker = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(dir.join(MARKER_FILE))?;
        Ok(Self {
            dir: dir.to_owned(),
            marker,
            numbers: BTreeSet::new(),
        })
    }

    /// The file's name and its first record must be durable.
    pub(super) fn add(&mut self, number: u64) -> io::Result<()> {
        if self.numbers.insert(number) {
            // With a fixed width, the write replaces the whole number.
            self.marker
                .write_all_at(format!("{number:020}").as_bytes(), 0)?;
        }
        Ok(())
    }

    /// `oldest_needed` returns the number of the oldest file that RocksDB needs. It is called after a file is found missing,
    /// because RocksDB raises the number before it deletes a file.
    pub(super) fn check(&mut self, oldest_needed: impl Fn() -> io::Result<u64>) -> io::Result<()> {
        for number in self
            .numbers
            .extract_if(.., |number| is_lost(&self.dir, *number))
        {
            if number >= oldest_needed()? {
                return Err(loss_error(&self.dir).into());
            }
        }
        Ok(())
    }
}

/// Must run before RocksDB opens `dir`, which starts a new WAL file.
pub(super) fn check_at_start(dir: &Path) -> Result<(), StorageError> {
    let files = log_files(dir)?;
    let marker = fs::read_to_string(dir.join(MARKER_FILE)).ok();
    let is_damaged = match marker.and_then(|text| text.parse::<u64>().ok()) {
        Some(marked) => match files.range(marked..).next() {
            // RocksDB deletes a file only after it has started a later one.
            Some((number, _)) => *number == marked && is_lost(dir, marked),
            None => true,
        },
        None => {
            files.is_empty()
                && has_table_files(dir).map_err(|source| StorageError::io(dir, source))?
        }
    };
    if is_damaged {
        return Err(loss_error(dir));
    }
    Ok(())
}

pub(super) fn loss_error(dir: &Path) -> StorageError {
    StorageError::damaged(
        format!("the write-ahead log in {}", dir.display()),
        "a *.log file was deleted or emptied. Exclude this directory from log clean-ups. If most nodes have this error, restore a backup",
    )
}

/// RocksDB keeps its offset in a file that was emptied, so the file then begins with zeros. Other errors, such as a lack of file
/// descriptors, prove no loss.
fn is_lost(dir: &Path, number: u64) -> bool {
    let mut header = [0; HEADER_BYTES];
    let file = File::open(dir.join(format!("{number:06}.log")));
    match file.and_then(|mut file| file.read_exact(&mut header)) {
        Ok(()) => header == [0; HEADER_BYTES],
        Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof),
    }
}

fn has_table_files(dir: &Path) -> io::Result<bool> {
    let mut entries = fs::read_dir(dir)?.flatten();
    Ok(entries.any(|entry| entry.path().extension().is_some_and(|it| it == "sst")))
}
