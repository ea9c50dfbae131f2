//! The lock manager within a memory budget.

use sidelock_platform::memory_budget::{MemoryBudget, MemoryUse};
use sidelock_sidecar::lock_manager::responses::Completion;
use sidelock_sidecar::lock_manager::state::LockManagerConfig;
use sidelock_sidecar::service::{ClaimError, ClaimRequest, ClaimState, Unavailable};

use crate::test_bench::{Bench, config, ms, queueing, request};

const BUDGET: usize = 1 << 20;

fn open() -> (Bench, MemoryBudget) {
    let memory = MemoryBudget::new(Some(BUDGET));
    let mut bench = Bench::with(LockManagerConfig {
        memory: memory.clone(),
        ..config()
    });
    bench.connect();
    bench.attach(&[]);
    bench.acknowledge();
    (bench, memory)
}

#[test]
fn a_full_budget_refuses_new_claims_and_serves_the_holders() {
    let durable = ClaimRequest {
        is_durable: true,
        ..request("b")
    };
    for flood in [request("b"), queueing("b", 1_000), durable] {
        let (mut bench, memory) = open();
        bench.claim_granted("holder", request("a"), 1);
        let refusal = (0..2_000).find_map(|n| match bench.claim(&format!("c{n}"), flood.clone()) {
            Completion::Pending(_) => None,
            Completion::Ready(result) => Some(result),
        });
        let Some(Err(ClaimError::Unavailable(Unavailable::MemoryFull(full)))) = refusal else {
            panic!("{refusal:?}");
        };
        assert_eq!(full.largest_use, MemoryUse::Claims);
        assert!(memory.total_used() <= BUDGET);
        assert_eq!(bench.renew("holder").unwrap().state, ClaimState::Granted);
        assert!(bench.claim_now("holder", request("a")).is_ok(), "a repeat");
        assert!(matches!(bench.release("holder"), Completion::Pending(_)));
    }
}

#[test]
fn claims_that_end_return_their_memory() {
    let (mut bench, memory) = open();
    for number in 1..100 {
        let id = format!("c{number}");
        bench.claim_granted(&id, request("a"), number);
        assert!(memory.used(MemoryUse::Claims) > 0);
        bench.release_and_apply(&id).unwrap();
        assert_eq!(memory.used(MemoryUse::Claims), 0);
    }
}

#[test]
fn a_full_store_of_ended_claims_forgets_the_oldest() {
    const CLAIMS: u64 = 20_000;
    let (mut bench, _) = open();
    let hour = ClaimRequest {
        ttl: ms(3_600_000),
        ..request("a")
    };
    for number in 1..=CLAIMS {
        let id = format!("c{number}");
        bench.claim_granted(&id, hour.clone(), number);
        bench.release_and_apply(&id).unwrap();
    }
    for number in CLAIMS - 16_384..=CLAIMS {
        let repeated = bench.claim_now(&format!("c{number}"), hour.clone());
        assert!(repeated.is_err(), "{number}: {repeated:?}");
    }
    bench.claim_later("c1", hour);
}
