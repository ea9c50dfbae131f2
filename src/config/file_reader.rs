//! Reads a file again and again, although a read may hang: on a volume whose server is away, or on a FIFO without a writer.

use std::collections::HashSet;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use crate::text_file;

/// Threads for one path. A read that hangs cannot be cancelled, so a file that replaces the hanging one needs another thread.
const THREADS_MAX: usize = 4;

/// The device and the inode.
type FileId = (u64, u64);
type ReadResult = Result<Vec<u8>, Arc<io::Error>>;

/// Reads on threads of its own: tokio's blocking threads are limited, and the runtime waits for them when it ends.
pub(crate) struct FileReader(Arc<SharedReads>);

struct SharedReads {
    path: PathBuf,
    threads: Arc<Semaphore>,
    /// The files that a thread is reading.
    pending: Mutex<HashSet<FileId>>,
    /// The result of the last read that has ended.
    latest: watch::Sender<Option<ReadResult>>,
}

impl FileReader {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self(Arc::new(SharedReads {
            path,
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
            pending: Mutex::default(),
            latest: watch::Sender::new(None),
        }))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0.path
    }

    /// Like [`text_file::read`], but waits at most for `limit`. Joins a read that is under way.
    pub(crate) async fn read(&self, limit: Duration) -> io::Result<Vec<u8>> {
        let mut results = self.0.latest.subscribe();
        if let Ok(permit) = Arc::clone(&self.0.threads).try_acquire_owned() {
            let shared = Arc::clone(&self.0);
            let thread = std::thread::Builder::new().name("file".to_owned());
            thread.spawn(move || {
                let result = shared.read_unless_pending().transpose();
                // First, so that a caller who misses this result can start a read.
                drop(permit);
                if let Some(result) = result {
                    shared.latest.send_replace(Some(result.map_err(Arc::new)));
                }
            })?;
        }
        let is_late = tokio::time::timeout(limit, results.changed())
            .await
            .is_err();
        match results.borrow().clone().filter(|_| !is_late) {
            Some(result) => result.map_err(|error| io::Error::new(error.kind(), error.to_string())),
            None => Err(io::Error::new(ErrorKind::TimedOut, "reading it hangs")),
        }
    }

    /// The content from the last read that has ended, even if its caller had given up.
    pub(crate) fn latest(&self) -> Option<Vec<u8>> {
        self.0.latest.borrow().clone()?.ok()
    }
}

impl SharedReads {
    /// `None` if another thread is reading the same file, and will report the result.
    fn read_unless_pending(&self) -> io::Result<Option<Vec<u8>>> {
        loop {
            let id = self.file_id()?;
            if !self.pending.lock().insert(id) {
                return Ok(None);
            }
            let content = text_file::read(&self.path);
            self.pending.lock().remove(&id);
            // A late read must not bring back the content of a file that was replaced in the meantime.
            if self.file_id()? == id {
                return content.map(Some);
            }
        }
    }

    fn file_id(&self) -> io::Result<FileId> {
        let metadata = self.path.metadata()?;
        Ok((metadata.dev(), metadata.ino()))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    /// Replaces the file with a FIFO. Reading it hangs until somebody writes to the returned path.
    pub(crate) fn make_hang(path: &Path) -> PathBuf {
        let (fifo, link) = (path.with_extension("fifo"), path.with_extension("new"));
        let made = std::process::Command::new("mkfifo").arg(&fifo).status();
        assert!(made.expect("mkfifo runs").success());
        std::fs::hard_link(&fifo, &link).expect("linked");
        std::fs::rename(link, path).expect("renamed");
        fifo
    }

    pub(crate) fn replace(path: &Path, text: &str) {
        let new = path.with_extension("new");
        std::fs::write(&new, text).expect("written");
        std::fs::rename(new, path).expect("renamed");
    }

    #[tokio::test]
    async fn a_hanging_file_keeps_one_thread_and_can_be_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let reader = FileReader::new(dir.path().join("rules"));
        let fifo = make_hang(reader.path());
        for _ in 0..20 {
            let error = reader.read(Duration::from_millis(5)).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::TimedOut);
        }
        let others = reader.0.threads.acquire_many(THREADS_MAX as u32 - 1);
        drop(tokio::time::timeout(LONG, others).await.unwrap());
        // Returns when the thread has opened the FIFO.
        let mut writer = std::fs::File::create(fifo).unwrap();

        replace(reader.path(), "new");
        assert_eq!(reader.read(LONG).await.unwrap(), b"new");

        let mut results = reader.0.latest.subscribe();
        io::Write::write_all(&mut writer, b"old").unwrap();
        drop(writer);
        results.changed().await.unwrap();
        assert_eq!(reader.latest().unwrap(), b"new");
    }
}
