//! Fuzz tests: random bytes and damaged valid messages go to everything that parses input from outside.
//!
//! `cargo test --test fuzz` runs each test for a second, or for `SIDELOCK_FUZZ_SECONDS`. A failure prints the
//! `BOLERO_RANDOM_SEED` that repeats it. With `SIDELOCK_FUZZ_SEED`, each run begins with the same inputs.
//! `cargo bolero test -T fuzz NAME` runs one test with a coverage-guided fuzzer.

mod backups;
mod cluster_frames;
mod dice;
mod disk;
mod durable;
mod http;
mod lock_manager;
mod lock_table;
mod names;
mod redis;
mod release_log;
mod saved_records;
mod sidecar_frames;
mod state_dir;
mod stored_data;
mod wal;
mod yaml;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use sidelock::platform::clock::{BootClock, Clock};
use tempfile::TempDir;

/// The size of an input. One frame uses about 20 bytes of it.
const INPUT_BYTES_MAX: usize = 1_024;

thread_local! {
    /// For the files of one test.
    static DIR: TempDir = TempDir::new().expect("a directory");
}

/// How long each test runs.
fn budget() -> Duration {
    let seconds = std::env::var("SIDELOCK_FUZZ_SECONDS");
    let seconds = seconds.ok().and_then(|seconds| seconds.parse().ok());
    seconds.map_or(Duration::from_millis(1_000), Duration::from_secs_f64)
}

/// Runs inputs that depend only on the seed. Bolero's own seed repeats one input, not a run.
fn run_seeded(seed: u64, mut target: impl FnMut(&Vec<u8>)) {
    let (mut random, started) = (StdRng::seed_from_u64(seed), BootClock.now());
    while BootClock.now().since(started) < budget() {
        let mut input = vec![0; random.random_range(0..INPUT_BYTES_MAX)];
        random.fill(&mut input[..]);
        let result = catch_unwind(AssertUnwindSafe(|| target(&input)));
        assert!(result.is_ok(), "SIDELOCK_FUZZ_SEED={seed}: {input:?}");
    }
}

/// Runs a closure with random inputs.
macro_rules! fuzz {
    ($target:expr) => {{
        let target = |input: &Vec<u8>| $target($crate::dice::Dice::new(input));
        match std::env::var("SIDELOCK_FUZZ_SEED") {
            Ok(seed) => $crate::run_seeded(seed.parse().expect("the seed is a number"), target),
            Err(_) => bolero::check!()
                .with_test_time($crate::budget())
                .with_max_len(2 * $crate::INPUT_BYTES_MAX)
                .with_generator(
                    bolero::generator::produce::<Vec<u8>>()
                        .with()
                        .len(0..$crate::INPUT_BYTES_MAX),
                )
                .for_each(target),
        }
    }};
}
pub(crate) use fuzz;
