//! Operations for the cluster. Each gets a number when it is sent, and is sent again until it is answered. Numbers have
//! no gaps and are never used for another operation.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;

use super::backoff::ResendBackoff;
use super::concurrency_limit::{ConcurrencyLimit, LIMIT_MIN};
use crate::ids::{CallerId, ClaimKey, LocalLockId};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::claim::ClaimInfo;
use sidelock_table::command::{DelegationReturn, Operation, RetainedClaim, SequencedOperation};
use sidelock_table::effect::Effect;
use sidelock_table::id::{CLAIM_ID_BYTES_MAX, Generation, Seq, SessionId};
use sidelock_wire::FRAME_FULL_BYTES;

/// A frame has at most this many operations, so that the first does not wait long for the last.
const FRAME_OPERATIONS_MAX: usize = 2_048;
/// One return of a delegation has at most this many claims, so that frames and commands do not grow with the number of
/// claims.
const RETURNED_CLAIMS_MAX: usize = 256;
/// The estimated size of these claims is at most about this.
const RETURNED_CLAIMS_BYTES_MAX: usize = 256 << 10;

/// Size of a claim id, an owner, a trace id, an app and some numbers.
const CLAIM_INFO_BYTES_MAX: usize = 2 * CLAIM_ID_BYTES_MAX + ClaimInfo::DETAIL_BYTES_MAX + 160;

/// The purpose of an operation. It decides how the reply is handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperationPurpose {
    /// Requests a claim, or a lock as a delegation if possible.
    Request(RequestTarget),
    /// Releases or cancels the claim with this number.
    Release(Seq),
    /// Withdraws the claim, which has this number, unless it is granted.
    Withdraw(ClaimKey, Seq),
    /// Leaves the minimum hold of the claim with this number to the cluster.
    KeepMinHold(Seq),
    /// Publishes the value of a claim for this caller.
    PublishValue(ClaimKey, CallerId),
    /// Returns a delegation. This many claims keep the lock; they get the number of the operation and the next ones.
    ReturnDelegation(u32),
    /// Requests more tokens for a delegation.
    RefillTokens(LocalLockId),
    /// Reports something to the cluster. The reply does not matter.
    Notify,
    /// Closes the session.
    CloseSession(CallerId),
}

impl OperationPurpose {
    fn target(self) -> Option<RequestTarget> {
        match self {
            Self::Request(target) => Some(target),
            _ => None,
        }
    }
}

/// The purpose of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestTarget {
    /// One claim.
    Claim(ClaimKey),
    /// All claims that wait for a lock at this sidecar.
    LocalLock(LocalLockId),
}

/// An operation that has a number. It stays here until it and all earlier ones are answered.
#[derive(Debug)]
struct QueuedOperation {
    seq: Seq,
    operation: Operation,
    purpose: OperationPurpose,
    /// The `traceparent` of the request, until it was sent.
    traceparent: Option<Arc<str>>,
    was_sent: bool,
    /// A release whose caller does not wait for the reply.
    is_async: bool,
    is_answered: bool,
    /// When a claim was requested. `None` for other operations.
    requested_at: Option<Instant>,
}

/// An operation and the `traceparent` of the request that caused it.
pub type TracedOperation = (Operation, Option<Arc<str>>);

/// Operations that wait to be sent or answered.
#[derive(Debug)]
pub struct OperationQueue {
    /// Requests without a number. Some may not be needed any more.
    unsent_requests: VecDeque<(RequestTarget, Instant)>,
    /// Limits the requests that wait to be sent or answered.
    concurrency_limit: ConcurrencyLimit,
    resend_backoff: ResendBackoff,
    /// By number, without gaps.
    pending: VecDeque<QueuedOperation>,
    /// How many of `pending` were sent on the present stream.
    sent_count: usize,
    /// How many of `pending` are requests.
    requests_in_flight: usize,
    /// Unanswered requests for durable claims. They have no number, but count against the same limit.
    durable_requests: usize,
    /// The number of the next operation.
    next_seq: Seq,
    /// Queries of callers after each of these wait until the operations up to its number are answered. Oldest first.
    query_barriers: VecDeque<(CallerId, Seq)>,
    /// Events for holders that have overtaken the reply with their grant, in order of arrival.
    early_events: Vec<Effect>,
    /// The last batch had only asynchronous releases, and no flush has followed it.
    has_sent_async: bool,
    /// When to send everything again, if the cluster could not handle it.
    resend_at: Option<Instant>,
    /// Number of operations sent so far, including those that were sent again.
    pub sent_total: u64,
}

