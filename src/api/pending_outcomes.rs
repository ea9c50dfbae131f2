//! The requests of one client whose response may come on its stream.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use sidelock_platform::clock::Instant;
use sidelock_table::id::{ClaimId, LockName};

/// Between the repetitions of two refused waiters. Thousands that each tried once a second would take the CPU from those that
/// have a place: 20,000 tasks in Python then took ten times as long.
const REPETITION_INTERVAL: Duration = Duration::from_millis(1);
const REPETITION_DELAY_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct PendingOutcomes {
    /// Requests that still have their connection.
    connected: AtomicUsize,
    /// The others.
    waits: Mutex<Waits>,
}

#[derive(Default)]
struct Waits {
    by_claim: HashMap<ClaimId, ClaimWaits>,
    /// By the first lock of their claim.
    counts: HashMap<LockName, usize>,
    last_repetition: Option<Instant>,
}

/// A client can repeat a request whose 202 it has not got.
#[derive(Default)]
struct ClaimWaits {
    count: usize,
    cancelled: CancellationToken,
}

/// Counts a request that has its connection.
pub(crate) struct Connected<'a>(&'a AtomicUsize);

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl PendingOutcomes {
    /// `None` if so many requests have their connections already.
    pub(crate) fn stay_connected(&self, count_max: usize) -> Option<Connected<'_>> {
        let others = self.connected.fetch_add(1, Ordering::Relaxed);
        // Also created for a refusal: dropping it takes the count back.
        let connected = Connected(&self.connected);
        (others < count_max).then_some(connected)
    }

    /// Ends the requests for this claim without an outcome.
    pub(crate) fn cancel(&self, id: &ClaimId) {
        if let Some(waits) = self.waits.lock().by_claim.get(id) {
            waits.cancelled.cancel();
        }
    }

    pub(crate) fn has_waits_on_stream(&self) -> bool {
        !self.waits.lock().by_claim.is_empty()
    }

    pub(crate) fn count_for(&self, lock: &LockName) -> usize {
        self.waits.lock().counts.get(lock).copied().unwrap_or(0)
    }

    /// When a waiter that finds no room should try again.
    pub(crate) fn plan_repetition(&self, now: Instant) -> Duration {
        let last = &mut self.waits.lock().last_repetition;
        let delay = last.map_or(Duration::ZERO, |at| at.since(now)) + REPETITION_INTERVAL;
        let delay = delay.min(REPETITION_DELAY_MAX);
        *last = Some(now + delay);
        delay
    }

    /// Returns the token that [`Self::cancel`] cancels.
    pub(crate) fn register(&self, id: &ClaimId, lock: &LockName) -> CancellationToken {
        let mut all = self.waits.lock();
        *all.counts.entry(lock.clone()).or_default() += 1;
        let waits = all.by_claim.entry(id.clone()).or_default();
        if waits.cancelled.is_cancelled() {
            waits.cancelled = CancellationToken::new();
        }
        waits.count += 1;
        waits.cancelled.clone()
    }

    pub(crate) fn unregister(&self, id: &ClaimId, lock: &LockName) {
        let mut all = self.waits.lock();
        if let Entry::Occupied(mut count) = all.counts.entry(lock.clone()) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        if let Entry::Occupied(mut waits) = all.by_claim.entry(id.clone()) {
            waits.get_mut().count -= 1;
            if waits.get().count == 0 {
                waits.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repetitions_are_spread_until_the_crowd_has_gone() {
        let (outcomes, now) = (
            PendingOutcomes::default(),
            Instant::from_boot(Duration::ZERO),
        );
        let delays = Vec::from_iter((0..70_000).map(|_| outcomes.plan_repetition(now)));
        assert_eq!(delays[4_999], Duration::from_secs(5));
        assert_eq!(delays[69_999], REPETITION_DELAY_MAX);
        let later = now + REPETITION_DELAY_MAX;
        assert_eq!(outcomes.plan_repetition(later), REPETITION_INTERVAL);
    }
}
