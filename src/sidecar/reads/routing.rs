//! All reads of this sidecar: those that wait for the cluster, and the cache of earlier responses.

use std::time::Duration;

use super::cache::ReadCache;
use super::pending::{FinishedRead, PendingReads, ReadOutcome, StreamRole};
use crate::cluster_client::frame::{OutgoingQuery, QueryResponse, ReadReply, ReadRequest};
use crate::ids::{CallerId, StreamRef};
use crate::service::{Consistency, LockView, Page, ReadResult};
use sidelock_platform::clock::Instant;
use sidelock_platform::memory_budget::MemoryBudget;
use sidelock_table::claim::Mode;
use sidelock_wire::query_class::QueryClass;

/// Pending reads and the cache.
#[derive(Debug)]
pub struct Reads {
    pending: PendingReads,
    cache: ReadCache,
}

impl Reads {
    pub fn new(memory: &MemoryBudget) -> Self {
        Self {
            pending: PendingReads::default(),
            cache: ReadCache::new(memory),
        }
    }

    /// Starts a read that goes to the cluster. False if too many of its class are pending.
    #[must_use]
    pub fn start(
        &mut self,
        caller: CallerId,
        request: (ReadRequest, QueryClass),
        consistency: Consistency,
        has_leader: bool,
        deadline: Instant,
    ) -> bool {
        self.pending
            .start(caller, request, consistency, has_leader, deadline)
    }

    /// Whether a query can be sent on this stream.
    pub fn has_queries_for(&self, stream: StreamRef, role: StreamRole) -> bool {
        self.pending.has_queries_for(stream, role)
    }

    /// Whether the upkeep of durable claims may overtake an earlier release.
    pub fn let_renewals_pass_barrier(&mut self, is_allowed: bool) {
        self.pending.let_renewals_pass_barrier(is_allowed);
    }

    /// Takes the queries that are to be sent on this stream.
    pub fn take_queries(&mut self, stream: StreamRef, role: StreamRole) -> Vec<OutgoingQuery> {
        self.pending.take_queries(stream, role)
    }

    /// A node has answered. `None` if the read continues at another node.
    pub fn handle_response(
        &mut self,
        now: Instant,
        stream: StreamRef,
        response: QueryResponse,
    ) -> Option<(FinishedRead, ReadOutcome)> {
        let finished = self.pending.handle_response(stream, response);
        if let Some((_, ReadOutcome::Answered(result))) = &finished {
            self.cache_result(now, result);
        }
        finished
    }

    /// There is no quorum. Returns the reads that need one.
    pub fn handle_quorum_loss(&mut self) -> Vec<FinishedRead> {
        self.pending.handle_quorum_loss()
    }

    /// Reads that any node can answer go to this one, or to another preferred one.
    pub fn prefer(&mut self, stream: StreamRef) {
        self.pending.prefer(stream);
    }

    /// A stream has ended. Its reads go to other nodes.
    pub fn remove_stream(&mut self, stream: StreamRef) {
        self.pending.remove_stream(stream);
    }

    /// A node leads (again) and can answer what it has refused before.
    pub fn allow_retry_on(&mut self, stream: StreamRef) {
        self.pending.allow_retry_on(stream);
    }

    /// Whether a node may have received the pending request of this caller.
    pub fn was_sent(&self, caller: CallerId) -> bool {
        self.pending.was_sent(caller)
    }

    /// The caller has left.
    pub fn cancel(&mut self, caller: CallerId) {
        self.pending.cancel(caller);
    }

    /// The next read whose deadline has passed.
    pub fn pop_due(&mut self, now: Instant, extension: Duration) -> Option<FinishedRead> {
        self.pending.pop_due(now, extension)
    }

    /// When the next read ends.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.pending.next_deadline()
    }

    /// Whether a read waits that a quorum would have answered.
    pub fn awaits_quorum(&self) -> bool {
        self.pending.awaits_quorum()
    }

    /// The last known state, if the app accepts that. `own` is what this sidecar knows of a lock that its claims hold.
    pub fn read_cached(
        &self,
        now: Instant,
        request: &ReadRequest,
        consistency: Consistency,
        own: Option<ReadResult<LockView>>,
    ) -> Option<ReadResult<ReadReply>> {
        if consistency == Consistency::Linearizable {
            return None;
        }
        match request {
            ReadRequest::Lock {
                name,
                after_revision,
                ..
            } => {
                let cached = self.cache.lock(name, now);
                let read = match own {
                    Some(own) => merge_cached_view(own, cached),
                    None => cached?,
                };
                let has_changed = after_revision.is_none_or(|after| read.value.revision > after);
                has_changed.then(|| read.map(ReadReply::Lock))
            }
            ReadRequest::Locks {
                prefix,
                state,
                limit,
                after_name,
            } => {
                let limit = usize::try_from(*limit).unwrap_or(usize::MAX);
                let page = self.cache.locks(prefix, *state, limit, after_name, now)?;
                Some(page.map(|page: Page<_>| ReadReply::Locks(page)))
            }
            ReadRequest::History { .. }
            | ReadRequest::HistoryAfter(_)
            | ReadRequest::Verify { .. }
            | ReadRequest::Diagnostics(_)
            | ReadRequest::Durable(_)
            | ReadRequest::Break { .. } => None,
        }
    }

    fn cache_result(&mut self, now: Instant, read: &ReadResult<ReadReply>) {
        let read_at = Instant::from_boot(now.since_boot().saturating_sub(read.age));
        match &read.value {
            ReadReply::Lock(view) => self.cache.insert(view, read_at),
            ReadReply::Locks(page) => page
                .items
                .iter()
                .for_each(|view| self.cache.insert(view, read_at)),
            ReadReply::History(_)
            | ReadReply::Verify(_)
            | ReadReply::Break(_)
            | ReadReply::Durable(_)
            | ReadReply::Diagnostics(_) => {}
        }
    }
}

/// Combines this sidecar's own claims, which are current, with the last known claims of others.
fn merge_cached_view(
    own: ReadResult<LockView>,
    cached: Option<ReadResult<LockView>>,
) -> ReadResult<LockView> {
    let Some(mut view) = cached else {
        return own;
    };
    let own_session = own.value.holders.first().map(|one| one.claim.session);
    let is_exclusive = own
        .value
        .holders
        .iter()
        .any(|one| one.mode == Mode::Exclusive);
    let others = view.value.holders.drain(..);
    let others = others.filter(|one| !is_exclusive && Some(one.claim.session) != own_session);
    let holders: Vec<_> = own.value.holders.into_iter().chain(others).collect();
    view.value.holder_count = u32::try_from(holders.len()).unwrap_or(u32::MAX);
    view.value.holders = holders;
    view.value.revision = view.value.revision.max(own.value.revision);
    view
}
