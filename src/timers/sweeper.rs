//! Chooses what the leader removes next from the *backlog*: the orphans of ended sessions, expired durable claims, and lock-delays
//! that are over (rule L9 of `docs/internals/protocol.md`).
//!
//! The backlog can have a million items, and each costs some 20 µs. So it is removed in small steps with pauses, and the locks
//! that somebody wants go first.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::expiry_timers::ExpiryTimers;
use super::lease_timers::LeaseTimers;
use super::revision_ages::RevisionAges;
use sidelock_platform::clock::Instant;
use sidelock_table::apply::ended_sessions::{COMMAND_ENDS_MAX, ENTRY_UNLOCKS_MAX};
use sidelock_table::command::{Command, Sweep};
use sidelock_table::duration::millis_u32;
use sidelock_table::id::{ClaimRef, DelayNumber, LockName, RenewalNumber, Seq, SessionId};
use sidelock_table::state::lock_table::Table;
use sidelock_table::version::Feature;

/// The rate of the sweep if the nodes have the CPU for it. Lists of locks and the quotas count an orphan until it is removed, so the sweep cannot be much slower.
const LOCKS_PER_SECOND: u32 = 20_480;
/// The locks of a usual step. Smaller steps would mostly add log entries, each of which costs as much as 30 locks.
pub const STEP_LOCKS_MIN: usize = ENTRY_UNLOCKS_MAX;
/// The locks of a step if commits are slow.
const STEP_LOCKS_MAX: usize = COMMAND_ENDS_MAX;
/// While apps make claims, orphans that nobody wants get this fraction of a step. At the full rate, the p99 of those claims is 25 ms
/// instead of 2 ms on two cores, mostly because the storage flushes every second.
const BUSY_DIVISOR: usize = 4;
/// Apps count as making claims for this time after the last one.
const BUSY_TIME: Duration = Duration::from_millis(250);
/// A backlog that has lasted for this time gets the full rate, so that it cannot grow without bound.
const BACKLOG_AGE_MAX: Duration = Duration::from_secs(30);
/// After a step, other requests have the nodes to themselves for this many times its work.
const PAUSE_FACTOR: u32 = 3;
/// A step that was slow for another reason, such as a sync, must not stop the sweep for long.
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// Locks with waiters that one step checks, and as many with watchers: 10,000 within some 130 ms.
const STEP_WANTED_MAX: usize = 512;
/// Holders that are checked for one entry, in about a millisecond. The backlog's own order reaches the others.
const CHECKED_HOLDERS_MAX: usize = 16_384;

/// The state in which the backlog is found.
pub struct Backlog<'a> {
    /// The table after all steps and expiries that were proposed.
    pub table: &'a Table,
    pub expiry: &'a mut ExpiryTimers,
    pub leases: &'a mut LeaseTimers,
    pub applied: &'a RevisionAges,
    /// Returns at most so many locks for whose change a reader waits, in order, after the given one.
    pub watched_after: &'a dyn Fn(Option<LockName>, usize) -> Vec<LockName>,
}

impl Backlog<'_> {
    fn is_empty(&self) -> bool {
        self.ended_sessions(SessionId(0)).next().is_none()
            && !has_due_timers(self.expiry, self.leases)
    }

    /// Without [`Feature::Sweeps`], [`ExpiryTimers`] ends their claims.
    fn ended_sessions(&self, after: SessionId) -> impl Iterator<Item = SessionId> {
        let sessions = self.table.ended_sessions_after(after);
        sessions.take_while(|_| self.table.has(Feature::Sweeps))
    }
}

/// Whether leases or lock-delays were due at the last tick.
pub fn has_due_timers(expiry: &ExpiryTimers, leases: &LeaseTimers) -> bool {
    let tick = expiry.last_serving_tick();
    tick.is_some_and(|tick| expiry.has_due_delays(tick) || leases.has_due(tick))
}

#[derive(Debug, Default)]
pub struct Sweeper {
    /// `None` once the backlog was found empty.
    next_step_at: Option<Instant>,
    /// The time of the first step since then.
    backlog_since: Option<Instant>,
    busy_until: Instant,
    /// When the step was chosen that is not applied yet.
    step_at: Option<Instant>,
    /// The moving average for entries without a step.
    commit_time: Duration,
    /// Orphans, leases and lock-delays take turns in going first.
    turn: usize,
    last_session: SessionId,
    last_contended: Option<LockName>,
    last_watched: Option<LockName>,
}

