//! The sidecar's session with the cluster: the lease, the operations under way, the streams to the nodes, and what is
//! known of the quorum.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::lease::{AttachOutcome, RETRY_PAUSE, SessionConfig, SessionLease, earliest};
use super::node_reports::NodeReports;
use super::operation_queue::{OperationPurpose, OperationQueue, RequestTarget, TracedOperation};
use super::quorum::QuorumMonitor;
use crate::cluster_client::frame::{
    ConnectFailure, LeaderStatus, NodeReport, OperationResponse, OutgoingFrame, RenewalOutcome,
    RenewalResponse, Slowness,
};
use crate::ids::{CallerId, StreamRef};
use crate::recovery::record::SavedSession;
use crate::service::{ClaimReason, ModeReason, ModeStatus, Outage, SidecarMode};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::claim::{ClaimInfo, ClaimSummary};
use sidelock_table::command::{DelegationReturn, OpenSession, Operation};
use sidelock_table::effect::Effect;
use sidelock_table::id::{ClaimRef, Seq, SessionId, SessionKey};
use sidelock_table::reply::{OperationReply, SequencedReply};
use sidelock_table::views::contention::LOCAL_QUEUE_INTERVAL;
use sidelock_table::views::session_snapshot::SessionSnapshot;

/// A change of the leader that needs a slow disk takes most of the TTL, so the last renewal before it must be recent.
const SLOW_DISK_RENEWALS_PER_TTL: u32 = 10;

/// The session and the connections that it uses.
#[derive(Debug)]
pub struct ClusterSession {
    lease: SessionLease,
    operations: OperationQueue,
    quorum: QuorumMonitor,
    connections: Vec<NodeConnection>,
    /// Streams on which the session was requested before the node has reported whether it is the leader.
    early_requests: BTreeSet<StreamRef>,
    node_reports: NodeReports,
    /// See [`Self::set_contradiction`].
    contradiction: Option<Outage>,
    rng: StdRng,
}

/// One cluster node, as this sidecar knows it.
#[derive(Debug, Clone, Copy, Default)]
struct NodeConnection {
    /// The open stream.
    stream_number: Option<u64>,
    is_leader: bool,
    term: u64,
    slowness: Option<Slowness>,
}

/// The consequence of a response to a renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RenewalEffect {
    /// Nothing: no majority has answered, or the response is about another session.
    None,
    /// A majority has answered.
    Confirmed,
    /// A majority has answered, and the safe deadline lies ahead again. `was_reported` is whether apps were notified
    /// that their claims are in jeopardy.
    SafeAgain {
        /// See above.
        was_reported: bool,
    },
    /// The cluster does not know the session any more.
    SessionLost,
}

/// The consequence of a response to an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OperationEffect {
    /// Nothing yet: the operation is sent again, or was answered before.
    None,
    /// The cluster does not know the session any more.
    SessionLost(ClaimReason),
    /// The operation is done.
    Done {
        /// Why it was sent.
        purpose: OperationPurpose,
        /// The reply; `None` if the cluster does not remember it.
        reply: Option<OperationReply>,
        /// How long a request for a claim waited for its reply.
        took: Option<Duration>,
    },
}

/// A change of the session because time has passed. Each is reported once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SessionTimeouts {
    /// The safe deadline has passed.
    pub is_in_jeopardy: bool,
    /// No quorum was seen for too long.
    pub is_quorum_lost: bool,
}

impl ClusterSession {
    /// No session, and nothing is known of the nodes.
    pub fn new(
        config: SessionConfig,
        node_count: usize,
        no_quorum_after: Duration,
        mut rng: StdRng,
        now: Instant,
    ) -> Self {
        let key = SessionKey(rng.random());
        Self {
            lease: SessionLease::new(config, key, now),
            operations: OperationQueue::new(Seq(0)),
            quorum: QuorumMonitor::new(now, no_quorum_after),
            connections: vec![NodeConnection::default(); node_count],
            early_requests: BTreeSet::new(),
            node_reports: NodeReports::default(),
            contradiction: None,
            rng,
        }
    }

