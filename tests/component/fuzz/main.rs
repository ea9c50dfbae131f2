//! Fuzz tests: random bytes and damaged valid messages go to everything that parses input from outside.
//!
//! `cargo test --test fuzz` runs each test for a second, or for `SIDELOCK_FUZZ_SECONDS`. A failure prints the
//! `BOLERO_RANDOM_SEED` that repeats it. `cargo bolero test -T fuzz NAME` runs one test with a coverage-guided
//! fuzzer.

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

use std::time::Duration;

/// The size of an input. One frame uses about 20 bytes of it.
const INPUT_BYTES_MAX: usize = 1_024;

/// How long each test runs.
fn budget() -> Duration {
    let seconds = std::env::var("SIDELOCK_FUZZ_SECONDS");
    let seconds = seconds.ok().and_then(|seconds| seconds.parse().ok());
    seconds.map_or(Duration::from_millis(1_000), Duration::from_secs_f64)
}

/// Runs a closure with random inputs.
macro_rules! fuzz {
    ($target:expr) => {
        bolero::check!()
            .with_test_time($crate::budget())
            .with_max_len(2 * $crate::INPUT_BYTES_MAX)
            .with_generator(
                bolero::generator::produce::<Vec<u8>>()
                    .with()
                    .len(0..$crate::INPUT_BYTES_MAX),
            )
            .for_each(|input: &Vec<u8>| $target($crate::dice::Dice::new(input)))
    };
}
pub(crate) use fuzz;
