//! Step 6 of a claim: batches commands into log entries. While one entry is being written, the next commands are
//! collected; they form the next entry. Nothing waits for a timer, unless the disks are slow.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesOrdered;
use tokio::sync::{Notify, oneshot};

use super::effect_dispatcher::EffectDispatcher;
use super::leader_telemetry::{self, LeaderTelemetry};
use super::proposals::entry_limit::EntryLimit;
use super::proposals::proposal_queue::{ProposalQueue, SidecarKey};
use super::proposals::proposed_entry::{PendingOperation, ProposedEntry, ReplyTo};
use super::stream_outbox::StreamOutbox;
use crate::raft::group::{ProposeError, RaftGroup};
use crate::raft::leadership::{Leadership, Slowness};
use sidelock_table::command::{Command, LeaseRenewal, Renewal, SequencedOperation};
use sidelock_table::deadlock::found_deadlock::FoundDeadlock;
use sidelock_table::id::ClaimRef;
use sidelock_table::reply::{RenewedLease, Reply};
use sidelock_telemetry::traces::SpanHandle;

/// Entries that are being written at the same time. With two, entries are smaller. Measured, this costs the nodes a tenth
/// more processor time for each claim, and nothing gets faster.
const IN_FLIGHT_MAX: usize = 1;

/// With slow disks, an entry waits this long for the requests that follow the last replies or a change of the leader.
/// Otherwise they would just miss it, and wait for a whole fsync more.
const SLOW_DISK_PAUSE: Duration = Duration::from_millis(150);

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
    /// Results of the background search. An entry ends at most one deadlock, with its first command.
    deadlocks: VecDeque<FoundDeadlock>,
    /// The Raft group has stopped, so nothing is accepted any more.
    closed: bool,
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

impl Proposer {
    pub(super) fn new(dispatcher: Arc<EffectDispatcher>) -> Self {
        Self(Arc::new(ProposerInner {
            state: Mutex::default(),
            wake: Notify::default(),
            telemetry: dispatcher.telemetry().clone(),
            dispatcher,
        }))
    }

    pub(super) fn telemetry(&self) -> &LeaderTelemetry {
        &self.0.telemetry
    }

    /// Queues a renewal. Renewals go before all other commands.
    pub fn enqueue_renewal(&self, renewal: Renewal, outbox: &Arc<StreamOutbox>) {
        let reply_to = ReplyTo::Renewal(renewal, Arc::clone(outbox));
        let mut state = self.lock();
        if state.closed {
            drop(state);
            return reply_to.fail(ProposeError::NotLeader);
        }
        state.queue.push_renewal(renewal, reply_to);
        drop(state);
        self.0.wake.notify_one();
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

    /// Proposes the renewals that wait for company.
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
        let mut in_flight = FuturesOrdered::new();
        loop {
            if in_flight.is_empty() && has_slow_disk(&leadership.borrow()) {
                tokio::time::sleep(SLOW_DISK_PAUSE).await;
            }
            let serving = leadership.borrow_and_update().serving;
            self.0.telemetry.set_serving(serving);
            if !serving {
                // The outcome of these entries is unknown. Their sidecars safely send the same operations again.
                in_flight.clear();
                self.reject_all();
            }
            while serving && in_flight.len() < IN_FLIGHT_MAX {
                let Some(entry) = self.next_entry(&group) else {
                    break;
                };
                in_flight.push_back(propose_entry(&group, entry));
                // Polled before the next entry is created, so that entries reach the log in this order.
                if let Poll::Ready(Some(finished)) = futures::poll!(in_flight.next()) {
                    self.send_replies(finished);
                }
            }
            tokio::select! {
                biased;
                Some(finished) = in_flight.next(), if !in_flight.is_empty() => self.send_replies(finished),
                changed = leadership.changed() => {
                    if changed.is_err() {
                        break;
                    }
                }
                () = self.0.wake.notified(), if in_flight.len() < IN_FLIGHT_MAX => {
                    // Commands that other tasks have ready join this entry. So entries get larger without any delay.
                    tokio::task::yield_now().await;
                }
            }
        }
        drop(in_flight);
        self.lock().closed = true;
        self.reject_all();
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

    /// Builds an entry: the end of a deadlock, then what the queue selects.
    fn next_entry(&self, group: &RaftGroup) -> Option<ProposedEntry> {
        let deadlock = self.next_deadlock(group);
        let started = self.0.telemetry.now();
        let mut contents = {
            let mut state = self.lock();
            let room = state.entry_limit.commands_max();
            state.queue.take_entry(room)
        };
        if let Some(command) = deadlock {
            contents.commands.insert(0, command);
            contents.receivers.insert(0, ReplyTo::Nobody);
        }
        let is_empty = contents.commands.is_empty();
        (!is_empty).then(|| ProposedEntry::new(contents, started, &self.0.telemetry))
    }

    fn send_replies(&self, (entry, result): (ProposedEntry, Result<Vec<Reply>, ProposeError>)) {
        let telemetry = &self.0.telemetry;
        let (was_applied, count) = (result.is_ok(), entry.request_count());
        let earlier_work = entry.collect_time + self.0.dispatcher.last_apply_time();
        let started = telemetry.now();
        entry.send_replies(result, telemetry);
        if was_applied {
            let work = earlier_work + telemetry.now().since(started);
            self.lock().entry_limit.record(count, work);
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
