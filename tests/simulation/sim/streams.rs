//! Stands in for a node's tasks: passes the requests of each stream to the real leader, and takes the steps that it asks for.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use sidelock_leader::proposals::next_entry::Proposal;
use sidelock_leader::proposals::proposal_queue::{ReplyReceiver, SidecarKey};
use sidelock_leader::requests::call::{Call, Caller, Progress, Step};
use sidelock_leader::requests::rights::ClaimRights;
use sidelock_leader::requests::sessions::{SessionGate, expects_reply, verify_open};
use sidelock_leader::requests::wait::{Wait, WaitEnd, Watched};
use sidelock_platform::clock::Instant;
use sidelock_table::command::{Command, OpenSession, Renewal, SequencedOperation};
use sidelock_table::effect::Effect;
use sidelock_table::id::{ClaimRef, LockName, SessionId};
use sidelock_table::reply::Reply;
use sidelock_table::team::Team;
use sidelock_wire::{convert, v1};

use crate::world::{PODS, World, at};

/// The node's end of a stream.
#[derive(Default)]
pub struct NodeStream {
    pub gate: SessionGate,
    key: SidecarKey,
    /// No frames are read meanwhile.
    is_opening: bool,
    /// By the ids of their queries.
    waiting: BTreeMap<u64, (OpenCall, Wait)>,
    changed: Vec<OpenCall>,
    /// Tells receivers whether their stream still exists.
    life: Arc<()>,
}

struct OpenCall {
    id: u64,
    call: Call,
    caller: Caller<AllRights>,
}

#[derive(Default)]
pub struct Receiver {
    pod: usize,
    stream: Weak<()>,
    request: Option<Request>,
}

enum Request {
    Open,
    Renewal(Renewal),
    Operation(ClaimRef),
    /// With the time at which it was queued.
    Call(Box<OpenCall>, Instant),
}

impl ReplyReceiver for Receiver {
    /// Calls end with their stream. The other requests are still carried out.
    fn is_waiting(&self) -> bool {
        self.stream.strong_count() > 0 || !matches!(self.request, Some(Request::Call(..)))
    }
}

struct AllRights;

impl ClaimRights for AllRights {
    fn may_claim(&self, _lock: &LockName) -> bool {
        true
    }

    fn identity(&self) -> Option<&Arc<str>> {
        None
    }

    fn is_lapsed(&self) -> bool {
        false
    }
}

impl World {
    /// Reads the frames that have arrived, and continues the calls whose wait is over.
    pub fn serve_stream(&mut self, pod: usize) {
        let now = self.now;
        while !self.pods[pod].at_node.is_opening
            && let Some((_, frame)) = self.pods[pod].to_core.pop_front_if(|it| it.0 <= now)
        {
            self.receive_frame(pod, frame);
        }
        for call in std::mem::take(&mut self.pods[pod].at_node.changed) {
            self.follow_plan(pod, call, Progress::Waited(WaitEnd::Changed));
        }
        for call in self.take_waiting(pod, |wait| wait.until <= at(now)) {
            self.follow_plan(pod, call, Progress::Waited(WaitEnd::Unchanged));
        }
    }

    fn take_waiting(&mut self, pod: usize, is_over: impl Fn(&Wait) -> bool) -> Vec<OpenCall> {
        let waiting = &mut self.pods[pod].at_node.waiting;
        let over = waiting.extract_if(.., |_, (_, wait)| is_over(wait));
        over.map(|(_, (call, _))| call).collect()
    }

    fn receive_frame(&mut self, pod: usize, mut frame: v1::SidecarFrame) {
        let (now, role) = (at(self.now), self.role());
        for renewal in frame.renewals.drain(..).map(Renewal::from) {
            let gate = &mut self.pods[pod].at_node.gate;
            match gate.admit_renewal(now, role, renewal) {
                Ok(proposal) => self.enqueue(pod, proposal, Request::Renewal(renewal)),
                Err(reply) => self.send(pod, |it| it.renewals.push(reply)),
            }
        }
        if let Some(open) = frame.open.take() {
            let mut open = OpenSession::try_from(open).expect("our own frame");
            verify_open(&AllRights, &mut open);
            let stream = &mut self.pods[pod].at_node;
            stream.gate.detach(&mut self.leader);
            (stream.key, stream.is_opening) = (Some(open.key), true);
            let proposal = Proposal::Command(Command::OpenSession(open));
            self.enqueue(pod, proposal, Request::Open);
            return self.pods[pod].to_core.push_front((self.now, frame));
        }
        for operation in frame.operations {
            let operation = SequencedOperation::try_from(operation).expect("our own frame");
            let request = Request::Operation(ClaimRef {
                session: operation.session,
                seq: operation.seq,
            });
            match self.pods[pod].at_node.gate.refusal(role, &operation) {
                Some(reply) => self.send(pod, |it| it.replies.push(reply)),
                None => self.enqueue(
                    pod,
                    Proposal::of_operation(operation, frame.is_async),
                    request,
                ),
            }
        }
        if frame.needs_flush {
            self.log.proposals.flush_releases();
        }
        for v1::Query { id, query, .. } in frame.queries {
            let Some(v1::query::Query::Durable(request)) = query else {
                panic!("the apps read no locks");
            };
            let call = Call::new(now, request.try_into().expect("our own frame"));
            let caller = Caller {
                name: Arc::default(),
                team: Some(Team::default()),
                session: self.pods[pod].at_node.gate.session(),
                rights: AllRights,
            };
            self.follow_plan(pod, OpenCall { id, call, caller }, Progress::Arrived);
        }
    }

