//! Batches commands into log entries. Commands are collected until the [`Pipeline`] lets the next entry begin. Beyond that, an
//! entry waits only for the release of a hot lock, if the disks are slow, or if it has nothing but early renewals and
//! asynchronous releases.

use std::collections::VecDeque;
use std::time::Duration;

use super::checked_releases;
use super::entry_limit::EntryLimit;
use super::pipeline::Pipeline;
use super::proposal_queue::{EntryContents, EntryNumber, ProposalQueue, ReplyReceiver, SidecarKey};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::Table;
use sidelock_table::command::{Command, LeaseRenewal, Renewal, SequencedOperation};
use sidelock_table::deadlock::found_deadlock::FoundDeadlock;
use sidelock_table::id::LockName;
use sidelock_table::reply::Reply;
use sidelock_timers::expiry_timers::TICK_INTERVAL;

/// With slow disks, an entry waits this long for the requests that follow the last replies or a change of the leader.
/// Otherwise they would just miss it, and wait for a whole fsync more.
const SLOW_DISK_PAUSE: Duration = Duration::from_millis(150);
/// The longest time for which an early renewal of a session waits for other commands. So idle sidecars cause at most seven entries a
/// second, however many they are. A sidecar pings a leader that is silent for twice as long.
pub(crate) const RENEWAL_DELAY_MAX: Duration = TICK_INTERVAL.saturating_mul(3);

/// A request for a place in the log.
pub enum Proposal {
    Command(Command),
    /// Nobody at the sidecar waits for the reply, so the command may share a later entry.
    AsyncRelease(Command),
    /// Goes before all other commands, and is never refused.
    SessionRenewal(Renewal, RenewalPace),
    LeaseRenewal(LeaseRenewal, RenewalPace),
}

impl Proposal {
    /// `can_wait` is the field `is_async` of the operation's frame.
    pub fn of_operation(operation: SequencedOperation, can_wait: bool) -> Self {
        match can_wait {
            true => Self::AsyncRelease(Command::Operate(operation)),
            false => Self::Command(Command::Operate(operation)),
        }
    }
}

/// Many sessions and claims renew all the time, and each entry costs several disk writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RenewalPace {
    AtOnce,
    /// Waits for the next entry: a lease for at most one tick, and a session for at most three.
    Batched,
}

/// The next entry is not ready. See [`crate::NextEntry::Wait`].
pub(crate) struct EntryDelay(pub(crate) Option<Instant>);

/// Everything that waits for the log. `R` gets the reply to a command; its default value drops the reply.
#[derive(Default)]
pub struct Proposals<R> {
    queue: ProposalQueue<R>,
    /// The commands that have left the queue, and wait for further ones until `linger_until`.
    entry: EntryContents<R>,
    linger_until: Option<Instant>,
    /// So many commands of `entry` are known to be able to wait.
    lingering: usize,
    pipeline: Pipeline,
    /// Something is due besides asynchronous releases.
    is_awaited: bool,
    entry_limit: EntryLimit,
    /// Results of the background search. An entry ends at most one deadlock, with its first command.
    deadlocks: VecDeque<FoundDeadlock>,
    /// The queued renewals of sessions get an entry even if nothing else waits.
    are_renewals_due: bool,
    next_renewal_flush: Instant,
    needs_wake: bool,
    has_slow_disk: bool,
    /// The report of a slow disk lasts for seconds after the disk has recovered. A new leader has nothing else to go by.
    was_commit_quick: bool,
    pause_until: Option<Instant>,
}

impl<R: ReplyReceiver + Default> Proposals<R> {
    /// # Errors
    /// Returns the receiver if the sidecar has more than its share of a full queue.
    pub fn push(&mut self, sidecar: SidecarKey, proposal: Proposal, receiver: R) -> Result<(), R> {
        let is_due = match proposal {
            Proposal::Command(command) => {
                self.queue.push_command(sidecar, command, receiver)?;
                true
            }
            Proposal::AsyncRelease(command) => {
                self.queue.push_command(sidecar, command, receiver)?;
                self.needs_wake = true;
                false
            }
            Proposal::SessionRenewal(renewal, pace) => {
                self.queue.push_renewal(renewal, receiver);
                self.are_renewals_due |= pace == RenewalPace::AtOnce;
                self.are_renewals_due
            }
            Proposal::LeaseRenewal(renewal, pace) => {
                self.queue.push_lease_renewal(sidecar, renewal, receiver)?;
                pace == RenewalPace::AtOnce
            }
        };
        if is_due {
            self.flush_releases();
        }
        Ok(())
    }

