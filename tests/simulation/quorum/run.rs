//! Runs many seeds on all processors. Each seed has a process of its own, so that it gives the same result alone.
//! SIDELOCK_SEED is the first seed, SIDELOCK_SEEDS their number. `make sim` runs more seeds than the tests. With
//! SIDELOCK_KEEP_GOING=1, a failure does not stop the other seeds. SIDELOCK_JOBS is the number of seeds at a time.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use sidelock::platform::clock::{BootClock, Clock};

use crate::coverage::Coverage;
use crate::node::lock;
use crate::{fault_names, gray, run_fleet_seed, run_gray_seed, run_liveness_seed, run_seed};

const SEEDS: u64 = 24;
/// Several clusters take as much longer.
const FLEET_SEEDS: u64 = 8;
const LIVENESS_SEEDS: u64 = 40;
const LATE_REPLY_SEEDS: u64 = 6;
const TWO_MOVES_SEED: u64 = 8;
/// With this many runs, every fault and every expected event must have happened.
const RUNS_FOR_FULL_COVERAGE: u64 = 200;
/// A run with fewer messages proves nothing. Those that check only liveness are short, and have no apps.
const FRAMES_MIN: u64 = 1_000;
const PROGRESS_EVERY: u64 = 250;
/// The start of the line with a seed's coverage.
const COVERAGE_PREFIX: &str = "coverage:";

