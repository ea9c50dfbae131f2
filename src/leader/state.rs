//! The leader's state, and the calls that drive it.

use std::time::Duration;

use crate::delegation_pauses::DelegationPauses;
use crate::delegation_rule::DelegationRule;
use crate::history_retention::{HistoryRetention, HistoryTrimmer};
use crate::proposals::next_entry::{EntryDelay, Proposals};
use crate::proposals::proposal_queue::{EntryContents, ReplyReceiver};
use crate::slow_recalls::SlowRecalls;
use crate::table_quota::QuotaSetter;
use crate::table_times::TableTimes;
use crate::turn_pauses::TurnPauses;
use sidelock_platform::clock::Instant;
use sidelock_table::Table;
use sidelock_table::command::{Command, GrantHints};
use sidelock_table::durable::lease::CLOCK_STEP_MS;
use sidelock_table::duration::millis_u32;
use sidelock_table::effect::Effect;
use sidelock_table::id::{LockName, Revision, SessionId};
use sidelock_table::version::Feature;
use sidelock_timers::expiry_timers::ExpiryTimers;
use sidelock_timers::grace_period::GracePeriod;
use sidelock_timers::hot_locks::HotLocks;
use sidelock_timers::lease_timers::LeaseTimers;
use sidelock_timers::sweeper::{Backlog, Sweeper, has_due_timers};
use sidelock_timers::wait_limits::WaitLimits;

/// How often the leader logs that time has passed, while durable claims hold.
const CLOCK_INTERVAL: Duration = Duration::from_millis(CLOCK_STEP_MS as u64);

/// What Raft reports about this node.
#[derive(Debug, Default, Clone, Copy)]
pub struct Role {
    /// The current term, if this node leads and has committed an entry in it.
    pub serving_term: Option<u64>,
    /// While commits are slow, the longest time that one may take.
    pub slow_commit_timeout: Option<Duration>,
}

pub enum NextEntry<R> {
    Propose(EntryContents<R>),
    /// Ask again at this time, after the next commit, or as soon as [`Proposals::take_wake`] is true.
    Wait(Option<Instant>),
}

/// Every node has one, so that its timers already run when it wins an election. The driver calls:
///
/// - [`Self::on_reloaded`] at the start and after a snapshot, and [`Self::on_applied`] after each entry;
/// - [`Self::tick`] once in each [`sidelock_timers::expiry_timers::TICK_INTERVAL`];
/// - [`Self::plan`] for each step of a request about a durable claim or a key;
/// - while it leads, [`Self::next_entry`], and for each entry in order, [`Proposals::finish_entry`] and, if it was applied,
///   [`Self::on_committed`]. Several entries can be in flight.
///
/// The driver owns the [`Proposals`], and a [`SessionGate`](crate::requests::sessions::SessionGate) for each stream. So a node
/// can queue the requests of sessions while another thread applies an entry.
#[derive(Default)]
pub struct Leader {
    /// As of the last tick.
    role: Role,
    times: TableTimes,
    expiry: ExpiryTimers,
    leases: LeaseTimers,
    wait_limits: WaitLimits,
    sweeper: Sweeper,
    hot_locks: HotLocks,
    delegation_pauses: DelegationPauses,
    delegation_rule: DelegationRule,
    turn_pauses: TurnPauses,
    slow_recalls: SlowRecalls,
    history: HistoryTrimmer,
    quota: QuotaSetter,
    /// See [`sidelock_table::state::lock_table::Counters::clock_revision`].
    clock_revision: Revision,
    last_clock_step: Option<Instant>,
    /// When the last entry that has committed was proposed.
    last_commit_proposed_at: Instant,
}