impl OperationQueue {
    /// An empty queue for a session that has applied operations up to `applied`.
    pub fn new(applied: Seq) -> Self {
        Self {
            unsent_requests: VecDeque::new(),
            concurrency_limit: ConcurrencyLimit::default(),
            resend_backoff: ResendBackoff::default(),
            pending: VecDeque::new(),
            sent_count: 0,
            requests_in_flight: 0,
            durable_requests: 0,
            next_seq: Seq(applied.0 + 1),
            query_barriers: VecDeque::new(),
            early_events: Vec::new(),
            has_sent_async: false,
            resend_at: None,
            sent_total: 0,
        }
    }

    /// Numbers an operation and returns the number. The operation is sent before requests that have no number yet. It
    /// is never refused, because each belongs to a live claim or delegation.
    pub fn push(&mut self, operation: Operation, purpose: OperationPurpose) -> Seq {
        let seq = self.next_seq;
        let further = operation.extra_seqs();
        self.push_pending((operation, None), purpose, None);
        for _ in 0..further {
            // The operation also uses these numbers. Nothing is sent under them.
            self.push_pending(
                (Operation::CloseSession, None),
                OperationPurpose::Notify,
                None,
            );
            if let Some(queued) = self.pending.back_mut() {
                queued.is_answered = true;
            }
        }
        seq
    }

    /// Returns a delegation, with as many operations as its claims need. The result has the new numbers of these
    /// claims, in their order, and the number of the last operation.
    pub fn push_return(&mut self, mut back: DelegationReturn) -> (Vec<Seq>, Seq) {
        let mut retained = std::mem::take(&mut back.retained).into_iter().peekable();
        let mut named = Vec::new();
        loop {
            let mut part = Vec::new();
            let mut bytes = 0;
            while part.len() < RETURNED_CLAIMS_MAX
                && bytes < RETURNED_CLAIMS_BYTES_MAX
                && let Some(next) = retained.next()
            {
                bytes += retained_claim_bytes(&next);
                part.push(next);
            }
            let more = retained.peek().is_some();
            let count = u32::try_from(part.len()).unwrap_or(u32::MAX);
            let part = DelegationReturn {
                retained: part,
                has_more: more,
                // The last operation ends the delegation. History gets these with it.
                grant_count: if more { 0 } else { back.grant_count },
                ended: if more {
                    Vec::new()
                } else {
                    std::mem::take(&mut back.ended)
                },
                ..back
            };
            let seq = self.push(
                Operation::ReturnDelegation(part),
                OperationPurpose::ReturnDelegation(count),
            );
            let end = seq.0.saturating_add(u64::from(count));
            named.extend((seq.0..end).map(Seq));
            if !more {
                return (named, seq);
            }
        }
    }

    /// Numbers a request that waits to be sent, so that it comes before everything that is pushed later.
    pub fn assign_seq_now(
        &mut self,
        target: RequestTarget,
        build: impl FnOnce(Seq) -> Option<TracedOperation>,
    ) {
        let Some(place) = self
            .unsent_requests
            .iter()
            .rposition(|(pending, _)| *pending == target)
        else {
            return;
        };
        if let Some((_, since)) = self.unsent_requests.remove(place)
            && let Some(request) = build(self.next_seq)
        {
            self.push_pending(request, OperationPurpose::Request(target), Some(since));
        }
    }

    /// Keeps the queries of later callers behind all operations that have a number now. Queries have no number, so they could
    /// pass an operation at the leader.
    pub fn hold_queries_after(&mut self, caller: CallerId) {
        if let Some(last) = self.pending.back() {
            self.query_barriers.push_back((caller, last.seq));
        }
    }

