//! Step 6 of a claim: batches commands into log entries. While one entry is being written, the next commands are
//! collected; they form the next entry. An entry waits only for the release of a hot lock, if the disks are slow, or if
//! it has nothing but early renewals.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use super::effect_dispatcher::EffectDispatcher;
use super::leader_telemetry::{self, LeaderTelemetry};
use super::proposals::entry_limit::EntryLimit;
use super::proposals::proposal_queue::{EntryContents, ProposalQueue, SidecarKey};
use super::proposals::proposed_entry::{PendingOperation, ProposedEntry, ReplyTo};
use super::stream_outbox::StreamOutbox;
use crate::raft::group::{ProposeError, RaftGroup};
use crate::raft::leadership::{Leadership, Slowness};
use crate::timings::timer_now;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock;
use sidelock_table::command::{Command, LeaseRenewal, Renewal, SequencedOperation};
use sidelock_table::deadlock::found_deadlock::FoundDeadlock;
use sidelock_table::id::ClaimRef;
use sidelock_table::reply::{RenewedLease, Reply};
use sidelock_table::state::lock_table::Table;
use sidelock_table::version::NEWEST;
use sidelock_telemetry::traces::SpanHandle;
use sidelock_timers::hot_locks::HotLocks;

/// With slow disks, an entry waits this long for the requests that follow the last replies or a change of the leader.
/// Otherwise they would just miss it, and wait for a whole fsync more.
const SLOW_DISK_PAUSE: Duration = Duration::from_millis(150);

/// How often the leader of a new cluster repeats the proposal of the table version.
const FINALIZE_RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The longest time for which an early renewal of a session waits for other commands. So idle sidecars cause at most seven entries a
/// second, however many they are. A sidecar pings a leader that is silent for twice as long.
pub(super) const RENEWAL_DELAY_MAX: Duration = Duration::from_millis(150);

/// Proposes commands and sends their replies. Clones share the queue.
#[derive(Clone)]
pub struct Proposer(Arc<ProposerInner>);

struct ProposerInner {
    state: Mutex<ProposerState>,
    wake: Notify,
    dispatcher: Arc<EffectDispatcher>,
    telemetry: LeaderTelemetry,
}

#[derive(Default)]
struct ProposerState {
    queue: ProposalQueue<ReplyTo>,
    entry_limit: EntryLimit,
    /// When the last entry that has committed was proposed.
    last_commit_proposed_at: clock::Instant,
    /// Results of the background search. An entry ends at most one deadlock, with its first command.
    deadlocks: VecDeque<FoundDeadlock>,
    /// The queued renewals of sessions get an entry even if nothing else waits.
    are_renewals_due: bool,
    /// See [`Proposer::finalize_first`].
    finalizes_first: bool,
    /// The Raft group has stopped, so nothing is accepted any more.
    closed: bool,
}

impl ProposerState {
    /// Returns whether the entry has commands, and room to wait for more.
    fn fill_entry(&mut self, contents: &mut EntryContents<ReplyTo>) -> bool {
        if contents.commands.is_empty() && !self.are_renewals_due && !self.queue.has_commands() {
            return false;
        }
        let room = self.entry_limit.commands_max();
        self.queue
            .fill_entry(contents, room.saturating_sub(contents.receivers.len()));
        self.are_renewals_due = self.queue.has_renewals();
        !contents.commands.is_empty() && contents.is_under_half(room) && self.deadlocks.is_empty()
    }
}

/// The stream on which a request has arrived.
#[derive(Clone)]
pub struct RequestOrigin {
    pub sidecar: SidecarKey,
    pub outbox: Arc<StreamOutbox>,
}

/// Why a request of a sidecar has no reply.
#[derive(Debug)]
pub enum RequestFailure {
    /// The sidecar has more than its share of a full queue. Nothing has happened.
    Overloaded,
    Proposal(ProposeError),
}

