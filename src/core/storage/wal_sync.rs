//! Syncs the files of RocksDB's write-ahead log (WAL).
//!
//! RocksDB starts a new file whenever a memtable is full. Its own `SyncWAL` then waits for up to five syncs in a row, most of them
//! for the flush, which no log entry needs. On slow disks, that outlasts a lease. Here, a new file usually adds no
//! wait. It adds one sync if the old file has unsynced writes, and one if it is the first since the start, which RocksDB records
//! in its manifest.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::thread;

use super::wal_check::log_files;
use super::wal_loss::{SyncedFiles, loss_error};
use sidelock_platform::os::{OperatingSystem as _, Os};

pub(super) struct WalSync {
    dir: PathBuf,
    current: File,
    current_number: u64,
    /// The length of `current` after the last write.
    written_bytes: u64,
    /// The length of `current` at its last sync. `None` while its name is not durable either.
    synced_bytes: Option<u64>,
    /// Earlier files whose last writes are not synced, the oldest first.
    unsynced: Vec<File>,
    synced_files: SyncedFiles,
}

impl WalSync {
    /// RocksDB must have opened the database in `dir`.
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        let (current_number, current) = open_newest(dir)?;
        Ok(Self {
            dir: dir.to_owned(),
            written_bytes: current.metadata()?.len(),
            current,
            current_number,
            synced_bytes: None,
            unsynced: Vec::new(),
            synced_files: SyncedFiles::open(dir)?,
        })
    }

    /// Call this after each write, and before the next one. RocksDB has then appended the write to exactly one file.
    pub(super) fn record_write(&mut self) -> io::Result<()> {
        let mut metadata = self.current.metadata()?;
        if metadata.len() <= self.written_bytes {
            let (number, newest) = open_newest(&self.dir)?;
            self.current_number = number;
            let closed = std::mem::replace(&mut self.current, newest);
            if self.synced_bytes.take() != Some(self.written_bytes) {
                self.unsynced.push(closed);
            }
            metadata = self.current.metadata()?;
        }
        self.written_bytes = metadata.len();
        if metadata.nlink() == 0 || metadata.len() == 0 {
            return Err(loss_error(&self.dir).into());
        }
        Ok(())
    }

    /// Makes all recorded writes durable.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        // One after the other: a crash must not keep a later write without an earlier one.
        self.unsynced.iter().try_for_each(Os::sync_data)?;
        self.unsynced.clear();
        match self.synced_bytes {
            Some(_) => Os::sync_data(&self.current)?,
            None => self.sync_with_directory()?,
        }
        self.synced_bytes = Some(self.written_bytes);
        if self.written_bytes > 0 {
            self.synced_files.add(self.current_number)?;
        }
        Ok(())
    }

    pub(super) fn synced_files(&mut self) -> &mut SyncedFiles {
        &mut self.synced_files
    }

    fn sync_with_directory(&self) -> io::Result<()> {
        let dir = File::open(&self.dir)?;
        thread::scope(|scope| {
            let name_sync = thread::Builder::new().spawn_scoped(scope, || dir.sync_all())?;
            Os::sync_data(&self.current)?;
            name_sync
                .join()
                .unwrap_or_else(|panic| resume_unwind(panic))
        })
    }
}

/// Also returns the number of the file.
fn open_newest(dir: &Path) -> io::Result<(u64, File)> {
    let (number, path) = log_files(dir)?.pop_last().ok_or_else(|| loss_error(dir))?;
    Ok((number, File::open(path)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_with_an_unsynced_write_is_tracked() {
        let dir = tempfile::tempdir().unwrap();
        let db = rocksdb::DB::open_default(dir.path()).unwrap();
        let mut wal = WalSync::open(dir.path()).unwrap();
        let inode = |file: &File| file.metadata().unwrap().ino();
        let write_to_new_file = |wal: &mut WalSync| {
            db.flush().unwrap();
            db.put("key", "value").unwrap();
            wal.record_write().unwrap();
            inode(&open_newest(dir.path()).unwrap().1)
        };
        write_to_new_file(&mut wal);
        wal.sync().unwrap();
        let written = [write_to_new_file(&mut wal), write_to_new_file(&mut wal)];
        assert_ne!(written[0], written[1]);
        let tracked = wal.unsynced.iter().chain([&wal.current]);
        assert_eq!(tracked.map(inode).collect::<Vec<_>>(), written);
        assert_eq!(wal.synced_bytes, None, "the directory needs a sync too");
    }
}