    /// The number that the next operation gets.
    pub fn next_seq(&self) -> Seq {
        self.next_seq
    }

    /// Nobody waits for the replies to the releases from this number on.
    pub fn mark_async(&mut self, first: Seq) {
        let newest_first = self.pending.iter_mut().rev();
        for queued in newest_first.take_while(|it| it.seq >= first) {
            queued.is_async = queued.operation.released_claim().is_some();
        }
    }

    /// Whether the leader may be keeping the last batch for its next entry.
    pub fn has_sent_async(&self) -> bool {
        self.has_sent_async
    }

    /// A frame asks the leader to propose the asynchronous releases now.
    pub fn record_flush(&mut self) {
        self.has_sent_async = false;
    }

    /// Queries of callers after this one must not be sent yet.
    pub fn query_barrier(&self) -> Option<CallerId> {
        self.query_barriers.front().map(|(caller, _)| *caller)
    }

    /// Whether one more claim can be requested.
    pub fn has_capacity(&self) -> bool {
        self.open_requests() < self.concurrency_limit.in_flight_max()
    }

    /// Whether this sidecar has enough open requests to be the cause of slow replies.
    pub fn is_busy(&self) -> bool {
        self.open_requests() >= LIMIT_MIN / 2
    }

    /// How long requests wait for their replies at present.
    pub fn average_delay(&self) -> Duration {
        self.concurrency_limit.average_delay()
    }

    pub fn set_durable_requests(&mut self, count: usize) {
        self.durable_requests = count;
    }

    /// A request for a durable claim from `since` was answered.
    pub fn record_durable_reply(&mut self, now: Instant, since: Instant) {
        let under_way = self.open_requests() + 1;
        self.concurrency_limit.record_reply(now, since, under_way);
    }

    fn open_requests(&self) -> usize {
        self.unsent_requests.len() + self.requests_in_flight + self.durable_requests
    }

    /// Adds a request, which gets its number when it is sent.
    pub fn push_request(&mut self, target: RequestTarget, now: Instant) {
        self.unsent_requests.push_back((target, now));
    }

    /// Whether [`Self::next_batch`] has something to send.
    pub fn has_unsent(&self) -> bool {
        self.sent_count < self.pending.len() || !self.unsent_requests.is_empty()
    }

    /// Whether nothing waits to be sent or answered.
    pub fn is_idle(&self) -> bool {
        self.pending.is_empty() && self.unsent_requests.is_empty()
    }

    /// How many operations are not answered.
    pub fn unanswered_count(&self) -> usize {
        self.pending
            .iter()
            .filter(|queued| !queued.is_answered)
            .count()
    }

    /// Whether an operation with this purpose waits to be sent or answered. Searches the whole queue.
    pub fn is_unanswered(&self, purpose: OperationPurpose) -> bool {
        let mut pending = self.pending.iter();
        pending.any(|queued| queued.purpose == purpose && !queued.is_answered)
    }

    /// Claims whose request waits to be sent or answered.
    pub fn claims_awaiting_reply(&self) -> Vec<ClaimKey> {
        let sent = self.pending.iter().filter(|queued| !queued.is_answered);
        let sent = sent.filter_map(|queued| queued.purpose.target());
        let targets = sent.chain(self.unsent_requests.iter().map(|(target, _)| *target));
        let claims = targets.filter_map(|target| match target {
            RequestTarget::Claim(key) => Some(key),
            RequestTarget::LocalLock(_) => None,
        });
        claims.collect()
    }

    /// Removes the requests that are not sent yet, because their claims were refused.
    pub fn clear_unsent_requests(&mut self) {
        self.unsent_requests.clear();
    }

