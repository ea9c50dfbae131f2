//! Step 6 of a claim: queues the requests of all streams, hands the leader's entries to Raft, and sends the replies.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesOrdered, StreamExt};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

use super::effect_dispatcher::EffectDispatcher;
use super::proposed_entry::{PendingOperation, ProposedEntry, ReplyTo};
use super::stream_outbox::StreamOutbox;
use crate::raft::group::{ProposeError, RaftGroup};
use crate::raft::leadership::Slowness;
use crate::reports::leader_telemetry::{self, LeaderTelemetry};
use sidelock_leader::NextEntry;
use sidelock_leader::proposals::next_entry::{Proposal, Proposals};
use sidelock_leader::proposals::proposal_queue::{EntryContents, SidecarKey};
use sidelock_platform::clock::Instant;
use sidelock_table::command::{Command, Renewal, SequencedOperation};
use sidelock_table::id::ClaimRef;
use sidelock_table::reply::Reply;
use sidelock_table::version::NEWEST;
use sidelock_telemetry::spans::traces::SpanHandle;

/// How often the leader of a new cluster repeats the proposal of the table version.
const FINALIZE_RETRY_PAUSE: Duration = Duration::from_millis(50);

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
    proposals: Proposals<ReplyTo>,
    /// See [`Proposer::finalize_first`].
    finalizes_first: bool,
    /// The Raft group has stopped, so nothing is accepted any more.
    closed: bool,
}