    /// Takes over the session of an earlier process.
    pub fn resume(&mut self, saved: SavedSession, now: Instant) {
        self.lease = SessionLease::resume(self.lease.config().clone(), saved, now);
    }

    /// The session's id, once it is open.
    pub fn id(&self) -> Option<SessionId> {
        self.lease.id()
    }

    pub fn lease(&self) -> &SessionLease {
        &self.lease
    }

    pub fn operations(&self) -> &OperationQueue {
        &self.operations
    }

    pub fn quorum(&self) -> &QuorumMonitor {
        &self.quorum
    }

    pub fn node_reports(&self) -> &NodeReports {
        &self.node_reports
    }

    /// A claim of this sidecar as others see it.
    pub fn summary(&self, seq: Seq, info: ClaimInfo) -> ClaimSummary {
        let session = self.id().unwrap_or(SessionId(0));
        ClaimSummary {
            claim: ClaimRef { session, seq },
            info,
            identity: self.identity().clone(),
        }
    }

    /// Name of this sidecar, for people.
    pub fn identity(&self) -> &Arc<str> {
        self.lease.identity()
    }

    // Streams to the nodes.

    /// A stream to a node is open.
    pub fn add_stream(&mut self, now: Instant, stream: StreamRef) {
        // Nodes can be discovered later.
        if self.connections.len() <= stream.node {
            self.connections
                .resize(stream.node + 1, NodeConnection::default());
        }
        self.update_connection(now, stream.node, |connection| {
            connection.stream_number = Some(stream.number);
            connection.is_leader = false;
        });
    }

    /// A stream has ended.
    pub fn remove_stream(&mut self, now: Instant, stream: StreamRef) {
        if !self.is_current_stream(stream) {
            return;
        }
        self.node_reports.remove_report(stream.node);
        self.update_connection(now, stream.node, |connection| {
            connection.stream_number = None;
            connection.is_leader = false;
        });
        // The node may have been part of the quorum. So the next renewal is sent at once.
        self.lease.renew_by(now);
    }

    /// An attempt to keep a stream to a node has ended, with this failure if there was one.
    pub fn record_connect_failure(&mut self, node: usize, failure: Option<ConnectFailure>) {
        self.early_requests.retain(|stream| stream.node != node);
        self.node_reports.record_failure(node, failure);
    }

    /// The open stream to each node.
    pub fn streams(&self) -> impl Iterator<Item = StreamRef> {
        (0..self.connections.len()).filter_map(|node| self.stream_to(node))
    }

    /// The open stream to a node.
    pub fn stream_to(&self, node: usize) -> Option<StreamRef> {
        let number = self.connections.get(node)?.stream_number?;
        Some(StreamRef { node, number })
    }

    /// Whether the stream is open and the newest to its node.
    pub fn is_current_stream(&self, stream: StreamRef) -> bool {
        self.stream_to(stream.node) == Some(stream)
    }

    /// The stream to the leader. Of several, that with the greatest index, which is the tunnel if there is one.
    pub fn leader_stream(&self) -> Option<StreamRef> {
        let connections = self.connections.iter().enumerate();
        let leaders = connections.filter(|(_, connection)| connection.is_leader);
        leaders
            .filter_map(|(node, it)| Some((it.term, node, it.stream_number?)))
            .max()
            .map(|(_, node, number)| StreamRef { node, number })
    }

    /// Whether a stream to any node is open.
    pub fn has_connection(&self) -> bool {
        self.streams().next().is_some()
    }

    /// A node has reported what it knows of its cluster.
    pub fn record_node_report(&mut self, stream: StreamRef, report: NodeReport) {
        self.node_reports.record_report(stream.node, report);
    }

    /// While most configured nodes contradict the sidecar's cluster, the mode is read-only. The quorum does not count as lost, so
    /// holders can still renew and release their locks.
    pub fn set_contradiction(&mut self, contradiction: Option<Outage>) {
        self.contradiction = contradiction;
    }

    pub fn is_contradicted(&self) -> bool {
        self.contradiction.is_some()
    }

