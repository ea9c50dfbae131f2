//! Step 6 of a claim: batches commands into log entries. While one entry is being written, the next commands are
//! collected; they form the next entry. Nothing waits for a timer.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;

use futures::StreamExt;
use futures::stream::FuturesOrdered;
use tokio::sync::{Notify, oneshot};

use super::command_bytes::{ENTRY_BYTES_MAX, estimate_bytes};
use super::leader_telemetry::{self, LeaderTelemetry};
use super::stream_outbox::StreamOutbox;
use crate::raft::group::{ProposeError, RaftGroup};
use sidelock_platform::clock::Instant;
use sidelock_table::collections::work_budget::VALUE_RENEWALS_MAX;
use sidelock_table::command::{Command, LeaseRenewal, Operation, Renewal, SequencedOperation};
use sidelock_table::deadlock::found_deadlock::FoundDeadlock;
use sidelock_table::id::{ClaimRef, Seq};
use sidelock_table::reply::{RenewalReply, RenewedLease, Reply};
use sidelock_table::version::Feature;
use sidelock_telemetry::names;
use sidelock_telemetry::traces::SpanHandle;
use sidelock_wire::convert;

/// Commands of one entry. All renewals together count as one command.
const ENTRY_COMMANDS_MAX: usize = 4_096;
/// Renewals of one entry. To apply so many takes some milliseconds.
const ENTRY_RENEWALS_MAX: usize = 8_192;
/// Renewals of durable claims in one entry. Each costs a few microseconds.
const ENTRY_LEASE_RENEWALS_MAX: usize = 1_024;
/// If this many commands wait (about a second under full load), new claims are refused.
const QUEUED_ACQUIRES_MAX: usize = 65_536;
/// If this many commands wait, only renewals are accepted. Releases never get here in practice, because each of them ends
/// a live claim; the limit only bounds the memory.
const QUEUED_MAX: usize = 1_048_576;
/// Entries that are being written at the same time. With two, entries are smaller. Measured, this costs the nodes a tenth
/// more processor time for each claim, and nothing gets faster.
const IN_FLIGHT_MAX: usize = 1;

/// Proposes commands and sends their replies. Clones share the queue.
#[derive(Clone)]
pub struct Proposer(Arc<ProposerInner>);

struct ProposerInner {
    queue: Mutex<ProposalQueue>,
    wake: Notify,
    telemetry: LeaderTelemetry,
}

#[derive(Default)]
struct ProposalQueue {
    renewals: VecDeque<(Renewal, Arc<StreamOutbox>)>,
    lease_renewals: VecDeque<(LeaseRenewal, LeaseCaller)>,
    commands: VecDeque<(Command, ReplyTo)>,
    /// Results of the background search. An entry ends at most one deadlock, with its first command.
    deadlocks: VecDeque<FoundDeadlock>,
    /// The Raft group has stopped, so nothing is accepted any more.
    closed: bool,
}

/// A task on this node that waits for the renewal of a lease.
type LeaseCaller = oneshot::Sender<Result<Option<RenewedLease>, ProposeError>>;

/// The receiver of a reply.
enum ReplyTo {
    /// A sidecar, for one of its operations.
    Stream(Box<PendingOperation>),
    /// A task on this node.
    Caller(oneshot::Sender<Result<Reply, ProposeError>>),
    /// One task for each renewal of a [`Command::RenewLeases`].
    LeaseCallers(Vec<LeaseCaller>),
    /// Nobody. Sidecars learn the result of these commands by events.
    Nobody,
}

/// The part of a sidecar's operation that its reply needs.
struct PendingOperation {
    claim: ClaimRef,
    seq: Seq,
    outbox: Arc<StreamOutbox>,
    /// For the metrics.
    kind: &'static str,
    arrived: Instant,
    span: SpanHandle,
}

/// A log entry, and the receivers of its replies.
struct ProposedEntry {
    commands: Vec<Command>,
    /// Whether the first command ends a deadlock. Nobody gets its reply.
    ends_deadlock: bool,
    /// The renewals in the next command, if there are any.
    renewals: VecDeque<(Renewal, Arc<StreamOutbox>)>,
    /// One for each of the other commands.
    reply_to: VecDeque<ReplyTo>,
    /// Recorded only if one of the operations is traced.
    span: Arc<SpanHandle>,
    started: Instant,
    unix_ms: u64,
    command_count: usize,
}

