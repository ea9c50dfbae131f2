//! A lock manager with a virtual clock and a simulated cluster node.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use sidelock_platform::clock::Instant;
use sidelock_sidecar::cluster_client::frame::{
    IncomingFrame, LeaderStatus, NodeReport, OperationResponse, OutgoingFrame, RenewalOutcome,
    RenewalResponse, Slowness,
};
use sidelock_sidecar::ids::{CallerId, StreamRef};
use sidelock_sidecar::lock_manager::state::{
    CallerResponse, Completion, LockManager, LockManagerConfig,
};
use sidelock_sidecar::service::{
    ClaimAnswer, ClaimError, ClaimReason, ClaimRequest, ClaimState, ClaimView, ReleaseAnswer,
};
use sidelock_sidecar::session::safe_deadline::ClockMargin;
use sidelock_table::Effect;
use sidelock_table::claim::{ClaimInfo, ClaimSummary, EndCause, LockRequest, Mode};
use sidelock_table::command::{Acquire, Operation, Release};
use sidelock_table::id::{
    ClaimId, ClaimRef, Generation, LockName, RenewalNumber, Revision, Seq, SessionId, Token,
};
use sidelock_table::reply::{Grant, OperationReply, PreviousState, Refusal, SequencedReply};
use sidelock_table::views::session_snapshot::{ClaimSnapshot, SessionSnapshot};

/// The TTL of the session, and how much of it is safe (rule L1 in docs/internals/protocol.md).
pub const SESSION_TTL: u64 = 10_000;
pub const SESSION_SAFE: u64 = 9_800;
/// Without a quorum, requests wait for this long.
pub const NO_QUORUM_AFTER: u64 = 3_000;
/// The time after which a renewal is due.
pub const RENEW_EVERY: u64 = SESSION_TTL / 3 + 1;

pub struct Bench {
    pub manager: LockManager,
    pub now_ms: u64,
    pub stream: StreamRef,
    pub session: SessionId,
    pub revision: u64,
    pub renewals: Vec<(RenewalNumber, u64)>,
    pub operations: Vec<(Seq, Operation)>,
    pub responses: HashMap<CallerId, CallerResponse>,
}

pub fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

pub fn id(text: &str) -> ClaimId {
    ClaimId::parse(text).expect("a valid id in a test")
}

/// A claim as an event names it. Its session follows from the stream.
pub fn claim_ref(seq: Seq) -> ClaimRef {
    let session = SessionId(0);
    ClaimRef { session, seq }
}

pub fn token(value: u64) -> Token {
    Token::new(value).expect("a valid token in a test")
}

/// A claim for one exclusive lock with the default TTL that does not wait.
pub fn request(lock: &str) -> ClaimRequest {
    ClaimRequest {
        locks: vec![LockRequest {
            name: LockName::parse(lock).expect("a valid name in a test"),
            mode: Mode::Exclusive,
        }],
        ttl: ms(10_000),
        ..ClaimRequest::default()
    }
}

pub fn waiting(lock: &str, wait: u64) -> ClaimRequest {
    ClaimRequest {
        wait: ms(wait),
        ..request(lock)
    }
}

pub fn queueing(lock: &str, wait: u64) -> ClaimRequest {
    ClaimRequest {
        queue: true,
        ..waiting(lock, wait)
    }
}

pub fn held_by_other() -> Refusal {
    Refusal::Held {
        lock: LockName::parse("a").expect("valid"),
        holder: Box::new(ClaimSummary {
            claim: ClaimRef {
                session: SessionId(99),
                seq: Seq(1),
            },
            info: ClaimInfo::new(id("other")),
            identity: Arc::from("elsewhere"),
        }),
        holder_count: 1,
        waiter_count: 0,
        lease_left_ms: None,
    }
}

/// The default settings.
pub fn config() -> LockManagerConfig {
    LockManagerConfig {
        node_count: 2,
        session_ttl: ms(SESSION_TTL),
        identity: Arc::from("bench"),
        clock_margin: ClockMargin {
            drift_max_ppm: 10_000,
            reserve: ms(100),
        },
        no_quorum_after: ms(NO_QUORUM_AFTER),
        name_prefix: Default::default(),
        delegations_enabled: false,
        persist_claims: false,
        memory: Default::default(),
        rng_seed: [7; 32],
    }
}