    /// Why requests are not answered, if they are not.
    pub fn outage(&self) -> Outage {
        if let Some(contradiction) = &self.contradiction {
            return contradiction.clone();
        }
        match self.quorum.slowness() {
            Some(slowness) => self.node_reports.slow_outage(slowness),
            None => self.node_reports.outage(),
        }
    }

    /// Whether the sidecar waits for a leader, or for an answer that needs a quorum.
    pub fn awaits_quorum(&self, now: Instant) -> bool {
        self.quorum.loss_deadline().is_some() || self.quorum.is_lost(now)
    }

    /// A node has reported whether it is the leader.
    pub fn handle_leader_status(&mut self, now: Instant, stream: StreamRef, status: LeaderStatus) {
        let before = self.connections[stream.node];
        // A node that was deposed and elected again has forgotten the sessions of its streams.
        let was_reelected = before.is_leader && (!status.is_leader || before.term != status.term);
        if was_reelected && self.lease.is_attached_to(stream) {
            self.lease.detach(None);
        }
        self.update_connection(now, stream.node, |connection| {
            connection.is_leader = status.is_leader;
            connection.term = status.term;
            connection.slowness = status.slowness;
        });
        self.renew_sooner_for_slow_disk();
        if self.leader_stream().is_none() {
            self.quorum.suspect_since(now, status.no_quorum_for);
        }
        // Only the leader handles the early request.
        let was_requested_early =
            self.early_requests.remove(&stream) && status.is_leader && !status.has_open_failed;
        if was_requested_early && self.leader_stream() == Some(stream) {
            self.lease.await_attached(stream);
            return;
        }
        // Together with an early request, the session may have been requested twice. The failed request has then ended what the
        // first one had opened.
        let is_bound = self.lease.is_opening_on(stream) || self.lease.is_attached_to(stream);
        if status.is_leader && is_bound && (status.has_open_failed || was_reelected) {
            self.lease.detach(Some(now + RETRY_PAUSE));
        }
    }

    fn renew_sooner_for_slow_disk(&mut self) {
        if let Some(Slowness::Disk(_) | Slowness::SpareDisk(_)) = self.quorum.slowness()
            && !self.lease.is_resting()
        {
            let ttl = self.lease.config().ttl;
            self.lease.renew_within(ttl / SLOW_DISK_RENEWALS_PER_TTL);
        }
    }

    /// Changes a connection. If that changes the leader, nothing more is sent to the old one.
    fn update_connection(
        &mut self,
        now: Instant,
        node: usize,
        change: impl FnOnce(&mut NodeConnection),
    ) {
        let before = self.leader_stream();
        change(&mut self.connections[node]);
        let leader = self.leader_stream();
        if before != leader {
            self.lease.detach(None);
        }
        if leader.is_none() {
            self.quorum.suspect(now);
        }
        if let Some(leader) = leader {
            self.quorum
                .set_slowness(self.connections[leader.node].slowness);
        }
    }

    // The lease.

    pub fn ttl(&self) -> Duration {
        self.lease.config().ttl
    }

    /// Sends no regular renewal before this time, or before [`Self::resume_renewals`].
    pub fn pause_renewals(&mut self, until: Instant) {
        self.lease.postpone_renewal(until);
    }

    pub fn resume_renewals(&mut self, now: Instant) {
        self.lease.renew_by(now);
    }

    /// See [`SessionLease::record_use`].
    pub fn record_use(&mut self, now: Instant) {
        self.lease.record_use(now);
    }

    /// Whether the session uses this stream.
    pub fn is_attached_to(&self, stream: StreamRef) -> bool {
        self.lease.is_attached_to(stream)
    }

    /// The leader has attached the stream to a session. `None` if that was not requested on this stream.
    pub fn handle_attached(
        &mut self,
        now: Instant,
        stream: StreamRef,
        snapshot: &SessionSnapshot,
    ) -> Option<AttachOutcome> {
        self.lease.handle_attached(now, stream, snapshot)
    }

