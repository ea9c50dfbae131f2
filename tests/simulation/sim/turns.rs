//! Turns on a popular lock, under all faults: rules S24 and S25.

use std::sync::Arc;

use rand::RngExt;
use sidelock_sidecar::service::ClaimState;
use sidelock_table::claim::Mode;
use sidelock_table::command::{Command, Policy};
use sidelock_table::id::OwnerId;
use sidelock_table::version::{Feature, NEWEST};
use sidelock_testkit::sidecar::test_bench::{id, waiting};

use crate::world::{PODS, STEP_MS, World};
use crate::{SEEDS, number};

const STEPS: u32 = 2_500;
const LIVE_CLAIMS_MAX: usize = 24;

pub fn grouping_policy(prefix: &str) -> Command {
    Command::SetPolicy {
        prefix: prefix.into(),
        policy: Some(Policy {
            groups_waiters: true,
            ..Policy::default()
        }),
    }
}

impl World {
    /// Several tasks of one pod want the lock `a`.
    fn start_tasks(&mut self, pod: usize) {
        for _ in 0..self.rng.random_range(1..6) {
            self.next_claim += 1;
            let id = id(&format!("c{}", self.next_claim));
            let mut request = waiting("a", [150, 400, 20_000][self.rng.random_range(0..3)]);
            if self.rng.random_ratio(1, 3) {
                request.locks[0].mode = Mode::Shared;
            }
            // The random claims have these owners too.
            if self.rng.random_ratio(1, 12) {
                request.owner = OwnerId::parse("o0").ok();
            }
            let now = self.clock(pod);
            let one = &mut self.pods[pod];
            one.manager.claim(now, id.clone(), request, Arc::from(""));
            one.claims.push(id);
            self.save_records(pod);
        }
    }

    /// Most holds are short, and some waiters leave.
    fn run_tasks(&mut self, pod: usize) {
        let now = self.clock(pod);
        self.pods[pod].manager.advance(now);
        let live = self.pods[pod].manager.list_claims(now, 10_000, None).items;
        if live.len() < LIVE_CLAIMS_MAX / PODS && self.rng.random_ratio(1, 12) {
            self.start_tasks(pod);
        }
        for view in &live {
            let one_in = match view.state {
                ClaimState::Granted => 2,
                _ => 150,
            };
            if self.rng.random_ratio(1, one_in) {
                self.release(pod, &view.claim_id);
            }
        }
        let is_live = |id: &_| live.iter().any(|view| view.claim_id == *id);
        self.pods[pod].claims.retain(is_live);
    }
}

/// Of three runs, one is finalized halfway and one has an old sidecar. Every second run groups its waiters.
fn run(seed: u64) -> World {
    let mut world = World::new(seed);
    let finalized_at = if seed.is_multiple_of(3) { STEPS / 2 } else { 0 };
    world.old_pod = (seed % 3 == 1).then_some(0);
    world.log.round_trip_ms = world.rng.random_range(0..2) * 4 * STEP_MS;
    world.apply(&Command::SetTableVersion(Feature::Turns.since() - 1));
    (0..PODS).for_each(|pod| world.connect(pod));
    for step in 0..STEPS {
        if step == finalized_at {
            assert_eq!(world.turn_order.turns, 0, "a turn before finalize");
            world.apply(&Command::SetTableVersion(NEWEST));
            if seed % 2 == 1 {
                world.turn_order.allows_grouping = true;
                world.apply(&grouping_policy("a"));
            }
        }
        if world.rng.random_ratio(1, 20) {
            world.act();
        }
        let pod = world.rng.random_range(0..PODS);
        // A fault during a turn is worth more than one at any time.
        if world.is_in_turn() && world.rng.random_ratio(1, 40) {
            world.coverage.turn_faults += 1;
            match world.rng.random_range(0..5) {
                0 => world.elect(),
                1 => world.restart_quickly(pod),
                2 => world.resolve_all(),
                _ => world.cut(pod),
            }
        }
        for pod in 0..PODS {
            if world.pods[pod].paused_until > world.now {
                continue;
            }
            if !world.pods[pod].up && world.pods[pod].cut_until <= world.now {
                world.connect(pod);
            }
            world.run_tasks(pod);
        }
        world.step();
    }
    world.settle();
    world
}

impl World {
    fn is_in_turn(&self) -> bool {
        let delegations = self.table.delegations_of(&waiting("a", 0).locks[0].name);
        delegations.iter().any(|it| self.table.is_turn(*it))
    }

    fn restart_quickly(&mut self, pod: usize) {
        if self.pods[pod].paused_until <= self.now {
            self.restart(pod);
            self.pods[pod].paused_until = self.now + 50;
        }
    }

    fn resolve_all(&mut self) {
        for claim in self.table.delegations_of(&waiting("a", 0).locks[0].name) {
            self.send_effect(&sidelock_table::Effect::ResolveRequested { claim });
        }
    }
}

#[test]
fn turns_keep_the_order_of_the_queue() {
    let (first, seeds) = (number("SIDELOCK_SEED", 0), number("SIDELOCK_SEEDS", SEEDS));
    let mut all = [0; 5];
    for seed in first..first + seeds {
        let world = std::panic::catch_unwind(|| run(seed)).unwrap_or_else(|_| {
            panic!("seed {seed} failed: run it alone with SIDELOCK_SEED={seed} SIDELOCK_SEEDS=1")
        });
        let (order, coverage) = (&world.turn_order, &world.coverage);
        let counts = [
            order.turns,
            order.hand_overs,
            order.overtakes,
            coverage.turn_faults,
            coverage.kept_turns,
        ];
        all = std::array::from_fn(|index| all[index] + counts[index]);
    }
    let [turns, hand_overs, overtakes, faults, kept] = all;
    println!(
        "{seeds} seeds from {first}: turns={turns} hand_overs_in_turns={hand_overs} grouped={overtakes} faults_in_turns={faults} kept_turns={kept}"
    );
    assert!(
        seeds < SEEDS || all.iter().all(|it| *it >= seeds / 4),
        "{all:?}"
    );
}