impl Bench {
    /// A lock manager that has not connected yet.
    pub fn disconnected() -> Self {
        Self::with(config())
    }

    pub fn with(config: LockManagerConfig) -> Self {
        let now_ms = 1_000_000;
        Self {
            manager: LockManager::new(config, Instant::from_boot(ms(now_ms))),
            now_ms,
            stream: StreamRef { node: 0, number: 1 },
            session: SessionId(7),
            revision: 100,
            renewals: Vec::new(),
            operations: Vec::new(),
            responses: HashMap::new(),
        }
    }

    /// A lock manager with an open session, whose first renewal was acknowledged.
    pub fn open() -> Self {
        let mut bench = Self::disconnected();
        bench.connect();
        bench.attach(&[]);
        bench.acknowledge();
        bench
    }

    pub fn now(&self) -> Instant {
        Instant::from_boot(ms(self.now_ms))
    }

    /// Makes a step as the driver does.
    pub fn step<R>(&mut self, act: impl FnOnce(&mut LockManager, Instant) -> R) -> R {
        let now = self.now();
        self.manager.advance(now);
        let result = act(&mut self.manager, now);
        self.check_sleeps(now);
        self.responses.extend(self.manager.take_responses());
        result
    }

    /// After a step, the next wake-up must be in the future, or the next steps must have something to do.
    fn check_sleeps(&mut self, now: Instant) {
        // Each step handles a limited number of timers.
        for _ in 0..1_000 {
            if self.manager.next_wake(now).is_none_or(|at| at > now) {
                return;
            }
            self.manager.advance(now);
        }
        panic!("at {now:?}: the lock manager wakes up without anything to do");
    }

    /// Lets time pass without any reply of the cluster. Makes a step whenever something is due.
    pub fn pass(&mut self, span_ms: u64) {
        let end = self.now_ms + span_ms;
        loop {
            self.step(|_, _| ());
            let next = self.manager.next_wake(self.now());
            let next = next.map_or(u64::MAX, |at| at.since_boot().as_millis() as u64 + 1);
            if next > end {
                break;
            }
            self.now_ms = next.max(self.now_ms + 1);
        }
        self.now_ms = end;
        self.step(|_, _| ());
    }

    /// Lets time pass while the cluster acknowledges renewals.
    pub fn pass_renewed(&mut self, span_ms: u64) {
        let end = self.now_ms + span_ms;
        while self.now_ms < end {
            let step = (end - self.now_ms).min(500);
            self.pass(step);
            self.acknowledge();
        }
    }

    /// Opens a stream to a node that leads.
    pub fn connect(&mut self) {
        let stream = self.stream;
        self.step(|manager, now| manager.add_stream(now, stream));
        self.leader(true);
    }

    pub fn leader(&mut self, serving: bool) {
        self.slow_leader(serving, None);
    }

    pub fn slow_leader(&mut self, serving: bool, slowness: Option<Slowness>) {
        let leader = Some(LeaderStatus {
            slowness,
            term: 1,
            is_leader: serving,
            no_quorum_for: Duration::ZERO,
            has_open_failed: false,
        });
        self.receive(IncomingFrame {
            leader_status: leader,
            node_report: Some(NodeReport {
                raft_id: 1,
                term: 1,
                leader: serving.then(|| (1, "node:1".into())),
                members: Vec::new(),
                lapsed_credential: None,
            }),
            ..IncomingFrame::default()
        });
    }

    pub fn disconnect(&mut self) {
        let stream = self.stream;
        self.step(|manager, now| manager.remove_stream(now, stream));
        self.stream.number += 1;
    }

    pub fn receive(&mut self, frame: IncomingFrame) {
        let stream = self.stream;
        self.step(|manager, now| manager.receive_frame(now, stream, frame));
    }

    /// Takes all frames, and records their renewals and operations.
    pub fn send(&mut self) -> Vec<OutgoingFrame> {
        let mut frames = Vec::new();
        let stream = self.stream;
        while let Some(frame) = self.step(|manager, now| manager.take_frame(now, stream)) {
            for renewal in &frame.renewals {
                self.renewals.push((renewal.number, self.now_ms));
            }
            for operate in &frame.operations {
                self.operations
                    .push((operate.seq, operate.operation.clone()));
            }
            frames.push(frame);
        }
        frames
    }

