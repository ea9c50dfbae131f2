//! The arguments of `sidelock fleet`.

use super::options::{MoveOptions, NamedCluster, parse_cluster};
use super::{add, moves, status};
use crate::cli::exit::CommandResult;
use crate::cli::operator::core_endpoint::CoreEndpoint;
use crate::config::duration;

/// Spread locks over several clusters, and move locks between them
///
/// Most installations need only one cluster. Locks are divided into 1,024 hash slots, and move between clusters one whole slot
/// at a time. A lock's slot is the hash of the {tag} in its name, or of the whole name if it has no tag.
#[derive(Debug, clap::Args)]
#[command(after_help = duration::HELP)]
pub struct Args {
    #[command(flatten)]
    core: CoreEndpoint,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Show the clusters, their slots and their load
    ///
    /// If a cluster does not answer, it shows the others, and exits with 69.
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Add a new cluster, which gets no locks yet. Or bring back one that was restored from a backup
    Add {
        /// Name of the cluster, and the operator addresses of its nodes
        #[arg(value_name = "NAME=HOST:PORT,...", value_parser = parse_cluster)]
        cluster: NamedCluster,
        /// Name to give the existing cluster (the one at --core-url), if it belongs to no fleet yet. Default: the --fleet-name
        /// of its nodes, else main
        #[arg(long, value_name = "NAME")]
        own_name: Option<String>,
    },
    /// Give each cluster the same number of slots, with as few moves as possible
    Rebalance {
        /// Only print the moves
        #[arg(long)]
        dry_run: bool,
        /// Also move slots that `fleet move` has pinned
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        options: MoveOptions,
    },
    /// Move a slot to another cluster and pin it there, so that `fleet rebalance` skips it
    Move {
        /// A {tag}, a lock name, or the number of a slot
        slot: String,
        /// Name of the cluster
        #[arg(long, value_name = "NAME")]
        to: String,
        #[command(flatten)]
        options: MoveOptions,
    },
    /// Move everything away from a cluster, and remove it for good
    Remove {
        /// Name of the cluster
        name: String,
        #[command(flatten)]
        options: MoveOptions,
    },
}

pub async fn run(args: Args) -> CommandResult {
    match args.command {
        Command::Status { json } => status::run(&args.core, json).await,
        Command::Add { cluster, own_name } => add::run(&args.core, cluster, own_name).await,
        Command::Rebalance {
            dry_run,
            all,
            options,
        } => moves::rebalance(&args.core, dry_run, all, &options).await,
        Command::Move { slot, to, options } => {
            moves::move_slot(&args.core, &slot, &to, &options).await
        }
        Command::Remove { name, options } => moves::remove(&args.core, &name, &options).await,
    }
}
