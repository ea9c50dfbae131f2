//! The open disk that the log store, the state machine and the snapshots share.

use std::io;
use std::path::PathBuf;

use super::disk_thread::MetricsSlot;
use super::durable_writer::{DurableWriter, PendingResult};
use sidelock_platform::storage_engine::Engine;

pub(crate) struct OpenDisk {
    pub dir: PathBuf,
    pub writer: DurableWriter,
    pub metrics: MetricsSlot,
}

impl OpenDisk {
    /// The engine, for reads. Writes go through `writer`, which remembers failures.
    pub fn engine(&self) -> &dyn Engine {
        self.writer.engine()
    }

    /// Runs work with files on a thread of its own. It holds up neither the caller's thread nor the log.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (deliver, result) = PendingResult::new();
        let job = Box::new(move || deliver(work()));
        self.engine().spawn_background(job)?;
        result.wait().await
    }

    /// Names a part of this disk in an error.
    pub fn describe(&self, part: &str) -> String {
        format!("the {part} in {}", self.dir.display())
    }
}