    /// The cluster confirms the session and lists these claims, each with its tokens.
    pub fn attach(&mut self, claims: &[(u64, &[u64])]) {
        let last = self.operations.iter().map(|(seq, _)| *seq).max();
        self.attach_after(claims, last.unwrap_or(Seq(0)));
    }

    /// The same, with the operations up to `seq` applied.
    pub fn attach_after(&mut self, claims: &[(u64, &[u64])], seq: Seq) {
        let frames = self.send();
        assert!(
            frames.iter().any(|frame| frame.open_session.is_some()),
            "the session should be requested on a new stream"
        );
        self.receive_attached(claims, seq);
    }

    pub fn snapshot(&mut self, claims: &[(u64, &[u64])], seq: Seq) -> SessionSnapshot {
        self.revision += 1;
        let session = self.session;
        SessionSnapshot {
            session,
            generation: Generation(1),
            ttl_ms: SESSION_TTL as u32,
            last_seq: seq,
            last_renewal: RenewalNumber(0),
            revision: Revision(self.revision),
            claims: claims
                .iter()
                .map(|(claim, tokens)| ClaimSnapshot {
                    claim: ClaimRef {
                        session,
                        seq: Seq(*claim),
                    },
                    claim_id: id("any"),
                    tokens: tokens.iter().copied().map(token).collect(),
                    break_requested: false,
                    delegation: None,
                })
                .collect(),
        }
    }

    pub fn receive_attached(&mut self, claims: &[(u64, &[u64])], seq: Seq) {
        let attached = self.snapshot(claims, seq);
        self.receive(IncomingFrame {
            session_snapshot: Some(attached),
            ..IncomingFrame::default()
        });
    }

    /// Acknowledges all renewals sent so far.
    pub fn acknowledge(&mut self) {
        self.send();
        for (number, _) in std::mem::take(&mut self.renewals) {
            self.renewed(number, RenewalOutcome::Renewed(ms(SESSION_TTL)));
        }
    }

    pub fn renewed(&mut self, number: RenewalNumber, outcome: RenewalOutcome) {
        let session = self.session;
        self.receive(IncomingFrame {
            renewal_responses: vec![RenewalResponse {
                session,
                number,
                outcome,
            }],
            ..IncomingFrame::default()
        });
    }

    pub fn reply(&mut self, seq: Seq, reply: OperationReply) {
        let reply = Some(SequencedReply::Applied(reply));
        self.receive(IncomingFrame {
            operation_responses: vec![OperationResponse {
                seq,
                reply,
                earns_delegation: true,
            }],
            ..IncomingFrame::default()
        });
    }

    pub fn event(&mut self, message: Effect) {
        self.receive(IncomingFrame {
            events: vec![message],
            ..IncomingFrame::default()
        });
    }

    /// The last acquire that was sent.
    pub fn last_acquire(&mut self) -> (Seq, Acquire) {
        self.send();
        let found = self
            .operations
            .iter()
            .rev()
            .find_map(|(seq, operation)| match operation {
                Operation::Acquire(acquire) => Some((*seq, acquire.clone())),
                _ => None,
            });
        found.expect("an acquire was sent")
    }

    /// All releases that were sent, with their causes.
    pub fn releases(&mut self) -> Vec<(Seq, EndCause)> {
        self.send();
        let releases = self
            .operations
            .iter()
            .filter_map(|(_, operation)| match operation {
                Operation::Release(Release { claim, cause, .. }) => Some((*claim, *cause)),
                _ => None,
            });
        releases.collect()
    }

    /// The cluster grants the last acquire.
    pub fn grant(&mut self, value: u64) -> Seq {
        let (seq, _) = self.last_acquire();
        self.revision += 1;
        let claim = ClaimRef {
            session: self.session,
            seq,
        };
        let grant = Grant {
            claim,
            revision: Revision(self.revision),
            tokens: vec![token(value)],
        };
        self.reply(seq, OperationReply::Granted(grant));
        seq
    }

    /// The cluster queues the last acquire.
    pub fn enqueue(&mut self) -> Seq {
        let (seq, _) = self.last_acquire();
        self.revision += 1;
        let revision = Revision(self.revision);
        self.reply(
            seq,
            OperationReply::Queued {
                revision,
                ahead: 1,
                blocked_by: None,
            },
        );
        seq
    }