    /// A node has answered a renewal.
    pub fn handle_renewal(&mut self, now: Instant, response: RenewalResponse) -> RenewalEffect {
        if self.lease.id() != Some(response.session) {
            return RenewalEffect::None;
        }
        match response.outcome {
            RenewalOutcome::Renewed(ttl) | RenewalOutcome::Resting(ttl) => {
                let was_safe = self.safe_deadline(now).is_some();
                let was_reported = self.lease.handle_renewed(now, response.number, ttl);
                if response.outcome == RenewalOutcome::Resting(ttl) {
                    self.lease.start_rest(now);
                }
                match !was_safe && self.safe_deadline(now).is_some() {
                    true => RenewalEffect::SafeAgain { was_reported },
                    false => RenewalEffect::Confirmed,
                }
            }
            RenewalOutcome::UnknownSession => RenewalEffect::SessionLost,
            // A later renewal was applied before. Or a later process has attached, and then the deadline passes.
            RenewalOutcome::Superseded => RenewalEffect::Confirmed,
            RenewalOutcome::NotLeader => {
                self.lease.renew_by(now + RETRY_PAUSE);
                RenewalEffect::None
            }
        }
    }

    /// The session's safe deadline, if it has not passed.
    pub fn safe_deadline(&self, now: Instant) -> Option<Instant> {
        self.lease.safe_deadline(now)
    }

    /// The session is lost. The next one opens under a new key.
    pub fn restart(&mut self) {
        let key = SessionKey(self.rng.random());
        self.lease.restart(key);
    }

    // Operations.

    /// Numbers an operation and sends it with the next frame.
    pub fn push(&mut self, now: Instant, operation: Operation, purpose: OperationPurpose) -> Seq {
        self.quorum.suspect(now);
        self.operations.push(operation, purpose)
    }

    /// Returns a delegation. The result has the numbers of the claims that continue without it, and the number of the
    /// last operation.
    pub fn push_return(&mut self, now: Instant, back: DelegationReturn) -> (Vec<Seq>, Seq) {
        self.quorum.suspect(now);
        self.operations.push_return(back)
    }

    /// See [`OperationQueue::hold_queries_after`].
    pub fn hold_queries_after(&mut self, caller: CallerId) {
        self.operations.hold_queries_after(caller);
    }

    /// See [`OperationQueue::mark_async`].
    pub fn mark_async(&mut self, first: Seq) {
        self.operations.mark_async(first);
    }

    /// See [`OperationQueue::record_flush`].
    pub fn record_flush(&mut self) {
        self.operations.record_flush();
    }

    /// Whether one more claim can be requested.
    pub fn has_capacity(&self) -> bool {
        self.operations.has_capacity()
    }

    /// So many requests for durable claims are unanswered. They count for [`Self::has_capacity`].
    pub fn set_durable_requests(&mut self, count: usize) {
        self.operations.set_durable_requests(count);
    }

    /// A request for a durable claim from `since` was answered.
    pub fn record_durable_reply(&mut self, now: Instant, since: Instant) {
        self.operations.record_durable_reply(now, since);
    }

    /// Requests a claim or a lock. The caller has checked [`Self::has_capacity`], unless it was requested before.
    pub fn push_request(&mut self, now: Instant, target: RequestTarget) {
        self.quorum.suspect(now);
        self.operations.push_request(target, now);
    }

    /// Numbers a request now, so that the cluster gets it before all that is pushed later.
    pub fn assign_seq_now(
        &mut self,
        target: RequestTarget,
        build: impl FnOnce(Seq) -> Option<TracedOperation>,
    ) {
        self.operations.assign_seq_now(target, build);
    }

    /// See [`OperationQueue::defer_if_early`].
    pub fn defer_if_early(&mut self, event: Effect) -> Option<Effect> {
        self.operations.defer_if_early(event)
    }

    /// See [`OperationQueue::take_due_events`].
    pub fn take_due_events(&mut self) -> Vec<Effect> {
        self.operations.take_due_events()
    }

