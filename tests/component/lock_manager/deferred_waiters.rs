//! The surplus waiters of an overloaded lock stay at the sidecar.

use sidelock_sidecar::cluster_client::frame::CallRequest;
use sidelock_sidecar::ids::CallerId;
use sidelock_sidecar::service::{
    ClaimAnswer, ClaimError, ClaimRequest, ClaimState, SidecarMode, Unavailable,
};
use sidelock_sidecar::telemetry_event::TelemetryEvent;
use sidelock_table::Effect;
use sidelock_table::command::Operation;
use sidelock_table::id::{OwnerId, Revision, Seq};
use sidelock_table::reply::{DurableReply, OperationReply, PreviousState, Refusal};
use sidelock_wire::convert::durable::DurableRequest;

use crate::durable::{durable, granted, respond};
use crate::test_bench::{Bench, NO_QUORUM_AFTER, claim_ref, id, queueing, request, waiting};

const WAIT_MS: u64 = 500;
const SECRET: &str = "0123456789-the-secret";

/// A sidecar whose apps claim a lock each millisecond, and never get it.
struct Overload {
    bench: Bench,
    claims: u64,
    /// The operations before this one have their replies.
    answered: usize,
    queue_length: u32,
    wait_ms: u64,
}

impl Overload {
    fn start(queue_length: u32) -> Self {
        Self::with_wait(queue_length, WAIT_MS)
    }

    fn with_wait(queue_length: u32, wait_ms: u64) -> Self {
        let mut overload = Self {
            bench: Bench::open(),
            claims: 0,
            answered: 0,
            queue_length,
            wait_ms,
        };
        for _ in 0..wait_ms + 300 {
            overload.bench.pass(1);
            overload.claim(waiting("hot", wait_ms));
        }
        overload
    }

    /// Returns the caller, and whether the cluster got a request.
    fn claim(&mut self, request: ClaimRequest) -> (CallerId, bool) {
        self.answer();
        self.claims += 1;
        let caller = self
            .bench
            .claim_later(&format!("c{}", self.claims), request);
        (caller, !self.answer().is_empty())
    }

    /// Uses up the joins that the sidecar allows at the moment. Returns the caller of a deferred claim.
    fn defer_one(&mut self) -> CallerId {
        let mut claims = (0..100).map(|_| self.claim(waiting("hot", self.wait_ms)));
        claims
            .find(|(_, has_joined)| !has_joined)
            .expect("one is deferred")
            .0
    }

    /// The cluster queues all new claims, and returns their numbers.
    fn answer(&mut self) -> Vec<Seq> {
        self.bench.send();
        let new = self.bench.operations[self.answered..].to_vec();
        self.answered += new.len();
        let mut joined = Vec::new();
        for (seq, operation) in new {
            self.bench.revision += 1;
            let revision = Revision(self.bench.revision);
            let reply = match operation {
                Operation::Acquire(_) => {
                    joined.push(seq);
                    OperationReply::Queued {
                        revision,
                        ahead: self.queue_length,
                        blocked_by: None,
                    }
                }
                _ => OperationReply::Ended {
                    revision,
                    previous_state: PreviousState::Waiting,
                },
            };
            self.bench.reply(seq, reply);
        }
        joined
    }

    /// Defers a durable claim. Returns its caller, and the call that looks up its id.
    fn defer_durable(&mut self) -> (CallerId, u64) {
        self.defer_one();
        let caller = self
            .bench
            .claim_later(SECRET, durable(waiting("hot", self.wait_ms)));
        self.bench.pass(41);
        let [(call, DurableRequest::Get { .. })] = self.calls()[..] else {
            panic!("expected only a lookup");
        };
        (caller, call)
    }

    fn calls(&mut self) -> Vec<(u64, DurableRequest)> {
        let calls = self.bench.send().into_iter().flat_map(|it| it.calls);
        let durable = calls.filter_map(|call| match call.request {
            CallRequest::Durable(request) => Some((call.id, request)),
            _ => None,
        });
        durable.collect()
    }
}

#[test]
fn a_deferred_claim_is_queued_and_times_out_on_time() {
    let mut overload = Overload::start(2_000);
    let caller = overload.defer_one();
    let name = format!("c{}", overload.claims);
    assert_eq!(overload.bench.state(&name), (ClaimState::Queued, None));
    overload.bench.pass(WAIT_MS - 1);
    assert_eq!(overload.bench.response_to(caller), None);
    overload.bench.pass(1);
    assert!(matches!(
        overload.bench.claim_result(caller),
        Err(ClaimError::WaitTimeout { .. })
    ));
}

#[test]
fn nobody_is_deferred_below_a_thousand_attempts_a_second() {
    let mut overload = Overload::start(450);
    assert!((0..100).all(|_| overload.claim(waiting("hot", WAIT_MS)).1));
}

#[test]
fn claims_with_a_chance_join_at_once() {
    let mut overload = Overload::start(2_000);
    let owned = |request| ClaimRequest {
        owner: Some(OwnerId::parse("job").unwrap()),
        ..request
    };
    overload.claim(owned(waiting("other", 60_000)));
    overload.defer_one();
    for wanted in [
        waiting("hot", WAIT_MS + 20),
        ClaimRequest {
            priority: 1,
            ..waiting("hot", WAIT_MS)
        },
        queueing("hot", WAIT_MS),
        request("hot"),
        waiting("cold", WAIT_MS),
        owned(waiting("hot", WAIT_MS)),
    ] {
        assert!(overload.claim(wanted.clone()).1, "{wanted:?}");
    }
}

