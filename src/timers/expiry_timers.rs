//! Timers for sessions and lock-delays (rules L3, L4, L5 and L9 of `docs/internals/protocol.md`). Every node runs them; only the
//! leader proposes the commands that are due. [`super::sweeper`] ends the lock-delays.
//!
//! Why no session ends too early:
//! - Every node starts a session's timer when it applies a renewal, so after the sidecar has sent it. When the timer
//!   expires, the sidecar's own deadline has passed. Neither a change of the leader nor a paused process changes this,
//!   because [`Instant`] counts all elapsed time.
//! - A new leader, and a leader that has stalled, has not read the renewals that were sent meanwhile. It waits for another
//!   third of the session's TTL. Every living sidecar renews within that time.
//! - This grace period counts only time in which the node could read renewals. Further stalls and elections interrupt it,
//!   but do not restart it. So a leader that stalls again and again still ends dead sessions.
//! - While the node is overloaded, renewals and new connections wait although the timers tick. The grace period then passes
//!   slowly. It does pass, so no load keeps a dead session for ever.
//!
//! A resting session (rule L10) has no claims and is not renewed. Its timer starts again while its sidecar is attached.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::deadlines::{Deadlines, RETRY_INTERVAL};
use super::grace_period::GracePeriod;
use super::revision_ages::RevisionAges;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::command::Command;
use sidelock_table::duration::millis_u32;
use sidelock_table::effect::Effect;
use sidelock_table::id::{DelayNumber, LockName, RenewalNumber, SessionId};
use sidelock_table::state::lock_table::Table;
use sidelock_table::version::Feature;

/// How often the caller should call [`ExpiryTimers::tick`]. An expiry is late by at most this time, besides its jitter.
pub const TICK_INTERVAL: Duration = Duration::from_millis(50);
/// Expiries in one tick, or 10,000 a second, so that other requests do not have to wait.
pub const EXPIRIES_PER_TICK: usize = 512;
/// Without [`Feature::Sweeps`], an expiry also ends up to 1,024 claims, and counts as so many.
pub const UNSWEPT_EXPIRY_WEIGHT: usize = 8;
/// The same for ending the next part of a session with more claims.
const ENDING_SESSION_WEIGHT: usize = 128;
/// Timers that one tick checks within some milliseconds.
const TIMERS_PER_TICK: usize = 4_096;
/// Sessions end late by up to this fraction of their TTL, so that those that died together do not end together.
const JITTER_DIVISOR: u64 = 16;
/// Sidecars renew three times within a TTL.
const RENEWALS_PER_TTL: u32 = 3;
/// The timer of a resting session starts again this often without a stream. After an election, that is the time in which all
/// resting sidecars must attach.
const DETACHED_REST_TTLS: u8 = 2;

#[derive(Debug, Default)]
pub struct ExpiryTimers {
    sessions: Deadlines<SessionId, SessionTimer>,
    delays: Deadlines<LockName, DelayTimer>,
    /// Whether the table has [`Feature::Sweeps`].
    has_sweeps: bool,
    /// Without that feature, the ended sessions that still have claims.
    ending_sessions: BTreeSet<SessionId>,
    /// When to propose that the table continues with its deferred queues; `None` if there are none.
    backlog_due: Option<Instant>,
    grace: GracePeriod,
    /// The number of this node's streams that are attached to each session. A replaced stream counts until it has ended.
    stream_counts: BTreeMap<SessionId, u32>,
    last_serving_tick: Option<Instant>,
}

#[derive(Debug)]
struct SessionTimer {
    renewal: RenewalNumber,
    ttl_ms: u32,
    /// The serving time (see [`GracePeriod`]) at which the session may end. Set when the timer expires.
    grace_end: Option<Duration>,
    /// For a resting session, what is left of [`DETACHED_REST_TTLS`].
    rest_ttls: Option<u8>,
}

#[derive(Debug)]
struct DelayTimer {
    delay: DelayNumber,
    ends_at: Instant,
}

impl ExpiryTimers {
    /// See [`GracePeriod::record_edge_delay`].
    pub fn record_edge_delay(&mut self, now: Instant, delay: Duration) {
        self.grace.record_edge_delay(now, delay);
    }

    pub fn grace_period(&self) -> &GracePeriod {
        &self.grace
    }

    pub fn record_attach(&mut self, session: SessionId) {
        *self.stream_counts.entry(session).or_default() += 1;
    }

    pub fn is_attached(&self, session: SessionId) -> bool {
        self.stream_counts.contains_key(&session)
    }

    pub fn record_detach(&mut self, session: SessionId) {
        if let Some(count) = self.stream_counts.remove(&session).filter(|it| *it > 1) {
            self.stream_counts.insert(session, count - 1);
        }
    }

