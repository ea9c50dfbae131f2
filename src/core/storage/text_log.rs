//! RocksDB's text log: the files `LOG` and `LOG.old.*`, in which it notes each flush and compaction. No program reads them.

use std::path::Path;
use std::{fs, io};

/// Including the current file.
pub(super) const FILES_MAX: usize = 4;

/// Releases up to 0.4.0 let a file grow without a limit. RocksDB only counts files, so it would keep that one for weeks. Call this
/// before anything is written, because the file may have filled the disk.
pub(super) fn remove_oversized(dir: &Path, file_bytes: usize) {
    // RocksDB starts a new file only after a line has passed the limit.
    if let Err(error) = remove_larger_than(dir, 2 * file_bytes as u64) {
        tracing::warn!(dir = %dir.display(), %error, "cannot remove oversized text logs of RocksDB");
    }
}

fn remove_larger_than(dir: &Path, bytes_max: u64) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let is_text_log = name == "LOG" || name.as_encoded_bytes().starts_with(b"LOG.old.");
        if is_text_log && entry.metadata()?.len() > bytes_max {
            fs::remove_file(entry.path())?;
            tracing::info!(file = %entry.path().display(), "removed an oversized text log of RocksDB");
        }
    }
    Ok(())
}
