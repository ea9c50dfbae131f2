//! The status for operators: the mode and its reason, the session, the connections, and some counts.

use std::time::Duration;

use super::state::LockManager;
use crate::cluster_client::frame::StreamExpectation;
use crate::ids::StreamRef;
use crate::service::{
    ModeStatus, ModeView, NodeConnectionView, Outage, SessionView, SidecarMode, StatusView,
};
use crate::session::node_reports::KnownLeader;
use sidelock_platform::clock::Instant;
use sidelock_table::id::SessionKey;

impl LockManager {
    /// The mode.
    pub fn mode(&self, now: Instant) -> SidecarMode {
        self.session.mode(now)
    }

    /// The mode and its reason, as of the last step.
    pub fn mode_status(&self) -> ModeStatus {
        self.session.recorded_mode()
    }

    /// Why requests are not answered, if they are not.
    pub fn outage(&self) -> Outage {
        self.session.outage()
    }

    /// The leader that the nodes name, whether or not the sidecar reaches it.
    pub fn known_leader(&self) -> Option<KnownLeader> {
        self.session.known_leader()
    }

    /// The key of the present session, or of the next one.
    pub fn session_key(&self) -> SessionKey {
        self.session.key()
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
    pub(super) fn awaits_event(&self) -> bool {
        self.claims.queued_count() > 0
            || self.call_queue.next_deadline().is_some()
            || self.reads.next_deadline().is_some()
            || self.delegations.iter().next().is_some()
    }

    /// The mode, its reason, and the session.
    pub fn mode_view(&self, now: Instant) -> ModeView {
        let safe_deadline = self.session.safe_deadline(now);
        let confirmed_at = self.session.quorum_confirmed_at();
        ModeView {
            status: self.session.mode_status(now, self.is_draining),
            outage: self
                .session
                .awaits_quorum(now)
                .then(|| self.session.outage()),
            unchanged_for: self.session.mode_duration(now),
            last_quorum_ago: confirmed_at.map(|at| now.since(at)),
            sessions: vec![SessionView {
                session_id: self.session.id().map(|id| id.0),
                safe_for: safe_deadline.map_or(Duration::ZERO, |until| until.since(now)),
                resting_ttl: self.session.is_resting().then(|| self.session.ttl()),
            }],
            clusters: Vec::new(),
        }
    }

    /// The mode, counts and connections. `addresses` are those of the nodes, by index.
    pub fn status_view<'a>(
        &self,
        now: Instant,
        addresses: impl Iterator<Item = (usize, &'a str)>,
    ) -> StatusView {
        let leader = self.session.leader_stream();
        let cores = addresses.map(|(node, address)| NodeConnectionView {
            address: address.to_owned(),
            connected: self.session.stream_to(node).is_some(),
            leader: leader.is_some_and(|leader| leader.node == node),
            through: None,
        });
        StatusView {
            name_prefix: self.name_prefix.own().to_string(),
            shared_prefixes: self.name_prefix.shared().to_vec(),
            mode: self.mode_view(now),
            granted: self.claims.granted_count(),
            queued: self.claims.queued_count(),
            operations_in_flight: self.session.unanswered_count() as u64
                + self.pending_give_backs(),
            frames_sent: self.frames_sent,
            operations_sent: self.session.sent_count(),
            delegations: self.delegations.delegated_count(),
            granted_locally: self.delegations.local_grant_count(),
            cores: cores.collect(),
            uptime: now.since(self.started_at),
        }
    }
}