/// Returns when the table has the newest version.
async fn propose_newest_version(group: &RaftGroup) {
    let table = group.applied_table();
    while table.read(|table, _| table.counters().table_version) < NEWEST {
        match group.propose(vec![Command::SetTableVersion(NEWEST)]).await {
            Ok(_) => tracing::info!(table_version = NEWEST, "table version finalized"),
            Err(error) => {
                tracing::debug!(%error, "new cluster not finalized yet");
                sleep(FINALIZE_RETRY_PAUSE).await;
            }
        }
    }
}

impl Proposer {
    pub(super) fn new(dispatcher: Arc<EffectDispatcher>) -> Self {
        Self(Arc::new(ProposerInner {
            state: Mutex::default(),
            wake: Notify::default(),
            telemetry: dispatcher.telemetry().clone(),
            dispatcher,
        }))
    }

    /// For a new cluster whose members can all apply the newest table version: no command of a sidecar is proposed before the table
    /// has that version. Otherwise the first claims would lose the fields that version 0 lacks.
    pub fn finalize_first(&self) {
        self.lock().finalizes_first = true;
    }

    pub(super) fn telemetry(&self) -> &LeaderTelemetry {
        &self.0.telemetry
    }

    /// Queues the renewal of a session. Renewals go before all other commands. One that is not urgent waits for the next entry or
    /// the next [`Self::flush_renewals`].
    pub fn enqueue_renewal(&self, renewal: Renewal, is_urgent: bool, outbox: &Arc<StreamOutbox>) {
        let reply_to = ReplyTo::Renewal(renewal, Arc::clone(outbox));
        let mut state = self.lock();
        if state.closed {
            drop(state);
            return reply_to.fail(ProposeError::NotLeader);
        }
        state.queue.push_renewal(renewal, reply_to);
        drop(state);
        if is_urgent {
            self.flush_renewals();
        }
    }

    /// Proposes the renewals of sessions that wait for the next entry.
    pub(super) fn flush_renewals(&self) {
        let mut state = self.lock();
        if state.queue.has_renewals() {
            state.are_renewals_due = true;
            self.0.wake.notify_one();
        }
    }

    /// Queues an operation of a sidecar. `span` ends with the reply. The sidecar sends a refused operation again after a pause,
    /// because the numbers of its operations have no gaps.
    pub fn enqueue_operation(
        &self,
        operate: SequencedOperation,
        span: SpanHandle,
        origin: RequestOrigin,
    ) {
        let claim = ClaimRef {
            session: operate.session,
            seq: operate.seq,
        };
        self.0.telemetry.track_operation(claim, &span);
        let reply_to = ReplyTo::Operation(Box::new(PendingOperation {
            claim,
            outbox: origin.outbox,
            kind: leader_telemetry::operation_kind(&operate.operation),
            may_free_lock: leader_telemetry::may_free_lock(&operate.operation),
            arrived: self.0.telemetry.now(),
            span,
        }));
        let command = Command::Operate(operate);
        let mut state = self.lock();
        let queued = match state.closed {
            true => Err(reply_to),
            false => state.queue.push_command(origin.sidecar, command, reply_to),
        };
        drop(state);
        match queued {
            Ok(()) => self.0.wake.notify_one(),
            Err(reply_to) => {
                self.0.telemetry.forget_operation(claim);
                reply_to.fail(ProposeError::NotLeader);
            }
        }
    }

    /// Queues commands of the timers, which repeat a command that had no effect.
    pub fn enqueue(&self, commands: Vec<Command>) {
        let mut state = self.lock();
        for command in commands {
            drop(state.queue.push_timer_command(command, ReplyTo::Nobody));
        }
        drop(state);
        self.0.wake.notify_one();
    }

    /// Queues the results of a search, in place of those of an earlier one.
    pub(super) fn enqueue_deadlocks(&self, deadlocks: Vec<FoundDeadlock>) {
        self.lock().deadlocks = deadlocks.into();
        self.0.wake.notify_one();
    }