    /// The operations of the next frame, and the traces of those that are sent for the first time. `build` makes a
    /// request with a number, or returns `None` if the request is not needed any more.
    pub fn next_batch(
        &mut self,
        session: SessionId,
        generation: Generation,
        mut build: impl FnMut(RequestTarget, Seq) -> Option<TracedOperation>,
    ) -> (Vec<SequencedOperation>, Vec<(Seq, Arc<str>)>) {
        let acked = Seq(self.first_unanswered().0 - 1);
        let (mut operations, mut traces) = (Vec::new(), Vec::new());
        let mut bytes = 0;
        while operations.len() < FRAME_OPERATIONS_MAX && bytes < FRAME_FULL_BYTES {
            if self.sent_count == self.pending.len() && !self.assign_next_seq(&mut build) {
                break;
            }
            let queued = &mut self.pending[self.sent_count];
            self.resend_backoff.record_send(queued.seq);
            self.sent_count += 1;
            self.sent_total += u64::from(!queued.is_answered);
            if queued.is_answered {
                continue;
            }
            queued.was_sent = true;
            self.has_sent_async = queued.is_async && (self.has_sent_async || operations.is_empty());
            traces.extend(queued.traceparent.take().map(|trace| (queued.seq, trace)));
            bytes += operation_bytes(&queued.operation);
            operations.push(SequencedOperation {
                session,
                generation,
                seq: queued.seq,
                acked,
                operation: queued.operation.clone(),
            });
        }
        (operations, traces)
    }

    /// An operation was answered. Returns its purpose and, for a request, how long it waited. `None` if it was answered
    /// before.
    pub fn record_reply(
        &mut self,
        seq: Seq,
        now: Instant,
    ) -> Option<(OperationPurpose, Option<Duration>)> {
        let first = self.pending.front()?.seq.0;
        let place = usize::try_from(seq.0.checked_sub(first)?).ok()?;
        let queued = self.pending.get_mut(place)?;
        if queued.is_answered {
            return None;
        }
        queued.is_answered = true;
        let (purpose, since) = (queued.purpose, queued.requested_at);
        self.resend_backoff.record_reply();
        if let Some(since) = since {
            let under_way = self.open_requests();
            self.concurrency_limit.record_reply(now, since, under_way);
        }
        if purpose.target().is_some() {
            self.requests_in_flight -= 1;
        }
        while self
            .pending
            .front()
            .is_some_and(|queued| queued.is_answered)
        {
            self.pending.pop_front();
            self.sent_count = self.sent_count.saturating_sub(1);
        }
        let unanswered = self.first_unanswered();
        let barriers = &mut self.query_barriers;
        barriers.drain(..barriers.partition_point(|(_, last)| *last < unanswered));
        Some((purpose, since.map(|since| now.since(since))))
    }

    /// Keeps an event for a holder until the request is answered, and returns any other event. Before the reply, the event would
    /// find no holder, and its revision would make the grant look outdated.
    pub fn defer_if_early(&mut self, event: Effect) -> Option<Effect> {
        if !self.is_early(&event) {
            return Some(event);
        }
        self.early_events.push(event);
        None
    }

    /// Takes the deferred events whose request is answered.
    pub fn take_due_events(&mut self) -> Vec<Effect> {
        let events = std::mem::take(&mut self.early_events).into_iter();
        let due;
        (self.early_events, due) = events.partition(|it| self.is_early(it));
        due
    }

    fn is_early(&self, event: &Effect) -> bool {
        let (Effect::BreakRequested { claim, .. } | Effect::LeaveRequested { claim, .. }) = event
        else {
            return false;
        };
        let place = self.pending.binary_search_by_key(&claim.seq, |it| it.seq);
        place.is_ok_and(|place| {
            let queued = &self.pending[place];
            queued.purpose.target().is_some() && !queued.is_answered
        })
    }

    /// The first number without an answer, or the next number.
    pub fn first_unanswered(&self) -> Seq {
        self.pending
            .front()
            .map_or(self.next_seq, |queued| queued.seq)
    }

    /// There is a new stream: all unanswered operations are sent again, unchanged.
    pub fn resend_on_new_stream(&mut self, now: Instant) {
        self.concurrency_limit.record_outage_end(now);
        self.resend_all();
    }

