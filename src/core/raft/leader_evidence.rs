//! What a follower knows of the leader's process: whether its streams are open, and whether it seems to have ended.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::raft_types::{LogId, Vote};
use sidelock_wire::v1;

/// Open streams of appends, by the Raft id of their sender. Only senders with a stream have an entry.
pub(crate) type StreamCounts = BTreeMap<u64, usize>;

#[derive(Debug, Default)]
pub struct LeaderEvidence {
    streams: watch::Sender<StreamCounts>,
    suspicion: Mutex<Option<Suspicion>>,
}

/// A leader has closed its streams to this node, and refuses connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Suspicion {
    /// The vote that has made it the leader.
    pub leader: Vote,
    /// The last entry of this node.
    pub last_log: Option<LogId>,
    /// Whether this node would serve as the leader.
    pub can_lead: bool,
    /// `None` for a node of a release before 0.4.0.
    pub fitness: Option<v1::Fitness>,
}

/// Counts as an open stream of appends until it is dropped.
#[derive(Debug)]
pub struct AppendStreamGuard {
    streams: watch::Sender<StreamCounts>,
    sender: u64,
}

impl LeaderEvidence {
    /// Records that the node with this Raft id has opened a stream of appends, or a connection for its heartbeats.
    pub fn open_stream(&self, sender: u64) -> AppendStreamGuard {
        let streams = self.streams.clone();
        streams.send_modify(|counts| *counts.entry(sender).or_default() += 1);
        AppendStreamGuard { streams, sender }
    }

    /// The current suspicion of this leader. A new stream refutes it.
    pub fn suspicion_of(&self, leader: &Vote) -> Option<Suspicion> {
        let suspicion = *self.suspicion.lock();
        suspicion.filter(|it| it.leader == *leader && !self.has_stream(leader.leader_id.voted_for))
    }

    pub(crate) fn set_suspicion(&self, suspicion: Option<Suspicion>) {
        *self.suspicion.lock() = suspicion;
    }

    pub(crate) fn has_stream(&self, sender: u64) -> bool {
        self.streams.borrow().contains_key(&sender)
    }

    pub(crate) fn watch_streams(&self) -> watch::Receiver<StreamCounts> {
        self.streams.subscribe()
    }
}

impl Drop for AppendStreamGuard {
    fn drop(&mut self) {
        self.streams.send_modify(|counts| {
            match counts.remove(&self.sender) {
                Some(count) if count > 1 => counts.insert(self.sender, count - 1),
                _ => None,
            };
        });
    }
}
