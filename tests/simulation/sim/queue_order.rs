//! First come, first served. On a healthy cluster, a claim is never granted before an incompatible one of at least its
//! priority that arrived more than 50 ms earlier, whichever sidecars they use.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use sidelock_sidecar::service::{ClaimRequest, ClaimState};
use sidelock_table::claim::{LockRequest, Mode};
use sidelock_table::command::Command;
use sidelock_table::id::{ClaimId, LockName};
use sidelock_table::version;

use crate::random_claims::random_claim;
use crate::world::{PODS, World};

const GAP_MS: u64 = 50;
/// A frame takes one or two steps.
const STEP_MS: u64 = 3;
const STEPS: u64 = 1_500;

#[derive(Debug)]
struct AppClaim {
    pod: usize,
    arrived_at: u64,
    request: ClaimRequest,
    hold_ms: u64,
}

/// A world without faults, whose apps release each claim after its `hold_ms`.
struct HealthyWorld {
    world: World,
    waiting: BTreeMap<ClaimId, AppClaim>,
    /// Each with its pod and the time of its release.
    holding: Vec<(ClaimId, usize, u64)>,
    /// In the order of the grants, each with whether the sidecar has granted it.
    served: Vec<(AppClaim, bool)>,
}

impl HealthyWorld {
    fn new(seed: u64, table_version: u32) -> Self {
        let mut world = World::new(seed);
        world.log.commit_ms = Some(0);
        world.apply(&Command::SetTableVersion(table_version));
        (0..PODS).for_each(|pod| world.connect(pod));
        (0..100).for_each(|_| world.step());
        Self {
            world,
            waiting: BTreeMap::new(),
            holding: Vec::new(),
            served: Vec::new(),
        }
    }

    fn live_claims(&self) -> usize {
        self.waiting.len() + self.holding.len()
    }

    fn claim(&mut self, pod: usize, request: ClaimRequest, hold_ms: u64) {
        let world = &mut self.world;
        world.next_claim += 1;
        let id = ClaimId::parse(&format!("c{}", world.next_claim)).expect("an id");
        let (now, arrived_at) = (world.clock(pod), world.now);
        world.pods[pod]
            .manager
            .claim(now, id.clone(), request.clone(), Arc::from(""));
        self.waiting.insert(
            id,
            AppClaim {
                pod,
                arrived_at,
                request,
                hold_ms,
            },
        );
    }

    fn step(&mut self) {
        let world = &mut self.world;
        let time = world.now;
        for (id, pod, _) in self.holding.extract_if(.., |(_, _, until)| *until <= time) {
            let now = world.clock(pod);
            world.pods[pod].manager.release(now, &id);
        }
        for pod in &mut world.pods {
            let latest = time + STEP_MS * world.rng.random_range(1..=2);
            let sent = pod.to_core.iter_mut().map(|(due, _)| due);
            let due_times = sent.chain(pod.to_pod.iter_mut().map(|(due, _)| due));
            due_times.for_each(|due| *due = latest.min(*due));
        }
        world.step_by(STEP_MS);
        (0..PODS).for_each(|pod| self.observe(pod));
    }

    fn observe(&mut self, pod: usize) {
        let now = self.world.clock(pod);
        let live = self.world.pods[pod]
            .manager
            .list_claims(now, 1_000, None)
            .items;
        self.waiting
            .retain(|id, claim| claim.pod != pod || live.iter().any(|view| view.claim_id == *id));
        for view in live {
            if view.state == ClaimState::Granted
                && let Some(claim) = self.waiting.remove(&view.claim_id)
            {
                let passed_by = self
                    .served
                    .iter()
                    .find(|(other, _)| must_precede(&claim, other));
                assert!(
                    passed_by.is_none(),
                    "{claim:#?} was passed by {passed_by:#?}"
                );
                self.holding
                    .push((view.claim_id, pod, self.world.now + claim.hold_ms));
                self.served.push((claim, view.granted_locally));
            }
        }
    }
}

fn must_precede(one: &AppClaim, other: &AppClaim) -> bool {
    let conflicts = |lock| {
        other
            .request
            .locks
            .iter()
            .any(|it| are_incompatible(lock, it))
    };
    one.arrived_at + GAP_MS < other.arrived_at
        && one.request.priority >= other.request.priority
        && one.request.locks.iter().any(conflicts)
}

