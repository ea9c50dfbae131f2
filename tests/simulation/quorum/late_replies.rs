//! Repeats one fault: the followers replace the leader while their replies for a read are on their way, and somebody reads from
//! it again. Runs with random faults rarely have a read at just that moment.

use crate::coverage::Coverage;
use crate::world::World;
use crate::{faults, gray, randomness};

const ROUNDS: u64 = 12;
/// Long enough for the old leader to follow the new one.
const ROUND_US: u64 = 2_500_000;

pub fn run_seed(seed: u64) -> (Coverage, (u64, u64)) {
    randomness::seed(seed);
    let mut world = World::stopped("simulated", 3, seed, gray::DRIFT_PPM_MAX);
    world.use_default_sidecars();
    world.form_cluster();
    for _ in 0..ROUNDS {
        world.read_at_node(world.leader.expect("a leader serves"));
        faults::late_replies(&mut world);
        let end = world.now_us + ROUND_US;
        while world.now_us < end {
            world.step();
        }
    }
    world.check_recovery();
    world.coverage.add("runs", 1);
    (world.coverage(), world.trace.sum())
}
