//! `lockbench` compares Sidelock with other lock services, on one machine in one run.

mod clients;
mod commands;
mod footprint;
mod gray;
mod measure;
mod peers;
mod report;
mod scenarios;

use clap::{Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};

/// Compares lock services.
#[derive(Debug, Parser)]
#[command(name = "lockbench")]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start the peers, run the scenarios, and write raw data and a report
    Bench(Box<commands::bench::Args>),
    /// Send load to a running service and print a line of JSON
    Load(commands::load::Args),
    /// Draw where the processor time goes (needs Linux's perf)
    Flame(commands::flame::Args),
    /// Run typical load through an instrumented binary, for the profile of a release build
    Train(commands::train::Args),
    /// Write the report again from raw data
    Report(commands::report::Args),
    /// Run the echo server
    #[command(hide = true)]
    Echo(commands::echo::Args),
    /// Measure one system during one fault, inside the namespaces of the scenario `gray`
    #[command(hide = true)]
    Gray(commands::gray::Args),
    /// Simulate many idle sidecars
    #[command(hide = true)]
    Sessions(commands::sessions::Args),
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let command = Args::parse().command;
    let work = async {
        match command {
            Command::Bench(args) => commands::bench::run(*args).await,
            Command::Load(args) => commands::load::run(args).await,
            Command::Flame(args) => commands::flame::run(args).await,
            Command::Train(args) => commands::train::run(args).await,
            Command::Report(args) => commands::report::run(&args),
            Command::Echo(args) => commands::echo::run(args).await,
            Command::Gray(args) => commands::gray::run(args).await,
            Command::Sessions(args) => commands::sessions::run(args).await,
        }
    };
    let mut terminated = signal(SignalKind::terminate())?;
    // Dropping `work` stops all processes that it has started.
    tokio::select! {
        done = work => done,
        _ = tokio::signal::ctrl_c() => anyhow::bail!("interrupted"),
        _ = terminated.recv() => anyhow::bail!("terminated"),
    }
}
