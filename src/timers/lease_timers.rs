//! Timers for the leases of durable claims. Every node runs them; only the leader proposes the expiries that are due.
//!
//! A lease counts from the moment when this node applied its last renewal, so after the sidecar has sent it. Therefore a
//! lease never ends before the time that the sidecar has promised. It ends on time after a change of the leader, and after
//! a restart of all nodes: see `src/core/sessions/applied_times.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::grace_period::GracePeriod;
use super::revision_ages::RevisionAges;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::durable::lease::LeaseTimer;
use sidelock_table::effect::Effect;
use sidelock_table::id::{ClaimRef, RenewalNumber};
use sidelock_table::state::lock_table::Table;

/// Timers that one call checks within a millisecond.
const CHECKED_TIMERS_MAX: usize = 2_048;
/// After an election or a stall, renewals that were under way arrive within this time. A short lease gets at most a third of its TTL.
const GRACE_MAX: Duration = Duration::from_millis(500);
/// After this time, an expiry without effect is proposed again.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub struct LeaseTimers {
    timers: BTreeMap<ClaimRef, RunningTimer>,
    queue: BTreeSet<(Instant, ClaimRef)>,
}

#[derive(Debug)]
struct RunningTimer {
    number: RenewalNumber,
    lock_count: usize,
    ends_at: Instant,
    /// When to look at the timer next.
    due: Instant,
    grace: Duration,
    /// See [`GracePeriod::remaining`].
    grace_end: Option<Duration>,
}

impl LeaseTimers {
    /// Whether any durable claim holds.
    pub fn is_empty(&self) -> bool {
        self.timers.is_empty()
    }

    /// Starts and stops timers after an entry was applied. `table` is the state after the entry.
    pub fn apply_effects(
        &mut self,
        now: Instant,
        table: &Table,
        effects: &[Effect],
        applied: &RevisionAges,
    ) {
        for effect in effects {
            if let Effect::DurableChanged(claim) = effect {
                self.stop(*claim);
                if let Some(timer) = table.lease_timer(*claim) {
                    self.start(now, *claim, timer, applied);
                }
            }
        }
    }

    /// Replaces all timers after a restart or a snapshot.
    pub fn reload(&mut self, now: Instant, table: &Table, applied: &RevisionAges) {
        *self = Self::default();
        for (claim, timer) in table.lease_timers() {
            self.start(now, claim, timer, applied);
        }
    }

    /// How much is left of a lease.
    pub fn time_left(&self, now: Instant, claim: ClaimRef) -> Option<Duration> {
        Some(self.timers.get(&claim)?.ends_at.since(now))
    }

    /// The last renewal of a lease that is over, whether or not its expiry was proposed.
    pub fn overdue(
        &self,
        now: Instant,
        claim: ClaimRef,
        grace_period: &GracePeriod,
    ) -> Option<RenewalNumber> {
        let timer = self.timers.get(&claim).filter(|it| it.ends_at <= now)?;
        let mut grace_end = timer.grace_end;
        let wait = grace_period.remaining(timer.ends_at, timer.grace, &mut grace_end);
        wait.is_zero().then_some(timer.number)
    }

    /// Whether [`Self::take_due`] has timers to check.
    pub fn has_due(&self, now: Instant) -> bool {
        self.queue.first().is_some_and(|(due, _)| *due <= now)
    }

    /// The claims to expire, each with its last renewal. Subtracts their locks from `room`, and stops at 0. Only the leader calls this.
    pub fn take_due(
        &mut self,
        now: Instant,
        grace_period: &GracePeriod,
        room: &mut usize,
    ) -> Vec<(ClaimRef, RenewalNumber)> {
        let mut expired = Vec::new();
        for _ in 0..CHECKED_TIMERS_MAX {
            let first = self.queue.first().filter(|(due, _)| *due <= now);
            let Some((_, claim)) = first.copied().filter(|_| *room > 0) else {
                break;
            };
            self.queue.pop_first();
            let Some(timer) = self.timers.get_mut(&claim) else {
                continue;
            };
            let wait = grace_period.remaining(timer.due, timer.grace, &mut timer.grace_end);
            timer.due = if wait.is_zero() || !leases_need_grace() {
                expired.push((claim, timer.number));
                *room = room.saturating_sub(timer.lock_count);
                now + RETRY_INTERVAL
            } else {
                now + wait
            };
            self.queue.insert((timer.due, claim));
        }
        expired
    }

    fn start(&mut self, now: Instant, claim: ClaimRef, timer: LeaseTimer, applied: &RevisionAges) {
        let ttl = Duration::from_millis(timer.ttl_ms.into());
        let logged_age = Duration::from_millis(timer.logged_age_ms);
        let age = applied.min_age(now, timer.renewed_at).max(logged_age);
        let due = now + ttl.saturating_sub(known_age(age));
        self.queue.insert((due, claim));
        let timer = RunningTimer {
            number: timer.number,
            lock_count: timer.lock_count,
            due,
            ends_at: due,
            grace: GRACE_MAX.min(ttl / 3),
            grace_end: None,
        };
        self.timers.insert(claim, timer);
    }

    fn stop(&mut self, claim: ClaimRef) {
        if let Some(timer) = self.timers.remove(&claim) {
            self.queue.remove(&(timer.due, claim));
        }
    }
}

/// A node that loads a lease knows how much of it has passed.
fn known_age(age: Duration) -> Duration {
    if mutants::is_active(Mutant::RestartRenewsLeases) {
        return Duration::ZERO;
    }
    age
}

/// Renewals may be on their way to a new leader, or unread after a stall.
fn leases_need_grace() -> bool {
    !mutants::is_active(Mutant::LeaseExpiresEarly)
}
