//! Measures how long durable claims wait. For all other claims, their sidecars do this.

use std::collections::BTreeMap;
use std::time::Duration;

use super::revision_ages::RevisionAges;
use sidelock_platform::clock::Instant;
use sidelock_table::effect::Effect;
use sidelock_table::id::{ClaimRef, Revision};
use sidelock_table::state::lock_table::Table;

/// Waits that are over and remembered, some 7 MB. The oldest are forgotten first, and then count as 0.
const WAITS_MAX: usize = 100_000;

#[derive(Debug, Default)]
pub struct WaitTimes {
    /// When each waiting claim was requested.
    waiting: BTreeMap<ClaimRef, Instant>,
    /// How long claims waited that were granted or have ended since, by the revision of the request.
    finished: BTreeMap<Revision, MeasuredWait>,
}

#[derive(Debug, Clone, Copy)]
struct MeasuredWait {
    total: Duration,
    /// See [`WaitTimes::before_lease_ms`].
    before_lease_ms: u32,
}

impl WaitTimes {
    /// Updates the waits after an entry was applied. `table` is the state after the entry. `proposed_at` is known only for an
    /// entry of this node.
    pub fn apply_effects(
        &mut self,
        now: Instant,
        table: &Table,
        effects: &[Effect],
        proposed_at: Option<Instant>,
    ) {
        for effect in effects {
            let Effect::DurableChanged(claim) = effect else {
                continue;
            };
            if table.is_durable_waiting(*claim) {
                self.waiting.entry(*claim).or_insert(now);
            } else if let Some(since) = self.waiting.remove(claim) {
                let before_lease = proposed_at.map_or(Duration::ZERO, |at| at.since(since));
                self.finish(*claim, now.since(since), before_lease);
            }
        }
    }

    /// Estimates the waits after a restart or a snapshot.
    pub fn reload(&mut self, now: Instant, table: &Table, applied: &RevisionAges) {
        self.waiting.clear();
        for (claim, granted_at) in table.durable_claims() {
            let requested = claim.durable_revision();
            let age = applied.min_age(now, requested);
            match granted_at {
                None => {
                    let since = now.since_boot().saturating_sub(age);
                    self.waiting.insert(claim, Instant::from_boot(since));
                }
                Some(_) if self.finished.contains_key(&requested) => {}
                Some(granted_at) => {
                    let waited = age.saturating_sub(applied.min_age(now, granted_at));
                    self.finish(claim, waited, Duration::ZERO);
                }
            }
        }
    }

    /// How long a durable claim has waited, up to its grant or its end.
    pub fn waited(&self, now: Instant, claim: ClaimRef) -> Duration {
        let finished = || {
            self.finished
                .get(&claim.durable_revision())
                .map(|it| it.total)
        };
        let waiting = self.waiting.get(&claim).map(|since| now.since(*since));
        waiting.or_else(finished).unwrap_or_default()
    }

    /// The least time from the request of a granted claim to the start of its lease at any node, in milliseconds.
    pub fn before_lease_ms(&self, claim: ClaimRef) -> u32 {
        let wait = self.finished.get(&claim.durable_revision());
        wait.map_or(0, |it| it.before_lease_ms)
    }

    fn finish(&mut self, claim: ClaimRef, total: Duration, before_lease: Duration) {
        if !total.is_zero() {
            let before_lease_ms = u32::try_from(before_lease.as_millis()).unwrap_or(0);
            self.finished.insert(
                claim.durable_revision(),
                MeasuredWait {
                    total,
                    before_lease_ms,
                },
            );
        }
        if self.finished.len() > WAITS_MAX {
            self.finished.pop_first();
        }
    }
}
