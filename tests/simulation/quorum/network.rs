//! The simulated network delays, loses and duplicates calls between nodes, and may change their order, except that of
//! appends. Frames of a sidecar's stream arrive once and in order.

use rand::RngExt;
use sidelock::core::raft_types::node_id_of;
use sidelock::wire::v1;
use tokio::sync::oneshot;

use crate::node::{SentReply, StreamId, lock};
use crate::raft_network::{Call, Method, Reply};
use crate::world::World;

/// A sidecar closes a stream when its link was blocked for this time, as gRPC's keep-alive does.
const KEEP_ALIVE_US: u64 = 3_000_000;

#[expect(clippy::large_enum_variant, reason = "few messages are under way")]
pub enum Message {
    Call {
        call: Call,
        duplicated: bool,
    },
    Reply {
        /// The Raft id of the caller.
        to: u64,
        caller: oneshot::Sender<Reply>,
        reply: Reply,
    },
    ToNode(StreamId, v1::SidecarFrame),
    /// `None` if the node has ended the stream.
    ToPod(StreamId, Option<Box<v1::CoreFrame>>),
    /// The node notices that the sidecar has closed the stream.
    StreamClosed(StreamId),
    /// A node notices that the connection from another one has ended.
    PeerClosed {
        from: usize,
        to: usize,
    },
}

impl World {
    fn schedule(&mut self, delivery_us: u64, message: Message) {
        self.message_count += 1;
        self.messages
            .insert((delivery_us, self.message_count), message);
    }

    /// A random delay in microseconds between two endpoints, which [`crate::faults::Faults`] explains.
    fn delay(&mut self, from: usize, to: usize) -> u64 {
        let slow = self.faults.is_slow(self.now_us, from, to);
        let is_steady = self.has_steady_links && from.max(to) < self.nodes.len();
        let least = if is_steady { 12_000 } else { 200 };
        self.rng
            .random_range(least..if slow { 600_000 } else { 15_000 })
    }

    /// Calls to an earlier disk of a node reach its present one, which refuses them.
    fn node_index(&self, raft_id: u64) -> usize {
        usize::from(node_id_of(raft_id)) - 1
    }

    /// Whether a pod and a node can reach each other in both directions.
    fn can_reach(&self, pod: usize, node: usize) -> bool {
        let pod = self.nodes.len() + pod;
        !self.faults.is_blocked(self.now_us, pod, node)
            && !self.faults.is_blocked(self.now_us, node, pod)
    }

    /// Takes the messages that nodes have sent since the last step, and schedules their delivery.
    pub fn collect_messages(&mut self) {
        for call in self.outputs.calls.take() {
            let (from, to) = (self.node_index(call.from), self.node_index(call.to));
            self.trace.bytes(self.now_us, from, &call.body);
            if call.method == Method::Transfer {
                self.nodes[from].record_transfer();
            }
            let (lost, duplicated) = self.faults.loses_or_duplicates(self.now_us, &mut self.rng);
            if lost {
                self.coverage.add("messages_lost", 1);
                self.faults.unanswered.push(call.caller);
                continue;
            }
            self.coverage
                .add("messages_duplicated", u64::from(duplicated));
            let mut delivery = self.now_us + self.delay(from, to);
            if call.method == Method::Append {
                let last = self.last_append.entry((from, to)).or_default();
                delivery = delivery.max(*last);
                *last = delivery;
            }
            self.schedule(delivery, Message::Call { call, duplicated });
        }
        let replies = std::mem::take(&mut *lock(&self.outputs.replies));
        for SentReply {
            from,
            to,
            caller,
            reply,
        } in replies
        {
            let (from, to_node) = (self.node_index(from), self.node_index(to));
            if self.faults.is_blocked(self.now_us, from, to_node) {
                self.faults.unanswered.push(caller);
                continue;
            }
            let held_until = self.faults.replies_held_until(from, to_node);
            self.coverage
                .add("replies_held", u64::from(held_until > self.now_us));
            let delivery = self.now_us.max(held_until) + self.delay(from, to_node);
            self.schedule(delivery, Message::Reply { to, caller, reply });
        }
        let frames = std::mem::take(&mut *lock(&self.outputs.frames));
        for (stream, frame) in frames {
            let pod = self.nodes.len() + stream.pod;
            let delivery = self.next_delivery(stream, false, stream.node, pod);
            self.schedule(delivery, Message::ToPod(stream, frame.map(Box::new)));
        }
    }

    /// Sends a frame of a sidecar.
    pub fn send(&mut self, stream: StreamId, frame: v1::SidecarFrame) {
        let pod = self.nodes.len() + stream.pod;
        let delivery = self.next_delivery(stream, true, pod, stream.node);
        self.schedule(delivery, Message::ToNode(stream, frame));
    }