    /// Queues a command of a sidecar and waits for its reply.
    ///
    /// # Errors
    /// Under overload, and see [`RaftGroup::propose`].
    pub async fn propose(
        &self,
        command: Command,
        origin: &RequestOrigin,
    ) -> Result<Reply, RequestFailure> {
        Ok(self.propose_timed(command, origin).await?.0)
    }

    /// The same, and for how long the command was queued. No node can have applied it before the end of that time.
    ///
    /// # Errors
    /// See [`Self::propose`].
    pub async fn propose_timed(
        &self,
        command: Command,
        origin: &RequestOrigin,
    ) -> Result<(Reply, Duration), RequestFailure> {
        let reply = self.enqueue_call(origin, |queue, reply_to| {
            queue.push_command(origin.sidecar, command, reply_to)
        })?;
        self.0.wake.notify_one();
        reply.await
    }

    /// Renews the lease of a durable claim, and returns `None` if the claim cannot be renewed. An urgent renewal goes at once.
    /// Others wait for the next entry or the next [`Self::flush_lease_renewals`], because many claims renew all the time and
    /// each entry costs several disk writes. The time is that of [`Self::propose_timed`].
    ///
    /// # Errors
    /// See [`Self::propose`].
    pub async fn renew_lease(
        &self,
        renewal: LeaseRenewal,
        is_urgent: bool,
        origin: &RequestOrigin,
    ) -> Result<(Option<RenewedLease>, Duration), RequestFailure> {
        let reply = self.enqueue_call(origin, |queue, reply_to| {
            queue.push_lease_renewal(origin.sidecar, renewal, reply_to)
        })?;
        if is_urgent {
            self.0.wake.notify_one();
        }
        match reply.await? {
            (Reply::LeasesRenewed(mut renewed), queued) => Ok((renewed.pop().flatten(), queued)),
            (other, _) => unreachable!("a renewal has the reply {other:?}"),
        }
    }

    /// Whether this node has proposed and applied an entry after this moment. Like a round of heartbeats, that proves that its
    /// table has everything that was acknowledged before.
    pub(super) fn has_committed_since(&self, moment: clock::Instant) -> bool {
        self.lock().last_commit_proposed_at > moment
    }

    /// Proposes the renewals of durable claims that wait for company.
    pub(super) fn flush_lease_renewals(&self) {
        if self.lock().queue.has_lease_renewals() {
            self.0.wake.notify_one();
        }
    }

    /// Queues a request with `push`, and returns its coming reply, with its time in the queue.
    fn enqueue_call(
        &self,
        origin: &RequestOrigin,
        push: impl FnOnce(&mut ProposalQueue<ReplyTo>, ReplyTo) -> Result<(), ReplyTo>,
    ) -> Result<impl Future<Output = Result<(Reply, Duration), RequestFailure>>, RequestFailure>
    {
        let arrived = self.0.telemetry.now();
        let (sender, receiver) = oneshot::channel();
        let reply_to = ReplyTo::Caller(sender, Arc::clone(&origin.outbox));
        let mut state = self.lock();
        if state.closed {
            return Err(RequestFailure::Proposal(ProposeError::NotLeader));
        }
        push(&mut state.queue, reply_to).map_err(|_refused| RequestFailure::Overloaded)?;
        Ok(async move {
            let result = receiver.await.unwrap_or(Err(ProposeError::UnknownOutcome));
            let (reply, entry_started) = result.map_err(RequestFailure::Proposal)?;
            Ok((reply, entry_started.since(arrived)))
        })
    }

    /// Proposes entries until the Raft group stops.
    pub(super) async fn run(self, group: RaftGroup) {
        let mut leadership = group.leadership();
        loop {
            let serving = leadership.borrow_and_update().serving;
            self.0.telemetry.set_serving(serving);
            let mut unproposed = EntryContents::default();
            // This drops the entry that is being written. Its outcome is unknown, and sidecars safely send its operations again.
            let has_stopped = tokio::select! {
                biased;
                changed = leadership.wait_for(|it| it.serving != serving) => changed.is_err(),
                () = self.propose_entries(&group, &mut unproposed), if serving => false,
                () = self.reject_commands(&group), if !serving => false,
            };
            for reply_to in unproposed.receivers {
                reply_to.fail(ProposeError::NotLeader);
            }
            if has_stopped {
                break;
            }
        }
        self.lock().closed = true;
        self.reject_all();
    }

