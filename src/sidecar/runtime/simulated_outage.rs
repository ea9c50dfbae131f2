//! An outage for the tests of apps, in `sidelock dev` only. The node's frames are rewritten to those of a node without a quorum,
//! so the lock manager reacts as it does in production.

use crate::cluster_client::frame::{IncomingFrame, LeaderStatus, NodeRefusal};
use crate::ids::StreamRef;

/// Stands between the lock manager and its only node.
#[derive(Default)]
pub(super) struct SimulatedOutage {
    is_on: bool,
    /// What the node has last reported about itself.
    true_status: Option<(StreamRef, IncomingFrame)>,
}

impl SimulatedOutage {
    /// Begins or ends the outage. Returns the frame that reports a change to the lock manager.
    pub(super) fn set(&mut self, is_on: bool) -> Option<(StreamRef, IncomingFrame)> {
        if std::mem::replace(&mut self.is_on, is_on) == is_on {
            return None;
        }
        let (stream, mut frame) = self.true_status.clone()?;
        self.rewrite(stream, &mut frame);
        Some((stream, frame))
    }

    /// Leaves the messages of the session alone: without a leader, the lock manager ignores them.
    pub(super) fn rewrite(&mut self, stream: StreamRef, frame: &mut IncomingFrame) {
        if frame.leader_status.is_some() {
            let status = IncomingFrame {
                leader_status: frame.leader_status,
                node_report: frame.node_report.clone(),
                ..IncomingFrame::default()
            };
            self.true_status = Some((stream, status));
        }
        if !self.is_on {
            return;
        }
        if let Some(status) = &mut frame.leader_status {
            status.is_leader = false;
            status.no_quorum_for = LeaderStatus::SIMULATED_OUTAGE;
        }
        if let Some(report) = &mut frame.node_report {
            report.leader = None;
        }
        for call in &mut frame.call_responses {
            call.result = Err(NodeRefusal::NoQuorum);
        }
        for read in frame
            .query_responses
            .iter_mut()
            .filter(|it| it.linearizable)
        {
            read.result = Err(NodeRefusal::NoQuorum);
        }
    }
}