    /// The delivery time of the next frame of a stream: after all earlier frames, and after the link works again.
    fn next_delivery(&mut self, stream: StreamId, to_node: bool, from: usize, to: usize) -> u64 {
        let delay = self.delay(from, to);
        let link_works_at = self.faults.blocked_until(from, to).max(self.now_us);
        let last = self.last_delivery.entry((stream, to_node)).or_default();
        *last = (*last).max(link_works_at + delay);
        *last
    }

    /// Delivers all messages that are due.
    pub fn deliver(&mut self) {
        while let Some(entry) = self.messages.first_entry()
            && entry.key().0 <= self.now_us
        {
            let message = entry.remove();
            self.receive(message);
        }
    }

    fn receive(&mut self, message: Message) {
        match message {
            Message::Call { call, duplicated } => {
                let (from, to) = (self.node_index(call.from), self.node_index(call.to));
                if self.faults.is_blocked(self.now_us, from, to)
                    || self.faults.drops_calls(self.now_us, to)
                {
                    self.faults.unanswered.push(call.caller);
                } else if !self.faults.refuses_connections(self.now_us, to) {
                    let is_confirmation = call.method == Method::ConfirmLeaderDown;
                    self.coverage
                        .add("leader_suspicions", u64::from(is_confirmation));
                    let is_snapshot = call.method == Method::Snapshot;
                    self.coverage.add("snapshots_sent", u64::from(is_snapshot));
                    self.nodes[to].receive_call(call, duplicated);
                }
            }
            Message::Reply { to, caller, reply } => {
                if self.nodes[self.node_index(to)].is_up() {
                    // The caller may no longer wait.
                    caller.send(reply).ok();
                }
            }
            Message::ToNode(stream, frame) => {
                if let Some(upstream) = self.upstreams.get(&stream) {
                    self.trace.frame(self.now_us, stream.pod, &frame);
                    // The node's process may have ended.
                    upstream.unbounded_send(Ok(frame)).ok();
                }
            }
            Message::ToPod(stream, frame) => {
                if let Some(frame) = &frame {
                    self.trace.frame(self.now_us, stream.pod, frame);
                }
                self.pods[stream.pod]
                    .inbox
                    .push_back((stream, frame.map(|it| *it)));
            }
            Message::StreamClosed(stream) => {
                self.upstreams.remove(&stream);
            }
            Message::PeerClosed { from, to } => {
                let sender = self.nodes[from].id();
                self.nodes[to].close_append_stream(sender);
            }
        }
    }

    /// Ends the connections from a node to the others. They notice that after its last appends, unless the link is blocked.
    pub fn close_peer_connections(&mut self, from: usize) {
        let sender = self.nodes[from].id();
        for to in (0..self.nodes.len()).filter(|to| *to != from) {
            if self.faults.is_blocked(self.now_us, from, to) {
                continue;
            }
            let link = (sender, self.nodes[to].id());
            let last_call = self.messages.iter().rev().find(|(_, message)| {
                matches!(message, Message::Call { call, .. } if (call.from, call.to) == link)
            });
            let last_call_us = last_call.map_or(0, |((delivery_us, _), _)| *delivery_us);
            let delivery = (self.now_us + self.delay(from, to)).max(last_call_us);
            self.schedule(delivery, Message::PeerClosed { from, to });
        }
    }

    /// Closes a pod's streams over blocked links and to stopped nodes, and opens new ones.
    pub fn update_streams(&mut self, pod: usize) {
        let now = self.now_us;
        for node in 0..self.nodes.len() {
            let reachable = self.can_reach(pod, node);
            let link = &mut self.pods[pod].links[node];
            if reachable {
                link.blocked_since = None;
            } else {
                link.blocked_since.get_or_insert(now);
            }
            if let Some(number) = link.stream {
                let id = StreamId { pod, node, number };
                let timed_out = link
                    .blocked_since
                    .is_some_and(|since| now - since > KEEP_ALIVE_US);
                let refused = reachable
                    && self
                        .upstreams
                        .get(&id)
                        .is_none_or(|upstream| upstream.is_closed());
                if timed_out || refused {
                    self.close_stream(id);
                }
            } else if reachable && link.retry_at <= now {
                self.pods[pod].links[node].retry_at = now + 200_000;
                if self.nodes[node].paused_until <= now && self.nodes[node].running().is_some() {
                    let id = self.pods[pod].add_stream(node);
                    let upstream = self.nodes[node]
                        .open_stream(id, self.pods[pod].as_caller())
                        .expect("the node is running");
                    self.upstreams.insert(id, upstream);
                    self.coverage.add("streams", 1);
                }
            }
        }
    }

    /// A sidecar closes a stream. The node notices it later, and may still read earlier frames.
    pub fn close_stream(&mut self, id: StreamId) {
        let now = self.now_us;
        self.pods[id.pod].remove_stream(now, id.node);
        self.pods[id.pod].links[id.node].retry_at = now + self.rng.random_range(20_000..300_000);
        let noticed_at = now + self.rng.random_range(1_000..2_000_000);
        self.schedule(noticed_at, Message::StreamClosed(id));
    }
}
