//! Decides when sidecars are told that the cluster is slow. Followers keep track too, so that they know it as soon as they
//! lead.

use std::time::Duration;

use tokio::time::Instant;

use super::health::VoterHealth;
use crate::raft::leadership::Slowness;
use sidelock_mutants::{self as mutants, Mutant};

/// A request can wait for two commits. If each takes longer than this, it comes near the 3 s that sidecars wait by default.
pub const SLOW_COMMIT: Duration = Duration::from_secs(1);
/// A commit can wait for two fsyncs.
const SLOW_DISK: Duration = Duration::from_millis(500);
/// The cluster counts as slow for this time after the last sign, because every change is sent to all sidecars.
const SLOW_FOR: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct SlownessTracker {
    /// When the quorum last needed a slow disk, and its Raft id.
    needed_disk: Option<(Instant, u64)>,
    /// When any voter last had one.
    any_disk: Option<(Instant, u64)>,
    slow_commit_at: Option<Instant>,
}

impl SlownessTracker {
    pub fn record(
        &mut self,
        now: Instant,
        health: &VoterHealth,
        own_id: u64,
        is_commit_slow: bool,
    ) {
        let is_slow = |id: &u64| health.disk(*id).low >= SLOW_DISK;
        // A disk that is still slow keeps the blame, so that equally slow ones do not take turns.
        let update = |known: &mut Option<(Instant, u64)>, found: Option<u64>| {
            if let Some(found) = found {
                let blamed = known.map(|(_, id)| id).filter(is_slow);
                *known = Some((now, blamed.unwrap_or(found)));
            }
        };
        let needed = health.slowest_needed_disk(own_id).map(|(_, id)| id);
        update(&mut self.needed_disk, needed.filter(is_slow));
        update(&mut self.any_disk, health.voters().find(is_slow));
        if is_commit_slow {
            self.slow_commit_at = Some(now);
        }
    }

    pub fn slowness(&self, now: Instant) -> Option<Slowness> {
        if mutants::is_active(Mutant::SlowClusterUnreported) {
            return None;
        }
        let is_recent = |at: Instant| now < at + SLOW_FOR;
        let disk = |seen: Option<(Instant, u64)>| seen.filter(|it| is_recent(it.0)).map(|it| it.1);
        let commits = self.slow_commit_at.is_some_and(is_recent);
        (disk(self.needed_disk).map(Slowness::Disk))
            .or(commits.then_some(Slowness::Commits))
            .or(disk(self.any_disk).map(Slowness::SpareDisk))
    }
}