    /// Writes one entry at a time. With two, entries are smaller: that costs the nodes a tenth more CPU for each claim, and
    /// nothing gets faster.
    async fn propose_entries(&self, group: &RaftGroup, contents: &mut EntryContents<ReplyTo>) {
        if self.lock().finalizes_first {
            propose_newest_version(group).await;
        }
        let leadership = group.leadership();
        // The report of a slow disk lasts for seconds after the disk has recovered. A new leader has nothing else to go by.
        let mut was_commit_slow = true;
        loop {
            if was_commit_slow && has_slow_disk(&leadership.borrow()) {
                sleep(SLOW_DISK_PAUSE).await;
            }
            let next_sweep = self.enqueue_sweep(group);
            let collect_time = self.collect_commands(group, contents).await;
            self.free_requested_locks(group, contents);
            match self.seal_entry(group, std::mem::take(contents)) {
                Some(entry) => {
                    let began = timer_now();
                    let outcome = propose_entry(group, entry).await;
                    was_commit_slow = began.elapsed() >= SLOW_DISK_PAUSE
                        || mutants::is_active(Mutant::RecoveredDisksThrottled);
                    self.send_replies(outcome, collect_time);
                }
                None => match next_sweep {
                    Some(due) => drop(timeout_at(due, self.wait_for_commands()).await),
                    None => self.wait_for_commands().await,
                },
            }
        }
    }

    /// Queues the next step of the sweep, if it is due and the last one has left the queue. Returns when another is due.
    fn enqueue_sweep(&self, group: &RaftGroup) -> Option<Instant> {
        if self.lock().queue.has_timer_commands() {
            return None;
        }
        let (commands, pause) = group.applied_table().read(|table, _| {
            self.0
                .dispatcher
                .with_sweeper(table, |sweeper, now, backlog| {
                    let commands = sweeper.step(now, backlog);
                    (commands, sweeper.next_step_at().map(|due| due.since(now)))
                })
        });
        for command in commands {
            drop(
                self.lock()
                    .queue
                    .push_timer_command(command, ReplyTo::Nobody),
            );
        }
        pause.map(|pause| timer_now() + pause)
    }

    /// No request of the entry waits for the sweep to reach its locks.
    fn free_requested_locks(&self, group: &RaftGroup, contents: &mut EntryContents<ReplyTo>) {
        let names = contents.commands.iter().flat_map(Command::requested_locks);
        let commands = group.applied_table().read(|table, _| {
            self.0
                .dispatcher
                .with_sweeper(table, |sweeper, now, backlog| {
                    sweeper.free_locks(now, backlog, names)
                })
        });
        for command in commands {
            self.lock()
                .queue
                .insert_early(contents, command, ReplyTo::Nobody);
        }
    }

    /// Returns once this node serves. A stream may see the new leadership, and queue a request, before this task is notified.
    async fn reject_commands(&self, group: &RaftGroup) {
        let leadership = group.leadership();
        while !leadership.borrow().serving {
            self.reject_all();
            self.wait_for_commands().await;
        }
    }

    async fn wait_for_commands(&self) {
        self.0.wake.notified().await;
        // Commands that other tasks have ready join this entry. So entries get larger without any delay.
        tokio::task::yield_now().await;
    }