    /// A node has answered an operation.
    pub fn handle_operation(
        &mut self,
        now: Instant,
        response: OperationResponse,
    ) -> OperationEffect {
        let reply = match response.reply {
            Some(SequencedReply::Gap { expected })
                if expected < self.operations.first_unanswered() =>
            {
                // The cluster has forgotten what it had acknowledged: this is another session.
                return OperationEffect::SessionLost(ClaimReason::SessionLost);
            }
            // The outcome is unknown. The operation goes again under the same number.
            None | Some(SequencedReply::Gap { .. }) => {
                self.operations.resend_later(now, &mut self.rng);
                return OperationEffect::None;
            }
            Some(SequencedReply::Superseded) => {
                self.lease.detach(Some(now + RETRY_PAUSE));
                return OperationEffect::None;
            }
            Some(SequencedReply::UnknownSession) => {
                return OperationEffect::SessionLost(ClaimReason::SessionExpired);
            }
            Some(SequencedReply::Forgotten) => None,
            Some(SequencedReply::Applied(reply)) => Some(reply),
        };
        match self.operations.record_reply(response.seq, now) {
            Some((purpose, took)) => OperationEffect::Done {
                purpose,
                reply,
                took,
            },
            None => OperationEffect::None,
        }
    }

    /// The session is lost: nothing that was sent will be answered. Returns the purposes of these operations, and the
    /// requests that had a number but were not sent. The latter go to the next session.
    pub fn drop_operations(&mut self) -> (Vec<OperationPurpose>, Vec<RequestTarget>) {
        self.operations.reset()
    }

    /// Operations are numbered from here on: the cluster has applied those up to `applied`.
    pub fn start_numbering(&mut self, applied: Seq) {
        self.operations.set_last_applied(applied);
    }

    /// A new stream is attached. All unanswered operations go again, with the same numbers.
    pub fn resend_on_new_stream(&mut self, now: Instant) {
        self.operations.resend_on_new_stream(now);
    }

    /// Removes requests that are not sent yet, because their claims were refused.
    pub fn clear_unsent_requests(&mut self) {
        self.operations.clear_unsent_requests();
    }

    /// How long requests wait for their replies at present.
    pub fn average_delay(&self) -> Duration {
        self.operations.average_delay()
    }

    // Frames.

    /// The request for the first session, which can be the first frame of a stream. If the node turns out to be the leader,
    /// this has saved a round trip. Other nodes ignore the request.
    pub fn request_early(&mut self, now: Instant, stream: StreamRef) -> Option<OpenSession> {
        if self.lease.was_opened() || self.leader_stream().is_some() {
            return None;
        }
        self.early_requests.insert(stream);
        self.quorum.suspect(now);
        Some(self.lease.open_request())
    }

    /// Whether [`Self::fill_frame`] would add something to a frame for this stream.
    pub fn has_frame(&self, now: Instant, stream: StreamRef) -> bool {
        self.leader_stream() == Some(stream)
            && (self.lease.should_open(stream, now)
                || (self.lease.is_attached_to(stream)
                    && (self.lease.should_renew(now) || self.operations.has_unsent())))
    }

    /// Adds what the leader is to get: the request for the session, a renewal, operations.
    pub fn fill_frame(
        &mut self,
        now: Instant,
        stream: StreamRef,
        frame: &mut OutgoingFrame,
        build: impl FnMut(RequestTarget, Seq) -> Option<TracedOperation>,
    ) {
        if self.leader_stream() != Some(stream) {
            return;
        }
        if self.lease.should_open(stream, now) {
            frame.open_session = Some(self.lease.start_opening(stream));
            self.quorum.suspect(now);
        }
        if !self.lease.is_attached_to(stream) {
            return;
        }
        if self.lease.should_renew(now) {
            frame.renewals.extend(self.lease.start_renewal(now));
            self.renew_sooner_for_slow_disk();
            self.quorum.suspect(now);
        }
        if let Some(session) = self.lease.id() {
            let generation = self.lease.generation();
            (frame.operations, frame.traceparents) =
                self.operations.next_batch(session, generation, build);
            frame.is_async = self.operations.has_sent_async() && !frame.operations.is_empty();
        }
    }

    // The quorum and the mode.

    /// A majority has answered something. `reads_waiting` is whether reads wait for a quorum.
    pub fn confirm_quorum(&mut self, now: Instant, reads_waiting: bool) {
        let is_waiting = reads_waiting || self.has_unanswered_work();
        self.quorum.confirm(now, is_waiting);
        self.node_reports.record_quorum();
    }