/// An entry that was applied, or has failed.
struct WrittenEntry {
    entry: ProposedEntry,
    result: Result<Vec<Reply>, ProposeError>,
    collect_time: Duration,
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
    pub(crate) fn new(dispatcher: Arc<EffectDispatcher>) -> Self {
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

    /// Changes what waits for the log.
    pub(crate) fn with_proposals<T>(&self, change: impl FnOnce(&mut Proposals<ReplyTo>) -> T) -> T {
        let mut state = self.lock();
        let result = change(&mut state.proposals);
        let (needs_wake, is_closed) = (state.proposals.take_wake(), state.closed);
        drop(state);
        if is_closed {
            self.reject_all();
        } else if needs_wake {
            self.0.wake.notify_one();
        }
        result
    }

    /// `proposal` is what the stream's gate has made of the renewal.
    pub fn enqueue_renewal(&self, renewal: Renewal, proposal: Proposal, origin: RequestOrigin) {
        self.enqueue(
            origin.sidecar,
            proposal,
            ReplyTo::Renewal(renewal, origin.outbox),
        );
    }

    /// Queues an operation of a sidecar. `span` ends with the reply. The sidecar sends a refused operation again after a pause,
    /// because the numbers of its operations have no gaps.
    pub fn enqueue_operation(
        &self,
        operate: SequencedOperation,
        is_async: bool,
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
        let proposal = Proposal::of_operation(operate, is_async);
        self.enqueue(origin.sidecar, proposal, reply_to);
    }

    fn enqueue(&self, sidecar: SidecarKey, proposal: Proposal, reply_to: ReplyTo) {
        if let Err(refused) = self.with_proposals(|it| it.push(sidecar, proposal, reply_to)) {
            if let Some(pending) = refused.operation() {
                self.0.telemetry.forget_operation(pending.claim);
            }
            refused.fail(ProposeError::NotLeader);
        }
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
        let proposal = Proposal::Command(command);
        Ok(self.propose_timed(proposal, origin).await?.0)
    }

    /// The same, and for how long the command was queued. No node can have applied it before the end of that time.
    ///
    /// # Errors
    /// See [`Self::propose`].
    pub async fn propose_timed(
        &self,
        proposal: Proposal,
        origin: &RequestOrigin,
    ) -> Result<(Reply, Duration), RequestFailure> {
        let arrived = self.0.telemetry.now();
        let (sender, receiver) = oneshot::channel();
        let reply_to = ReplyTo::Caller(sender, Arc::clone(&origin.outbox));
        self.with_proposals(|it| it.push(origin.sidecar, proposal, reply_to))
            .map_err(|_refused| RequestFailure::Overloaded)?;
        let result = receiver.await.unwrap_or(Err(ProposeError::UnknownOutcome));
        let (reply, entry_started) = result.map_err(RequestFailure::Proposal)?;
        Ok((reply, entry_started.since(arrived)))
    }

    /// Proposes entries until the Raft group stops.
    pub(crate) async fn run(self, group: RaftGroup) {
        let mut leadership = group.leadership();
        loop {
            let serving = leadership.borrow_and_update().serving;
            self.0.telemetry.set_serving(serving);
            // This drops the entries in flight. Their outcome is unknown, and sidecars safely send their operations again.
            let has_stopped = tokio::select! {
                biased;
                changed = leadership.wait_for(|it| it.serving != serving) => changed.is_err(),
                () = self.propose_entries(&group), if serving => false,
                () = self.reject_commands(&group), if !serving => false,
            };
            self.lock().proposals.abandon_entries();
            self.0.telemetry.abandon_proposals();
            if has_stopped {
                break;
            }
        }
        self.lock().closed = true;
        self.reject_all();
    }

    async fn propose_entries(&self, group: &RaftGroup) {
        if self.lock().finalizes_first {
            propose_newest_version(group).await;
        }
        let (dispatcher, telemetry) = (&self.0.dispatcher, &self.0.telemetry);
        let leadership = group.leadership();
        let watched_after = |after, count| dispatcher.watchers().locks_after(after, count);
        let mut in_flight = FuturesOrdered::new();
        loop {
            let has_slow_disk = matches!(leadership.borrow().slowness, Some(Slowness::Disk(_)));
            let (next, now) = group.applied_table().read(|table, index| {
                let (mut leader, mut state) = (dispatcher.leader(), self.lock());
                let (now, proposals) = (telemetry.now(), &mut state.proposals);
                proposals.set_slow_disk(has_slow_disk);
                let next = leader.next_entry(now, (table, index), proposals, &watched_after);
                (next, now)
            });
            let until = match next {
                NextEntry::Propose(contents) => {
                    in_flight.push_back(self.write_entry(group, contents, now));
                    None
                }
                NextEntry::Wait(until) => until,
            };
            let woken = async {
                match until {
                    Some(until) => drop(timeout(until.since(now), self.wait_for_commands()).await),
                    None => self.wait_for_commands().await,
                }
            };
            tokio::select! {
                biased;
                Some(written) = in_flight.next() => self.finish_entry(written),
                () = woken => {}
            }
        }
    }

    /// If the future is dropped, the receivers of the replies learn that the outcome is unknown.
    fn write_entry(
        &self,
        group: &RaftGroup,
        contents: EntryContents<ReplyTo>,
        collected_from: Instant,
    ) -> impl Future<Output = WrittenEntry> {
        let on_synced = contents.awaited_sync.map(|number| {
            let proposer = self.clone();
            Box::new(move || proposer.with_proposals(|it| it.record_sync(number))) as _
        });
        let mut entry = ProposedEntry::new(contents, on_synced, &self.0.telemetry);
        async move {
            let commands = std::mem::take(&mut entry.commands);
            WrittenEntry {
                result: group.propose_with(commands, &entry.local).await,
                collect_time: entry.started.since(collected_from),
                entry,
            }
        }
    }

    fn finish_entry(&self, written: WrittenEntry) {
        let (dispatcher, telemetry) = (&self.0.dispatcher, &self.0.telemetry);
        let WrittenEntry {
            entry,
            result,
            collect_time,
        } = written;
        let (now, count) = (telemetry.now(), entry.request_count());
        self.lock().proposals.finish_entry(now, result.is_ok());
        if result.is_err() {
            return entry.send_replies(result, telemetry);
        }
        dispatcher.leader().on_committed(now, entry.started);
        entry.send_replies(result, telemetry);
        let work = collect_time + dispatcher.last_apply_time() + telemetry.now().since(now);
        self.lock().proposals.record_work(count, work);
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

    /// Refuses all queued commands, because this node does not lead.
    fn reject_all(&self) {
        let receivers = self.lock().proposals.take_receivers();
        receivers.for_each(|reply_to| reply_to.fail(ProposeError::NotLeader));
    }

    /// Held only for a few lines, never across an await.
    fn lock(&self) -> MutexGuard<'_, ProposerState> {
        self.0.state.lock()
    }
}
