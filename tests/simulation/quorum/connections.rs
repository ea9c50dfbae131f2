//! Finds out since when each pod is *served*: it runs and reaches the newest leader, which reaches a majority, and none of
//! them has a fault. All other nodes, earlier leaders among them, may have any fault. The bounds for progress count from then.
//!
//! Raft repeats a lost append only after some seconds, so the leader must also commit. Guarantee 8 bounds the time for that.

use openraft::async_runtime::WatchReceiver as _;
use sidelock::core::raft_types::is_quorum;

use crate::model::NEVER;
use crate::node::StreamId;
use crate::world::{PODS, World};

/// A message that is due later was delayed by a fault, which may have ended since.
const DELAY_US_MAX: u64 = 20_000;
/// Without a fault, no commit takes longer.
const COMMIT_US_MAX: u64 = 200_000;
const COMMIT_AFTER_FAULT_US_MAX: u64 = 10_000_000;

pub struct Connections {
    /// The term and the node.
    leader: Option<(u64, usize)>,
    /// An entry that the leader had in its log at some time.
    awaited_entry: (u64, u64),
    served_since: [u64; PODS],
}

impl Default for Connections {
    fn default() -> Self {
        Self {
            leader: None,
            awaited_entry: (0, 0),
            served_since: [NEVER; PODS],
        }
    }
}

impl Connections {
    pub fn served_since(&self, pod: usize) -> u64 {
        self.served_since[pod]
    }

    pub fn all_served_since(&self) -> u64 {
        self.served_since.into_iter().max().unwrap_or(NEVER)
    }
}

impl World {
    pub fn update_connections(&mut self) {
        let leaders = self.nodes.iter().enumerate().filter(|(_, it)| it.serves());
        let leaders = leaders.filter_map(|(number, it)| {
            Some((it.running()?.group.leadership().borrow().term, number))
        });
        let leader = leaders
            .max()
            .filter(|(_, node)| self.nodes[*node].accepts_proposals())
            .filter(|(_, node)| self.has_healthy_majority(*node));
        if leader != self.connections.leader {
            self.connections = Connections {
                leader,
                ..Connections::default()
            };
        }
        let leader = leader.filter(|(_, node)| self.commits_promptly(*node));
        for pod in 0..PODS {
            let is_served = leader.is_some_and(|(_, node)| self.has_healthy_stream(pod, node));
            let since = &mut self.connections.served_since[pod];
            *since = if is_served {
                self.now_us.min(*since)
            } else {
                NEVER
            };
        }
    }

    fn commits_promptly(&mut self, leader: usize) -> bool {
        let (now, node) = (self.now_us, &self.nodes[leader]);
        let (index, since) = &mut self.connections.awaited_entry;
        if node.table(|_, applied| applied) >= Some(*index) {
            let last = node
                .running()
                .and_then(|it| it.group.raft().metrics().borrow_watched().last_log_index);
            (*index, *since) = (last.unwrap_or(0), now);
        }
        assert!(
            now - *since < COMMIT_AFTER_FAULT_US_MAX,
            "at {now}: a healthy majority does not commit entry {index}"
        );
        now - *since <= COMMIT_US_MAX
    }

    fn has_healthy_majority(&self, leader: usize) -> bool {
        let is_healthy = |number: usize| {
            let node = &self.nodes[number];
            let is_reached = self.has_healthy_link(leader, number)
                && !self.faults.refuses_connections(self.now_us, number)
                && self.faults.replies_held_until(number, leader) <= self.now_us;
            node.is_up()
                && node.paused_until.max(node.disk_slow_until) <= self.now_us
                && !node.disk.has_sync_time()
                && is_reached
        };
        let is_healthy_voter = |id: &u64| {
            self.nodes
                .iter()
                .position(|it| it.id() == *id)
                .is_some_and(is_healthy)
        };
        let memberships = self.nodes[leader].memberships();
        is_healthy(leader)
            && !self.faults.is_lossy(self.now_us)
            && memberships
                .is_some_and(|[latest, _]| is_quorum(latest.get_joint_config(), is_healthy_voter))
    }

    fn has_healthy_stream(&self, pod: usize, node: usize) -> bool {
        let is_prompt = |number| {
            let stream = StreamId { pod, node, number };
            let last = [true, false].map(|to_node| self.last_delivery.get(&(stream, to_node)));
            last.into_iter()
                .flatten()
                .all(|at| *at <= self.now_us + DELAY_US_MAX)
        };
        self.pods[pod].paused_until <= self.now_us
            && self.has_healthy_link(self.nodes.len() + pod, node)
            && self.pods[pod].links[node].stream.is_some_and(is_prompt)
    }

    fn has_healthy_link(&self, endpoint: usize, node: usize) -> bool {
        let (now, faults) = (self.now_us, &self.faults);
        !(faults.is_blocked(now, endpoint, node)
            || faults.is_blocked(now, node, endpoint)
            || faults.is_slow(now, endpoint, node)
            || faults.drops_calls(now, node))
    }
}
