//! Calls that wait for the leader. Each [`QueryClass`] has its own limit, and the most urgent class goes first in a frame.

use std::time::Duration;

use super::calls::Call;
use crate::cluster_client::frame::{
    CallReply, CallRequest, CallResponse, NodeRefusal, OutgoingCall,
};
use crate::cluster_client::pending_requests::{
    PendingRequest, PendingRequests, RequestKind, StreamRole,
};
use crate::ids::{CallerId, StreamRef};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::reply::DurableReply;
use sidelock_wire::convert::durable::DurableRequest;
use sidelock_wire::query_class::QueryClass;

/// With this many new durable claims, waits for their grants, or give-backs, further ones are refused as overload.
pub const DURABLE_REQUESTS_MAX: usize = 10_000;
/// The same for renewals and releases, and for the reads before them. Room for the give-backs and for a request on each
/// connection of the sidecar.
pub const UPKEEP_REQUESTS_MAX: usize = 30_000;

/// Where a call waits until it is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallLane {
    class: QueryClass,
    /// Whether its calls always ignore [`StreamRole::query_barrier`].
    passes_barrier: bool,
}

pub type QueuedCall = PendingRequest<CallLane, Call>;

#[derive(Debug)]
pub struct CallQueue {
    requests: PendingRequests<CallLane, Call>,
    counts: [usize; QueryClass::ALL.len()],
    take_count: usize,
    watch_count: usize,
    /// Whether all lookups ignore [`StreamRole::query_barrier`], because a renewal may depend on them.
    renewals_pass_barrier: bool,
}

impl Default for CallQueue {
    fn default() -> Self {
        Self {
            requests: PendingRequests::new(RequestKind::Call),
            counts: Default::default(),
            take_count: 0,
            watch_count: 0,
            renewals_pass_barrier: false,
        }
    }
}

impl CallQueue {
    /// False if too many calls of its class are pending. Calls on which no claim depends share the limit of reads.
    pub fn has_room_for(&self, call: &Call, has_room_for_read: bool) -> bool {
        let class = own_class(call.class());
        let count = self.count(class);
        match (class, &call.message) {
            // Each new claim can cause a give-back. Those are repeated, and must leave room for the apps.
            (_, CallRequest::Durable(DurableRequest::Release(it))) if it.attempt.is_some() => {
                count < DURABLE_REQUESTS_MAX
            }
            (QueryClass::Upkeep | QueryClass::Lookup, _) => count < UPKEEP_REQUESTS_MAX,
            (QueryClass::Claim | QueryClass::GrantWait, _) => count < DURABLE_REQUESTS_MAX,
            (QueryClass::Read, _) => has_room_for_read,
        }
    }

    /// Adds a call that ends at the deadline. A call for an app has the app's caller id. All others have an id of their own.
    pub fn start(&mut self, caller: CallerId, call: Call, deadline: Instant) {
        let (class, awaits_quorum) = (own_class(call.class()), call.message.wait().is_zero());
        self.counts[class as usize] += 1;
        self.take_count += usize::from(call.is_take());
        self.watch_count += usize::from(call.is_watch());
        let lane = CallLane {
            class,
            passes_barrier: class == QueryClass::Upkeep || call.completes_renewal,
        };
        self.requests
            .insert(caller, lane, call, deadline, awaits_quorum);
    }

    pub fn of_caller(&self, caller: CallerId) -> Option<&QueuedCall> {
        self.requests.get(self.requests.id_of(caller)?)
    }

    pub fn take_count(&self) -> usize {
        self.take_count
    }

    pub fn watch_count(&self) -> usize {
        self.watch_count
    }

    pub fn count(&self, class: QueryClass) -> usize {
        self.counts[class as usize]
    }

    pub fn let_renewals_pass_barrier(&mut self, is_allowed: bool) {
        self.renewals_pass_barrier = is_allowed;
    }

    pub fn has_calls_for(&self, stream: StreamRef, role: StreamRole) -> bool {
        self.requests.has_unsent() && self.calls_for(stream, role).next().is_some()
    }

    fn calls_for(&self, stream: StreamRef, role: StreamRole) -> impl Iterator<Item = u64> {
        let lanes_of = |class| {
            [true, false].map(|passes_barrier| CallLane {
                class,
                passes_barrier,
            })
        };
        let unsent_of = move |lane: CallLane| {
            let passes = lane.passes_barrier
                || (lane.class == QueryClass::Lookup && self.renewals_pass_barrier);
            let unsent = self.requests.unsent(lane);
            unsent.take_while(move |(_, call)| passes || !role.holds_back(call.caller))
        };
        let classes = QueryClass::ALL.into_iter().filter(move |_| role.is_leader);
        classes
            .flat_map(lanes_of)
            .flat_map(unsent_of)
            .filter(move |(_, call)| call.refused_by != Some(stream))
            .filter(move |(_, call)| role.is_attached || !call.request.message.needs_session())
            .map(|(id, _)| id)
    }

