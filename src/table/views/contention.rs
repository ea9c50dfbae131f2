//! Types for lock contention: which locks claims waited for most. The table has no clock, so other code measures it.

use std::sync::Arc;
use std::time::Duration;

use crate::claim::{ClaimInfo, ClaimSummary, LockRequest};
use crate::id::{ClaimId, LockName};

/// How many locks one reply lists.
pub const CONTENDED_LOCKS_MAX: usize = 100;
/// While claims wait under a delegation, its sidecar sends a [`LocalQueue`] at least this often.
pub const LOCAL_QUEUE_INTERVAL: Duration = Duration::from_millis(1_500);

/// The period that a query covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeWindow {
    Minute,
    TenMinutes,
    Hour,
}

impl TimeWindow {
    /// All windows, shortest first.
    pub const ALL: [Self; 3] = [Self::Minute, Self::TenMinutes, Self::Hour];

    /// The name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Minute => "1m",
            Self::TenMinutes => "10m",
            Self::Hour => "1h",
        }
    }

    pub fn length(self) -> Duration {
        Duration::from_mins(match self {
            Self::Minute => 1,
            Self::TenMinutes => 10,
            Self::Hour => 60,
        })
    }

    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|window| window.as_str() == word)
    }
}

/// The contention within a time window.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContentionView {
    pub window: TimeWindow,
    /// The latest part of the window in which all waits were seen. `None` if a node of an earlier release has answered.
    pub covers_ms: Option<u64>,
    /// The sums over all locks, including those that are not listed.
    pub totals: ContentionTotals,
    /// The locks with the longest total wait time, longest first.
    pub locks: Vec<ContendedLock>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ContentionTotals {
    pub wait_time: Duration,
    /// The number of waits.
    pub waits: u64,
    /// The number of claims that held a lock and ended.
    pub holds: u64,
    /// The number of claims that did not want to wait, and found their lock in use.
    pub refused_tries: u64,
    /// How often a lock was recalled from a sidecar.
    pub recalls: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContendedLock {
    pub name: LockName,
    /// The sum over all waits.
    pub wait_time: Duration,
    /// How much of `wait_time` may belong to other locks, because the measurement keeps a limited number of locks.
    pub overcount: Duration,
    /// The number of waits.
    pub waits: u64,
    pub longest_wait: Duration,
    /// How many claims wait now.
    pub waiters: u64,
    /// The greatest number of claims that waited at the same time.
    pub peak_waiters: u64,
    /// The number of claims that held the lock and ended.
    pub holds: u64,
    /// The total time for which claims held the lock.
    pub hold_time: Duration,
    /// The total time in which the cluster passed the lock to a waiter. Only the leader measures it.
    pub handover_time: Duration,
    pub refused_tries: u64,
    /// How often the lock was recalled from a sidecar.
    pub recalls: u64,
    /// The service, program, owner or sidecar that has caused most of the waiting. Empty if that is unknown.
    pub blocker: Arc<str>,
    /// The other fields include these waits.
    pub local_queue: Option<LocalQueue>,
    /// Some of the waits, newest first.
    pub samples: Vec<WaitSample>,
}

/// A wait that has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitSample {
    pub claim_id: Arc<str>,
    pub owner: Arc<str>,
    /// The identity of the sidecar: a host or pod name.
    pub identity: Arc<str>,
    pub wait_time: Duration,
    /// The claim to blame for the wait.
    pub blocked_by: Option<Arc<str>>,
    /// The party of that claim, or empty.
    pub blocker: Arc<str>,
    /// How much of the wait that claim's hold took.
    pub blocked_for: Duration,
    /// May be empty.
    pub trace_id: Arc<str>,
    /// How long ago the wait ended.
    pub ended_ago: Duration,
}

/// Contention that changes nothing in the table: a series of refused tries, or a wait at a sidecar that ended without a
/// grant. It is not replicated, because clients that poll would push everything else out of the history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailedAttempts {
    pub lock: LockRequest,
    /// The claim that waited, or the last try.
    pub info: ClaimInfo,
    /// Equal for the tries of one caller that one holder has blocked.
    pub series: u64,
    /// 0 for a wait.
    pub refused_tries: u32,
    /// The wait, or the time from the first try to the last.
    pub duration: Duration,
    pub ended_ago: Duration,
}

/// Waits for one lock that have ended at a sidecar, outside the cluster's queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalWaits {
    pub lock: LockName,
    pub longest: WaitSample,
    pub other_waits: u64,
    /// The sum over the other waits.
    pub other_wait_time: Duration,
}

/// The claims that wait for a delegated lock at its sidecar now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalQueue {
    pub lock: LockName,
    /// The oldest one.
    pub holder: Option<ClaimSummary>,
    pub held_for: Duration,
    pub waiters: u64,
    /// The sum over their waits so far.
    pub wait_time: Duration,
    pub longest_wait: Duration,
}

/// What the leader knows of the cause of a wait. No decision depends on it, and it is never sent again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitReport {
    /// The waiter, as others see it.
    pub claim_id: ClaimId,
    /// The whole id, if the waiter is durable.
    pub durable_id: Option<ClaimId>,
    /// The hold to blame for the wait so far.
    pub blocker: Option<ReportedHold>,
    /// For how much of the wait the party of `blocker` held the lock.
    pub party_time: Duration,
    /// Unless the waiter was granted: the claim that keeps it from its locks now.
    pub holder: Option<ReportedHold>,
    /// The most that is left of the lease of a durable `holder`, in milliseconds.
    pub lease_left_ms: Option<u32>,
    /// Sent at the start of the waiter's turn, and without `holder`. Another report follows.
    pub is_provisional: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportedHold {
    /// The position of the lock among the waiter's locks.
    pub lock_index: u32,
    pub claim: ClaimSummary,
    pub is_shared: bool,
    pub began_ago: Duration,
    /// Zero if the hold lasts.
    pub ended_ago: Duration,
}
