//! The gauges that come from the file system. Their system calls can hang with the disk, so a scrape waits only briefly
//! and then shows the last values.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::backup::last_success::RecoveryTask;

const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

type Gauges = Vec<(&'static str, f64)>;

/// Clones share the values.
#[derive(Clone)]
pub(super) struct DiskGauges {
    /// Locked during a read, so that a hung disk takes only one thread.
    data_dir: Arc<tokio::sync::Mutex<PathBuf>>,
    values: Arc<Mutex<Gauges>>,
}

impl DiskGauges {
    pub fn new(data_dir: &Path) -> Self {
        Self {
            data_dir: Arc::new(data_dir.to_owned().into()),
            values: Arc::default(),
        }
    }

    pub async fn refresh(&self) {
        let refresh = async {
            let data_dir = Arc::clone(&self.data_dir).lock_owned().await;
            let values = Arc::clone(&self.values);
            let read = tokio::task::spawn_blocking(move || {
                let read = read_gauges(&data_dir);
                *values.lock() = read;
            });
            read.await
        };
        if tokio::time::timeout(REFRESH_TIMEOUT, refresh)
            .await
            .is_err()
        {
            tracing::debug!("disk gauges keep their last values");
        }
    }

    pub fn values(&self) -> Gauges {
        self.values.lock().clone()
    }
}

#[expect(clippy::cast_precision_loss, reason = "bytes stay below 2^53")]
fn read_gauges(data_dir: &Path) -> Gauges {
    let tasks = [
        ("sidelock_backup_last_success_seconds", RecoveryTask::Backup),
        ("sidelock_drill_last_success_seconds", RecoveryTask::Drill),
    ];
    let times = tasks.map(|(name, task)| (name, task.last_success(data_dir).unwrap_or(0.0)));
    let mut gauges = Gauges::from(times);
    if let Ok(disk) = rustix::fs::statvfs(data_dir) {
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize) as f64;
        gauges.push(("sidelock_disk_free_bytes", bytes(disk.f_bavail)));
        gauges.push(("sidelock_disk_size_bytes", bytes(disk.f_blocks)));
    }
    gauges
}
