//! Fuzz tests: random bytes and damaged valid messages go to everything that parses input from outside.
//!
//! Each test gets the same inputs in each run, unless `SIDELOCK_FUZZ_SEED` chooses others. With `SIDELOCK_FUZZ_SECONDS`, it
//! runs for that long, and draws new inputs if no seed is given. A failure prints the variable that repeats it.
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
use std::str::FromStr;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sidelock::platform::clock::{BootClock, Clock};
use tempfile::TempDir;

/// The size of an input. One frame uses about 20 bytes of it.
const INPUT_BYTES_MAX: usize = 1_024;

thread_local! {
    /// For the files of one test.
    static DIR: TempDir = TempDir::new().expect("a directory");
}

fn variable<T: FromStr>(name: &str) -> Option<T> {
    let number = std::env::var(name).ok()?.parse();
    Some(number.unwrap_or_else(|_| panic!("{name} must be a number")))
}

/// How long each test runs, if not for its number of inputs.
fn budget() -> Option<Duration> {
    variable("SIDELOCK_FUZZ_SECONDS").map(Duration::from_secs_f64)
}

/// `None` if Bolero chooses the inputs: in a timed run, with `BOLERO_RANDOM_SEED`, and under `cargo bolero`.
fn seed() -> Option<u64> {
    let has_bolero_variable =
        std::env::vars_os().any(|(name, _)| name.to_string_lossy().contains("BOLERO_"));
    variable("SIDELOCK_FUZZ_SEED").or((budget().is_none() && !has_bolero_variable).then_some(1))
}

/// Runs inputs that depend only on the seed. Bolero's own seed repeats one input, not a run.
fn run_seeded(seed: u64, count: usize, mut target: impl FnMut(&Vec<u8>)) {
    let mut random = StdRng::seed_from_u64(seed);
    let deadline = budget().map(|it| BootClock.now() + it);
    let mut done = 0;
    while deadline.map_or(done < count, |it| BootClock.now() < it) {
        let mut input = vec![0; random.random_range(0..INPUT_BYTES_MAX)];
        random.fill(&mut input[..]);
        let result = catch_unwind(AssertUnwindSafe(|| target(&input)));
        assert!(result.is_ok(), "SIDELOCK_FUZZ_SEED={seed}: {input:?}");
        done += 1;
    }
    println!("{done} inputs");
}

/// Runs a closure with this many random inputs. Choose as many as take about a second of CPU time.
macro_rules! fuzz {
    ($count:expr, $target:expr) => {{
        let target = |input: &Vec<u8>| $target($crate::dice::Dice::new(input));
        match $crate::seed() {
            Some(seed) => $crate::run_seeded(seed, $count, target),
            None => bolero::check!()
                .with_test_time($crate::budget().unwrap_or(std::time::Duration::from_secs(1)))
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
