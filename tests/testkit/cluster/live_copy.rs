//! Copies a data directory that is in use.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::wait::until_blocking;

/// Replaces `to` with the files that `from` has at one moment, as a crash would leave them.
///
/// RocksDB flushes, compacts and deletes files in the background. Skipping a file that vanishes could leave a manifest
/// without its tables, so a copy counts only if no file came, went or grew meanwhile.
pub fn copy_live_dir(from: &Path, to: &Path) {
    until_blocking("a directory at rest", || match copy_once(from, to) {
        Ok(is_unchanged) => is_unchanged,
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        Err(error) => panic!("cannot copy {}: {error}", from.display()),
    });
}

fn copy_once(from: &Path, to: &Path) -> io::Result<bool> {
    if to.exists() {
        fs::remove_dir_all(to)?;
    }
    fs::create_dir_all(to)?;
    let before = list(from, Path::new(""))?;
    for (path, length) in &before {
        match length {
            Some(_) => fs::copy(from.join(path), to.join(path)).map(drop)?,
            None => fs::create_dir(to.join(path))?,
        }
    }
    Ok(list(from, Path::new(""))? == before)
}

/// The paths below `dir`, relative to `root`, with the length of each file. A directory sorts before its contents.
fn list(root: &Path, dir: &Path) -> io::Result<BTreeMap<PathBuf, Option<u64>>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(root.join(dir))? {
        let entry = entry?;
        let (path, metadata) = (dir.join(entry.file_name()), entry.metadata()?);
        if metadata.is_dir() {
            found.extend(list(root, &path)?);
        }
        found.insert(path, (!metadata.is_dir()).then_some(metadata.len()));
    }
    Ok(found)
}
