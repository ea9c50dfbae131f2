//! Simulates a whole cluster under faults. Nodes and sidecars run the real code: openraft, leadership policy, membership
//! changes, log, lock table, timers, streams and lock manager. Network, disks and clocks are simulated.
//!
//! A run is deterministic: all random numbers come from its seed, and nothing uses real time, sockets or threads. The
//! only real files are snapshots.

mod apps;
mod connections;
pub mod coverage;
mod disk;
mod drain;
mod faults;
mod fleet;
mod gray;
use sidelock_testkit::sidecar::guarded;
mod guarded_data;
mod invariants;
mod late_replies;
mod liveness;
mod log;
mod members;
mod model;
mod network;
mod node;
mod node_settings;
mod pod;
mod policies;
mod raft_network;
use sidelock_testkit::sidecar::random_claims;
mod randomness;
mod readers;
mod recovery;
mod restored;
mod run;
use sidelock_testkit::sidecar::settings;
use sidelock_testkit::sidecar::trace;
mod teams;
mod transcript;
mod world;

use rand::RngExt;
use sidelock::table::version;

use apps::workload::Workload;
use coverage::Coverage;
use faults::FAULTS;
use fleet::FleetWorld;
use world::World;

/// Duration of the phase with faults, in microseconds.
const FAULT_PHASE_US: u64 = 40_000_000;

/// Average time in microseconds after which the apps get another workload.
const ACTIVITY_CHANGE_US: u64 = 3_000_000;

/// Average time between two bursts of tasks on the popular lock.
const POPULAR_INTERVAL_US: u64 = 60_000;

/// Average time between two faults, in microseconds.
const FAULT_INTERVAL_US: u64 = 1_500_000;

/// The same two times for runs that check only liveness.
const SHORT_FAULT_PHASE_US: u64 = 6_000_000;
const DENSE_FAULT_INTERVAL_US: u64 = 150_000;

/// Average times between two changes by an operator. As one fault among many, changes of the members are too rare for a cluster
/// to grow and shrink within one run.
const MEMBER_CHANGE_US: u64 = 6_000_000;
const POLICY_CHANGE_US: u64 = 2_500_000;

pub fn fault_names() -> Vec<&'static str> {
    FAULTS.iter().map(|(name, _)| *name).collect()
}

/// Runs the simulation for one seed. Returns the coverage, the number of messages, and a digest of all messages. Panics
/// with the simulated time if an invariant is broken.
///
/// This must be the first run of the process, in a new thread (see [`randomness::seed`]).
pub fn run_seed(seed: u64) -> (Coverage, (u64, u64)) {
    randomness::seed(seed);
    let nodes = if seed % 3 == 2 { 5 } else { 3 };
    let mut world = World::new("simulated", nodes, seed);
    world.checks_progress = world.clocks_in_bounds;
    // The other clusters are in an upgrade, until a fault finalizes it.
    let table_version = match world.rng.random_bool(0.6) {
        true => version::NEWEST,
        false => world.rng.random_range(0..version::NEWEST),
    };
    if world.rng.random_bool(0.5) {
        world.use_teams(table_version);
    }
    world.form_cluster();
    world.reach_table_version(table_version);
    let end = world.now_us + FAULT_PHASE_US;
    // Most faults hit nodes. In every fifth run, pods fail often too, and operators break more locks.
    let has_failing_pods = seed % 5 == 1;
    let break_share = if has_failing_pods { 0.9 } else { 0.2 };
    let mut workload = Workload::random(&mut world.rng, break_share);
    let has_policies = world.rng.random_bool(0.4);
    // Every fourth run has a popular lock. Half of these group its waiters, and a third has an old sidecar.
    let has_popular_lock = matches!(seed % 8, 3 | 5);
    world.turn_order.allows_grouping = seed % 8 == 5;
    world.pods[1].is_old = has_popular_lock && world.rng.random_ratio(1, 3);
    while world.now_us < end {
        if has_popular_lock && world.is_due(POPULAR_INTERVAL_US) {
            world.start_tasks_on_popular_lock();
        }
        if world.turn_order.allows_grouping && world.is_due(POLICY_CHANGE_US) {
            world.group_waiters();
        }
        if world.is_due(ACTIVITY_CHANGE_US) {
            workload = Workload::random(&mut world.rng, break_share);
        }
        if world.is_due(workload.app_interval_us) {
            world.start_random_app(&workload);
        }
        if world.is_due(FAULT_INTERVAL_US) {
            world.inject_fault();
        }
        if has_failing_pods && world.is_due(2 * FAULT_INTERVAL_US) {
            world.inject_pod_fault();
        }
        if world.is_due(workload.read_interval_us) {
            world.read_lock();
        }
        if workload
            .break_interval_us
            .is_some_and(|it| world.is_due(it))
        {
            world.start_breaker();
        }
        if has_policies && world.is_due(POLICY_CHANGE_US) {
            world.change_policy();
        }
        if nodes > 3 && world.is_due(MEMBER_CHANGE_US) {
            world.change_members();
        }
        world.write_backup();
        world.restart_nodes();
        world.step();
    }
    world.coverage.add("turns", world.turn_order.turns);
    world
        .coverage
        .add("hand_overs_in_turns", world.turn_order.hand_overs);
    world
        .coverage
        .add("grouped_waiters", world.turn_order.overtakes);
    world.check_liveness();
    world.check_recovery();
    world.coverage.add("runs", 1);
    (world.coverage(), world.trace.sum())
}

/// As [`run_seed`], but short, without apps, and with dense faults of the nodes.
pub fn run_liveness_seed(seed: u64) -> (Coverage, (u64, u64)) {
    randomness::seed(seed);
    let (nodes, founders) = [(3, 3), (5, 3), (5, 5), (5, 5)][(seed % 4) as usize];
    let mut world = World::stopped("simulated", nodes, seed, gray::DRIFT_PPM_MAX);
    world.founders = founders;
    world.use_tls();
    world.use_default_sidecars();
    world.form_cluster();
    let end = world.now_us + SHORT_FAULT_PHASE_US;
    while world.now_us < end {
        if world.is_due(DENSE_FAULT_INTERVAL_US) {
            world.inject_node_fault();
        }
        world.restart_nodes();
        world.step();
    }
    world.check_liveness();
    world.coverage.add("runs", 1);
    (world.coverage(), world.trace.sum())
}

/// As [`run_seed`], with default settings and one gray failure, in which no holder may lose its lock.
pub fn run_gray_seed(seed: u64) -> (Coverage, (u64, u64)) {
    randomness::seed(seed);
    let mut world = gray::run(seed);
    world.coverage.add("runs", 1);
    (world.coverage(), world.trace.sum())
}

/// As [`run_seed`], for several clusters that share one namespace.
pub fn run_fleet_seed(seed: u64) -> (Coverage, (u64, u64)) {
    randomness::seed(seed);
    let mut fleet = FleetWorld::new(seed);
    fleet.run();
    (fleet.coverage(), fleet.trace())
}