    /// Ends the wait of the asynchronous releases.
    pub fn flush_releases(&mut self) {
        if !self.is_awaited && self.has_work() {
            (self.is_awaited, self.lingering) = (true, 0);
            self.linger_until = self.linger_until.map(|_| Instant::default());
        }
        self.needs_wake = true;
    }

    pub(crate) fn is_awaited(&self) -> bool {
        self.is_awaited
    }

    /// Queues the results of a search, in place of those of an earlier one.
    pub fn set_deadlocks(&mut self, deadlocks: Vec<FoundDeadlock>) {
        self.deadlocks = deadlocks.into();
        self.needs_wake = true;
    }

    pub fn set_slow_disk(&mut self, has_slow_disk: bool) {
        self.has_slow_disk = has_slow_disk;
    }

    /// Whether something has become due since the last call. The driver then asks the leader for the next entry.
    pub fn take_wake(&mut self) -> bool {
        std::mem::take(&mut self.needs_wake) && !self.pipeline.is_blocked()
    }

    /// See [`EntryLimit::record`].
    pub fn record_work(&mut self, request_count: usize, work: Duration) {
        self.entry_limit.record(request_count, work);
    }

    /// The leader's own disk has this entry.
    pub fn record_sync(&mut self, entry: EntryNumber) {
        self.pipeline.record_sync(entry);
        self.needs_wake |= self.has_work();
    }

    /// The driver has stopped following the entries in flight, because the leadership has changed.
    pub fn abandon_entries(&mut self) {
        self.pipeline.reset();
    }

    /// The oldest entry in flight was applied, or has failed. The driver then asks the leader for the next entry.
    pub fn finish_entry(&mut self, now: Instant, has_committed: bool) {
        let took = self.pipeline.finish(now, has_committed);
        // The entry may have freed a lock that a lingering command asks for, or queued a waiter that needs a lingering release.
        if !mutants::is_active(Mutant::LingersByOldTable) {
            self.lingering = 0;
        }
        self.was_commit_quick =
            took < SLOW_DISK_PAUSE && !mutants::is_active(Mutant::RecoveredDisksThrottled);
    }

    /// Drops all commands, because this node does not lead.
    pub fn take_receivers(&mut self) -> impl Iterator<Item = R> + use<R> {
        let mut all = std::mem::take(self);
        (self.entry_limit, self.pipeline) = (all.entry_limit, all.pipeline);
        let queued = all.queue.take_receivers();
        all.entry.receivers.into_iter().chain(queued)
    }

    pub(crate) fn tick(&mut self, now: Instant, due: Vec<Command>, is_sweep_due: bool) {
        // The nearest tick counts, so that late ticks do not add up.
        if now + TICK_INTERVAL / 2 >= self.next_renewal_flush {
            self.next_renewal_flush = now + RENEWAL_DELAY_MAX;
            if self.queue.has_renewals() {
                self.are_renewals_due = true;
                self.flush_releases();
            }
        }
        self.push_timer_commands(due);
        self.needs_wake |= is_sweep_due || self.has_due_commands();
    }

    /// A full queue drops them. The timers repeat a command that had no effect.
    pub(crate) fn push_timer_commands(&mut self, commands: Vec<Command>) {
        for command in commands {
            drop(self.queue.push_timer_command(command, R::default()));
        }
    }

    fn has_due_commands(&self) -> bool {
        self.are_renewals_due || self.queue.has_commands()
    }

    fn has_work(&self) -> bool {
        !self.entry.commands.is_empty() || self.has_due_commands()
    }

    /// `None` if the next entry may begin.
    pub(crate) fn start_delay(&mut self, now: Instant) -> Option<EntryDelay> {
        // The end of a deadlock has an effect only right behind the entries that the leader has applied.
        let has_deadlock =
            !self.deadlocks.is_empty() && !mutants::is_active(Mutant::DeadlockEndsBehindEntries);
        if has_deadlock || self.has_slow_disk {
            self.pipeline.drain();
        }
        let start = self.pipeline.next_start(now);
        if start != Some(now) {
            return Some(EntryDelay(start.filter(|_| self.has_work())));
        }
        let until =
            *self
                .pause_until
                .get_or_insert(match self.has_slow_disk && !self.was_commit_quick {
                    true => now + SLOW_DISK_PAUSE,
                    false => now,
                });
        (now < until).then_some(EntryDelay(Some(until)))
    }

