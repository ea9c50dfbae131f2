//! The streams to the nodes, and their frames. A frame for a node has everything that has gathered for it since the last one.
//!
//! Only frames on the newest stream to a node count, and of these only what is about the attached session.

use std::collections::BTreeMap;

use crate::cluster_client::cluster_identity::ClusterLineage;
use crate::cluster_client::frame::{
    ConnectFailure, IncomingFrame, LeaderStatus, OutgoingFrame, StreamExpectation,
};
use crate::cluster_client::pending_requests::StreamRole;
use crate::ids::StreamRef;
use crate::lock_manager::session_claims::local_locks::build_request;
use crate::lock_manager::state::LockManager;
use crate::lock_manager::step::Step;
use crate::outage::Outage;
use crate::service::ClaimReason;
use sidelock_platform::clock::Instant;
use sidelock_table::effect::Effect;

/// Most calls and queries in one frame.
const FRAME_REQUESTS_MAX: usize = 1_000;

impl LockManager {
    /// The open stream to each node.
    pub fn streams(&self) -> impl Iterator<Item = StreamRef> {
        self.session.streams()
    }

    /// A stream to a node is open.
    pub fn add_stream(&mut self, now: Instant, stream: StreamRef) {
        self.session.add_stream(now, stream);
    }

    /// A stream has ended.
    pub fn remove_stream(&mut self, now: Instant, stream: StreamRef) {
        self.calls.remove_stream(stream);
        self.reads.remove_stream(stream);
        self.session.remove_stream(now, stream);
    }

    /// An attempt to keep a stream to a node has ended, with this failure if there was one.
    pub fn record_connect_failure(&mut self, node: usize, failure: Option<ConnectFailure>) {
        self.session.record_connect_failure(node, failure);
    }

    /// Whether most configured nodes contradict the sidecar's cluster. If they do, all waiting claims are refused.
    pub fn set_contradiction(&mut self, now: Instant, contradiction: Option<Outage>) {
        self.session.set_contradiction(contradiction);
        if self.session.is_contradicted() {
            self.step(now).refuse_all_waiters();
        }
        self.advance(now);
    }

    /// A node runs in the same region as this sidecar.
    pub fn prefer_for_reads(&mut self, stream: StreamRef) {
        if self.session.is_current_stream(stream) {
            self.reads.prefer(stream);
        }
    }

    /// The cluster was restored from a backup, which has ended the session. Streams to nodes of the old cluster do not count
    /// any more.
    pub fn change_cluster(&mut self, now: Instant, lineage: ClusterLineage) {
        self.set_lineage(lineage);
        self.promises.clear();
        for stream in self.session.streams().collect::<Vec<_>>() {
            self.remove_stream(now, stream);
        }
        self.step(now)
            .replace_lost_session(ClaimReason::ClusterRestored);
    }

    /// Handles a frame of a node. Each message of the session is a step of its own, so the outcome does not depend on how many
    /// of them share a frame.
    pub fn receive_frame(&mut self, now: Instant, stream: StreamRef, frame: IncomingFrame) {
        if !self.session.is_current_stream(stream) {
            return;
        }
        if let Some(identity) = frame.verified_identity {
            self.errors.set_identity(identity);
        }
        if let Some(report) = frame.node_report {
            self.session.record_node_report(stream, report);
        }
        if let Some(status) = frame.leader_status {
            self.handle_leader_status(now, stream, status);
        }
        if let Some(snapshot) = frame.session_snapshot {
            self.step(now).handle_attached(stream, &snapshot);
        }
        for response in frame.renewal_responses {
            self.step_if_attached(now, stream, |step| step.handle_renewal_response(response));
        }
        for report in frame.wait_reports {
            self.step_if_attached(now, stream, |step| step.handle_wait_report(report));
        }
        // Events come before the replies of the same frame, so that a release that finds no claim knows the reason. The
        // end of the session comes last, because nothing counts after it.
        let is_end = |event: &Effect| matches!(event, Effect::SessionEnded { .. });
        let (session_ends, events): (Vec<_>, Vec<_>) = frame.events.into_iter().partition(is_end);
        self.handle_events(now, stream, events);
        if self.session.is_attached_to(stream)
            && let Some(closed) = frame.closed_locks
        {
            let prefix = &self.name_prefix;
            let is_closed = |name: &_| prefix.add(name).is_ok_and(|it| closed.contains(&it));
            self.claims.end_leave_notices(is_closed);
        }
        for response in frame.operation_responses {
            self.step_if_attached(now, stream, |step| step.handle_operation_response(response));
        }
        let due_events = self.session.take_due_events();
        self.handle_events(now, stream, due_events);
        self.handle_events(now, stream, session_ends);
        let mut step = self.step(now);
        for response in frame.call_responses {
            step.handle_call_response(stream, response);
        }
        for response in frame.query_responses {
            step.handle_query_response(stream, response);
        }
    }

    fn handle_events(&mut self, now: Instant, stream: StreamRef, events: Vec<Effect>) {
        let mut notices = BTreeMap::new();
        for event in events {
            self.step_if_attached(now, stream, |step| step.handle_event(event, &mut notices));
        }
        if self.session.is_attached_to(stream) {
            self.claims.notify_retained_holders(&notices);
        }
    }