impl Sweeper {
    /// The commands of the next step, if it is due. Call it before each entry, once the commands of the last step are applied.
    pub fn step(&mut self, now: Instant, backlog: &mut Backlog<'_>) -> Vec<Command> {
        if backlog.is_empty() {
            (self.next_step_at, self.backlog_since) = (None, None);
            return Vec::new();
        }
        if self.next_step_at.is_some_and(|due| now < due) {
            return Vec::new();
        }
        let room = self.step_locks();
        self.next_step_at = Some(now + time_for(room));
        let mut selection = Selection::with_room(room);
        let contended = backlog
            .table
            .contended_locks_after(self.last_contended.take());
        self.last_contended = selection.add_wanted(backlog, contended);
        if selection.room > 0 && selection.checks_left > 0 {
            let watched = (backlog.watched_after)(self.last_watched.take(), STEP_WANTED_MAX);
            self.last_watched = selection.add_wanted(backlog, watched.iter());
        }
        let orphan_locks = self.orphan_locks(now, room);
        self.turn = (self.turn + 1) % 3;
        for turn in self.turn..self.turn + 3 {
            match (turn % 3, backlog.expiry.last_serving_tick()) {
                (0, _) => self.select_orphans(backlog, &mut selection, orphan_locks),
                (1, Some(tick)) => {
                    let (grace, room) = (backlog.expiry.grace_period(), &mut selection.room);
                    let due = backlog.leases.take_due(tick, grace, room);
                    selection.leases.extend(due);
                }
                (_, Some(tick)) => {
                    let due = backlog.expiry.take_due_delays(tick, &mut selection.room);
                    selection.delays.extend(due);
                }
                (_, None) => {}
            }
        }
        self.step_at = (selection.room < room).then_some(now);
        selection.into_commands(now, backlog)
    }

    /// An entry took this long from its proposal to its replies. The time that a step has added to it is the step's work, which
    /// grows if the nodes lack CPU.
    pub fn record_commit(&mut self, now: Instant, took: Duration) {
        // An entry from before the step may commit first.
        if self.step_at.take_if(|at| took <= now.since(*at)).is_some() {
            let work = took.saturating_sub(self.commit_time);
            // The next step would wait for the commit of an entry anyway.
            let pause = (work * PAUSE_FACTOR).saturating_sub(self.commit_time);
            self.next_step_at = self.next_step_at.max(Some(now + pause.min(PAUSE_MAX)));
        } else {
            // One hung sync must not make the next steps large.
            self.commit_time = (self.commit_time * 7 + took.min(time_for(2 * STEP_LOCKS_MAX))) / 8;
        }
    }

    /// When to call [`Self::step`] again, if no entry comes first. `None`: when [`has_due_timers`].
    pub fn next_step_at(&self) -> Option<Instant> {
        self.next_step_at
    }

    /// The commands that remove the backlog of these locks. They go before the requests for the locks.
    pub fn free_locks<'a>(
        &mut self,
        now: Instant,
        backlog: &Backlog<'_>,
        names: impl Iterator<Item = &'a LockName>,
    ) -> Vec<Command> {
        // The last step may be in the same entry as the requests, behind them.
        if self.next_step_at.is_none() && backlog.is_empty() {
            return Vec::new();
        }
        let mut selection = Selection::with_room(STEP_LOCKS_MAX);
        for name in names.collect::<BTreeSet<_>>() {
            self.busy_until = now + BUSY_TIME;
            selection.add_lock(backlog, name);
        }
        selection.into_commands(now, backlog)
    }

    /// Slow commits make steps larger, so that the rate stays.
    fn step_locks(&self) -> usize {
        let locks = self.commit_time.as_nanos() / time_for(1).as_nanos();
        usize::try_from(locks).map_or(STEP_LOCKS_MAX, |it| {
            it.clamp(STEP_LOCKS_MIN, STEP_LOCKS_MAX)
        })
    }

    /// The part of a step that is for orphans. Expired durable claims keep the full rate, because their lock-delay begins with
    /// their removal.
    fn orphan_locks(&mut self, now: Instant, step_locks: usize) -> usize {
        let age = now.since(*self.backlog_since.get_or_insert(now));
        if now < self.busy_until && age < BACKLOG_AGE_MAX {
            step_locks / BUSY_DIVISOR
        } else {
            step_locks
        }
    }

    /// Sessions take turns, so that a small one does not wait for a large one.
    fn select_orphans(&mut self, backlog: &Backlog<'_>, selection: &mut Selection, locks: usize) {
        let reserved = selection.room.saturating_sub(locks);
        selection.room -= reserved;
        for session in backlog.ended_sessions(self.last_session) {
            if selection.room == 0 {
                break;
            }
            self.last_session = session;
            // A session without claims may still have replies to drop.
            selection.orphans.entry(session).or_default();
            let room = selection.room;
            for claim in backlog.table.orphans_of(session) {
                if !selection.add_orphan(backlog.table, claim) {
                    break;
                }
            }
            selection.room = selection.room.min(room - 1);
        }
        selection.room += reserved;
    }
}

