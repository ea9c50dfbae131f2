//! Claims that wait behind a queued request for a delegation, where no read finds them.

use sidelock_sidecar::ids::CallerId;
use sidelock_sidecar::lock_manager::state::LockManagerConfig;
use sidelock_sidecar::service::{ClaimAnswer, ClaimError, ClaimState};
use sidelock_table::Effect;
use sidelock_table::command::Operation;
use sidelock_table::id::{Revision, Seq, TokenBlock};
use sidelock_table::reply::{DelegationGrant, Grant, OperationReply};

use crate::test_bench::{
    Bench, NO_QUORUM_AFTER, claim_ref, config, queueing, request, token, waiting,
};

const WAIT_MS: u64 = 60_000;

/// A pod whose claims `0`, `1` and so on are in the cluster's queue, followed by a request for the delegation.
struct BusyLock {
    bench: Bench,
    queue: Vec<Seq>,
    request: Seq,
}

impl BusyLock {
    fn new() -> Self {
        let mut bench = Bench::with(LockManagerConfig {
            delegations_enabled: true,
            ..config()
        });
        bench.connect();
        bench.attach(&[]);
        bench.acknowledge();
        bench.claim_granted("first", request("a"), 1);
        let queue = (0..5).map(|number| {
            bench.claim_later(&number.to_string(), waiting("a", WAIT_MS));
            bench.enqueue()
        });
        let queue = queue.collect();
        bench.release_and_apply("first").expect("it holds");
        bench.claim_later("named", waiting("a", WAIT_MS));
        let (request, operation) = queue_last(&mut bench);
        assert!(matches!(operation, Operation::Delegate { .. }));
        Self {
            bench,
            queue,
            request,
        }
    }

    fn serve(&mut self, number: usize, hold_ms: u64) {
        self.bench
            .grant_waiter(self.queue[number], 2 + number as u64);
        self.bench.pass(hold_ms);
        self.bench
            .release_and_apply(&number.to_string())
            .expect("it holds");
    }

    fn delegate(&mut self) {
        self.bench.revision += 1;
        let grant = Grant {
            claim: claim_ref(self.request),
            revision: Revision(self.bench.revision),
            tokens: vec![token(10)],
        };
        let block = TokenBlock::new(11, 1_000).expect("a block");
        self.bench.event(Effect::Delegated(DelegationGrant {
            grant,
            block,
            turn: Vec::new(),
        }));
    }

    /// The claims that were sent to their reserved places.
    fn sent(&mut self) -> Vec<String> {
        self.bench.send();
        let ids = self
            .bench
            .operations
            .iter()
            .filter_map(|(_, operation)| match operation {
                Operation::AcquireReserved { acquire, .. } => {
                    Some(acquire.info.claim_id.to_string())
                }
                _ => None,
            });
        ids.collect()
    }

    fn expect_response_after_the_cluster(&mut self, caller: CallerId) {
        assert_eq!(self.sent(), ["batched"]);
        assert!(self.bench.response_to(caller).is_none());
        queue_last(&mut self.bench);
        assert!(matches!(
            self.bench.claim_result(caller),
            Ok(ClaimAnswer::Queued(_))
        ));
    }
}

/// The cluster queues the newest request.
fn queue_last(bench: &mut Bench) -> (Seq, Operation) {
    bench.send();
    let mut requests = bench
        .operations
        .iter()
        .filter(|(_, it)| !matches!(it, Operation::Release(_)));
    let (seq, operation) = requests.next_back().expect("a request was sent").clone();
    bench.revision += 1;
    let revision = Revision(bench.revision);
    bench.reply(
        seq,
        OperationReply::Queued {
            revision,
            ahead: 5,
            blocked_by: None,
        },
    );
    (seq, operation)
}

#[test]
fn waiters_stay_batched_while_their_pod_keeps_releasing_the_lock() {
    let mut lock = BusyLock::new();
    lock.bench.claim_later("batched", waiting("a", WAIT_MS));
    (0..5).for_each(|number| lock.serve(number, 80));
    lock.delegate();
    lock.bench.pass(500);
    lock.bench.release("named");
    assert!(lock.bench.view("batched").granted_locally);
    assert!(lock.sent().is_empty());
}