impl Leader {
    /// `table` is the state after the entry. `now` must be read after the entry was applied, so that no timer runs too short.
    /// `entry_age` is by the wall clocks, and `None` if the entry has no time.
    pub fn on_applied(
        &mut self,
        now: Instant,
        table: &Table,
        effects: &[Effect],
        entry_age: Option<Duration>,
    ) {
        if self.role.serving_term.is_none() {
            self.times.check_delay(now, table, entry_age);
        }
        self.times.on_applied(now, table, effects);
        self.record_table(table);
        let applied = self.times.applied();
        self.expiry.apply_effects(now, table, effects);
        self.hot_locks.apply_effects(now, table, effects);
        self.slow_recalls.record(now, table, effects);
        self.leases.apply_effects(now, table, effects, applied);
        self.wait_limits
            .update(now, table, applied, |it| effects.contains(it));
        for effect in effects {
            if let Effect::StartDelayTimer { lock, .. } = effect {
                self.expiry.age_delay(now, table, lock, applied);
            }
        }
    }

    pub fn on_reloaded(&mut self, now: Instant, table: &Table) {
        self.times.on_reloaded(now, table);
        self.record_table(table);
        self.expiry.reload(now, table);
        self.hot_locks = HotLocks::default();
        self.delegation_rule = DelegationRule::default();
        self.restart_timers(now, table);
    }

    /// Recomputes the deadlines that count from a revision. The time that has passed still counts.
    pub fn restart_timers(&mut self, now: Instant, table: &Table) {
        let applied = self.times.applied();
        self.leases.reload(now, table, applied);
        self.expiry.age_delays(now, table, applied);
        self.wait_limits.update(now, table, applied, |_| true);
    }

    /// A tick does not read the table, so that it never waits for a long read.
    fn record_table(&mut self, table: &Table) {
        self.clock_revision = table.counters().clock_revision;
        self.history.record_table(table);
        self.quota.record_table(table);
    }

    /// Queues the commands that are due. Ticks come even if nothing is due, because a late tick is how the leader notices a stall.
    /// Returns events for the streams of sidecars.
    pub fn tick<R: ReplyReceiver + Default>(
        &mut self,
        now: Instant,
        role: Role,
        proposals: &mut Proposals<R>,
    ) -> Vec<Effect> {
        self.role = role;
        let mut due = self.expiry.tick(now, role.serving_term);
        if role.serving_term.is_some() {
            self.wait_limits.collect_due(now, &mut due);
            let older_than = |age| self.times.applied().newest_older_than(now, age);
            due.extend(self.history.due_commands(now, older_than));
            due.extend(self.quota.due_command(now));
            due.extend(self.due_clock_step(now));
        }
        proposals.tick(now, due, has_due_timers(&self.expiry, &self.leases));
        self.slow_recalls.take_requests(now)
    }

    /// Once a minute, the command that logs how much time has passed. Only leases need it.
    fn due_clock_step(&mut self, now: Instant) -> Option<Command> {
        let last = *self.last_clock_step.get_or_insert(now);
        if self.leases.is_empty() || now.since(last) < CLOCK_INTERVAL {
            return None;
        }
        self.last_clock_step = Some(now);
        let since = self.clock_revision;
        let ms = millis_u32(self.times.applied().min_age(now, since));
        Some(Command::AdvanceClock { since, ms })
    }

    /// The table has applied the log up to `log_index`. For `watched_after`, see [`Backlog::watched_after`].
    pub fn next_entry<R: ReplyReceiver + Default>(
        &mut self,
        now: Instant,
        (table, log_index): (&Table, u64),
        proposals: &mut Proposals<R>,
        watched_after: &dyn Fn(Option<LockName>, usize) -> Vec<LockName>,
    ) -> NextEntry<R> {
        if let Some(EntryDelay(until)) = proposals.start_delay(now) {
            return NextEntry::Wait(until);
        }
        if proposals.has_room_for_sweep() {
            let (sweeper, mut backlog) = self.backlog(table);
            backlog.watched_after = watched_after;
            proposals.push_timer_commands(sweeper.step(now, &mut backlog));
        }
        let is_awaited = proposals.is_awaited();
        let linger_time = |added: &[Command]| match is_awaited {
            true => self.hot_locks.linger_time(now, table, added),
            false => self.hot_locks.release_linger_time(table, added),
        };
        if let Some(EntryDelay(until)) = proposals.collect(now, linger_time) {
            return NextEntry::Wait(until);
        }
        // No request of the entry waits for the sweep to reach its locks.
        let freeing = self.free_locks(now, table, proposals.requested_locks());
        let deadlock = proposals.next_deadlock(table, log_index);
        let hints = self.hints(now, table, proposals.collected());
        match proposals.seal(now, table, deadlock, hints, freeing) {
            Some(mut entry) => {
                // Without the hint, a request that is queued already can still get its delegation.
                let lacks_hint = !table.has(Feature::PausedDelegations);
                let is_paused =
                    |name: &LockName| lacks_hint && self.delegation_pauses.contains(name);
                let rule = &mut self.delegation_rule;
                entry.earned = rule.review(now, table, &mut entry.commands, is_paused);
                NextEntry::Propose(entry)
            }
            None => NextEntry::Wait(self.sweeper.next_step_at()),
        }
    }