    /// The time of the last tick, if this node served then. Only a tick notices a stall, so leases count as over only up to this time.
    pub fn last_serving_tick(&self) -> Option<Instant> {
        self.last_serving_tick
    }

    /// Starts and stops timers after an entry was applied. `now` must be read after that, so that no timer runs too short.
    /// `table` is the state after the entry.
    pub fn apply_effects(&mut self, now: Instant, table: &Table, effects: &[Effect]) {
        self.backlog_due = table.has_deferred_queues().then_some(now);
        self.has_sweeps = table.has(Feature::Sweeps);
        let is_gone = |id: &SessionId| table.is_session_gone(*id);
        let ending = self.ending_sessions.iter().copied();
        let gone: Vec<SessionId> = ending.filter(is_gone).collect();
        for session in gone {
            self.drop_session_timer(session);
        }
        for effect in effects {
            match effect {
                Effect::StartSessionTimer {
                    session,
                    renewal,
                    ttl_ms,
                } => self.start_session_timer(now, table, *session, *renewal, *ttl_ms),
                Effect::SessionEnded { session, .. } => self.drop_session_timer(*session),
                Effect::StartDelayTimer {
                    lock,
                    number: delay,
                    delay_ms,
                } => self.start_delay_timer(now, lock, *delay, *delay_ms),
                Effect::LockChanged { lock, .. } => self.drop_ended_delay(table, lock),
                Effect::Granted(_)
                | Effect::Delegated(_)
                | Effect::Recalled { .. }
                | Effect::Refused { .. }
                | Effect::ResolveRequested { .. }
                | Effect::ClaimEnded { .. }
                | Effect::OrderInverted(_)
                | Effect::UnmeasuredHold { .. }
                | Effect::Abandoned { .. }
                | Effect::DurableChanged(_)
                | Effect::PoliciesChanged
                | Effect::ClosuresChanged
                | Effect::ConsentsChanged
                | Effect::SlotsChanged
                | Effect::ClosingSlotChanged(_)
                | Effect::FleetChanged
                | Effect::LeaveRequested { .. }
                | Effect::BreakRequested { .. } => {}
            }
        }
    }

    /// Replaces all timers after a restart or a snapshot. Every session gets its full time, and so does every lock-delay until
    /// [`Self::age_delays`].
    pub fn reload(&mut self, now: Instant, table: &Table) {
        if mutants::is_active(Mutant::TimersSurviveElection) {
            return;
        }
        *self = Self {
            grace: std::mem::take(&mut self.grace),
            stream_counts: std::mem::take(&mut self.stream_counts),
            backlog_due: table.has_deferred_queues().then_some(now),
            has_sweeps: table.has(Feature::Sweeps),
            ..Self::default()
        };
        for (id, session) in table.sessions() {
            let has_ended = session.end_cause.is_some();
            if has_ended && self.has_sweeps {
                continue;
            }
            let ttl_ms = if has_ended { 0 } else { session.ttl_ms };
            self.start_session_timer(now, table, id, session.last_renewal, ttl_ms);
        }
        for (name, lock) in table.locks_after(None) {
            if let Some(delay) = *lock.delay {
                self.start_delay_timer(now, name, delay.number, delay.duration_ms);
            }
        }
    }

    /// Takes the time that has certainly passed off all lock-delays.
    pub fn age_delays(&mut self, now: Instant, table: &Table, applied: &RevisionAges) {
        for lock in self.delays.keys().cloned().collect::<Vec<_>>() {
            self.age_delay(now, table, &lock, applied);
        }
    }

    /// The same for one lock. A delay from before table version 4 does not state when it began.
    pub fn age_delay(
        &mut self,
        now: Instant,
        table: &Table,
        lock: &LockName,
        applied: &RevisionAges,
    ) {
        if let Some(delay) = table.lock(lock).and_then(|lock| *lock.delay)
            && let Some(since) = delay.since
        {
            let age_ms = millis_u32(applied.min_age(now, since));
            let left_ms = delay.duration_ms.saturating_sub(age_ms);
            self.start_delay_timer(now, lock, delay.number, left_ms);
        }
    }

    /// Returns the commands that are due. `serving_term` is the current term if this node leads and has committed an entry
    /// in it.
    pub fn tick(&mut self, now: Instant, serving_term: Option<u64>) -> Vec<Command> {
        let resumes = self.grace.tick(now, serving_term);
        self.last_serving_tick = serving_term.map(|_| now);
        if serving_term.is_none() {
            return Vec::new();
        }
        let mut commands = Vec::new();
        if self.backlog_due.is_some_and(|due| due <= now) {
            self.backlog_due = Some(now + RETRY_INTERVAL);
            commands.push(Command::ServeQueues);
        }
        // By the second tick, the node has read everything that arrived before the first one.
        if !resumes {
            self.collect_due(now, &mut commands);
        }
        commands
    }

