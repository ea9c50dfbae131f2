//! Simulates several sidecars and one lock table on virtual time, with faults from a seed. Two incompatible claims must
//! never be granted at the same time, and tokens must only grow. Lock managers, leader, table and encoding are real; network,
//! clocks and log are simulated. `make sim SEEDS=5000` runs many seeds.

mod apps;
use sidelock_testkit::sidecar::belief;
mod checks;
mod delegations;
mod durable_apps;
mod hot_locks;
#[path = "../model/listings.rs"]
mod listings;
mod load;
mod log;
mod network;
mod queue_order;
use sidelock_testkit::sidecar::random_claims;
mod recovery;
mod releases;
mod rests;
mod streams;
use sidelock_testkit::sidecar::settings;
use sidelock_testkit::sidecar::trace;
mod turns;
mod world;

use rand::RngExt;
use sidelock_table::claim::EndCause;
use sidelock_table::command::Command;
use sidelock_table::state::lock_table::HistoryEvent;
use sidelock_table::version::NEWEST;

use settings::TTL_MS;
use world::{Coverage, PODS, STEP_MS, World};

/// Actions of apps and faults in one run.
const ACTIONS: u32 = 600;
/// `make sim` and CI run more. With fewer, as in a replay, not every situation must occur.
const SEEDS: u64 = 12;

fn run(seed: u64) -> World {
    run_world(World::new(seed), seed)
}

/// Durable claims and Redis keys compete with the claims of sessions.
fn run_all_kinds(seed: u64) -> World {
    let mut world = World::new(seed);
    world.durable.is_enabled = true;
    world.apply(&Command::SetTableVersion(NEWEST));
    run_world(world, seed)
}

fn run_world(mut world: World, seed: u64) -> World {
    if seed % 3 == 1 {
        world.log.round_trip_ms = 6 * STEP_MS;
    }
    world.log.delegates_freely = world.rng.random_ratio(2, 3);
    for pod in 0..PODS {
        world.connect(pod);
    }
    for _ in 0..ACTIONS {
        world.act();
        world.check();
        if world.durable.is_enabled {
            world.check_secrets();
        }
        // Most actions follow each other quickly. Some pauses are long enough for leases to expire.
        let steps = match world.rng.random_range(0..40) {
            0 => world.rng.random_range(0..2 * TTL_MS / STEP_MS / 3),
            _ => world.rng.random_range(0..4),
        };
        for _ in 0..steps {
            world.step();
        }
    }
    world.settle();
    let expired = |event: &HistoryEvent| matches!(event, HistoryEvent::Ended { cause, .. } if *cause == EndCause::SessionExpired);
    let lost = world.table.history().filter(|(_, it)| expired(&it.event));
    world.coverage.lost += lost.count() as u64;
    world
}

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

#[test]
fn sidecars_never_grant_incompatible_claims_and_serve_all_waiters() {
    let (first, seeds) = (number("SIDELOCK_SEED", 0), number("SIDELOCK_SEEDS", SEEDS));
    let mut all = Coverage::default();
    for seed in first..first + seeds {
        let world = std::panic::catch_unwind(|| run(seed));
        let world = world.unwrap_or_else(|_| {
            panic!("seed {seed} failed: run it alone with SIDELOCK_SEED={seed} SIDELOCK_SEEDS=1")
        });
        all.add(&world.coverage);
    }
    println!("{seeds} seeds from {first}: {all}");
    // The result means something only if all of this has happened.
    let rare = all
        .lost
        .min(all.inherited)
        .min(all.elections)
        .min(all.permits);
    let rare = rare
        .min(all.cuts)
        .min(all.pauses)
        .min(all.stalls)
        .min(all.slow)
        .min(all.overlaps);
    assert!(
        seeds < SEEDS || all.local > seeds && all.recalls > seeds && rare >= seeds / 4,
        "{all}"
    );
}

#[test]
fn durable_claims_and_keys_hold_as_promised_and_none_is_forgotten() {
    let (first, seeds) = (number("SIDELOCK_SEED", 0), number("SIDELOCK_SEEDS", SEEDS));
    let mut all = [0; 5];
    for seed in first..first + seeds {
        let apps = std::panic::catch_unwind(|| run_all_kinds(seed).durable);
        let apps = apps.unwrap_or_else(|_| {
            panic!("seed {seed} failed: run it alone with SIDELOCK_SEED={seed} SIDELOCK_SEEDS=1")
        });
        let counts = [
            apps.grants,
            apps.keys,
            apps.give_backs,
            apps.unknown_outcomes,
            apps.inherited_give_backs,
        ];
        all.iter_mut()
            .zip(counts)
            .for_each(|(sum, count)| *sum += count);
    }
    let [grants, keys, give_backs, unknown, inherited] = all;
    println!(
        "{seeds} seeds from {first}: durable={grants} keys={keys} give_backs={give_backs} unknown={unknown} inherited_give_backs={inherited}"
    );
    assert!(
        seeds < SEEDS || all.iter().all(|count| *count >= seeds / 4),
        "{all:?}"
    );
}

/// Apps with short leases, followed by half an hour without any action.
#[test]
fn sidecars_wake_up_only_if_something_is_due() {
    for seed in 0..SEEDS {
        println!("seed {seed}");
        let mut world = World::new(seed);
        world.has_short_leases = true;
        for pod in 0..PODS {
            world.connect(pod);
        }
        for _ in 0..ACTIONS / 4 {
            world.act();
            let steps = world.rng.random_range(0..8);
            (0..steps).for_each(|_| world.step());
        }
        for _ in 0..1_800 {
            world.step_by(1_000);
        }
    }
}

#[test]
fn the_same_seed_gives_the_same_frames() {
    for seed in 0..3 {
        let (once, again) = (run(seed).trace.sum(), run(seed).trace.sum());
        assert!(once.0 > 100, "a run with {} frames", once.0);
        assert_eq!(once, again, "seed {seed}");
    }
    assert_eq!(run_all_kinds(0).trace.sum(), run_all_kinds(0).trace.sum());
    assert_ne!(run(0).trace.sum(), run(1).trace.sum());
}
