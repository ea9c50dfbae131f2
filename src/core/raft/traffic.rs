//! What Raft's calls to other nodes have shown, and whether this node makes them at all.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;

#[derive(Debug, Default)]
pub struct RaftTraffic {
    /// The polls are too few to show quickly that a link loses a part of its calls.
    broken_targets: Mutex<BTreeSet<u64>>,
    is_silent: watch::Sender<bool>,
    lost_logs: AtomicU64,
    snapshots_under_way: AtomicUsize,
    defers_snapshots: AtomicBool,
}

/// Counts as a snapshot that is being sent until it is dropped.
pub(super) struct SnapshotUnderWay<'a>(&'a RaftTraffic);

impl RaftTraffic {
    pub(super) fn record_broken_call(&self, target: u64) {
        self.broken_targets.lock().insert(target);
    }

    /// The Raft ids to which a call has ended with an error, since the last time that this was called.
    pub fn take_broken_calls(&self) -> BTreeSet<u64> {
        std::mem::take(&mut self.broken_targets.lock())
    }

    /// Holds back all heartbeats and entries, or lets them pass. Returns whether that is a change.
    pub fn set_silent(&self, is_silent: bool) -> bool {
        let silence = &self.is_silent;
        silence.send_if_modified(|it| std::mem::replace(it, is_silent) != is_silent)
    }

    pub(super) async fn until_not_silent(&self) {
        if *self.is_silent.borrow() {
            // The sender lives as long as `self`.
            drop(self.is_silent.subscribe().wait_for(|it| !it).await);
        }
    }

    pub(super) fn record_lost_log(&self) {
        self.lost_logs.fetch_add(1, Ordering::Relaxed);
    }

    /// How often a follower has lacked entries that it had confirmed.
    pub fn lost_log_count(&self) -> u64 {
        self.lost_logs.load(Ordering::Relaxed)
    }

    pub(super) fn start_snapshot(&self) -> SnapshotUnderWay<'_> {
        self.snapshots_under_way.fetch_add(1, Ordering::Relaxed);
        SnapshotUnderWay(self)
    }

    /// While a snapshot is being sent, the next one would purge the entries that its receiver needs afterwards.
    pub(super) fn defers_snapshots(&self) -> bool {
        self.snapshots_under_way.load(Ordering::Relaxed) > 0
            && self.defers_snapshots.load(Ordering::Relaxed)
    }

    pub(super) fn allow_deferred_snapshots(&self, is_allowed: bool) {
        self.defers_snapshots.store(is_allowed, Ordering::Relaxed);
    }
}

impl Drop for SnapshotUnderWay<'_> {
    fn drop(&mut self) {
        self.0.snapshots_under_way.fetch_sub(1, Ordering::Relaxed);
    }
}
