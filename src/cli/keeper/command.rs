//! The arguments of `sidelock keeper`, and the steps of its commands.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::BoolishValueParser;

use super::certificates::CertificateArgs;
use super::kubernetes::Kubernetes;
use super::nodes::{NODES_MAX, Nodes};
use super::reconcile::Reconciler;
use super::retry::Deadline;
use super::rollout::{self, Occasion, RolloutGuard};
use super::token_keys::TokenArgs;
use super::volumes::VolumeArgs;
use super::workload::WorkloadArgs;
use super::{membership, restore};
use crate::cli::exit::{self, CommandResult, Failure};
use crate::cli::operator::fleet::add;
use crate::cli::operator::fleet::options::NamedCluster;
use crate::cli::operator::policies;
use crate::cli::server::shutdown::ShutdownSignals;
use crate::config::{address, duration};
use crate::platform::clock::{BootClock, Clock};

/// Match the members of a cluster to its Kubernetes StatefulSet
///
/// The Helm chart runs these commands. They need the `admin` right on the nodes.
#[derive(Debug, clap::Args)]
#[command(after_help = duration::HELP)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    /// How long `sidelock keeper` waits between attempts while it has work left
    #[arg(long, value_name = "TIME", env = "SIDELOCK_KEEPER_PERIOD", global = true, default_value = "5s",
          value_parser = duration::parse)]
    period: Duration,
    /// How long the keeper tries before it gives up. `keeper run` never gives up
    #[arg(long, value_name = "TIME", env = "SIDELOCK_KEEPER_TIMEOUT", global = true, default_value = "3m",
          value_parser = duration::parse)]
    timeout: Duration,
    #[command(flatten)]
    nodes: Nodes,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Run until stopped: add and remove nodes, pause unsafe rollouts, and renew certificates and the keys that verify service
    /// account tokens
    Run {
        #[command(flatten)]
        objects: KubernetesArgs,
        #[command(flatten)]
        volumes: VolumeArgs,
    },
    /// Before an upgrade: get certificates and the keys that verify service account tokens, remove the nodes beyond --replicas,
    /// and pause an unsafe rollout
    Prepare {
        #[command(flatten)]
        objects: KubernetesArgs,
        #[command(flatten)]
        size: SizeArgs,
    },
    /// Replace the policies with those in a file, as soon as a node leads
    Policies {
        /// YAML file, as for `sidelock policies apply`
        file: PathBuf,
    },
    /// Add the cluster to a fleet, as soon as a node leads
    Fleet {
        /// Name of this cluster
        name: String,
        /// Operator address of a node of the fleet
        #[arg(value_name = "HOST:PORT", value_parser = address::parse_host_port)]
        join: String,
    },
    /// Send a backup to empty nodes that were started with --await-restore. Changes nothing if a cluster is already running
    Restore {
        /// A backup file, or a directory that `sidelock backup --keep` writes to. From a directory, the keeper takes the newest
        /// confirmed backup: one that was made while the node had a quorum
        path: PathBuf,
        #[command(flatten)]
        size: SizeArgs,
    },
}

#[derive(Debug, clap::Args)]
struct SizeArgs {
    /// Number of nodes that the cluster is to have
    #[arg(long, value_name = "N", env = "SIDELOCK_KEEPER_REPLICAS",
          value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    replicas: u16,
}

/// The objects in Kubernetes.
#[derive(Debug, clap::Args)]
struct KubernetesArgs {
    /// Namespace of all objects
    #[arg(long, value_name = "NAMESPACE", env = "SIDELOCK_KEEPER_NAMESPACE")]
    namespace: String,
    #[command(flatten)]
    workload: WorkloadArgs,
    /// Pause rollouts while a node is down
    #[arg(long, env = "SIDELOCK_KEEPER_GUARD_ROLLOUTS", value_parser = BoolishValueParser::new())]
    guard_rollouts: bool,
    #[command(flatten)]
    tokens: TokenArgs,
    #[command(flatten)]
    certificates: CertificateArgs,
}

