//! Whether the cluster has a quorum, as far as the sidecar knows.

use std::time::Duration;

use crate::cluster_client::frame::{LeaderStatus, Slowness};
use crate::service::{ModeStatus, SidecarMode};
use sidelock_platform::clock::Instant;

/// What a third slow fsync adds to a timeout that has the time for two. Entries that overlap when the disks slow down can need two
/// fsyncs, and the next entry then needs a third.
pub fn for_third_fsync(timeout: Duration) -> Duration {
    timeout / 3
}

/// The state of the quorum. Silence alone means nothing. The sidecar suspects a loss while a request that needs a
/// quorum is not answered, or while there is no leader. After a timeout, the quorum counts as lost.
#[derive(Debug)]
pub struct QuorumMonitor {
    timeout: Duration,
    /// As the last leader has reported it. An election needs the same disks, so this outlasts the leader.
    slowness: Option<Slowness>,
    started_at: Instant,
    confirmed_at: Option<Instant>,
    suspected_since: Option<Instant>,
    loss_reported: bool,
    mode_status: ModeStatus,
    mode_since: Instant,
}

impl QuorumMonitor {
    /// No quorum was seen yet, so a loss is suspected from the start.
    pub fn new(now: Instant, timeout: Duration) -> Self {
        Self {
            timeout,
            slowness: None,
            started_at: now,
            confirmed_at: None,
            suspected_since: Some(now),
            loss_reported: false,
            mode_status: ModeStatus {
                mode: SidecarMode::Normal,
                reason: None,
            },
            mode_since: now,
        }
    }

    /// How long requests are held while a loss is suspected.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// How much longer requests are held, because a commit or an election may only be slow. With the default timeout, that is
    /// enough for two fsyncs of 2 s and a reserve.
    pub fn extension(&self) -> Duration {
        self.slowness.map_or(Duration::ZERO, |_| self.timeout)
    }

    /// Why the cluster is slow, if it is.
    pub fn slowness(&self) -> Option<Slowness> {
        self.slowness
    }

    /// The leader has reported whether it is slow. A quorum that counts as lost stays so until a majority answers.
    pub fn set_slowness(&mut self, slowness: Option<Slowness>) {
        self.slowness = slowness;
    }

    /// When a quorum was last seen.
    pub fn confirmed_at(&self) -> Option<Instant> {
        self.confirmed_at
    }

    /// A request that needs a quorum was sent, or there is no leader.
    pub fn suspect(&mut self, now: Instant) {
        self.suspected_since.get_or_insert(now);
    }

    /// A node has seen no quorum for this long. Quorums that this sidecar has seen since then count.
    pub fn suspect_since(&mut self, now: Instant, no_quorum_for: Duration) {
        let since = Instant::from_boot(now.since_boot().saturating_sub(no_quorum_for));
        let since = match no_quorum_for == LeaderStatus::SIMULATED_OUTAGE {
            true => since,
            false => since.max(self.confirmed_at.unwrap_or(self.started_at)),
        };
        self.suspected_since = Some(
            self.suspected_since
                .map_or(since, |before| before.min(since)),
        );
    }

    /// A majority has answered. `is_waiting` is whether other requests still wait for their answers.
    pub fn confirm(&mut self, now: Instant, is_waiting: bool) {
        self.confirmed_at = Some(now);
        self.suspected_since = is_waiting.then_some(now);
        self.loss_reported = false;
    }

    /// No request waits for a quorum any more.
    pub fn clear_suspicion(&mut self, now: Instant) {
        if !self.is_lost(now) {
            self.suspected_since = None;
        }
    }

    /// Whether the quorum counts as lost.
    pub fn is_lost(&self, now: Instant) -> bool {
        self.loss_reported || self.loss_deadline().is_some_and(|at| now >= at)
    }

    /// True once after the quorum is lost.
    pub fn newly_lost(&mut self, now: Instant) -> bool {
        let is_new = !self.loss_reported && self.is_lost(now);
        self.loss_reported |= is_new;
        is_new
    }

    /// When the quorum counts as lost, if no majority answers before.
    pub fn loss_deadline(&self) -> Option<Instant> {
        if self.loss_reported {
            return None;
        }
        let extension = self.extension() + for_third_fsync(self.extension());
        Some(self.suspected_since? + self.timeout + extension)
    }

    /// The mode of the sidecar.
    pub fn mode(&self, now: Instant, jeopardy: bool) -> SidecarMode {
        if self.is_lost(now) {
            SidecarMode::ReadOnly
        } else if jeopardy {
            SidecarMode::Jeopardy
        } else {
            SidecarMode::Normal
        }
    }

    /// Records the mode.
    pub fn set_mode_status(&mut self, now: Instant, status: ModeStatus) {
        if self.mode_status.mode != status.mode {
            self.mode_since = now;
        }
        self.mode_status = status;
    }

    /// The recorded mode.
    pub fn mode_status(&self) -> ModeStatus {
        self.mode_status
    }

    /// How long the recorded mode has lasted.
    pub fn mode_duration(&self, now: Instant) -> Duration {
        now.since(self.mode_since)
    }
}