    /// A read was refused for a reason that does not show whether there is a quorum.
    pub fn clear_suspicion(&mut self, now: Instant, reads_waiting: bool) {
        if self.leader_stream().is_some() && !reads_waiting && !self.has_unanswered_work() {
            self.quorum.clear_suspicion(now);
        }
    }

    /// Something is sent that needs a quorum.
    pub fn suspect_quorum(&mut self, now: Instant) {
        self.quorum.suspect(now);
    }

    /// Renews the session before unanswered requests make the quorum count as lost.
    pub fn probe_quorum(&mut self, now: Instant) {
        self.lease.renew_by(now + self.quorum.timeout() / 6);
    }

    /// Claims wait at this sidecar. The leader learns of them with the next renewal.
    pub fn report_soon(&mut self, now: Instant) {
        self.lease.renew_by(now + LOCAL_QUEUE_INTERVAL);
    }

    /// Whether no quorum was seen for too long.
    pub fn is_quorum_lost(&self, now: Instant) -> bool {
        self.quorum.is_lost(now)
    }

    /// How long requests are held while no quorum is seen.
    pub fn no_quorum_after(&self) -> Duration {
        self.quorum.timeout()
    }

    /// See [`QuorumMonitor::extension`].
    pub fn timeout_extension(&self) -> Duration {
        self.quorum.extension()
    }

    fn has_unanswered_work(&self) -> bool {
        !self.operations.is_idle() || self.lease.has_unanswered_renewals()
    }

    /// The mode of the sidecar.
    pub fn mode(&self, now: Instant) -> SidecarMode {
        match self.is_contradicted() {
            true => SidecarMode::ReadOnly,
            false => self.quorum.mode(now, self.lease.is_in_jeopardy(now)),
        }
    }

    /// Whether a delegated lock may be granted: only while the cluster is there, and before the safe deadline.
    pub fn may_grant(&self, now: Instant) -> bool {
        let ignores_deadline = mutants::is_active(Mutant::GrantPastDeadline);
        let is_allowed = match self.mode(now) {
            SidecarMode::Normal => true,
            SidecarMode::ReadOnly => mutants::is_active(Mutant::GrantInReadOnly),
            SidecarMode::Jeopardy => ignores_deadline,
        };
        is_allowed && (self.safe_deadline(now).is_some() || ignores_deadline)
    }

    /// The mode and its reason.
    pub fn mode_status(&self, now: Instant, is_draining: bool) -> ModeStatus {
        let mode = self.mode(now);
        let reason = match mode {
            SidecarMode::ReadOnly => Some(ModeReason::Outage(self.outage().kind())),
            SidecarMode::Jeopardy => Some(ModeReason::Jeopardy),
            SidecarMode::Normal if is_draining => Some(ModeReason::Draining),
            SidecarMode::Normal if self.lease.is_reopening() => Some(ModeReason::SessionLost),
            SidecarMode::Normal if !self.has_capacity() => Some(ModeReason::Overloaded),
            SidecarMode::Normal => None,
        };
        ModeStatus { mode, reason }
    }

    /// Records the mode, from which its duration is counted.
    pub fn record_mode(&mut self, now: Instant, status: ModeStatus) {
        self.quorum.set_mode_status(now, status);
    }

    // Time.

    /// Does what is due, and returns what the lock manager must handle.
    pub fn advance(&mut self, now: Instant) -> SessionTimeouts {
        if self.operations.resend_at().is_some_and(|at| at <= now) {
            self.operations.resend_all();
        }
        let is_quorum_lost = self.quorum.newly_lost(now);
        // A read-only sidecar refuses claims, so only a renewal can show that the quorum is back.
        if is_quorum_lost && self.lease.is_resting() {
            self.lease.renew_by(now);
        }
        SessionTimeouts {
            is_in_jeopardy: self.lease.newly_in_jeopardy(now),
            is_quorum_lost,
        }
    }

    /// When [`Self::advance`] has something to do, or when something is to be sent.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let lease = earliest(self.lease.next_deadline(now), self.operations.resend_at());
        earliest(lease, self.quorum.loss_deadline())
    }
}
