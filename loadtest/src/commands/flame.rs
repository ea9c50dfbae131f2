//! `lockbench flame`: draws the processor time of a sidecar, the leader and a follower as flame graphs. A process is
//! slower under perf, so these runs are not used for figures.

use std::fs::File;
use std::io::{BufReader, Cursor};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use inferno::collapse::Collapse;
use inferno::collapse::perf::Folder;
use inferno::flamegraph;

use crate::measure::load;
use crate::measure::plan::{Locks, Plan};
use crate::peers::scratch;
use crate::peers::sidelock::{Cluster, ClusterUse, WITH_DELEGATIONS, WITHOUT_DELEGATIONS};

const WORKERS: usize = 64;
const MEASURED: Duration = Duration::from_secs(8);
/// The part of the run that is not sampled, at its start and end.
const RECORDED_SECONDS: &str = "5";
const SAMPLES_PER_SECOND: &str = "600";
/// Narrower frames are left out, in percent. They would only make the file larger.
const NARROWEST_PERCENT: f64 = 0.25;

/// Draws the processor time of pairs with 64 workers
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The sidelock binary
    #[arg(long, default_value = "bin/sidelock")]
    sidelock: PathBuf,
    /// Folder for the images
    #[arg(long, default_value = "target/flame")]
    out: PathBuf,
}

pub async fn run(args: Args) -> anyhow::Result<()> {
    std::fs::create_dir_all(&args.out)?;
    let mut cluster = Cluster::start(&args.sidelock).await?;
    let leader = cluster.leader().await.context("no leader")?;
    let follower = (leader + 1) % cluster.nodes.len();
    for (name, more) in [("kept", WITH_DELEGATIONS), ("core", WITHOUT_DELEGATIONS)] {
        let pod = [cluster.pod(more).await?];
        let mut watched = vec![(format!("sidecar-{name}"), pod[0].process.pid())];
        if name == "core" {
            let node = |place: usize| cluster.nodes[place].process.pid();
            watched.push(("leader".to_owned(), node(leader)));
            watched.push(("follower".to_owned(), node(follower)));
        }
        let part = ClusterUse {
            cluster: &cluster,
            pods: &pod,
        };
        let plan = Plan {
            locks: Locks::Own(format!("flame/{name}")),
            ..Plan::closed(WORKERS, MEASURED)
        };
        for (name, pid) in watched {
            let folder = scratch("flame")?;
            let samples = folder.path().join("perf.data");
            let recorded = record(pid, &samples);
            let (outcome, recorded) = load::run_watched(&part.target(), &plan, recorded).await?;
            recorded?;
            ensure!(outcome.pairs() > 0, "no pair was done");
            let picture = args.out.join(format!("flame-{name}.svg"));
            draw(&name, &samples, &picture)?;
            println!("{}", picture.display());
        }
    }
    Ok(())
}

/// Samples the stacks of a process. Uses unwinding tables, because nothing is compiled with frame pointers.
async fn record(pid: u32, samples: &Path) -> anyhow::Result<()> {
    let mut command = tokio::process::Command::new("perf");
    command
        .args(["record", "--quiet", "--call-graph", "dwarf,16384"])
        .args(["--freq", SAMPLES_PER_SECOND, "--pid", &pid.to_string()])
        .arg("--output")
        .arg(samples)
        .args(["--", "sleep", RECORDED_SECONDS])
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let status = command.status().await.context("perf (linux-perf)")?;
    ensure!(status.success(), "perf record: {status}");
    Ok(())
}

fn draw(name: &str, samples: &Path, picture: &Path) -> anyhow::Result<()> {
    let mut command = Command::new("perf");
    command
        .args([
            "script",
            "--no-inline",
            "--fields",
            "comm,tid,time,event,ip,sym,dso",
            "--input",
        ])
        .arg(samples)
        .stderr(Stdio::null());
    let script = command.output().context("perf (linux-perf)")?;
    ensure!(script.status.success(), "perf script: {}", script.status);
    let mut folded = Vec::new();
    Folder::default().collapse(BufReader::new(Cursor::new(script.stdout)), &mut folded)?;
    let mut options = flamegraph::Options::default();
    options.title = format!("{name}, pairs at {WORKERS} workers");
    options.min_width = NARROWEST_PERCENT;
    options.deterministic = true;
    flamegraph::from_reader(&mut options, Cursor::new(folded), File::create(picture)?)?;
    Ok(())
}
