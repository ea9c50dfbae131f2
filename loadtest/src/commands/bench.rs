//! `lockbench bench`: starts the peers, runs the scenarios, and writes raw data and the report.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use sidelock::platform::clock::{BootClock, Clock};

use crate::peers::{Binaries, CONTESTANTS, Systems, named};
use crate::report;
use crate::report::raw::{Facts, Line, Writer};
use crate::scenarios::{Bench, Form, PARTS_OF_DISTANCE, SCENARIOS, Scenario, ScenarioOptions};

/// Peers that need no installation.
const SMOKE: [&str; 6] = [
    "sidelock-kept",
    "sidelock",
    "sidelock-redis",
    "sidelock-redis-shared",
    "echo",
    "fdatasync",
];

/// Peers that only single scenarios start.
const OTHER_PEERS: [&str; 2] = ["postgres", "fdatasync"];

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Set of scenarios
    #[arg(long, default_value = "quick")]
    form: Form,
    /// Run only these scenarios
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Compare only these peers
    #[arg(long, value_delimiter = ',')]
    peers: Vec<String>,
    #[command(flatten)]
    options: ScenarioOptions,
    /// The sidelock binary
    #[arg(long, default_value = "bin/sidelock")]
    sidelock: PathBuf,
    /// Another sidelock binary, whose rows take turns with the others in `pairs`, `new-names`, `steady`, `single`, `distance`, `popular`, `gray`, `queue`, `goodput` and `burst`
    #[arg(long, value_name = "BINARY")]
    baseline: Option<PathBuf>,
    /// Folder with the binaries that `peers/install` has built
    #[arg(long, value_name = "DIR")]
    built: Option<PathBuf>,
    /// Date in the report
    #[arg(long, default_value = "")]
    date: String,
    /// Folder for the results
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    #[command(flatten)]
    pages: report::Pages,
}

pub async fn run(mut args: Args) -> anyhow::Result<()> {
    for name in &mut args.only {
        if PARTS_OF_DISTANCE.contains(&name.as_str()) {
            "distance".clone_into(name);
        }
    }
    let scenarios = chosen(&args)?;
    let sidelock = std::path::absolute(&args.sidelock)?;
    if !sidelock.is_file() {
        bail!("{} is not there: `make build` makes it", sidelock.display());
    }
    let baseline = args.baseline.as_ref().map(|path| {
        std::fs::canonicalize(path).with_context(|| format!("--baseline {}", path.display()))
    });
    let binaries = Binaries {
        sidelock,
        baseline: baseline.transpose()?,
        built: args.built.clone().map_or_else(built, Ok)?,
    };
    let mut writer = Writer::create(&args.out)?;
    writer.write(&Line::Facts(Facts {
        date: args.date.clone(),
        form: format!("{:?}", args.form).to_lowercase(),
        machine: report::machine::facts(),
    }))?;
    let rounds = args.options.rounds.unwrap_or(match args.form {
        Form::Smoke => 1,
        Form::Quick | Form::Full => 3,
    });
    let peers = match (args.form, args.peers.is_empty()) {
        (Form::Smoke, true) => SMOKE.map(str::to_owned).to_vec(),
        _ => args.peers,
    };
    let mut bench = Bench::new(args.form, rounds, Systems::new(binaries), writer, peers);
    bench.options = args.options;
    let mut failed = Vec::new();
    // `long` and two kinds of `footprint` each take --seconds.
    let long = 3 * Duration::from_secs(bench.options.seconds.unwrap_or(0));
    let until = BootClock.now() + args.form.bound() + long;
    for scenario in scenarios {
        bench.print_line(&format!("{}: {}", scenario.name, scenario.about));
        let left = until.since(BootClock.now());
        let done = tokio::time::timeout(left, (scenario.run)(&mut bench)).await;
        bench.systems.clear();
        if let Err(error) = done.unwrap_or_else(|_| Err(anyhow!("the time of this form is over"))) {
            bench.print_line(&format!("{} failed: {error:#}", scenario.name));
            failed.push(scenario.name);
        }
    }
    bench.finish()?;
    report::write(&args.out, &args.pages)?;
    println!("{}", args.out.join("report.md").display());
    if !failed.is_empty() {
        bail!("failed: {}", failed.join(", "));
    }
    if bench.runs() == 0 {
        bail!("nothing was measured");
    }
    Ok(())
}

/// The selected scenarios, or those of the form.
fn chosen(args: &Args) -> anyhow::Result<Vec<&'static Scenario>> {
    let known: Vec<_> = SCENARIOS.iter().map(|one| one.name).collect();
    if let Some(name) = args
        .only
        .iter()
        .find(|name| !known.contains(&name.as_str()))
    {
        bail!("there is no scenario {name:?}, only {}", known.join(", "));
    }
    let peers = CONTESTANTS.iter().map(|one| one.name).chain(OTHER_PEERS);
    let peers: Vec<_> = peers.collect();
    let unknown = |name: &&String| named(name).is_none() && !OTHER_PEERS.contains(&name.as_str());
    if let Some(name) = args.peers.iter().find(unknown) {
        bail!("there is no peer {name:?}, only {}", peers.join(", "));
    }
    let by_name = |one: &&Scenario| args.only.iter().any(|name| name == one.name);
    let by_form = |one: &&Scenario| one.from <= args.form;
    Ok(match args.only.is_empty() {
        true => SCENARIOS.iter().filter(by_form).collect(),
        false => SCENARIOS.iter().filter(by_name).collect(),
    })
}

/// The default folder of `peers/install`.
fn built() -> anyhow::Result<PathBuf> {
    let var = |name| std::env::var_os(name).map(PathBuf::from);
    let cache = var("SIDELOCK_CACHE")
        .or_else(|| Some(var("XDG_CACHE_HOME")?.join("sidelock")))
        .or_else(|| Some(var("HOME")?.join(".cache/sidelock")))
        .context("neither SIDELOCK_CACHE nor HOME is set")?;
    Ok(cache.join("peers"))
}