impl Proposer {
    pub(super) fn new(telemetry: LeaderTelemetry) -> Self {
        Self(Arc::new(ProposerInner {
            queue: Mutex::default(),
            wake: Notify::default(),
            telemetry,
        }))
    }

    pub(super) fn telemetry(&self) -> &LeaderTelemetry {
        &self.0.telemetry
    }

    /// Queues a renewal. Renewals go before all other commands.
    pub fn enqueue_renewal(&self, renewal: Renewal, outbox: &Arc<StreamOutbox>) {
        let mut queue = self.lock();
        if queue.closed {
            drop(queue);
            outbox.push_renewal(convert::renewal_not_leader(renewal.session, renewal.number));
            return;
        }
        queue.renewals.push_back((renewal, Arc::clone(outbox)));
        drop(queue);
        self.0.wake.notify_one();
    }

    /// Queues an operation of a sidecar. Under overload, it is refused at once. `span` ends with the reply.
    pub fn enqueue_operation(
        &self,
        operate: SequencedOperation,
        span: SpanHandle,
        outbox: &Arc<StreamOutbox>,
    ) {
        let queue_max = match &operate.operation {
            Operation::Acquire(_)
            | Operation::AcquireReserved { .. }
            | Operation::Delegate { .. } => QUEUED_ACQUIRES_MAX,
            Operation::Release(_)
            | Operation::ReturnDelegation(_)
            | Operation::ReportInUse { .. }
            | Operation::RefillTokens { .. }
            | Operation::ReassignWaiter { .. }
            | Operation::SetValue { .. }
            | Operation::CloseSession
            | Operation::Denied(_) => QUEUED_MAX,
        };
        let pending = PendingOperation {
            claim: ClaimRef {
                session: operate.session,
                seq: operate.seq,
            },
            seq: operate.seq,
            outbox: Arc::clone(outbox),
            kind: leader_telemetry::operation_kind(&operate.operation),
            arrived: self.0.telemetry.now(),
            span,
        };
        let mut queue = self.lock();
        if queue.closed || queue.commands.len() >= queue_max {
            drop(queue);
            outbox.push_reply(convert::operation_not_leader(operate.seq));
            return;
        }
        self.0
            .telemetry
            .track_operation(pending.claim, &pending.span);
        let reply_to = ReplyTo::Stream(Box::new(pending));
        queue
            .commands
            .push_back((Command::Operate(operate), reply_to));
        drop(queue);
        self.0.wake.notify_one();
    }

    /// Queues commands without a receiver for their replies.
    pub fn enqueue(&self, commands: Vec<Command>) {
        let mut queue = self.lock();
        let room = QUEUED_MAX.saturating_sub(queue.commands.len());
        let commands = commands.into_iter().take(room);
        queue
            .commands
            .extend(commands.map(|command| (command, ReplyTo::Nobody)));
        drop(queue);
        self.0.wake.notify_one();
    }

    /// Queues the results of a search, in place of those of an earlier one.
    pub(super) fn enqueue_deadlocks(&self, deadlocks: Vec<FoundDeadlock>) {
        self.lock().deadlocks = deadlocks.into();
        self.0.wake.notify_one();
    }

    /// Queues a command and waits for its reply.
    ///
    /// # Errors
    /// See [`RaftGroup::propose`].
    pub async fn propose(&self, command: Command) -> Result<Reply, ProposeError> {
        let (sender, receiver) = oneshot::channel();
        {
            let mut queue = self.lock();
            if queue.closed || queue.commands.len() >= QUEUED_ACQUIRES_MAX {
                return Err(ProposeError::NotLeader);
            }
            queue.commands.push_back((command, ReplyTo::Caller(sender)));
        }
        self.0.wake.notify_one();
        receiver.await.unwrap_or(Err(ProposeError::UnknownOutcome))
    }

