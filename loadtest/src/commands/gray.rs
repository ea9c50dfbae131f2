//! `lockbench gray`: measures one system during one fault, and prints a line of JSON. Only the scenario `gray` can start it,
//! because it refuses to run outside of namespaces of its own.

use std::path::PathBuf;

use anyhow::Context;
use sidelock_testkit::faults::rows;
use sidelock_testkit::faults::site::Site;

use crate::gray::{self, etcd::Etcd, sidelock::Sidelock};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[arg(value_parser = ["sidelock", "baseline", "etcd-gateway"])]
    peer: String,
    binary: PathBuf,
    fault: String,
    /// An empty folder for the logs
    folder: PathBuf,
}

pub async fn run(args: Args) -> anyhow::Result<()> {
    let row = rows::named(&args.fault).context("there is no such fault")?;
    let mut site = Site::create(&args.folder, row.causes)?;
    let figures = if ["sidelock", "baseline"].contains(&args.peer.as_str()) {
        gray::measure(Sidelock::start(&mut site, &args.binary).await?, site).await?
    } else {
        gray::measure(Etcd::start(&mut site, &args.binary).await?, site).await?
    };
    println!("{figures}");
    Ok(())
}