fn number_from_env(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

/// Runs the seed of this process.
#[test]
fn one_seed() {
    run_one(run_seed, FRAMES_MIN);
}

#[test]
fn one_fleet_seed() {
    run_one(run_fleet_seed, FRAMES_MIN);
}

#[test]
fn one_gray_seed() {
    run_one(run_gray_seed, FRAMES_MIN);
}

#[test]
fn one_liveness_seed() {
    run_one(run_liveness_seed, FRAMES_MIN / 20);
}

#[test]
fn one_seed_with_late_replies() {
    run_one(crate::late_replies::run_seed, FRAMES_MIN);
}

fn run_one(run: fn(u64) -> (Coverage, (u64, u64)), frames_min: u64) {
    let seed = number_from_env("SIDELOCK_SEED", 0);
    crate::log::print_if_requested();
    let result = std::thread::spawn(move || run(seed)).join();
    let (coverage, (frames, digest)) = result.expect("all invariants hold");
    assert!(frames > frames_min, "the run had only {frames} frames");
    println!("\n{COVERAGE_PREFIX}{coverage} frames={frames} digest:{digest:x}");
}

/// Runs a seed with one of the tests above in a new process. Returns the line with its coverage, or the whole output if it failed.
fn run_in_new_process(test: &str, seed: u64) -> Result<String, String> {
    let program = std::env::current_exe().expect("this program has a path");
    let output = Command::new(program)
        .args(["--exact", &format!("run::{test}"), "--nocapture"])
        .env("SIDELOCK_SEED", seed.to_string())
        .output()
        .expect("this program can be run");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let line = stdout
        .lines()
        .find_map(|line| line.strip_prefix(COVERAGE_PREFIX));
    match line {
        Some(line) if output.status.success() => Ok(line.to_owned()),
        Some(_) | None => Err(stdout + &String::from_utf8_lossy(&output.stderr)),
    }
}

#[test]
fn a_cluster_under_faults_keeps_every_guarantee() {
    let seeds = number_from_env("SIDELOCK_SEEDS", SEEDS);
    let coverage = run_seeds("one_seed", seeds);
    check_activity(&coverage, seeds);
    if seeds >= RUNS_FOR_FULL_COVERAGE {
        let missing = coverage.missing(&fault_names());
        assert!(missing.is_empty(), "missing events: {missing:?}");
    }
}

#[test]
fn a_fleet_under_faults_keeps_every_guarantee() {
    let seeds = number_from_env("SIDELOCK_FLEET_SEEDS", FLEET_SEEDS);
    let coverage = run_seeds("one_fleet_seed", seeds);
    check_activity(&coverage, seeds);
    if seeds >= RUNS_FOR_FULL_COVERAGE {
        let missing = coverage.missing_in_fleet();
        assert!(missing.is_empty(), "missing events: {missing:?}");
    }
}

/// A delayed `GiveAway` can get the handover of a later move to another cluster. Any change of the simulation changes what a
/// seed does, so this test runs fleets of three clusters until that has happened.
#[test]
fn two_moves_of_one_slot_open_it_in_one_cluster() {
    let mut seeds = (TWO_MOVES_SEED..).step_by(3).take(100);
    let has_happened = seeds.any(|seed| {
        let line = run_in_new_process("one_fleet_seed", seed);
        let line = line.unwrap_or_else(|output| panic!("seed {seed}: {output}"));
        Coverage::parse(&line).count("handovers_refused") > 0
    });
    assert!(has_happened, "no two moves have met");
}

#[test]
fn a_connected_majority_grants_whatever_the_others_do() {
    let seeds = number_from_env("SIDELOCK_LIVENESS_SEEDS", LIVENESS_SEEDS);
    assert_eq!(run_seeds("one_liveness_seed", seeds).count("runs"), seeds);
}

/// The seed chooses the fault, so each one runs at least twice.
#[test]
fn a_holder_that_renews_keeps_its_lock_in_gray_failures() {
    let seeds = number_from_env("SIDELOCK_GRAY_SEEDS", 0).max(2 * gray::ROW_COUNT);
    assert_eq!(run_seeds("one_gray_seed", seeds).count("runs"), seeds);
}

#[test]
fn late_replies_confirm_no_read_at_a_deposed_leader() {
    let coverage = run_seeds("one_seed_with_late_replies", LATE_REPLY_SEEDS);
    let reads = coverage.count("reads_at_deposed_leaders");
    assert!(reads >= LATE_REPLY_SEEDS, "only {reads} such reads");
}

/// Runs this many seeds on all processors. Returns what has happened. Panics with a list of the seeds that failed.
fn run_seeds(test: &str, seeds: u64) -> Coverage {
    let first = number_from_env("SIDELOCK_SEED", 0);
    let keeps_going = number_from_env("SIDELOCK_KEEP_GOING", 0) > 0;
    let next = AtomicU64::new(first);
    let results = Mutex::new(Results::default());
    let started = BootClock.now();
    let run_seeds = || {
        while (keeps_going || lock(&results).failures.is_empty())
            && let seed = next.fetch_add(1, Ordering::Relaxed)
            && seed < first + seeds
        {
            let result = run_in_new_process(test, seed);
            if result.is_err() {
                println!("{test}: seed {seed} failed");
            }
            let done = lock(&results).record(seed, result);
            if done.is_multiple_of(PROGRESS_EVERY) {
                let rate = done as f64 * 60.0 / BootClock.now().since(started).as_secs_f64();
                println!("{test}: {done} of {seeds} seeds, {rate:.0} a minute");
            }
        }
    };
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..number_from_env("SIDELOCK_JOBS", processors as u64) {
            scope.spawn(run_seeds);
        }
    });
    let Results { coverage, failures } = results.into_inner();
    let (passed, failed) = (coverage.count("runs"), Vec::from_iter(failures.keys()));
    println!("{test}: {passed} seeds from {first} passed:{coverage}");
    for (seed, output) in &failures {
        println!(
            "seed {seed}: {output}\nreplay: scripts/simulation/quorum --replay {test} {seed}\n"
        );
    }
    assert!(failed.is_empty(), "{test}: these seeds failed: {failed:?}");
    coverage
}

#[derive(Default)]
struct Results {
    /// Of the seeds that passed.
    coverage: Coverage,
    /// The output of each other seed.
    failures: BTreeMap<u64, String>,
}

impl Results {
    /// Returns the number of results so far.
    fn record(&mut self, seed: u64, result: Result<String, String>) -> u64 {
        match result {
            Ok(line) => {
                let coverage = Coverage::parse(&line);
                self.coverage.add("idle", coverage.is_idle().into());
                self.coverage.merge(&coverage);
            }
            Err(output) => {
                self.failures.insert(seed, output);
            }
        }
        self.coverage.count("runs") + self.failures.len() as u64
    }
}

fn check_activity(coverage: &Coverage, seeds: u64) {
    let idle = coverage.count("idle");
    assert!(
        idle <= seeds / 10,
        "{idle} of {seeds} runs had too few events"
    );
}

#[test]
fn the_same_seed_gives_the_same_messages() {
    for seed in [1, 2, 7] {
        let run = || run_in_new_process("one_seed", seed);
        let (first, second) = (run(), run());
        assert!(first.is_ok(), "{first:?}");
        assert_eq!(first, second, "seed {seed}");
    }
    let [first, second] = [1, 2].map(|seed| run_in_new_process("one_seed", seed));
    assert_ne!(first, second);
}
