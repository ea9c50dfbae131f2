//! Sends a backup to nodes that wait for one. In Kubernetes, the volume with the backups can be on only one machine.

use std::path::{Path, PathBuf};

use futures::future::join_all;

use super::nodes::{Node, Nodes};
use super::retry::Deadline;
use sidelock_admin_client::exit::Failure;
use sidelock_views::backup::RESTORE_PATH;

/// Returns when a node leads.
pub async fn run(
    nodes: &Nodes,
    choose_backup: impl Fn() -> Result<PathBuf, Failure>,
    replicas: u16,
    deadline: &Deadline,
) -> Result<(), Failure> {
    // Chosen when it is needed: the command may run long after the backups are gone.
    let mut sent: Option<PathBuf> = None;
    let attempt = async || {
        let answers = join_all((1..=replicas).map(|node| nodes.ask(node))).await;
        if answers
            .iter()
            .flatten()
            .any(|node| node.status.leader == Some(node.status.node))
        {
            return Ok(());
        }
        let nodes: Vec<Node> = answers.into_iter().collect::<Result<_, _>>()?;
        if sent.is_none() {
            nodes.iter().try_for_each(check_empty)?;
        }
        for node in nodes
            .iter()
            .filter(|node| node.status.awaits_backup == Some(true))
        {
            let file = sent.clone().map_or_else(&choose_backup, Ok)?;
            send(node, sent.insert(file)).await?;
        }
        // The notices are from before this attempt has sent anything.
        let is_outdated = nodes.iter().any(|it| it.status.awaits_backup == Some(true));
        let notice = nodes.iter().find_map(|node| node.status.notice.as_deref());
        let notice = notice.filter(|_| !is_outdated);
        Err(Failure::unavailable(notice.unwrap_or("no node leads yet")))
    };
    deadline
        .retry("the cluster is not restored yet", attempt)
        .await?;
    match sent {
        Some(file) => tracing::info!(file = %file.display(), "the cluster is restored"),
        None => tracing::info!("a cluster is running, so nothing is restored"),
    }
    Ok(())
}

/// A cluster without a leader may recover, and then has newer data than any backup.
fn check_empty(node: &Node) -> Result<(), Failure> {
    match node.status.cluster_id {
        Some(_) => Err(Failure::unavailable(format!(
            "no node leads, but node {} has the data of a cluster. To restore, delete the pods and the volumes of all nodes",
            node.status.node
        ))),
        None => Ok(()),
    }
}

async fn send(node: &Node, path: &Path) -> Result<(), Failure> {
    let file = tokio::fs::File::open(path).await;
    let file = file.map_err(|error| unusable(path, &error))?;
    let sent = node
        .client
        .upload(RESTORE_PATH, file)
        .await
        .map_err(Failure::from);
    let (node, file) = (node.status.node, path.display());
    sent.map_err(|it| {
        Failure::new(
            it.exit_code,
            format!("{file}, sent to node {node}: {}", it.message),
        )
    })?;
    tracing::info!(node, %file, "sent the backup");
    Ok(())
}

/// A backup that no further attempt can read.
pub fn unusable(path: &Path, problem: &dyn std::fmt::Display) -> Failure {
    Failure::usage(format!("{}: {problem}", path.display()))
}