pub async fn run(args: Args) -> CommandResult {
    let mut signals = ShutdownSignals::ignoring_hangup()?;
    let is_server = matches!(args.command, Command::Run { .. });
    tokio::select! {
        result = execute(args) => result,
        code = signals.next() => Ok(if is_server { exit::OK } else { code }),
    }
}

async fn execute(args: Args) -> CommandResult {
    let (nodes, period) = (&args.nodes, args.period);
    if period.is_zero() {
        return Err(Failure::usage("--period must be more than 0"));
    }
    nodes.template()?;
    let deadline = Deadline::new(args.timeout, period);
    match &args.command {
        Command::Run { objects, volumes } => keep(nodes, objects, volumes, period).await?,
        Command::Prepare { objects, size } => prepare(nodes, objects, size, &deadline).await?,
        Command::Policies { file } => {
            let apply = async || {
                let leader = nodes.find_leader(1..=NODES_MAX).await?;
                policies::apply(&leader.client, None, file, false).await
            };
            deadline.retry("cannot set the policies", apply).await?;
        }
        Command::Fleet { name, join } => {
            let join = async || join_fleet(nodes, name, join).await;
            deadline.retry("cannot join the fleet", join).await?;
        }
        Command::Restore { path, size } => {
            restore::run(nodes, path, size.replicas, &deadline).await?
        }
    }
    Ok(exit::OK)
}

/// Returns only if the options are wrong.
async fn keep(
    nodes: &Nodes,
    objects: &KubernetesArgs,
    volumes: &VolumeArgs,
    period: Duration,
) -> Result<(), Failure> {
    objects.certificates.check()?;
    let kubernetes = &Kubernetes::in_cluster(&objects.namespace);
    let reconciler = Reconciler {
        kubernetes,
        nodes,
        workload: &objects.workload,
        volumes,
        guards_rollouts: objects.guard_rollouts,
    };
    tracing::info!(namespace = objects.namespace, "keeper started");
    tokio::join!(
        reconciler.run(period),
        objects
            .tokens
            .keep_current(kubernetes, &objects.workload, period),
        objects.certificates.keep_current(kubernetes, period),
    );
    Ok(())
}

async fn prepare(
    nodes: &Nodes,
    objects: &KubernetesArgs,
    size: &SizeArgs,
    deadline: &Deadline,
) -> Result<(), Failure> {
    objects.certificates.check()?;
    let kubernetes = &Kubernetes::in_cluster(&objects.namespace);
    let issue = async || objects.certificates.issue(kubernetes).await;
    deadline
        .retry("cannot create the certificates", issue)
        .await?;
    let fetch = async || objects.tokens.fetch(kubernetes).await;
    deadline.retry(TokenArgs::PROBLEM, fetch).await?;
    // While the surplus nodes still run, the cluster has a quorum for each removal. Afterwards it may have none.
    let shrink = async || {
        let workload = objects.workload.read(kubernetes).await?.0;
        match workload.filter(|it| it.replicas > size.replicas) {
            Some(workload) => membership::shrink(nodes, &workload, size.replicas).await,
            None => Ok(()),
        }
    };
    let problem = format!("cannot remove the nodes above {}", size.replicas);
    deadline.retry(&problem, shrink).await?;
    let guard = async || {
        let Some(workload) = objects.workload.read(kubernetes).await?.0 else {
            return Ok(());
        };
        match RolloutGuard::default().next(&workload, Occasion::Upgrade, BootClock.now()) {
            Some(action) => rollout::apply(kubernetes, &workload, action).await,
            None => Ok(()),
        }
    };
    match objects.guard_rollouts {
        true => deadline.retry("cannot guard the rollout", guard).await,
        false => Ok(()),
    }
}

async fn join_fleet(nodes: &Nodes, name: &str, join: &str) -> CommandResult {
    let leader = nodes.find_leader(1..=NODES_MAX).await?;
    let own = NamedCluster {
        name: name.to_owned(),
        addresses: vec![nodes.address(leader.status.node)?],
    };
    add::run(&nodes.endpoint_at(join)?, own, None).await
}
