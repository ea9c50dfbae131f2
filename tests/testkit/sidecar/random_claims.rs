//! Random claims of all modes, for both simulations.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use sidelock_sidecar::service::ClaimRequest;
use sidelock_table::claim::{LockRequest, Mode};
use sidelock_table::id::{LockName, OwnerId};

/// The names of all locks.
pub const LOCKS: [&str; 4] = ["a", "b", "c", "pool"];
/// This lock is a semaphore, mostly with the first of the `LIMITS`.
const POOL: &str = "pool";
const LIMITS: [u32; 2] = [3, 5];

fn random_lock(rng: &mut StdRng, name: &str) -> LockRequest {
    LockRequest {
        name: LockName::parse(name).expect("a name"),
        mode: match rng.random_range(0..20) {
            1.. if name == POOL => Mode::Semaphore {
                permits: rng.random_range(1..3),
                limit: LIMITS[usize::from(rng.random_range(0..8) == 0)],
            },
            ..12 => Mode::Exclusive,
            12.. => Mode::Shared,
        },
    }
}

/// A claim for one or two locks, with or without a wait.
pub fn random_claim(rng: &mut StdRng) -> ClaimRequest {
    let first = rng.random_range(0..LOCKS.len());
    let mut locks = vec![random_lock(rng, LOCKS[first])];
    if rng.random_range(0..10) == 0 {
        locks.push(random_lock(rng, LOCKS[(first + 1) % LOCKS.len()]));
    }
    let owner = (rng.random_range(0..5) == 0).then(|| {
        let which = rng.random_range(0..2);
        OwnerId::parse(&format!("o{which}")).expect("an owner")
    });
    let wait = [0, 0, 300, 4_000][rng.random_range(0..4)];
    ClaimRequest {
        locks,
        ttl: Duration::from_secs(600),
        wait: Duration::from_millis(wait),
        queue: rng.random_range(0..5) == 0,
        owner,
        value: (rng.random_range(0..20) == 0).then(|| Arc::from("v")),
        priority: rng.random_range(0..3),
        ..ClaimRequest::default()
    }
}
