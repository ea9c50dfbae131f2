//! How long proposals wait for their commit.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::timings::timer_now;

#[derive(Debug, Default)]
pub(super) struct CommitTimes(Mutex<Proposals>);

#[derive(Debug, Default)]
struct Proposals {
    count: u64,
    /// When each waiting proposal began, by its number.
    waiting: BTreeMap<u64, Instant>,
}

/// Counts as a waiting proposal until it is dropped.
pub(super) struct WaitingProposal<'a>(&'a CommitTimes, u64);

impl CommitTimes {
    pub(super) fn start(&self) -> WaitingProposal<'_> {
        let mut proposals = self.proposals();
        proposals.count += 1;
        let number = proposals.count;
        proposals.waiting.insert(number, timer_now());
        WaitingProposal(self, number)
    }

    /// The age of the oldest waiting proposal; zero if there is none.
    pub(super) fn longest_wait(&self) -> Duration {
        let oldest = self.proposals().waiting.values().next().copied();
        oldest.map(|began| began.elapsed()).unwrap_or_default()
    }

    fn proposals(&self) -> MutexGuard<'_, Proposals> {
        self.0.lock()
    }
}

impl Drop for WaitingProposal<'_> {
    fn drop(&mut self) {
        self.0.proposals().waiting.remove(&self.1);
    }
}