    fn step_if_attached(&mut self, now: Instant, stream: StreamRef, act: impl FnOnce(&mut Step)) {
        if self.session.is_attached_to(stream) {
            act(&mut self.step(now));
        }
    }

    fn handle_leader_status(&mut self, now: Instant, stream: StreamRef, status: LeaderStatus) {
        let before = self.session.leader_stream();
        self.session.handle_leader_status(now, stream, status);
        let leader = self.session.leader_stream();
        if let Some(leader) = leader.filter(|_| leader != before) {
            self.calls.follow_leader(leader);
            self.reads.follow_leader(leader);
        }
        if status.is_leader {
            self.calls.allow_retry_on(stream);
            self.reads.allow_retry_on(stream);
        }
    }

    /// The frame that a new stream starts with, if there is one. The node has not answered yet.
    pub fn first_frame(&mut self, now: Instant, stream: StreamRef) -> Option<OutgoingFrame> {
        let open_session = Some(self.session.request_early(now, stream)?);
        Some(OutgoingFrame {
            open_session,
            ..OutgoingFrame::default()
        })
    }

    /// Whether [`Self::take_frame`] has something for this stream.
    pub fn has_frame(&self, now: Instant, stream: StreamRef) -> bool {
        let role = self.stream_role(stream);
        self.session.is_current_stream(stream)
            && (self.session.has_frame(now, stream)
                || self.has_requests_for(stream, role)
                || self.needs_flush(stream, role))
    }

    fn has_requests_for(&self, stream: StreamRef, role: StreamRole) -> bool {
        self.calls.has_calls_for(stream, role) || self.reads.has_queries_for(stream, role)
    }

    /// Whether a call or a query is held back behind a release that the leader may be keeping for its next entry.
    fn needs_flush(&self, stream: StreamRef, mut role: StreamRole) -> bool {
        role.query_barrier.take().is_some()
            && role.is_attached
            && self.session.operations().has_sent_async()
            && self.has_requests_for(stream, role)
    }

    /// The next frame. `now` must be read right before this call, and the frame must be sent after it: the safe
    /// deadline counts from `now`.
    pub fn take_frame(&mut self, now: Instant, stream: StreamRef) -> Option<OutgoingFrame> {
        if !self.session.is_current_stream(stream) {
            return None;
        }
        if self.uses_session() {
            self.session.record_use(now);
        }
        let role = self.stream_role(stream);
        let calls = self.calls.take_calls(stream, role, FRAME_REQUESTS_MAX);
        let room = FRAME_REQUESTS_MAX - calls.len();
        let mut frame = OutgoingFrame {
            calls,
            wants_heartbeats: role.is_leader && self.awaits_event(),
            queries: self.reads.take_queries(stream, role, room),
            ..OutgoingFrame::default()
        };
        let (claims, delegations) = (&mut self.claims, &mut self.delegations);
        let build =
            |target, seq| build_request(claims, delegations, &self.name_prefix, target, seq);
        self.session.fill_frame(now, stream, &mut frame, build);
        if !frame.renewals.is_empty() {
            frame.local_queues = self.take_local_queues(now);
        }
        if self.needs_flush(stream, role) {
            frame.needs_flush = true;
            self.session.record_flush();
        }
        if frame.is_empty() {
            return None;
        }
        self.frames_sent += 1;
        Some(frame)
    }

    /// Whether frames that were taken have long been waiting for the state directory. Their silence then says nothing about
    /// the quorum, and must not hold up the renewals of durable claims.
    pub fn set_frames_delayed(&mut self, now: Instant, are_delayed: bool) {
        self.calls.let_renewals_pass_barrier(are_delayed);
        if are_delayed {
            self.session.probe_quorum(now);
        }
    }

    /// Somebody wants to know the state of the session. If it rests, the next frame renews it.
    pub fn end_rest(&mut self, now: Instant) {
        self.session.record_use(now);
    }

    /// Tells a stream whether its silence matters.
    pub fn expectation_of(&self, now: Instant, stream: StreamRef) -> StreamExpectation {
        let leader = self.session.leader_stream();
        StreamExpectation {
            is_leader: leader == Some(stream),
            has_other_leader: leader.is_some_and(|leader| leader != stream),
            awaits_answer: self.session.awaits_quorum(now),
            awaits_event: self.awaits_event(),
        }
    }

    /// See [`StreamExpectation::awaits_event`].
    fn awaits_event(&self) -> bool {
        self.claims.queued_count() > 0
            || self.calls.next_deadline().is_some()
            || self.reads.next_deadline().is_some()
            || self.delegations.iter().next().is_some()
    }

    /// Everything that makes this true also causes a frame, so [`Self::take_frame`] sees each use.
    fn uses_session(&self) -> bool {
        self.live_claims() > 0 || self.awaits_event() || !self.is_idle() || self.drain.has_started()
    }

    fn stream_role(&self, stream: StreamRef) -> StreamRole {
        StreamRole {
            is_leader: self.session.leader_stream() == Some(stream),
            is_attached: self.session.is_attached_to(stream),
            query_barrier: self.session.operations().query_barrier(),
        }
    }
}