fn time_for(locks: usize) -> Duration {
    Duration::from_secs(locks as u64) / LOCKS_PER_SECOND
}

/// The part of the backlog that goes into one entry.
#[derive(Default)]
struct Selection {
    /// How many more locks fit.
    room: usize,
    /// How many more holders may be checked.
    checks_left: usize,
    orphans: BTreeMap<SessionId, BTreeSet<Seq>>,
    leases: BTreeMap<ClaimRef, RenewalNumber>,
    delays: BTreeMap<LockName, DelayNumber>,
}

impl Selection {
    fn with_room(room: usize) -> Self {
        Self {
            room,
            checks_left: CHECKED_HOLDERS_MAX,
            ..Self::default()
        }
    }

    /// Continues a round over locks. Returns the last one, unless the round is complete.
    fn add_wanted<'a>(
        &mut self,
        backlog: &Backlog<'_>,
        names: impl Iterator<Item = &'a LockName>,
    ) -> Option<LockName> {
        for (count, name) in (1..).zip(names) {
            self.add_lock(backlog, name);
            if count == STEP_WANTED_MAX || self.room == 0 || self.checks_left == 0 {
                return Some(name.clone());
            }
        }
        None
    }

    /// Adds everything in the backlog that keeps a lock from its next holder.
    fn add_lock(&mut self, backlog: &Backlog<'_>, name: &LockName) {
        let (table, tick) = (backlog.table, backlog.expiry.last_serving_tick());
        let Some(lock) = table.lock(name).filter(|_| self.room > 0) else {
            return;
        };
        if let Some(number) = tick.and_then(|tick| backlog.expiry.overdue_delay(tick, name)) {
            self.delays.insert(name.clone(), number);
            self.room -= 1;
        }
        let is_orphan = |claim: &ClaimRef| table.has(Feature::Sweeps) && table.is_orphan(*claim);
        for waiter in lock.queue.claims().take_while(|it| is_orphan(it)) {
            if !self.add_orphan(table, *waiter) {
                return;
            }
        }
        let grace = backlog.expiry.grace_period();
        for holder in lock.holders.claims() {
            if self.room == 0 || self.checks_left == 0 {
                return;
            }
            self.checks_left -= 1;
            if is_orphan(holder) {
                self.add_orphan(table, *holder);
            } else if let Some(number) =
                tick.and_then(|it| backlog.leases.overdue(it, *holder, grace))
                && self.leases.insert(*holder, number).is_none()
            {
                self.count(table, *holder);
            }
        }
    }

    /// Returns false if there was no room.
    fn add_orphan(&mut self, table: &Table, claim: ClaimRef) -> bool {
        let has_room = self.room > 0;
        if has_room
            && self
                .orphans
                .entry(claim.session)
                .or_default()
                .insert(claim.seq)
        {
            self.count(table, claim);
        }
        has_room
    }

    fn count(&mut self, table: &Table, claim: ClaimRef) {
        let locks = table.claim(claim).map_or(1, |it| it.locks.len());
        self.room = self.room.saturating_sub(locks);
    }

    fn into_commands(self, now: Instant, backlog: &Backlog<'_>) -> Vec<Command> {
        let delays = self.delays.into_iter();
        let delays = delays.map(|(lock, number)| Command::EndLockDelay { lock, number });
        let sweeps = self.orphans.into_iter().map(|(session, claims)| {
            let ended_at = backlog.table.session_ended_at(session);
            Command::Sweep(Sweep {
                session,
                ended_ms: ended_at.map_or(0, |it| millis_u32(backlog.applied.min_age(now, it))),
                claims: claims.into_iter().collect(),
            })
        });
        let leases = Some(self.leases).filter(|it| !it.is_empty());
        let leases = leases.map(|it| Command::ExpireLeases(it.into_iter().collect()));
        delays.chain(sweeps).chain(leases).collect()
    }
}
