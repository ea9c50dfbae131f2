//! `lockbench train`: runs typical load through an instrumented binary, whose processes then write the profile for
//! `scripts/packaging/release`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;

use crate::clients::{Protocol, Shape};
use crate::measure::load::{self, Target};
use crate::measure::plan::{Locks, Plan};
use crate::peers::sidelock::{Cluster, WITH_DELEGATIONS, WITHOUT_DELEGATIONS};

const EACH_LOAD: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The instrumented sidelock binary
    #[arg(long)]
    sidelock: PathBuf,
}

pub async fn run(args: Args) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&args.sidelock).await?;
    let mut direct = cluster.pod(WITHOUT_DELEGATIONS).await?;
    let mut delegating = cluster.pod(WITH_DELEGATIONS).await?;
    for workers in [1, 64] {
        for (name, protocol, url) in [
            ("session", Protocol::Sidelock, &direct.url),
            ("durable", Protocol::SidelockDurable, &direct.url),
            ("redis", Protocol::Redis, &direct.redis),
            ("delegated", Protocol::Sidelock, &delegating.url),
        ] {
            let plan = Plan {
                locks: Locks::Own(name.to_owned()),
                ..Plan::closed(workers, EACH_LOAD)
            };
            send_load(protocol, &[url], &plan).await?;
        }
    }
    for (name, shape, writers_percent) in [
        ("exclusive", Shape::Exclusive, 0),
        ("shared", Shape::Shared, 10),
        ("permits", Shape::Permit(4), 0),
        ("several", Shape::Several(3), 0),
    ] {
        let plan = Plan {
            locks: Locks::Named(vec![format!("contended/{name}")]),
            shape,
            writers_percent,
            ..Plan::closed(16, EACH_LOAD)
        };
        send_load(Protocol::Sidelock, &[&direct.url, &delegating.url], &plan).await?;
    }
    // A killed process writes no profile.
    let sidecars = [&mut direct.process, &mut delegating.process];
    let nodes = cluster.nodes.iter_mut().map(|node| &mut node.process);
    for process in sidecars.into_iter().chain(nodes) {
        process.terminate()?;
    }
    Ok(())
}

async fn send_load(protocol: Protocol, urls: &[&str], plan: &Plan) -> anyhow::Result<()> {
    let urls = urls.iter().map(|&url| url.to_owned()).collect();
    let pairs = load::run(&Target { protocol, urls }, plan).await?.pairs();
    let name = format!("{:?} with {} workers", plan.locks, plan.workers);
    ensure!(pairs > 0, "no lock was granted: {name}");
    println!("{pairs:7} pairs: {name}");
    Ok(())
}
