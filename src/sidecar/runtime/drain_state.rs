//! How far the sidecar's stop has come.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::sync::watch;

use crate::lock_manager::state::LockManager;
use sidelock_platform::clock::Instant;

/// Progress of a drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct DrainProgress {
    pub(crate) has_started: bool,
    /// See [`LockManager::unfinished_claims`].
    pub(crate) unfinished_claims: u64,
    /// Whether the cluster has answered everything.
    pub(crate) is_idle: bool,
}

/// The drain of this process. There is at most one.
pub(crate) struct Drain {
    /// How long holders are waited for.
    pub(crate) timeout: Duration,
    pub(crate) deadline: OnceLock<Instant>,
    progress: watch::Sender<DrainProgress>,
}

impl Drain {
    /// A drain that has not started.
    pub(crate) fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            deadline: OnceLock::new(),
            progress: watch::Sender::new(DrainProgress::default()),
        }
    }

    /// Must be called after each step of the lock manager.
    pub(crate) fn update(&self, manager: &LockManager) {
        if !manager.is_draining() {
            return;
        }
        let progress = DrainProgress {
            has_started: true,
            unfinished_claims: manager.unfinished_claims(),
            is_idle: manager.is_idle(),
        };
        self.progress.send_if_modified(|before| {
            let has_changed = *before != progress;
            *before = progress;
            has_changed
        });
    }

    /// Waits for a certain progress.
    pub(crate) async fn wait_for(&self, condition: impl FnMut(&DrainProgress) -> bool) {
        // The sender lives as long as `self`, so the wait cannot fail.
        if self.progress.subscribe().wait_for(condition).await.is_err() {
            tracing::debug!("the drain has ended");
        }
    }
}
