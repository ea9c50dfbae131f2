//! The network between sidecars and leader. Streams can end or be slow, and frames of killed processes can arrive later.
//! Frames of one stream arrive in order and unchanged.

use rand::RngExt;
use sidelock_leader::proposals::next_entry::{Proposal, RenewalPace};
use sidelock_sidecar::cluster_client::codec;
use sidelock_sidecar::lock_manager::state::CallerResponse;
use sidelock_table::command::{Command, OpenSession, Renewal, SequencedOperation};
use sidelock_testkit::sidecar::turn_order::remove_turn_fields;
use sidelock_wire::v1;

use crate::settings::TTL_MS;
use crate::streams::Receiver;
use crate::world::World;

impl World {
    pub fn connect(&mut self, pod: usize) {
        self.detach(pod);
        let one = &mut self.pods[pod];
        one.stream += 1;
        one.up = true;
        one.to_core.clear();
        one.to_pod.clear();
        let (now, stream) = (self.clock(pod), self.stream(pod));
        self.pods[pod].manager.add_stream(now, stream);
        let leader = v1::CoreFrame {
            leader: Some(v1::Leader {
                id: 1,
                term: self.term,
                serving: true,
                ..v1::Leader::default()
            }),
            ..v1::CoreFrame::default()
        };
        self.send_to_pod(pod, leader);
    }

    fn detach(&mut self, pod: usize) {
        let mut stream = std::mem::take(&mut self.pods[pod].at_node);
        stream.gate.detach(&mut self.leader);
    }

    pub fn cut(&mut self, pod: usize) {
        self.detach(pod);
        let (now, stream) = (self.clock(pod), self.stream(pod));
        let one = &mut self.pods[pod];
        if one.up {
            one.up = false;
            one.to_core.clear();
            one.to_pod.clear();
            one.manager.remove_stream(now, stream);
        }
    }

    /// The time until the next frame arrives.
    pub fn delay(&mut self, pod: usize) -> u64 {
        let slow = self.pods[pod].slow_until > self.now;
        self.rng.random_range(0..if slow { TTL_MS / 2 } else { 30 })
    }

    pub fn send_to_pod(&mut self, pod: usize, frame: v1::CoreFrame) {
        let delay = self.delay(pod);
        self.trace.frame(self.now, pod, &frame);
        let one = &mut self.pods[pod];
        let after = one.to_pod.back().map_or(0, |(due, _)| *due);
        one.to_pod.push_back(((self.now + delay).max(after), frame));
    }

    /// Puts the requests of killed processes into the log, past the gates that would refuse most of them. Nobody receives the replies.
    pub fn queue_stale_frames(&mut self) {
        let mut queue = |proposal| {
            let queued = self.log.proposals.push(None, proposal, Receiver::default());
            assert!(queued.is_ok(), "the leader's queue is full");
        };
        for (_, frame) in self.stale_frames.extract_if(.., |it| it.0 <= self.now) {
            for renewal in frame.renewals.into_iter().map(Renewal::from) {
                queue(Proposal::SessionRenewal(renewal, RenewalPace::AtOnce));
            }
            if let Some(open) = frame.open {
                let open = OpenSession::try_from(open).expect("our own frame");
                queue(Proposal::Command(Command::OpenSession(open)));
            }
            for operation in frame.operations {
                let operate = SequencedOperation::try_from(operation).expect("our own frame");
                queue(Proposal::Command(Command::Operate(operate)));
            }
        }
    }

    /// One sidecar handles the frames that have arrived and everything that is due, and sends its own frames.
    pub fn work(&mut self, pod: usize) {
        let (now, stream) = (self.clock(pod), self.stream(pod));
        while self.pods[pod].incoming_blocked_until <= self.now
            && let Some((due, _)) = self.pods[pod].to_pod.front()
            && *due <= self.now
            && let Some((_, frame)) = self.pods[pod].to_pod.pop_front()
        {
            let frame = codec::decode(frame).expect("our own frame");
            let manager = &mut self.pods[pod].manager;
            manager.advance(now);
            manager.receive_frame(now, stream, frame);
            self.save_records(pod);
            self.check();
        }
        self.pods[pod].manager.advance(now);
        self.check_sleeps(pod);
        self.save_records(pod);
        while self.pods[pod].up && self.pods[pod].manager.has_frame(now, stream) {
            let Some(frame) = self.pods[pod].manager.take_frame(now, stream) else {
                break;
            };
            self.save_records(pod);
            let delay = self.delay(pod);
            let mut frame = codec::encode(&frame, 0);
            if self.old_pod == Some(pod) {
                remove_turn_fields(&mut frame);
            }
            self.trace.frame(self.now, pod, &frame);
            let one = &mut self.pods[pod];
            let after = one.to_core.back().map_or(0, |(due, _)| *due);
            one.to_core
                .push_back(((self.now + delay).max(after), frame));
        }
        self.deliver_responses(pod);
    }

    pub fn deliver_responses(&mut self, pod: usize) {
        for (caller, response) in self.pods[pod].manager.take_responses() {
            if let CallerResponse::Claim(answer) = &response {
                self.check_answer(pod, answer);
            }
            if let CallerResponse::Release(result) = &response
                && let Some(id) = self.pods[pod].releases.unanswered.remove(&caller)
            {
                self.record_release(pod, id, result);
            }
            self.receive_durable_response(pod, caller, response);
        }
    }
}
