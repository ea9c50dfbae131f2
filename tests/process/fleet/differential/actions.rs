//! What apps and operators do. No outcome depends on time.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use sidelock::sidecar::service::ClaimRequest;
use sidelock::table::claim::{LockRequest, Mode};
use sidelock::table::id::{LockName, Token};
use sidelock_testkit::cluster::claims::name;

pub const TAGS: [&str; 3] = ["{a}", "{b}", "{c}"];
pub const PODS: usize = 3;
/// Longer than the test.
pub const FOREVER: Duration = Duration::from_secs(600);

/// What the test knows of a claim. Its index is its number.
pub struct KnownClaim {
    pub pod: usize,
    pub request: ClaimRequest,
    pub is_live: bool,
    pub token: Option<Token>,
}

#[derive(Debug)]
pub enum Action {
    Claim {
        pod: usize,
        request: ClaimRequest,
    },
    /// Another sidecar uses the id of a durable claim for another lock.
    ReuseId {
        pod: usize,
        claim: usize,
        request: ClaimRequest,
    },
    Read {
        pod: usize,
        claim: usize,
    },
    Renew {
        pod: usize,
        claim: usize,
    },
    Release {
        pod: usize,
        claim: usize,
    },
    Verify {
        pod: usize,
        claim: usize,
    },
    Vote {
        pod: usize,
        approves: bool,
    },
    History {
        pod: usize,
        lock: LockName,
    },
    Break {
        pod: usize,
        lock: LockName,
    },
    LimitWaiters(u32),
    /// Closes `app/`, tries a claim, and opens the prefix again.
    Maintenance {
        pod: usize,
        lock: LockName,
    },
}

pub fn random_action(rng: &mut StdRng, claims: &[KnownClaim]) -> Action {
    let pod = rng.random_range(0..PODS);
    let request = random_request(rng);
    let lock = request.locks[0].name.clone();
    let mut pick = |fits: &dyn Fn(&KnownClaim) -> bool| {
        (0..claims.len())
            .filter(|it| fits(&claims[*it]))
            .choose(rng)
    };
    let live = pick(&|it| it.is_live);
    let granted = pick(&|it| it.token.is_some());
    let foreign = pick(&|it| it.token.is_some() && it.request.is_durable && it.pod != pod);
    // Every sidecar serves a durable claim.
    let pod_for = |claim: usize| match claims[claim].request.is_durable {
        true => pod,
        false => claims[claim].pod,
    };
    let action = match rng.random_range(0..100) {
        0..24 => live.map(|claim| Action::Release {
            pod: pod_for(claim),
            claim,
        }),
        24..29 => live.map(|claim| Action::Renew {
            pod: pod_for(claim),
            claim,
        }),
        29..34 => foreign.map(|claim| Action::Read { pod, claim }),
        34..37 => foreign.map(|claim| Action::Renew { pod, claim }),
        37..40 => foreign.map(|claim| Action::Release { pod, claim }),
        40..47 => foreign.map(|claim| Action::ReuseId {
            pod,
            claim,
            request: ClaimRequest {
                is_durable: true,
                ..request.clone()
            },
        }),
        47..50 => granted.map(|claim| Action::Verify { pod, claim }),
        50..60 => Some(Action::Vote {
            pod,
            approves: rng.random_bool(0.9),
        }),
        60..63 => Some(Action::History { pod, lock }),
        63..66 => Some(Action::Break { pod, lock }),
        66..68 => Some(Action::LimitWaiters(rng.random_range(1..5))),
        68 => Some(Action::Maintenance {
            pod,
            lock: name(&format!("app/{}/closed", TAGS[pod])),
        }),
        _ => None,
    };
    action.unwrap_or(Action::Claim { pod, request })
}

fn random_request(rng: &mut StdRng) -> ClaimRequest {
    // One slot is crowded, so that queues form. The others are often free to move.
    let tag = TAGS[rng.random_range(0..TAGS.len() + 2).saturating_sub(2)];
    let needs_consent = rng.random_bool(0.15);
    let prefixes: &[&str] = match (needs_consent, rng.random_bool(0.2)) {
        (true, _) => &["prod"],
        (false, true) => &["app", "other"],
        (false, false) => &["app"],
    };
    let mode = [Mode::Shared, Mode::Exclusive][usize::from(rng.random_bool(0.7))];
    let locks = prefixes.iter().map(|prefix| LockRequest {
        name: name(&format!("{prefix}/{tag}")),
        mode,
    });
    let queue = needs_consent || rng.random_bool(0.7);
    ClaimRequest {
        locks: locks.collect(),
        ttl: FOREVER,
        wait: if queue { FOREVER } else { Duration::ZERO },
        queue,
        priority: rng.random_range(0..2),
        is_durable: needs_consent || rng.random_bool(0.5),
        ..ClaimRequest::default()
    }
}
