//! Batches commands into log entries. While one entry is being written, the next commands are collected; they form the next
//! entry. An entry waits only for the release of a hot lock, if the disks are slow, or if it has nothing but early renewals
//! and asynchronous releases.

use std::collections::VecDeque;
use std::time::Duration;

use super::checked_releases;
use super::entry_limit::EntryLimit;
use super::proposal_queue::{EntryContents, ProposalQueue, ReplyReceiver, SidecarKey};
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

/// Everything that waits for the log. `R` gets the reply to a command; its default value drops the reply.
#[derive(Default)]
pub struct Proposals<R> {
    queue: ProposalQueue<R>,
    /// The commands that have left the queue, and wait for further ones until `linger_until`.
    entry: EntryContents<R>,
    linger_until: Option<Instant>,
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
        if !self.is_awaited && (self.linger_until.is_some() || self.has_due_commands()) {
            self.is_awaited = true;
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
        std::mem::take(&mut self.needs_wake)
    }

    /// See [`EntryLimit::record`].
    pub fn record_work(&mut self, request_count: usize, work: Duration) {
        self.entry_limit.record(request_count, work);
    }

    /// An entry has committed or failed this long after its proposal.
    pub fn record_write_time(&mut self, took: Duration) {
        self.was_commit_quick =
            took < SLOW_DISK_PAUSE && !mutants::is_active(Mutant::RecoveredDisksThrottled);
    }

    /// Drops all commands, because this node does not lead.
    pub fn take_receivers(&mut self) -> impl Iterator<Item = R> + use<R> {
        let mut all = std::mem::take(self);
        self.entry_limit = all.entry_limit;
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

    /// The end of the pause before this entry, if that is still to come.
    pub(crate) fn slow_disk_pause(&mut self, now: Instant) -> Option<Instant> {
        let until =
            *self
                .pause_until
                .get_or_insert(match self.has_slow_disk && !self.was_commit_quick {
                    true => now + SLOW_DISK_PAUSE,
                    false => now,
                });
        (now < until).then_some(until)
    }

    /// An entry gets at most one step of the sweep, and only after the last step has left the queue.
    pub(crate) fn has_room_for_sweep(&self) -> bool {
        self.linger_until.is_none() && !self.queue.has_timer_commands()
    }

    /// Moves queued commands into the entry. If all its commands can wait, returns until when.
    pub(crate) fn collect(
        &mut self,
        now: Instant,
        linger_time: impl FnOnce(&[Command]) -> Option<Duration>,
    ) -> Option<Instant> {
        let (known, room) = (self.entry.commands.len(), self.entry_limit.commands_max());
        if known == 0 && !self.has_due_commands() {
            return None;
        }
        let entry = &mut self.entry;
        let room_left = room.saturating_sub(entry.receivers.len());
        self.queue.fill_entry(entry, room_left);
        self.are_renewals_due = self.queue.has_renewals();
        if entry.commands.is_empty() || !entry.is_under_half(room) || !self.deadlocks.is_empty() {
            return None;
        }
        let end = now + linger_time(&entry.commands[known..])?;
        self.linger_until = Some(self.linger_until.map_or(end, |it| it.min(end)));
        self.linger_until.filter(|until| now < *until)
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
        table: &Table,
        deadlock: Option<Command>,
        hints: Option<Command>,
        freeing: Vec<Command>,
    ) -> Option<EntryContents<R>> {
        (self.linger_until, self.pause_until) = (None, None);
        self.is_awaited &= self.has_due_commands();
        let mut entry = std::mem::take(&mut self.entry);
        if deadlock.is_none() && entry.commands.is_empty() {
            return None;
        }
        checked_releases::bind_to_checked_claims(&mut entry, table);
        for command in freeing.into_iter().chain(hints).chain(deadlock) {
            self.queue.insert_early(&mut entry, command, R::default());
        }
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
