//! Timers for the leases of durable claims. Every node runs them; only the leader proposes the expiries that are due.
//!
//! A lease counts from the moment when this node applied its last renewal, so after the sidecar has sent it. Therefore a
//! lease never ends before the time that the sidecar has promised. It ends on time after a change of the leader, and after
//! a restart of all nodes: see `src/core/replica/applied_times.rs`.

use std::time::Duration;

use super::deadlines::{Deadlines, RETRY_INTERVAL};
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

#[derive(Debug, Default)]
pub struct LeaseTimers {
    timers: Deadlines<ClaimRef, RunningTimer>,
}

#[derive(Debug)]
struct RunningTimer {
    number: RenewalNumber,
    lock_count: usize,
    ends_at: Instant,
    grace: Duration,
    /// See [`GracePeriod::remaining`].
    grace_end: Option<Duration>,
}

impl LeaseTimers {
    /// Whether any durable claim holds.
    pub fn is_empty(&self) -> bool {
        self.timers.keys().next().is_none()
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
                match table.lease_timer(*claim) {
                    Some(timer) => self.start(now, *claim, timer, applied),
                    None => self.timers.remove(claim),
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
        self.timers.has_due(now)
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
            if *room == 0 || !self.timers.has_due(now) {
                break;
            }
            self.timers.postpone_first(now, |claim, due, timer| {
                let wait = grace_period.remaining(due, timer.grace, &mut timer.grace_end);
                if !wait.is_zero() && leases_need_grace() {
                    return wait;
                }
                expired.push((*claim, timer.number));
                *room = room.saturating_sub(timer.lock_count);
                RETRY_INTERVAL
            });
        }
        expired
    }

    fn start(&mut self, now: Instant, claim: ClaimRef, timer: LeaseTimer, applied: &RevisionAges) {
        let ttl = Duration::from_millis(timer.ttl_ms.into());
        let logged_age = Duration::from_millis(timer.logged_age_ms);
        let age = applied.min_age(now, timer.renewed_at).max(logged_age);
        let due = now + ttl.saturating_sub(known_age(age));
        let timer = RunningTimer {
            number: timer.number,
            lock_count: timer.lock_count,
            ends_at: due,
            grace: GRACE_MAX.min(ttl / 3),
            grace_end: None,
        };
        self.timers.insert(claim, due, timer);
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
