//! The open disk that the log store, the state machine and the snapshots share.

use std::path::PathBuf;

use super::fsync::{DurableWriter, MetricsSlot};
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

    /// Names a part of this disk in an error.
    pub fn describe(&self, part: &str) -> String {
        format!("the {part} in {}", self.dir.display())
    }
}
