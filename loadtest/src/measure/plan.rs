//! The load of one run: its workers, pace, locks and times.

use std::time::Duration;

use sidelock::platform::clock::Instant;

use super::spread::Spread;
use crate::clients::{Shape, WaitLimit};

#[derive(Debug, Clone)]
pub struct Plan {
    pub workers: usize,
    /// The warm-up, which does not count.
    pub warm_up: Duration,
    pub measured: Duration,
    pub pace: Pace,
    /// In an open loop, each pair is due up to this much later, at random.
    pub jitter: Duration,
    pub locks: Locks,
    pub shape: Shape,
    /// The percentage of claims that are exclusive instead of `shape`.
    pub writers_percent: u8,
    pub hold: Duration,
    /// With a limit, all waiters also give up soon after the end of the run.
    pub limit: Option<WaitLimit>,
    /// Whether each grant is recorded.
    pub log_grants: bool,
    /// Whether each hold is recorded, even before and after the measured time. A thread then times the hold, because tokio's
    /// timers turn 1 ms into 2.
    pub log_holds: bool,
}

/// When a worker starts the next pair.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Pace {
    /// After the previous one has ended.
    Closed,
    /// At a constant rate per second, for all workers together.
    Open { per_second: f64 },
    /// The same, but the first `jobs` workers start one pair each, all `at` one time. Every failed pair is retried.
    Burst {
        per_second: f64,
        jobs: usize,
        at: Duration,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub enum Locks {
    /// Each worker has its own lock, with this prefix.
    Own(String),
    /// Each pair has a name that was never used, with this prefix.
    New(String),
    /// One of these locks, depending on the number of the worker.
    Named(Vec<String>),
    /// Mostly the own lock, sometimes that of another worker.
    Local { folder: String, percent: u8 },
    /// The number of workers is a multiple of `pods`.
    Spread {
        folder: String,
        spread: Spread,
        pods: usize,
    },
}

impl Plan {
    /// A closed loop in which each worker has its own lock. The warm-up takes another third of `measured`.
    pub fn closed(workers: usize, measured: Duration) -> Self {
        Self {
            workers,
            warm_up: measured / 3,
            measured,
            pace: Pace::Closed,
            jitter: Duration::ZERO,
            locks: Locks::Own("bench".to_owned()),
            shape: Shape::Exclusive,
            writers_percent: 0,
            hold: Duration::ZERO,
            limit: None,
            log_grants: false,
            log_holds: false,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub struct Window {
    pub start: Instant,
    pub from: Instant,
    pub until: Instant,
}