    fn follow_plan(&mut self, pod: usize, mut open: OpenCall, progress: Progress) {
        let (now, leader) = (at(self.now), &mut self.leader);
        match leader.plan(now, &self.table, &open.caller, &mut open.call, progress) {
            Step::Reply(reply) => self.send(pod, |frame| {
                frame.queries.push(v1::QueryReply {
                    id: open.id,
                    linearizable: true,
                    age_ms: 0,
                    reply: Some(v1::query_reply::Reply::Durable((&reply).into())),
                });
            }),
            Step::Fail(error) => panic!("a call of a sidecar with all rights fails: {error:?}"),
            Step::Propose(it) => self.enqueue(pod, it, Request::Call(Box::new(open), now)),
            // There is only one table.
            Step::ConfirmLeadership => self.follow_plan(pod, open, Progress::LeadershipConfirmed),
            Step::Wait(wait) => {
                wait.events.iter().for_each(|it| self.send_effect(it));
                self.pods[pod].at_node.waiting.insert(open.id, (open, wait));
            }
        }
    }

    fn enqueue(&mut self, pod: usize, proposal: Proposal, request: Request) {
        let stream = &self.pods[pod].at_node;
        let receiver = Receiver {
            pod,
            stream: Arc::downgrade(&stream.life),
            request: Some(request),
        };
        let queued = self.log.proposals.push(stream.key, proposal, receiver);
        assert!(queued.is_ok(), "the leader's queue is full");
    }

    pub fn send_reply(&mut self, receiver: Receiver, reply: Reply, proposed_at: Instant) {
        let (pod, is_connected) = (receiver.pod, receiver.stream.strong_count() > 0);
        match (receiver.request.filter(|_| is_connected), reply) {
            (None, _) => {}
            (Some(Request::Open), Reply::SessionOpened { session, .. }) => {
                self.attach(pod, session)
            }
            (Some(Request::Renewal(it)), Reply::Renewed(replies)) => {
                let reply = convert::encode_renewal_reply(it.session, it.number, &replies[0]);
                self.send(pod, |it| it.renewals.push(reply));
            }
            (Some(Request::Operation(claim)), _)
                if !expects_reply(self.pods[pod].at_node.gate.session(), claim.session) => {}
            (Some(Request::Operation(claim)), Reply::Operated(reply)) => {
                let mut reply = convert::encode_operation_reply(claim.seq, &reply);
                reply.delegation_unearned = !self.log.earned.contains(&claim);
                self.send(pod, |it| it.replies.push(reply));
            }
            (Some(Request::Call(call, queued_at)), reply) => {
                let progress = Progress::Applied(reply, proposed_at.since(queued_at));
                self.follow_plan(pod, *call, progress);
            }
            (_, reply) => panic!("unexpected reply to pod {pod}: {reply:?}"),
        }
    }

    fn attach(&mut self, pod: usize, session: SessionId) {
        // The same entry may have ended the session. A node then ends the stream.
        let Some(snapshot) = self.table.session_snapshot(session) else {
            self.cut(pod);
            return self.connect(pod);
        };
        let stream = &mut self.pods[pod].at_node;
        let ttl = Duration::from_millis(snapshot.ttl_ms.into());
        stream.gate.attach(&mut self.leader, session, ttl);
        stream.is_opening = false;
        self.send(pod, |it| it.attached = Some((&snapshot).into()));
    }

    /// Sends the effect to its session, and wakes the calls that wait for it.
    pub fn send_effect(&mut self, effect: &Effect) {
        if let Some((session, event)) = convert::encode_event(effect)
            && let Some(pod) =
                (0..PODS).find(|it| self.pods[*it].at_node.gate.session() == Some(session))
        {
            self.send(pod, |it| it.events.push(event));
        }
        let Some(subject) = Watched::changed_by(effect) else {
            return;
        };
        for pod in 0..PODS {
            let changed = self.take_waiting(pod, |wait| wait.subject == subject);
            self.pods[pod].at_node.changed.extend(changed);
        }
    }

    fn send(&mut self, pod: usize, fill: impl FnOnce(&mut v1::CoreFrame)) {
        let mut frame = v1::CoreFrame::default();
        fill(&mut frame);
        self.send_to_pod(pod, frame);
    }
}