    pub fn has_due_delays(&self, now: Instant) -> bool {
        self.delays.has_due(now)
    }

    /// The lock-delays to end, at most `room`. Subtracts their number from `room`.
    pub fn take_due_delays(
        &mut self,
        now: Instant,
        room: &mut usize,
    ) -> Vec<(LockName, DelayNumber)> {
        let mut ended = Vec::new();
        while *room > 0 && self.delays.has_due(now) {
            *room -= 1;
            self.delays.postpone_first(now, |lock, _, timer| {
                ended.push((lock.clone(), timer.delay));
                RETRY_INTERVAL
            });
        }
        ended
    }

    /// The number of a lock-delay that is over, whether or not its end was proposed.
    pub fn overdue_delay(&self, now: Instant, lock: &LockName) -> Option<DelayNumber> {
        let timer = self.delays.get(lock)?;
        (timer.ends_at <= now).then_some(timer.delay)
    }

    fn collect_due(&mut self, now: Instant, commands: &mut Vec<Command>) {
        let mut weight = 0;
        for _ in 0..TIMERS_PER_TICK {
            if weight >= EXPIRIES_PER_TICK || !self.sessions.has_due(now) {
                break;
            }
            self.sessions.postpone_first(now, |&session, due, timer| {
                let ttl = Duration::from_millis(timer.ttl_ms.into());
                if timer.continues_rest(self.stream_counts.contains_key(&session)) {
                    return ttl;
                }
                let interval = ttl / RENEWALS_PER_TTL;
                let grace = self.grace.remaining(due, interval, &mut timer.grace_end);
                if !grace.is_zero() {
                    return grace;
                }
                weight += match (timer.ttl_ms, self.has_sweeps) {
                    (0, _) => ENDING_SESSION_WEIGHT,
                    (_, false) => UNSWEPT_EXPIRY_WEIGHT,
                    (_, true) => 1,
                };
                let renewal = timer.renewal;
                commands.push(Command::Expire { session, renewal });
                RETRY_INTERVAL
            });
        }
    }

    fn start_session_timer(
        &mut self,
        now: Instant,
        table: &Table,
        id: SessionId,
        renewal: RenewalNumber,
        ttl_ms: u32,
    ) {
        self.drop_session_timer(id);
        if ttl_ms == 0 {
            self.ending_sessions.insert(id);
        }
        let due = now + Duration::from_millis(ttl_ms.into()) + jitter(id, renewal, ttl_ms);
        let is_resting = table.session(id).is_some_and(|session| session.is_resting);
        let timer = SessionTimer {
            renewal,
            ttl_ms,
            grace_end: None,
            rest_ttls: is_resting.then_some(DETACHED_REST_TTLS),
        };
        self.sessions.insert(id, due, timer);
    }

    fn drop_session_timer(&mut self, id: SessionId) {
        self.sessions.remove(&id);
        self.ending_sessions.remove(&id);
    }

    fn start_delay_timer(
        &mut self,
        now: Instant,
        lock: &LockName,
        delay: DelayNumber,
        delay_ms: u32,
    ) {
        let ends_at = now + Duration::from_millis(delay_ms.into());
        let timer = DelayTimer { delay, ends_at };
        self.delays.insert(lock.clone(), ends_at, timer);
    }

    /// Removes the timer of a lock-delay that the table has ended.
    fn drop_ended_delay(&mut self, table: &Table, lock: &LockName) {
        let Some(timer) = self.delays.get(lock) else {
            return;
        };
        let current = table.lock(lock).and_then(|lock| *lock.delay);
        if current.is_none_or(|current| current.number != timer.delay) {
            self.delays.remove(lock);
        }
    }
}

impl SessionTimer {
    /// Called when the timer expires.
    fn continues_rest(&mut self, is_attached: bool) -> bool {
        self.rest_ttls = self.rest_ttls.and_then(|left| match is_attached {
            true => Some(DETACHED_REST_TTLS),
            false => left.checked_sub(1),
        });
        self.rest_ttls.is_some()
    }
}

/// Up to a sixteenth of the TTL; the same on every node, and different for each renewal.
fn jitter(id: SessionId, renewal: RenewalNumber, ttl_ms: u32) -> Duration {
    // Fibonacci hashing spreads consecutive numbers evenly.
    let hash = (id.0 ^ renewal.0.rotate_left(32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let jitter_max = u64::from(ttl_ms) / JITTER_DIVISOR;
    Duration::from_millis(((hash >> 32) * jitter_max) >> 32)
}
