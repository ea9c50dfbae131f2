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
    finished: BTreeMap<Revision, Duration>,
}

impl WaitTimes {
    /// Updates the waits after an entry was applied. `table` is the state after the entry.
    pub fn apply_effects(&mut self, now: Instant, table: &Table, effects: &[Effect]) {
        for effect in effects {
            let Effect::DurableChanged(claim) = effect else {
                continue;
            };
            if table.is_durable_waiting(*claim) {
                self.waiting.entry(*claim).or_insert(now);
            } else if let Some(since) = self.waiting.remove(claim) {
                self.finish(*claim, now.since(since));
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
                    self.finish(claim, waited);
                }
            }
        }
    }

    /// How long a durable claim has waited, up to its grant or its end.
    pub fn waited(&self, now: Instant, claim: ClaimRef) -> Duration {
        let finished = || self.finished.get(&claim.durable_revision()).copied();
        let waiting = self.waiting.get(&claim).map(|since| now.since(*since));
        waiting.or_else(finished).unwrap_or_default()
    }

    fn finish(&mut self, claim: ClaimRef, waited: Duration) {
        if !waited.is_zero() {
            self.finished.insert(claim.durable_revision(), waited);
        }
        if self.finished.len() > WAITS_MAX {
            self.finished.pop_first();
        }
    }
}