    /// Takes up to `limit` calls that are to be sent on this stream.
    pub fn take_calls(
        &mut self,
        stream: StreamRef,
        role: StreamRole,
        limit: usize,
    ) -> Vec<OutgoingCall> {
        let mut ids: Vec<u64> = self.calls_for(stream, role).take(limit).collect();
        self.order_key_changes(&mut ids);
        let calls = ids.into_iter().filter_map(|id| {
            let call = self.requests.mark_sent(id, stream)?;
            let mut request = call.request.message.clone();
            if let CallRequest::Durable(DurableRequest::Get { wait_ms, .. }) = &mut request
                && !call.may_wait()
            {
                *wait_ms = 0;
            }
            Some(OutgoingCall { id, request })
        });
        calls.collect()
    }

    /// Within a frame, the changes of Redis clients keep the order of their arrival, whatever their class. Otherwise a release
    /// would pass the take that its connection has sent before it.
    fn order_key_changes(&self, ids: &mut [u64]) {
        let changes_keys = |id: u64| {
            let request = self.requests.get(id).map(|call| &call.request.message);
            matches!(request, Some(CallRequest::Durable(DurableRequest::Transact(it))) if !it.changes.is_empty())
        };
        let places: Vec<&mut u64> = ids.iter_mut().filter(|id| changes_keys(**id)).collect();
        let mut sorted: Vec<u64> = places.iter().map(|id| **id).collect();
        sorted.sort_unstable();
        for (place, id) in places.into_iter().zip(sorted) {
            *place = id;
        }
    }

    /// A node has answered. `None` if the call continues at another node.
    pub fn handle_response(
        &mut self,
        stream: StreamRef,
        response: CallResponse,
    ) -> Option<(QueuedCall, Result<CallReply, NodeRefusal>)> {
        self.requests.sent_on(response.id, stream)?;
        let needs_other_node = match &response.result {
            Ok(_) => !response.linearizable,
            Err(refusal) => refusal.needs_leader(),
        };
        if needs_other_node {
            self.requests.retry_elsewhere(response.id);
            return None;
        }
        let call = self.finish(response.id)?;
        let result = match call.times_sent {
            1 => response.result,
            _ => response.result.map(without_queue_time),
        };
        Some((call, result))
    }

    /// There is no quorum, so all calls end.
    pub fn handle_quorum_loss(&mut self) -> Vec<QueuedCall> {
        std::iter::from_fn(|| self.finish(self.requests.oldest()?)).collect()
    }

    /// Whether a node may have received the pending request of this caller.
    pub fn was_sent(&self, caller: CallerId) -> bool {
        self.of_caller(caller).is_some_and(|it| it.times_sent > 0)
    }

    /// The caller has left.
    pub fn cancel(&mut self, caller: CallerId) {
        if let Some(id) = self.requests.id_of(caller) {
            self.finish(id);
        }
    }

    pub fn pop_due(&mut self, now: Instant, extension: Duration) -> Option<QueuedCall> {
        self.finish(self.requests.next_due(now, extension)?)
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.requests.next_deadline()
    }

    pub fn awaits_quorum(&self) -> bool {
        self.requests.awaits_quorum()
    }

    pub fn remove_stream(&mut self, stream: StreamRef) {
        self.requests.remove_stream(stream);
    }

    /// Calls that wait at an earlier leader go to this one. Breaks and votes stay, because a second copy has another effect.
    pub fn follow_leader(&mut self, leader: StreamRef) {
        if mutants::is_active(Mutant::WaitsStayWithOldLeader) {
            return;
        }
        self.requests.resend(|on, call| {
            let is_repeatable = !matches!(
                call.request.message,
                CallRequest::Break { .. } | CallRequest::Durable(DurableRequest::Vote(_))
            );
            on != leader && is_repeatable
        });
    }

    pub fn allow_retry_on(&mut self, stream: StreamRef) {
        self.requests.allow_retry_on(stream);
    }

    fn finish(&mut self, id: u64) -> Option<QueuedCall> {
        let call = self.requests.remove(id)?;
        self.counts[call.lane.class as usize] -= 1;
        self.take_count -= usize::from(call.request.is_take());
        self.watch_count -= usize::from(call.request.is_watch());
        Some(call)
    }
}

/// The first copy of a resent request may have begun the lease, before the leader had the copy that it has answered.
fn without_queue_time(mut reply: CallReply) -> CallReply {
    if mutants::is_active(Mutant::ResentTakeCredited) {
        return reply;
    }
    if let CallReply::Durable(durable) = &mut reply
        && let DurableReply::Found(claim) = &mut **durable
    {
        claim.queued_ms = 0;
    }
    reply
}

/// Each class has its own limit and its own place in a frame.
fn own_class(class: QueryClass) -> QueryClass {
    if mutants::is_active(Mutant::RenewalsCountAsReads) {
        return QueryClass::Read;
    }
    class
}