#[test]
fn behind_a_long_hold_all_waiters_join_the_clusters_queue_in_order() {
    let mut lock = BusyLock::new();
    lock.bench.claim_later("earlier", waiting("a", WAIT_MS));
    lock.bench.claim_later("later", waiting("a", WAIT_MS));
    lock.serve(0, 80);
    lock.bench.pass(99);
    assert!(lock.sent().is_empty());
    lock.bench.pass(50);
    assert_eq!(lock.sent(), ["earlier", "later"]);
}

#[test]
fn no_batch_begins_behind_a_long_hold() {
    let mut lock = BusyLock::new();
    lock.bench.pass(200);
    let caller = lock.bench.claim_later("batched", queueing("a", WAIT_MS));
    lock.expect_response_after_the_cluster(caller);
}

/// The simulation found this schedule: a list pauses delegations, so the request is granted without one, and the list shows no waiters.
#[test]
fn a_batched_claim_is_not_reported_as_queued_before_reads_find_it() {
    let mut lock = BusyLock::new();
    let caller = lock.bench.claim_later("batched", queueing("a", WAIT_MS));
    (0..5).for_each(|number| lock.serve(number, 1));
    lock.bench.grant_waiter(lock.request, 10);
    assert_eq!(lock.bench.state("named").0, ClaimState::Granted);
    lock.expect_response_after_the_cluster(caller);
}

#[test]
fn a_batched_claim_is_reported_as_queued_once_the_lock_is_delegated() {
    let mut lock = BusyLock::new();
    let caller = lock.bench.claim_later("batched", queueing("a", WAIT_MS));
    (0..5).for_each(|number| lock.serve(number, 1));
    assert!(lock.bench.response_to(caller).is_none());
    lock.delegate();
    assert!(matches!(
        lock.bench.claim_result(caller),
        Ok(ClaimAnswer::Queued(_))
    ));
    assert!(lock.sent().is_empty());
}

#[test]
fn a_batch_delays_a_response_by_at_most_500_ms_and_half_of_the_wait() {
    for (wait_ms, delay_ms) in [(WAIT_MS, 500), (200, 100)] {
        let mut lock = BusyLock::new();
        let caller = lock.bench.claim_later("batched", queueing("a", wait_ms));
        (0..5).for_each(|number| lock.serve(number, delay_ms / 5 - 1));
        assert!(lock.sent().is_empty());
        lock.bench.pass(5);
        lock.expect_response_after_the_cluster(caller);
    }
}

#[test]
fn a_batched_waiter_outlasts_an_outage() {
    let mut lock = BusyLock::new();
    let caller = lock.bench.claim_later("batched", waiting("a", WAIT_MS));
    lock.bench.disconnect();
    lock.bench.pass(NO_QUORUM_AFTER + 500);
    assert!(lock.bench.claim_now("new", request("b")).is_err());
    assert!(lock.bench.response_to(caller).is_none());
    assert_eq!(lock.bench.state("batched").0, ClaimState::Queued);
}

#[test]
fn a_repetition_with_queue_sends_a_batched_claim_to_the_cluster() {
    let mut lock = BusyLock::new();
    lock.bench.claim_later("batched", waiting("a", WAIT_MS));
    let caller = lock.bench.claim_later("batched", queueing("a", WAIT_MS));
    lock.expect_response_after_the_cluster(caller);
}

#[test]
fn a_batched_waiter_times_out_on_time_if_the_cluster_is_silent() {
    let mut lock = BusyLock::new();
    let caller = lock.bench.claim_later("batched", waiting("a", 500));
    lock.bench.pass(499);
    assert_eq!(lock.sent(), ["batched"]);
    assert!(lock.bench.response_to(caller).is_none());
    lock.bench.pass(101);
    assert!(matches!(
        lock.bench.claim_result(caller),
        Err(ClaimError::WaitTimeout { .. })
    ));
}
