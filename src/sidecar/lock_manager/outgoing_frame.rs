//! The next frame for a node. It has everything that has gathered for the node since the last one.

use super::lock_effects::build_request;
use super::state::LockManager;
use crate::cluster_client::frame::OutgoingFrame;
use crate::cluster_client::pending_requests::StreamRole;
use crate::ids::StreamRef;
use sidelock_platform::clock::Instant;

/// Most calls and queries in one frame.
const FRAME_REQUESTS_MAX: usize = 1_000;

impl LockManager {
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
                || self.call_queue.has_calls_for(stream, role)
                || self.reads.has_queries_for(stream, role))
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
        let calls = self.call_queue.take_calls(stream, role, FRAME_REQUESTS_MAX);
        let room = FRAME_REQUESTS_MAX - calls.len();
        let mut frame = OutgoingFrame {
            calls,
            wants_heartbeats: role.is_leader && self.awaits_event(),
            queries: self.reads.take_queries(stream, role, room),
            ..OutgoingFrame::default()
        };
        let Self {
            claims,
            delegations,
            session,
            name_prefix,
            ..
        } = self;
        session.fill_frame(now, stream, &mut frame, |target, seq| {
            build_request(claims, delegations, name_prefix, target, seq)
        });
        if frame.is_empty() {
            return None;
        }
        self.frames_sent += 1;
        Some(frame)
    }

    /// Whether frames that were taken have long been waiting for the state directory. Their silence then says nothing about
    /// the quorum, and must not hold up the renewals of durable claims.
    pub fn set_frames_delayed(&mut self, now: Instant, are_delayed: bool) {
        self.call_queue.let_renewals_pass_barrier(are_delayed);
        if are_delayed {
            self.session.probe_quorum(now);
        }
    }

    /// Somebody wants to know the state of the session. If it rests, the next frame renews it.
    pub fn end_rest(&mut self, now: Instant) {
        self.session.record_use(now);
    }

    /// Everything that makes this true also causes a frame, so [`Self::take_frame`] sees each use.
    fn uses_session(&self) -> bool {
        self.live_claims() > 0 || self.awaits_event() || !self.is_idle() || self.is_draining
    }

    fn stream_role(&self, stream: StreamRef) -> StreamRole {
        StreamRole {
            is_leader: self.session.leader_stream() == Some(stream),
            is_attached: self.session.is_attached_to(stream),
            query_barrier: self.session.query_barrier(),
        }
    }
}
