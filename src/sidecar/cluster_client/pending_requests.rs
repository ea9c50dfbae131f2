//! Requests without a number in the session, from their start to their response: on which stream each was sent, and when it
//! times out. The queue of calls and that of reads each have their own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::ids::{CallerId, StreamRef};
use sidelock_platform::clock::Instant;

/// Calls and queries share one message, and a refusal has only the id. So calls have even ids, and queries odd ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestKind {
    Call = 0,
    Query = 1,
}

impl RequestKind {
    pub fn of_id(id: u64) -> Self {
        match id % 2 {
            0 => Self::Call,
            _ => Self::Query,
        }
    }
}

/// What a node can answer on a stream.
#[derive(Debug, Clone, Copy)]
pub struct StreamRole {
    pub is_leader: bool,
    /// Whether the stream is attached to the session.
    pub is_attached: bool,
    /// Calls and linearizable queries of later callers wait, because an earlier release is still on its way.
    pub query_barrier: Option<CallerId>,
}

impl StreamRole {
    pub fn holds_back(self, caller: CallerId) -> bool {
        self.query_barrier.is_some_and(|barrier| caller >= barrier)
    }
}

#[derive(Debug)]
pub struct PendingRequest<L, T> {
    pub caller: CallerId,
    pub lane: L,
    pub request: T,
    pub times_sent: u32,
    /// A node that has refused the request. Another one may answer.
    pub refused_by: Option<StreamRef>,
    sent_on: Option<StreamRef>,
    deadline: Instant,
}

impl<L, T> PendingRequest<L, T> {
    /// A long poll that is sent again must not wait, or it would outlast its deadline. Its caller polls for the rest of the time.
    pub fn may_wait(&self) -> bool {
        self.times_sent <= 1
    }
}

/// Requests of the type `T`. Until it is sent, each waits in a lane `L`.
#[derive(Debug)]
pub struct PendingRequests<L, T> {
    last_id: u64,
    pending: BTreeMap<u64, PendingRequest<L, T>>,
    ids_by_caller: BTreeMap<CallerId, u64>,
    unsent: BTreeSet<(L, u64)>,
    /// Requests that a quorum answers at once. Long polls are not among them: their silence does not mean that the quorum is
    /// lost.
    awaiting_quorum: BTreeSet<u64>,
    by_deadline: BTreeSet<(Instant, u64)>,
}

impl<L: Copy + Ord, T> PendingRequests<L, T> {
    pub fn new(kind: RequestKind) -> Self {
        Self {
            last_id: kind as u64,
            pending: BTreeMap::new(),
            ids_by_caller: BTreeMap::new(),
            unsent: BTreeSet::new(),
            awaiting_quorum: BTreeSet::new(),
            by_deadline: BTreeSet::new(),
        }
    }

    /// Returns the id of the request.
    pub fn insert(
        &mut self,
        caller: CallerId,
        lane: L,
        request: T,
        deadline: Instant,
        awaits_quorum: bool,
    ) -> u64 {
        self.last_id += 2;
        let id = self.last_id;
        let pending = PendingRequest {
            caller,
            lane,
            request,
            times_sent: 0,
            refused_by: None,
            sent_on: None,
            deadline,
        };
        self.pending.insert(id, pending);
        self.ids_by_caller.insert(caller, id);
        self.unsent.insert((lane, id));
        self.by_deadline.insert((deadline, id));
        if awaits_quorum {
            self.awaiting_quorum.insert(id);
        }
        id
    }

    pub fn remove(&mut self, id: u64) -> Option<PendingRequest<L, T>> {
        let pending = self.pending.remove(&id)?;
        self.ids_by_caller.remove(&pending.caller);
        self.unsent.remove(&(pending.lane, id));
        self.by_deadline.remove(&(pending.deadline, id));
        self.awaiting_quorum.remove(&id);
        Some(pending)
    }

    pub fn count(&self) -> usize {
        self.pending.len()
    }

    pub fn get(&self, id: u64) -> Option<&PendingRequest<L, T>> {
        self.pending.get(&id)
    }

    /// `None` unless the request awaits its response on this stream.
    pub fn sent_on(&self, id: u64, stream: StreamRef) -> Option<&PendingRequest<L, T>> {
        self.get(id).filter(|it| it.sent_on == Some(stream))
    }

    pub fn id_of(&self, caller: CallerId) -> Option<u64> {
        self.ids_by_caller.get(&caller).copied()
    }

    pub fn oldest(&self) -> Option<u64> {
        self.pending.keys().next().copied()
    }

    pub fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Oldest first, with their ids.
    pub fn unsent(&self, lane: L) -> impl Iterator<Item = (u64, &PendingRequest<L, T>)> {
        let ids = self.unsent.range((lane, 0)..=(lane, u64::MAX));
        ids.filter_map(|(_, id)| Some((*id, self.pending.get(id)?)))
    }

    pub fn mark_sent(&mut self, id: u64, stream: StreamRef) -> Option<&PendingRequest<L, T>> {
        let pending = self.pending.get_mut(&id)?;
        self.unsent.remove(&(pending.lane, id));
        pending.sent_on = Some(stream);
        pending.times_sent = pending.times_sent.saturating_add(1);
        Some(pending)
    }

    /// The node that got the request cannot answer it.
    pub fn retry_elsewhere(&mut self, id: u64) {
        if let Some(pending) = self.pending.get_mut(&id) {
            pending.refused_by = pending.sent_on.take();
            self.unsent.insert((pending.lane, id));
        }
    }

    /// Starts a request anew, in a lane that needs no quorum.
    pub fn fall_back(&mut self, id: u64, lane: L) {
        if let Some(pending) = self.pending.get_mut(&id) {
            self.unsent.remove(&(pending.lane, id));
            (pending.lane, pending.sent_on, pending.refused_by) = (lane, None, None);
            self.unsent.insert((lane, id));
            self.awaiting_quorum.remove(&id);
        }
    }

    /// A stream has ended. Its requests go to other nodes.
    pub fn remove_stream(&mut self, stream: StreamRef) {
        self.resend(|on, _| on == stream);
    }

    /// Sends again the requests that `is_stranded` selects by the stream on which they await their responses.
    pub fn resend(&mut self, is_stranded: impl Fn(StreamRef, &PendingRequest<L, T>) -> bool) {
        for (id, pending) in &mut self.pending {
            if pending.sent_on.is_some_and(|on| is_stranded(on, pending)) {
                pending.sent_on = None;
                self.unsent.insert((pending.lane, *id));
            }
        }
    }

    /// A node leads (again) and can answer what it has refused before.
    pub fn allow_retry_on(&mut self, stream: StreamRef) {
        for (_, id) in &self.unsent {
            if let Some(pending) = self.pending.get_mut(id) {
                pending.refused_by.take_if(|by| *by == stream);
            }
        }
    }

    /// Whether a request waits that a quorum would have answered.
    pub fn awaits_quorum(&self) -> bool {
        !self.awaiting_quorum.is_empty()
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.by_deadline.first().map(|(at, _)| *at)
    }

    /// The id of a request whose deadline has passed by `extension`.
    pub fn next_due(&self, now: Instant, extension: Duration) -> Option<u64> {
        let (at, id) = *self.by_deadline.first()?;
        (at + extension <= now).then_some(id)
    }
}