    /// Sends all unanswered operations again, unchanged.
    pub fn resend_all(&mut self) {
        if mutants::is_active(Mutant::NotSentAgain) {
            return;
        }
        self.sent_count = 0;
        self.resend_at = None;
    }

    /// Sends all unanswered operations again a little later, because the cluster could not handle one.
    pub fn resend_later(&mut self, now: Instant, rng: &mut StdRng) {
        if self.resend_at.is_none() {
            self.resend_at = Some(now + self.resend_backoff.next_pause(rng));
        }
    }

    /// When to call [`Self::resend_all`].
    pub fn resend_at(&self) -> Option<Instant> {
        self.resend_at
    }

    /// The session is lost. Requests that were not sent go to the next one. Returns the purposes of operations that
    /// will never be answered, and the requests that had a number but were not sent.
    pub fn reset(&mut self) -> (Vec<OperationPurpose>, Vec<RequestTarget>) {
        let mut before = std::mem::replace(self, Self::new(Seq(0)));
        let (mut unanswered, mut unsent) = (Vec::new(), Vec::new());
        for queued in before
            .pending
            .into_iter()
            .filter(|queued| !queued.is_answered)
        {
            let target = queued.purpose.target();
            match target.zip(queued.requested_at).filter(|_| !queued.was_sent) {
                Some((target, since)) => {
                    before.unsent_requests.push_back((target, since));
                    unsent.push(target);
                }
                None => unanswered.push(queued.purpose),
            }
        }
        (
            self.unsent_requests,
            self.concurrency_limit,
            self.sent_total,
        ) = (
            before.unsent_requests,
            before.concurrency_limit,
            before.sent_total,
        );
        (unanswered, unsent)
    }

    /// Sets the next number for a session that has applied operations up to `applied`.
    pub fn set_last_applied(&mut self, applied: Seq) {
        self.next_seq = Seq(applied.0.saturating_add(1));
    }

    fn assign_next_seq(
        &mut self,
        build: &mut impl FnMut(RequestTarget, Seq) -> Option<TracedOperation>,
    ) -> bool {
        while let Some((target, since)) = self.unsent_requests.pop_front() {
            if let Some(request) = build(target, self.next_seq) {
                self.push_pending(request, OperationPurpose::Request(target), Some(since));
                return true;
            }
        }
        false
    }

    fn push_pending(
        &mut self,
        (operation, trace): TracedOperation,
        purpose: OperationPurpose,
        since: Option<Instant>,
    ) {
        self.requests_in_flight += usize::from(purpose.target().is_some());
        self.pending.push_back(QueuedOperation {
            seq: self.next_seq,
            operation,
            purpose,
            traceparent: trace,
            was_sent: false,
            is_async: false,
            is_answered: false,
            requested_at: since,
        });
        self.next_seq = Seq(self.next_seq.0.saturating_add(1));
    }
}

/// Estimates the encoded size of an operation.
fn operation_bytes(operation: &Operation) -> usize {
    match operation {
        Operation::Acquire(acquire)
        | Operation::AcquireReserved { acquire, .. }
        | Operation::Delegate { acquire, .. } => {
            acquire.message_bytes_without_info() + CLAIM_INFO_BYTES_MAX
        }
        Operation::SetValue { value, .. } => value.len() + 32,
        Operation::ReturnDelegation(back) => {
            let retained = back.retained.iter().map(retained_claim_bytes);
            retained.sum::<usize>() + CLAIM_INFO_BYTES_MAX * back.ended.len() + 64
        }
        Operation::ReportInUse { .. } | Operation::ReassignWaiter { .. } => CLAIM_INFO_BYTES_MAX,
        Operation::Denied(lock) => lock.as_str().len() + 32,
        Operation::ReportTurn(_) => CLAIM_INFO_BYTES_MAX + 64,
        Operation::Release(_)
        | Operation::Withdraw { .. }
        | Operation::KeepMinHold(_)
        | Operation::RefillTokens { .. }
        | Operation::CloseSession => 64,
    }
}

fn retained_claim_bytes(retained: &RetainedClaim) -> usize {
    retained.message_bytes_without_info() + CLAIM_INFO_BYTES_MAX
}