#[test]
fn a_deferred_claim_joins_if_a_repeated_request_extends_its_wait() {
    let mut overload = Overload::start(2_000);
    overload.defer_one();
    let name = format!("c{}", overload.claims);
    let caller = overload.bench.claim_later(&name, waiting("hot", 60_000));
    overload.bench.pass(WAIT_MS + 11);
    let (_, acquire) = overload.bench.last_acquire();
    assert_eq!(acquire.info.claim_id.as_str(), name);
    overload.bench.grant(42);
    assert!(matches!(
        overload.bench.claim_result(caller),
        Ok(ClaimAnswer::Granted(_))
    ));
}

#[test]
fn claims_that_outlast_the_others_join_gradually_and_oldest_first() {
    let mut overload = Overload::start(2_000);
    let mut patient = Vec::new();
    for _ in 0..100 {
        overload.bench.pass(1);
        overload.defer_one();
        let name = format!("c{}", overload.claims);
        overload.bench.claim_later(&name, waiting("hot", 60_000));
        patient.push(name);
    }
    let joined = |overload: &Overload| {
        let operations = overload.bench.operations.iter();
        let ids = operations.filter_map(|(_, operation)| match operation {
            Operation::Acquire(it) => Some(it.info.claim_id.as_str().to_owned()),
            _ => None,
        });
        ids.filter(|id| patient.contains(id)).collect::<Vec<_>>()
    };
    let mut continue_for = |duration_ms| {
        for _ in 0..duration_ms {
            overload.bench.pass(1);
            overload.claim(waiting("hot", WAIT_MS));
        }
        joined(&overload)
    };
    let first = continue_for(WAIT_MS + 20);
    assert!((1..50).contains(&first.len()), "{first:?}");
    assert_eq!(continue_for(WAIT_MS + 120), patient);
}

#[test]
fn deferred_claims_learn_of_refusals_before_their_waits_end() {
    let mut overload = Overload::start(2_000);
    let caller = overload.defer_one();
    let bench = &mut overload.bench;
    let refusal = Refusal::Invalid("the lock is gone".into());
    let operations = bench.operations.iter();
    let queued = operations.filter(|(_, it)| matches!(it, Operation::Acquire(_)));
    for claim in queued.map(|(seq, _)| *seq).collect::<Vec<_>>() {
        let (revision, refusal) = (Revision(1 << 20), refusal.clone());
        bench.event(Effect::Refused {
            claim: claim_ref(claim),
            revision,
            refusal,
        });
    }
    while !bench.send().is_empty() {
        for (seq, _) in bench.operations.split_off(overload.answered) {
            bench.reply(seq, OperationReply::Refused(refusal.clone()));
        }
    }
    assert!(matches!(
        bench.claim_result(caller),
        Err(ClaimError::Invalid(_))
    ));
}

#[test]
fn a_deferred_durable_claim_leaves_nothing_to_give_back_and_shows_no_secret() {
    let mut overload = Overload::start(2_000);
    overload.bench.manager.enable_telemetry();
    let (caller, lookup) = overload.defer_durable();
    respond(&mut overload.bench, lookup, Ok(DurableReply::Unknown));
    overload.bench.pass(WAIT_MS - 41);
    assert!(matches!(
        overload.bench.claim_result(caller),
        Err(ClaimError::WaitTimeout { .. })
    ));
    assert_eq!(overload.calls(), []);
    let events = overload.bench.manager.take_telemetry_events();
    assert!(events.contains(&TelemetryEvent::WaiterDeferred));
    let events = format!("{events:?}");
    assert!(events.contains("01234567~0") && !events.contains(SECRET));
}

#[test]
fn a_repeated_durable_request_finds_its_claim_although_the_lock_is_overloaded() {
    let mut earlier = Bench::open();
    earlier.claim_later(SECRET, durable(waiting("hot", WAIT_MS)));
    let (_, DurableRequest::Take(take)) = crate::durable::sent(&mut earlier) else {
        panic!("expected the request for a claim");
    };
    let mut overload = Overload::start(2_000);
    let (_, lookup) = overload.defer_durable();
    respond(&mut overload.bench, lookup, Ok(granted(*take, 0)));
    assert!(matches!(
        overload.calls()[..],
        [(_, DurableRequest::Take(_))]
    ));
}

#[test]
fn a_repetition_with_queue_sends_a_deferred_claim_to_the_cluster() {
    let mut overload = Overload::start(2_000);
    overload.defer_one();
    let name = format!("c{}", overload.claims);
    let caller = overload.bench.claim_later(&name, queueing("hot", WAIT_MS));
    assert!(overload.bench.response_to(caller).is_none());
    assert_eq!(overload.answer().len(), 1);
    assert!(matches!(
        overload.bench.claim_result(caller),
        Ok(ClaimAnswer::Queued(_))
    ));
}

/// The request to the cluster fails at once, so the claim ends within the step of the repetition.
#[test]
fn a_repetition_of_a_deferred_durable_claim_without_a_quorum_is_refused() {
    let wait_ms = NO_QUORUM_AFTER + 500;
    let mut overload = Overload::with_wait(9_000, wait_ms);
    let (first, lookup) = overload.defer_durable();
    let bench = &mut overload.bench;
    respond(bench, lookup, Ok(DurableReply::Unknown));
    bench.disconnect();
    bench.pass(NO_QUORUM_AFTER + 1);
    assert_eq!(bench.manager.mode(bench.now()), SidecarMode::ReadOnly);
    assert_eq!(bench.state(SECRET), (ClaimState::Queued, None));
    let second = bench.claim_later(SECRET, durable(queueing("hot", wait_ms)));
    for caller in [first, second] {
        let result = bench.claim_result(caller);
        assert!(
            matches!(
                result,
                Err(ClaimError::Unavailable(Unavailable::Outage { .. }))
            ),
            "{result:?}"
        );
    }
    assert!(!bench.manager.owns_id(bench.now(), &id(SECRET)));
}