    /// The command that goes before the others in an entry that is proposed now.
    fn hints(&mut self, now: Instant, table: &Table, commands: &[Command]) -> Option<Command> {
        let mut hints = GrantHints::default();
        if table.has(Feature::GrantHints) {
            hints.leaving = self.hot_locks.leaving_waiters(now);
        }
        if table.has(Feature::PausedDelegations) {
            hints.undelegated_prefixes = self.delegation_pauses.prefixes();
            // For one entry, this also covers longer names. That costs them at most a commit.
            let is_attached = |session| self.expiry.is_attached(session);
            let without_turns = self.turn_pauses.review(now, table, commands, is_attached);
            hints.undelegated_prefixes.extend(without_turns);
        }
        (hints != GrantHints::default()).then_some(Command::Hint(hints))
    }

    pub fn delegation_pauses(&mut self) -> &mut DelegationPauses {
        &mut self.delegation_pauses
    }

    pub fn on_committed(&mut self, now: Instant, proposed_at: Instant) {
        self.hot_locks.record_commit(now.since(proposed_at));
        self.sweeper.record_commit(now, now.since(proposed_at));
        self.last_commit_proposed_at = proposed_at;
    }

    /// Whether this node has proposed and applied an entry after this moment. Like a round of heartbeats, that proves that its
    /// table has everything that was acknowledged before.
    pub(crate) fn has_committed_since(&self, moment: Instant) -> bool {
        self.last_commit_proposed_at > moment
    }

    /// The commands that remove the dead holders of these locks, and their lock-delays that are over.
    pub fn free_locks<'a>(
        &mut self,
        now: Instant,
        table: &Table,
        names: impl Iterator<Item = &'a LockName>,
    ) -> Vec<Command> {
        let (sweeper, backlog) = self.backlog(table);
        sweeper.free_locks(now, &backlog, names)
    }

    fn backlog<'a>(&'a mut self, table: &'a Table) -> (&'a mut Sweeper, Backlog<'a>) {
        let backlog = Backlog {
            table,
            expiry: &mut self.expiry,
            leases: &mut self.leases,
            applied: self.times.applied(),
            watched_after: &|_, _| Vec::new(),
        };
        (&mut self.sweeper, backlog)
    }

    /// A resting session lives for as long as a stream is attached to it.
    pub(crate) fn record_attach(&mut self, session: SessionId) {
        self.expiry.record_attach(session);
    }

    pub(crate) fn record_detach(&mut self, session: SessionId) {
        self.expiry.record_detach(session);
    }

    /// See [`GracePeriod::record_edge_delay`].
    pub fn record_edge_delay(&mut self, now: Instant, delay: Duration) {
        self.expiry.record_edge_delay(now, delay);
    }

    /// Sets how much history the cluster keeps while this node leads.
    pub fn set_history_retention(&mut self, retention: HistoryRetention) {
        self.history.set_retention(retention);
    }

    /// Sets the quota that the table has while this node leads.
    pub fn set_quota(&mut self, bytes: Option<u64>) {
        self.quota.wanted = bytes;
    }

    pub fn role(&self) -> Role {
        self.role
    }

    pub fn grace_period(&self) -> &GracePeriod {
        self.expiry.grace_period()
    }

    pub(crate) fn leases(&self) -> &LeaseTimers {
        &self.leases
    }

    pub fn times(&self) -> &TableTimes {
        &self.times
    }

    pub fn times_mut(&mut self) -> &mut TableTimes {
        &mut self.times
    }
}
