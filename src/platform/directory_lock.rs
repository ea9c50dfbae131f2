//! Keeps other processes out of a directory.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// A lock of a directory, until this is dropped.
#[derive(Debug)]
pub struct DirectoryLock {
    files: [File; 2],
}

impl DirectoryLock {
    /// Locks the directory itself, because a clean-up job may delete a lock file; and a lock file, because the first version
    /// of Sidelock checks nothing else.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if another process has the lock.
    pub fn acquire(dir: &Path, file_name: &str) -> io::Result<Self> {
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(dir.join(file_name))?;
        let files = [File::open(dir)?, file];
        let lock = Self { files };
        for file in &lock.files {
            file.try_lock()?;
        }
        Ok(lock)
    }
}

impl Drop for DirectoryLock {
    /// Closing is not enough: a child process shares the lock from its fork to its exec.
    fn drop(&mut self) {
        for file in &self.files {
            file.unlock().ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inherited_descriptor_does_not_keep_the_lock() {
        let dir = tempfile::tempdir().unwrap();
        let lock = DirectoryLock::acquire(dir.path(), "lock").unwrap();
        let _inherited = lock.files.each_ref().map(|file| file.try_clone().unwrap());
        for _attempt in 0..2 {
            DirectoryLock::acquire(dir.path(), "lock").unwrap_err();
        }
        drop(lock);
        DirectoryLock::acquire(dir.path(), "lock").unwrap();
    }
}