    /// Renews the lease of a durable claim, and returns `None` if the claim cannot be renewed. An urgent renewal goes at once.
    /// Others wait for the next entry or the next [`Self::flush_lease_renewals`], because many claims renew all the time and
    /// each entry costs several disk writes.
    ///
    /// # Errors
    /// See [`RaftGroup::propose`].
    pub async fn renew_lease(
        &self,
        renewal: LeaseRenewal,
        is_urgent: bool,
    ) -> Result<Option<RenewedLease>, ProposeError> {
        let (sender, receiver) = oneshot::channel();
        {
            let mut queue = self.lock();
            if queue.closed || queue.lease_renewals.len() >= QUEUED_ACQUIRES_MAX {
                return Err(ProposeError::NotLeader);
            }
            queue.lease_renewals.push_back((renewal, sender));
        }
        if is_urgent {
            self.0.wake.notify_one();
        }
        receiver.await.unwrap_or(Err(ProposeError::UnknownOutcome))
    }

    /// Proposes the renewals that wait for company.
    pub(super) fn flush_lease_renewals(&self) {
        if !self.lock().lease_renewals.is_empty() {
            self.0.wake.notify_one();
        }
    }

    /// Proposes entries until the Raft group stops.
    pub(super) async fn run(self, group: RaftGroup) {
        let mut leadership = group.leadership();
        let mut in_flight = FuturesOrdered::new();
        loop {
            let serving = leadership.borrow_and_update().serving;
            self.0.telemetry.set_serving(serving);
            if !serving {
                // The outcome of these entries is unknown. Their sidecars safely send the same operations again.
                in_flight.clear();
                self.reject_all();
            }
            while serving && in_flight.len() < IN_FLIGHT_MAX {
                let Some(mut entry) = self.next_entry(&group) else {
                    break;
                };
                remove_newer_fields(&group, &mut entry.commands);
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

    /// Builds an entry from the queue: the end of a deadlock, all renewals as one command, then the other commands in order.
    fn next_entry(&self, group: &RaftGroup) -> Option<ProposedEntry> {
        let deadlock = self.next_deadlock(group);
        let mut queue = self.lock();
        let mut entry = ProposedEntry {
            ends_deadlock: deadlock.is_some(),
            commands: Vec::from_iter(deadlock),
            renewals: VecDeque::new(),
            reply_to: VecDeque::new(),
            span: Arc::default(),
            started: self.0.telemetry.now(),
            unix_ms: self.0.telemetry.unix_ms(),
            command_count: 0,
        };
        let mut renewals = Vec::new();
        while renewals.len() < ENTRY_RENEWALS_MAX {
            let Some((renewal, outbox)) = queue.renewals.pop_front() else {
                break;
            };
            if outbox.is_current() {
                renewals.push(renewal);
                entry.renewals.push_back((renewal, outbox));
            }
        }
        if !renewals.is_empty() {
            entry.commands.push(Command::Renew(renewals));
        }
        if let Some((command, callers)) = queue.take_lease_renewals() {
            entry.commands.push(command);
            entry.reply_to.push_back(callers);
        }
        let mut bytes = 0;
        while entry.commands.len() < ENTRY_COMMANDS_MAX && bytes < ENTRY_BYTES_MAX {
            let Some((command, reply_to)) = queue.commands.pop_front() else {
                break;
            };
            if !reply_to.is_waiting() {
                continue;
            }
            bytes += estimate_bytes(&command);
            entry.reply_to.push_back(reply_to);
            entry.commands.push(command);
        }
        drop(queue);
        if entry.commands.is_empty() {
            return None;
        }
        entry.command_count = entry.commands.len();
        entry.span = Arc::new(entry_span(&entry));
        let arrived = entry.oldest_arrival().unwrap_or(entry.started);
        self.0.telemetry.record_proposal(Some(arrived));
        Some(entry)
    }

    fn send_replies(&self, (mut entry, result): (ProposedEntry, Result<Vec<Reply>, ProposeError>)) {
        let telemetry = &self.0.telemetry;
        let trace_id = entry.span.trace_id().unwrap_or_default();
        let duration = telemetry.now().since(entry.started);
        telemetry
            .metrics()
            .record_commit(entry.command_count, duration, &trace_id);
        let replies = match result {
            Ok(replies) => replies,
            Err(error) => {
                entry
                    .claims()
                    .for_each(|claim| telemetry.forget_operation(claim));
                return entry.fail(&error);
            }
        };
        let mut replies = replies.into_iter().skip(entry.ends_deadlock.into());
        if !entry.renewals.is_empty() {
            let renewed = match replies.next() {
                Some(Reply::Renewed(renewed)) => renewed,
                other => {
                    unreachable!("the first command was a renewal, but its reply is {other:?}")
                }
            };
            entry.reply_to_renewals(&renewed);
        }
        for (reply_to, reply) in std::mem::take(&mut entry.reply_to).into_iter().zip(replies) {
            if let (ReplyTo::Stream(pending), Reply::Operated(reply)) = (&reply_to, &reply) {
                telemetry.record_reply(pending.kind, pending.claim, reply);
            }
            reply_to.send(reply);
        }
    }

    /// Refuses all queued commands, because this node does not lead.
    fn reject_all(&self) {
        let (renewals, lease_renewals, commands) = {
            let mut queue = self.lock();
            queue.deadlocks.clear();
            (
                std::mem::take(&mut queue.renewals),
                std::mem::take(&mut queue.lease_renewals),
                std::mem::take(&mut queue.commands),
            )
        };
        for (_renewal, caller) in lease_renewals {
            drop(caller.send(Err(ProposeError::NotLeader))); // the caller may have stopped waiting
        }
        for (renewal, outbox) in renewals {
            outbox.push_renewal(convert::renewal_not_leader(renewal.session, renewal.number));
        }
        for (_command, reply_to) in commands {
            reply_to.fail(ProposeError::NotLeader);
        }
    }

    /// Held only for a few lines, never across an await.
    fn lock(&self) -> MutexGuard<'_, ProposalQueue> {
        self.0.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ProposalQueue {
    fn take_lease_renewals(&mut self) -> Option<(Command, ReplyTo)> {
        let mut value_count = 0;
        let first = self.lease_renewals.iter().take(ENTRY_LEASE_RENEWALS_MAX);
        let fitting = first.take_while(|(renewal, _)| {
            value_count += usize::from(renewal.value.is_some());
            value_count <= VALUE_RENEWALS_MAX
        });
        let count = fitting.count();
        let renewals = self.lease_renewals.drain(..count);
        let waiting = renewals.filter(|(_, caller)| !caller.is_closed());
        let (renewals, callers): (Vec<_>, Vec<_>) = waiting.unzip();
        let is_empty = renewals.is_empty();
        (!is_empty).then(|| {
            (
                Command::RenewLeases(renewals),
                ReplyTo::LeaseCallers(callers),
            )
        })
    }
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

/// An entry serves many traces. So its span has a trace of its own, and links to the spans of its operations.
fn entry_span(entry: &ProposedEntry) -> SpanHandle {
    let operations = || entry.reply_to.iter().filter_map(ReplyTo::span);
    let span = SpanHandle::linked("raft.entry", operations());
    if span.is_recording() {
        span.set_integer(names::LOCK_ENTRY_COMMANDS, entry.command_count);
        operations().for_each(|operation| operation.link_span(&span));
    }
    span
}

impl ProposedEntry {
    /// The claims of the sidecars' operations.
    fn claims(&self) -> impl Iterator<Item = ClaimRef> {
        self.reply_to.iter().filter_map(|reply_to| match reply_to {
            ReplyTo::Stream(pending) => Some(pending.claim),
            ReplyTo::Caller(_) | ReplyTo::LeaseCallers(_) | ReplyTo::Nobody => None,
        })
    }

    /// Arrival of the first operation of a sidecar.
    fn oldest_arrival(&self) -> Option<Instant> {
        self.reply_to.iter().find_map(|reply_to| match reply_to {
            ReplyTo::Stream(pending) => Some(pending.arrived),
            ReplyTo::Caller(_) | ReplyTo::LeaseCallers(_) | ReplyTo::Nobody => None,
        })
    }

    fn reply_to_renewals(&mut self, replies: &[RenewalReply]) {
        let renewals = std::mem::take(&mut self.renewals);
        for ((renewal, outbox), reply) in renewals.into_iter().zip(replies) {
            outbox.push_renewal(convert::encode_renewal_reply(
                renewal.session,
                renewal.number,
                reply,
            ));
        }
    }

    fn fail(&mut self, error: &ProposeError) {
        for (renewal, outbox) in std::mem::take(&mut self.renewals) {
            outbox.push_renewal(convert::renewal_not_leader(renewal.session, renewal.number));
        }
        for reply_to in std::mem::take(&mut self.reply_to) {
            reply_to.fail(error.clone());
        }
    }
}

impl Drop for ProposedEntry {
    fn drop(&mut self) {
        self.fail(&ProposeError::UnknownOutcome);
    }
}

impl ReplyTo {
    fn span(&self) -> Option<&SpanHandle> {
        match self {
            Self::Stream(pending) => Some(&pending.span).filter(|span| span.is_recording()),
            Self::Caller(_) | Self::LeaseCallers(_) | Self::Nobody => None,
        }
    }

    /// Whether the receiver still exists. Otherwise the command is not proposed.
    fn is_waiting(&self) -> bool {
        match self {
            Self::Stream(pending) => pending.outbox.is_current(),
            Self::Caller(sender) => !sender.is_closed(),
            Self::LeaseCallers(_) | Self::Nobody => true,
        }
    }

    fn send(self, reply: Reply) {
        match (self, reply) {
            (Self::Stream(pending), Reply::Operated(reply)) => {
                pending
                    .outbox
                    .push_reply(convert::encode_operation_reply(pending.seq, &reply));
            }
            (Self::Stream(pending), other) => {
                unreachable!("operation {} has the reply {other:?}", pending.seq)
            }
            // The caller may have stopped waiting.
            (Self::Caller(sender), reply) => drop(sender.send(Ok(reply))),
            (Self::LeaseCallers(callers), Reply::LeasesRenewed(renewed)) => {
                for (caller, renewed) in callers.into_iter().zip(renewed) {
                    drop(caller.send(Ok(renewed)));
                }
            }
            (Self::LeaseCallers(_), other) => unreachable!("renewals have the reply {other:?}"),
            (Self::Nobody, _) => {}
        }
    }

    fn fail(self, error: ProposeError) {
        match self {
            Self::Stream(pending) => {
                let answer = convert::operation_not_leader(pending.seq);
                pending.outbox.push_reply(answer);
            }
            Self::Caller(sender) => drop(sender.send(Err(error))),
            Self::LeaseCallers(callers) => {
                for caller in callers {
                    drop(caller.send(Err(error.clone())));
                }
            }
            Self::Nobody => {}
        }
    }
}

/// Nodes of an earlier release drop the fields that they do not know, and would get another table.
fn remove_newer_fields(group: &RaftGroup, commands: &mut [Command]) {
    if !group
        .applied_table()
        .read(|table, _| table.has(Feature::AppInfo))
    {
        for info in commands.iter_mut().flat_map(Command::claim_infos_mut) {
            info.app = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use sidelock_table::id::{RenewalNumber, SessionId};

    use super::*;

    /// The number of renewals in each command, if every `value_every`th of `count` renewals has a value.
    fn command_sizes(count: usize, value_every: usize) -> Vec<usize> {
        let mut queue = ProposalQueue::default();
        let mut receivers = Vec::new();
        for number in 1..=count {
            let renewal = LeaseRenewal {
                claim: ClaimRef {
                    session: SessionId(1),
                    seq: Seq(number as u64),
                },
                ttl_ms: 0,
                based_on: RenewalNumber(1),
                value: (number % value_every == 0).then(|| "value".into()),
                is_last: false,
            };
            let (caller, receiver) = oneshot::channel();
            queue.lease_renewals.push_back((renewal, caller));
            receivers.push(receiver);
        }
        std::iter::from_fn(|| queue.take_lease_renewals())
            .map(|(command, _)| match command {
                Command::RenewLeases(renewals) => renewals.len(),
                other => panic!("not renewals: {other:?}"),
            })
            .collect()
    }

    #[test]
    fn renewals_beyond_a_limit_go_into_the_next_command() {
        assert_eq!(command_sizes(300, 1), [128, 128, 44]);
        assert_eq!(command_sizes(300, 2), [257, 43]);
        assert_eq!(command_sizes(1_500, 100), [1_024, 476]);
    }
}