    /// An entry gets at most one step of the sweep, and only after the last step has left the queue.
    pub(crate) fn has_room_for_sweep(&self) -> bool {
        self.entry.commands.is_empty() && !self.queue.has_timer_commands()
    }

    /// Moves queued commands into the entry. `None` if the entry is ready.
    pub(crate) fn collect(
        &mut self,
        now: Instant,
        linger_time: impl FnOnce(&[Command]) -> Option<Duration>,
    ) -> Option<EntryDelay> {
        if !self.has_work() {
            return None;
        }
        let room = self.entry_limit.commands_max();
        let entry = &mut self.entry;
        let room_left = room.saturating_sub(entry.receivers.len());
        self.queue.fill_entry(entry, room_left);
        self.are_renewals_due = self.queue.has_renewals();
        let added = &entry.commands[self.lingering..];
        if !self.pipeline.is_empty()
            && checked_releases::conflict_with_pipeline(added, &self.pipeline)
        {
            self.pipeline.drain();
            return Some(EntryDelay(None));
        }
        if entry.commands.is_empty() || !entry.is_under_half(room) || !self.deadlocks.is_empty() {
            return None;
        }
        let end = now + linger_time(added)?;
        self.lingering = entry.commands.len();
        if !self.pipeline.is_empty() {
            return Some(EntryDelay(None));
        }
        self.linger_until = Some(self.linger_until.map_or(end, |it| it.min(end)));
        (Some(now) < self.linger_until).then_some(EntryDelay(self.linger_until))
    }

    /// The commands of the next entry so far.
    pub(crate) fn collected(&self) -> &[Command] {
        &self.entry.commands
    }

    pub(crate) fn requested_locks(&self) -> impl Iterator<Item = &LockName> {
        self.entry
            .commands
            .iter()
            .flat_map(Command::requested_locks)
    }

    /// The command for the next deadlock that still exists.
    pub(crate) fn next_deadlock(&mut self, table: &Table, log_index: u64) -> Option<Command> {
        std::iter::from_fn(|| self.deadlocks.pop_front())
            .find_map(|it| it.into_command(table, log_index))
    }

    /// Puts the arguments, in their order, before the collected commands. `None` if there is nothing to propose.
    pub(crate) fn seal(
        &mut self,
        now: Instant,
        table: &Table,
        deadlock: Option<Command>,
        hints: Option<Command>,
        freeing: Vec<Command>,
    ) -> Option<EntryContents<R>> {
        (self.linger_until, self.lingering, self.pause_until) = (None, 0, None);
        self.is_awaited &= self.has_due_commands();
        let mut entry = std::mem::take(&mut self.entry);
        if deadlock.is_none() && entry.commands.is_empty() {
            return None;
        }
        if self.pipeline.has_unresolved_takes()
            && !mutants::is_active(Mutant::ReleaseIgnoresUnknownOutcome)
        {
            checked_releases::postpone(&mut entry);
        }
        checked_releases::bind_to_checked_claims(&mut entry, table);
        for command in freeing.into_iter().chain(hints).chain(deadlock) {
            self.queue.insert_early(&mut entry, command, R::default());
        }
        entry.awaited_sync = self
            .pipeline
            .begin(now, &entry, self.entry_limit.commands_max());
        Some(entry)
    }
}

/// Passes each receiver of an applied entry to `send`, with its reply. The reply to a renewal lists only that renewal.
pub fn distribute_replies<R>(
    receivers: Vec<R>,
    replies: Vec<Reply>,
    mut send: impl FnMut(R, Reply),
) {
    let mut receivers = receivers.into_iter();
    let mut send = |reply| send(receivers.next().expect("each has a receiver"), reply);
    for reply in replies {
        match reply {
            Reply::Renewed(all) => {
                (all.into_iter()).for_each(|one| send(Reply::Renewed(vec![one])))
            }
            Reply::LeasesRenewed(all) => {
                (all.into_iter()).for_each(|one| send(Reply::LeasesRenewed(vec![one])))
            }
            reply => send(reply),
        }
    }
}
