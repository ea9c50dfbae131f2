//! The delays of a deployment across zones.

use std::io;
use std::path::Path;
use std::time::Duration;

use sidelock_testkit::faults::slow_syncs::SlowSyncs;

/// What links and disks add to the times of this machine.
#[derive(Debug, Clone, Copy)]
pub struct Delays {
    /// For each message to or from a node.
    pub one_way: Duration,
    pub sync_ms: u64,
}

impl Delays {
    pub fn slow_syncs(self, folder: &Path) -> io::Result<Option<SlowSyncs>> {
        (self.sync_ms > 0)
            .then(|| SlowSyncs::new(folder, self.sync_ms))
            .transpose()
    }
}
