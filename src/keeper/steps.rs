//! The steps of `sidelock keeper run` and `prepare`.

use std::time::Duration;

use clap::builder::BoolishValueParser;

use super::certificates::CertificateArgs;
use super::kubernetes::Kubernetes;
use super::membership;
use super::nodes::Nodes;
use super::reconcile::Reconciler;
use super::retry::Deadline;
use super::rollout::{self, Occasion, RolloutGuard};
use super::token_keys::TokenArgs;
use super::volumes::VolumeArgs;
use super::workload::WorkloadArgs;
use sidelock_admin_client::exit::Failure;
use sidelock_platform::clock::{BootClock, Clock};

/// The objects in Kubernetes.
#[derive(Debug, clap::Args)]
pub struct KubernetesArgs {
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

/// Returns only if the options are wrong.
pub async fn keep(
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

pub async fn prepare(
    nodes: &Nodes,
    objects: &KubernetesArgs,
    replicas: u16,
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
        match workload.filter(|it| it.replicas > replicas) {
            Some(workload) => membership::shrink(nodes, &workload, replicas).await,
            None => Ok(()),
        }
    };
    let problem = format!("cannot remove the nodes above {replicas}");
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
