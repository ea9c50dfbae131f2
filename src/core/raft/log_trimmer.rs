//! Bounds the log in bytes. openraft only counts entries, and one entry can have a megabyte.

use std::time::Duration;

use super::group::{LogRetention, RaftGroup};
use super::status::LogProgress;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Never returns.
pub async fn trim_by_size(group: &RaftGroup, retention: LogRetention) {
    let (sizes, trigger) = (group.log_sizes(), group.raft().trigger());
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let progress = LogProgress::of(group);
        let unsaved = sizes.bytes_after(progress.snapshot);
        let is_due = unsaved >= retention.bytes_per_snapshot
            && progress.applied > progress.snapshot
            && unsaved >= snapshot_bytes(group).await;
        // If the log outgrows a snapshot that is being sent, the link is too slow anyway.
        group.traffic().allow_deferred_snapshots(!is_due);
        // Errors mean that the group has stopped.
        if is_due {
            trigger.snapshot().await.ok();
        }
        let surplus = sizes.index_before(progress.snapshot, retention.bytes_retained);
        if let Some(up_to) = surplus.filter(|index| *index > progress.purged) {
            trigger.purge_log(up_to).await.ok();
        }
    }
}

/// A snapshot that is larger than the log it replaces would save nothing.
async fn snapshot_bytes(group: &RaftGroup) -> u64 {
    let snapshot = group.raft().get_snapshot().await.ok().flatten();
    snapshot.map_or(0, |it| it.snapshot.size())
}