    pub fn refuse(&mut self, refusal: Refusal) {
        let (seq, _) = self.last_acquire();
        self.reply(seq, OperationReply::Refused(refusal));
    }

    /// The cluster grants a waiting claim.
    pub fn grant_waiter(&mut self, claim: Seq, value: u64) {
        self.revision += 1;
        self.event(Effect::Granted(Grant {
            claim: claim_ref(claim),
            revision: Revision(self.revision),
            tokens: vec![token(value)],
        }));
    }

    /// The cluster applies the last release.
    pub fn applied_release(&mut self, previous_state: PreviousState) {
        self.send();
        let last = self
            .operations
            .iter()
            .rev()
            .find(|(_, operation)| matches!(operation, Operation::Release(_)));
        let seq = last.expect("a release was sent").0;
        self.revision += 1;
        let revision = Revision(self.revision);
        self.reply(
            seq,
            OperationReply::Ended {
                revision,
                previous_state,
            },
        );
    }

    pub fn claim(
        &mut self,
        name: &str,
        request: ClaimRequest,
    ) -> Completion<Result<ClaimAnswer, ClaimError>> {
        self.step(|manager, now| manager.claim(now, id(name), request, Arc::from("")))
    }

    /// Claims a lock. The response must not be ready yet.
    pub fn claim_later(&mut self, name: &str, request: ClaimRequest) -> CallerId {
        match self.claim(name, request) {
            Completion::Pending(caller) => caller,
            Completion::Ready(done) => panic!("{name} should wait, but got {done:?}"),
        }
    }

    /// Claims a lock. The response must be ready at once.
    pub fn claim_now(
        &mut self,
        name: &str,
        request: ClaimRequest,
    ) -> Result<ClaimAnswer, ClaimError> {
        match self.claim(name, request) {
            Completion::Ready(done) => done,
            Completion::Pending(_) => panic!("{name} should get a response at once"),
        }
    }

    /// Claims a lock, which the cluster grants.
    pub fn claim_granted(
        &mut self,
        name: &str,
        request: ClaimRequest,
        value: u64,
    ) -> (Seq, ClaimView) {
        let caller = self.claim_later(name, request);
        let seq = self.grant(value);
        match self.claim_result(caller) {
            Ok(ClaimAnswer::Granted(view)) => (seq, view),
            other => panic!("{name} should be granted, but got {other:?}"),
        }
    }

    pub fn response_to(&mut self, caller: CallerId) -> Option<CallerResponse> {
        self.step(|_, _| ());
        self.responses.remove(&caller)
    }

    pub fn claim_result(&mut self, caller: CallerId) -> Result<ClaimAnswer, ClaimError> {
        match self.response_to(caller) {
            Some(CallerResponse::Claim(result)) => result,
            other => panic!("expected the answer to a claim, not {other:?}"),
        }
    }

    pub fn release(&mut self, name: &str) -> Completion<Result<ReleaseAnswer, ClaimError>> {
        self.step(|manager, now| manager.release(now, &id(name)))
    }

    /// Releases a claim. The cluster applies the release.
    pub fn release_and_apply(&mut self, name: &str) -> Result<ReleaseAnswer, ClaimError> {
        let caller = match self.release(name) {
            Completion::Ready(done) => return done,
            Completion::Pending(caller) => caller,
        };
        self.applied_release(PreviousState::Held);
        match self.response_to(caller) {
            Some(CallerResponse::Release(result)) => result,
            other => panic!("expected the answer to a release, not {other:?}"),
        }
    }

    pub fn renew(&mut self, name: &str) -> Result<ClaimView, ClaimError> {
        match self.step(|manager, now| manager.renew_by_id(now, &id(name), None, None)) {
            Completion::Ready(done) => done,
            Completion::Pending(_) => panic!("a renewal without a value is local"),
        }
    }

    pub fn view(&mut self, name: &str) -> ClaimView {
        self.step(|manager, now| manager.read_claim(now, &id(name)))
            .expect("the claim is known")
    }

    /// State and reason.
    pub fn state(&mut self, name: &str) -> (ClaimState, Option<ClaimReason>) {
        let view = self.view(name);
        (view.state, view.reason)
    }
}
