//! Gray failures with real processes: runs rows of `tests/testkit/faults/rows.rs`, alone or in pairs, while apps hold and take
//! locks of all kinds. Each run has namespaces of its own. `scripts/process/gray` builds and starts this program.

mod apps;
mod client;
mod deployment;
mod premise;
mod run;
mod shared_connection;
mod verdict;

use std::error::Error;
use std::path::PathBuf;
use std::process::{ExitCode, Stdio};

use clap::Parser;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use sidelock_testkit::faults::cause::Cause;
use sidelock_testkit::faults::namespace;
use sidelock_testkit::faults::rows::{self, ROWS, Row};

type Fallible<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// The exit code with which a stage of CI reports that it could not run.
const SKIPPED: u8 = 77;

/// Checks that healthy holders keep their locks during gray failures.
#[derive(Parser)]
struct Args {
    /// The binary under test
    sidelock: PathBuf,
    /// Rows by name, or pairs such as `resets+all-syncs-800ms`. Default: all rows, unless --select or --pairs is given
    rows: Vec<String>,
    /// Run the nodes with this binary of an earlier release, and expect only what such a mix can do
    #[arg(long, value_name = "BINARY")]
    old_nodes: Option<PathBuf>,
    /// The same for the sidecars
    #[arg(long, value_name = "BINARY")]
    old_sidecars: Option<PathBuf>,
    /// Run this many random rows
    #[arg(long, default_value_t = 0)]
    select: usize,
    /// Run this many random pairs of rows
    #[arg(long, default_value_t = 0)]
    pairs: usize,
    #[arg(long, env = "SIDELOCK_SEED", default_value_t = 1)]
    seed: u64,
    /// How many runs go side by side
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// How long each fault lasts
    #[arg(long, default_value_t = 18)]
    seconds: u64,
    /// Print the names of the rows
    #[arg(long)]
    list: bool,
    /// Do this one run, inside the namespaces
    #[arg(long, hide = true, num_args = 2, value_names = ["ROWS", "DIR"])]
    inside: Vec<String>,
}

fn main() -> Fallible<ExitCode> {
    let args = Args::parse();
    if args.list {
        ROWS.iter().for_each(|row| println!("{}", row.name));
        return Ok(ExitCode::SUCCESS);
    }
    if let [name, dir] = &args.inside[..] {
        let verdict = run::run(&args, &parse(name)?, dir.as_ref())?;
        println!("{verdict}");
        return Ok(u8::from(!verdict.has_passed()).into());
    }
    let names = chosen(&args)?;
    if let Err(why) = namespace::probe() {
        let why = why.to_string().replace('\n', " ");
        println!("skipped: gray failures need network namespaces and nftables ({why})");
        return Ok(SKIPPED.into());
    }
    let failed = run_all(&names, args.jobs);
    let passed = names.len() - failed;
    println!("{passed} passed, {failed} failed, seed {}", args.seed);
    Ok(u8::from(failed > 0).into())
}

fn parse(name: &str) -> Fallible<Vec<&'static Row>> {
    let row = |name| rows::named(name).ok_or(format!("there is no row {name:?}: see --list"));
    Ok(name.split('+').map(row).collect::<Result<_, _>>()?)
}

fn chosen(args: &Args) -> Fallible<Vec<String>> {
    for name in &args.rows {
        parse(name)?;
    }
    let mut rng = StdRng::seed_from_u64(args.seed);
    let mut names = args.rows.clone();
    let selected = ROWS.sample(&mut rng, args.select);
    names.extend(selected.map(|row| row.name.to_owned()));
    let pairs = std::iter::repeat_with(|| ROWS.sample_array::<_, 2>(&mut rng));
    // A host has only one clock.
    let has_clock = |row: &Row| matches!(row.causes, [Cause::Clock(..), ..]);
    let pairs = pairs.flatten().filter(|pair| !pair.iter().all(has_clock));
    let pairs = pairs.map(|[one, other]| format!("{}+{}", one.name, other.name));
    names.extend(pairs.take(args.pairs));
    if names.is_empty() {
        names.extend(ROWS.iter().map(|row| row.name.to_owned()));
    }
    Ok(names)
}

/// Prints a line for each run, and returns how many have failed.
fn run_all(names: &[String], jobs: usize) -> usize {
    let waiting = Mutex::new(names.iter());
    let next = || waiting.lock().next();
    let has_passed = |name: &&String| {
        run_isolated(name).unwrap_or_else(|why| {
            println!("{name:<24} FAILED to start: {why}");
            false
        })
    };
    let passed: usize = std::thread::scope(|scope| {
        let job = |_| scope.spawn(|| std::iter::from_fn(next).filter(has_passed).count());
        let jobs: Vec<_> = (0..jobs.max(1)).map(job).collect();
        jobs.into_iter().map(|job| job.join().unwrap_or(0)).sum()
    });
    names.len() - passed
}

/// Starts this program again, in new namespaces. The logs of a failed run stay.
fn run_isolated(name: &str) -> Fallible<bool> {
    let dir = tempfile::Builder::new().prefix("gray-").tempdir()?;
    let output = namespace::isolated(std::env::current_exe()?)?
        .args(std::env::args_os().skip(1))
        .args(["--inside", name])
        .arg(dir.path())
        .stdin(Stdio::null())
        .output()?;
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text);
    if output.status.success() {
        println!("{name:<24} ok      {}", text.trim());
    } else {
        let (text, logs) = (text.trim(), dir.keep());
        println!("{name:<24} FAILED  {text}\n    logs: {}", logs.display());
    }
    Ok(output.status.success())
}