fn are_incompatible(one: &LockRequest, other: &LockRequest) -> bool {
    one.name == other.name
        && match (one.mode, other.mode) {
            (Mode::Shared, Mode::Shared) => false,
            (Mode::Semaphore { permits, limit }, Mode::Semaphore { permits: more, .. }) => {
                permits + more > limit
            }
            _ => true,
        }
}

fn plain_claim(mode: Mode, priority: u8) -> ClaimRequest {
    let name = LockName::parse("a").expect("a name");
    ClaimRequest {
        locks: vec![LockRequest { name, mode }],
        ttl: Duration::from_secs(600),
        wait: Duration::from_secs(600),
        priority,
        ..ClaimRequest::default()
    }
}

/// One pod makes most claims, so that it gets delegations, and has waiters when the others arrive.
fn run(seed: u64, table_version: u32) -> HealthyWorld {
    let mut healthy = HealthyWorld::new(seed, table_version);
    for _ in 0..STEPS {
        let has_room = healthy.live_claims() < 6;
        let rng = &mut healthy.world.rng;
        if has_room && rng.random_ratio(1, 14) {
            let pod = if rng.random_ratio(1, 8) {
                rng.random_range(1..PODS)
            } else {
                0
            };
            let request = match rng.random_range(0..10) {
                0..2 => random_claim(rng),
                2..6 if seed.is_multiple_of(2) => plain_claim(Mode::Shared, 0),
                _ => plain_claim(Mode::Exclusive, 0),
            };
            let longest = if rng.random_ratio(1, 6) { 400 } else { 20 };
            let hold_ms = rng.random_range(0..longest);
            healthy.claim(pod, request, hold_ms);
        }
        healthy.step();
    }
    let deadline = healthy.world.now + 5_000;
    while healthy.live_claims() > 0 {
        assert!(
            healthy.world.now < deadline,
            "never served: {:#?}",
            healthy.waiting
        );
        healthy.step();
    }
    healthy
}

#[test]
fn claims_are_served_in_order_of_arrival_whichever_sidecars_they_use() {
    let (first, seeds) = (
        crate::number("SIDELOCK_SEED", 0),
        crate::number("SIDELOCK_SEEDS", crate::SEEDS),
    );
    let (mut local, mut recalls) = (0, 0);
    for seed in first..first + seeds {
        let healthy = std::panic::catch_unwind(|| run(seed, version::NEWEST));
        let healthy = healthy.unwrap_or_else(|_| {
            panic!("seed {seed} failed: run it alone with SIDELOCK_SEED={seed} SIDELOCK_SEEDS=1")
        });
        local += healthy.world.coverage.local;
        recalls += healthy.world.coverage.recalls;
    }
    assert!(
        local > seeds && recalls > seeds,
        "only {local} local grants and {recalls} recalls"
    );
}

/// A control run, which shows that the workload can break the order.
#[test]
#[should_panic(expected = "was passed by")]
fn without_reserved_places_later_claims_go_first() {
    for seed in 0..crate::SEEDS {
        run(seed, 1);
    }
}

/// The queue never empties, so the sidecar must get its delegation while claims wait: at first, and after a recall.
#[test]
fn a_lock_that_one_pod_contends_for_is_granted_locally() {
    for (priorities, shared_percent, queue) in
        [(1, 0, false), (3, 0, false), (1, 50, false), (1, 0, true)]
    {
        let mut healthy = HealthyWorld::new(0, version::NEWEST);
        // With several priorities, that takes until the lowest one is served: up to 200 grants at any table version.
        let steps = if priorities > 1 { 2 * STEPS } else { STEPS };
        for _ in 0..2 {
            for _ in 0..steps {
                while healthy.live_claims() < 10 {
                    let rng = &mut healthy.world.rng;
                    let mode = if rng.random_ratio(shared_percent, 100) {
                        Mode::Shared
                    } else {
                        Mode::Exclusive
                    };
                    let request = plain_claim(mode, rng.random_range(0..priorities));
                    healthy.claim(0, ClaimRequest { queue, ..request }, 10);
                }
                healthy.step();
            }
            let local = healthy
                .served
                .iter()
                .rev()
                .take_while(|(_, is_local)| *is_local)
                .count();
            assert!(
                local > 100,
                "{local} local grants in a row with {priorities} priorities and {shared_percent} % readers"
            );
            healthy.claim(1, plain_claim(Mode::Exclusive, 0), 10);
        }
    }
}