    /// Moves queued commands into an entry, for as long as all of them can wait for the release of a hot lock. Returns the time
    /// that this took without the waits.
    async fn collect_commands(
        &self,
        group: &RaftGroup,
        contents: &mut EntryContents<ReplyTo>,
    ) -> Duration {
        let (mut due, mut work) = (None::<Instant>, Duration::ZERO);
        loop {
            let (started, known) = (self.0.telemetry.now(), contents.commands.len());
            let may_linger = self.lock().fill_entry(contents);
            work += self.0.telemetry.now().since(started);
            let linger = may_linger.then(|| {
                self.decide(group, |hot, now, table| {
                    hot.linger_time(now, table, &contents.commands[known..])
                })
            });
            let Some(end) = linger.flatten().map(|time| timer_now() + time) else {
                return work;
            };
            let due = *due.insert(due.map_or(end, |it| it.min(end)));
            if timeout_at(due, self.wait_for_commands()).await.is_err() {
                return work;
            }
        }
    }

    fn decide<R>(
        &self,
        group: &RaftGroup,
        decide: impl FnOnce(&HotLocks, clock::Instant, &Table) -> R,
    ) -> R {
        let dispatcher = &self.0.dispatcher;
        group
            .applied_table()
            .read(|table, _| dispatcher.with_hot_locks(|hot, now| decide(hot, now, table)))
    }

    /// The command for the next deadlock that still exists. The table must have applied all entries that are proposed.
    fn next_deadlock(&self, group: &RaftGroup) -> Option<Command> {
        loop {
            let deadlock = self.lock().deadlocks.pop_front()?;
            let table = group.applied_table();
            if let Some(command) = table.read(|table, index| deadlock.into_command(table, index)) {
                return Some(command);
            }
        }
    }

    /// Puts the end of a deadlock and the hints before the collected commands. `None` if there is nothing to propose.
    fn seal_entry(
        &self,
        group: &RaftGroup,
        mut contents: EntryContents<ReplyTo>,
    ) -> Option<ProposedEntry> {
        let deadlock = self.next_deadlock(group);
        if deadlock.is_none() && contents.commands.is_empty() {
            return None;
        }
        for command in [self.decide(group, HotLocks::hints), deadlock]
            .into_iter()
            .flatten()
        {
            contents.commands.insert(0, command);
            contents.receivers.insert(0, ReplyTo::Nobody);
        }
        Some(ProposedEntry::new(contents, &self.0.telemetry))
    }

    fn send_replies(
        &self,
        (entry, result): (ProposedEntry, Result<Vec<Reply>, ProposeError>),
        collect_time: Duration,
    ) {
        let telemetry = &self.0.telemetry;
        let (was_applied, count) = (result.is_ok(), entry.request_count());
        let earlier_work = collect_time + self.0.dispatcher.last_apply_time();
        let started = telemetry.now();
        let proposed_at = entry.started;
        entry.send_replies(result, telemetry);
        if was_applied {
            self.0.dispatcher.record_commit(started.since(proposed_at));
            let work = earlier_work + telemetry.now().since(started);
            let mut state = self.lock();
            state.entry_limit.record(count, work);
            state.last_commit_proposed_at = proposed_at;
        }
    }

    /// Refuses all queued commands, because this node does not lead.
    fn reject_all(&self) {
        let receivers = {
            let mut state = self.lock();
            state.deadlocks.clear();
            state.queue.take_receivers()
        };
        receivers.for_each(|reply_to| reply_to.fail(ProposeError::NotLeader));
    }

    /// Held only for a few lines, never across an await.
    fn lock(&self) -> MutexGuard<'_, ProposerState> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn has_slow_disk(leadership: &Leadership) -> bool {
    matches!(leadership.slowness, Some(Slowness::Disk(_)))
}

/// Proposes an entry. If this is dropped early, the receivers of the replies learn that the outcome is unknown.
async fn propose_entry(
    group: &RaftGroup,
    mut entry: ProposedEntry,
) -> (ProposedEntry, Result<Vec<Reply>, ProposeError>) {
    let commands = std::mem::take(&mut entry.commands);
    let result = group
        .propose_traced(commands, entry.unix_ms, &entry.span)
        .await;
    (entry, result)
}
