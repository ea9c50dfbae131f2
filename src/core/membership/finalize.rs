//! Switches on the newest version of the lock table. From then on, no node can go back to a release that does not know it.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use super::change::{MembershipError, MembershipManager};
use super::local_node::LocalNode;
use crate::raft::group::{ProposeError, RaftGroup};
use crate::raft::status::MemberStatus;
use sidelock_table::command::Command;
use sidelock_table::version;

/// How often the leader of a new cluster repeats a failed attempt.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Switches on the newest table version, if all members can apply it. Repeating it has no effect.
///
/// # Errors
/// If a member does not answer, or if members run different versions.
pub async fn finalize(
    node: &LocalNode,
    manager: &MembershipManager,
) -> Result<(), MembershipError> {
    // A node that is admitted meanwhile might be too old.
    let _turn = manager.take_turn().await?;
    let members = MemberStatus::list(manager.group());
    let reports = members.iter().map(|it| node.identify_member(it));
    let reports = join_all(reports).await;
    let versions = reports
        .into_iter()
        .map(|report| report.map(|it| it.table_version));
    let versions: Vec<Option<u32>> = versions.collect();
    let newest = versions.iter().flatten().copied().max();
    let newest = newest.unwrap_or(version::NEWEST);
    let obstacles = members.iter().zip(versions).filter_map(|(member, known)| {
        let node_id = member.member.node_id;
        match known {
            None => Some(format!("node {node_id} does not answer")),
            Some(known) if known < newest => {
                Some(format!("node {node_id} runs an older version of Sidelock"))
            }
            Some(_) => None,
        }
    });
    let obstacles: Vec<String> = obstacles.collect();
    if !obstacles.is_empty() {
        return Err(MembershipError::Rejected(format!(
            "{}: start all nodes with the new version, then repeat this command",
            obstacles.join(", ")
        )));
    }
    let command = Command::SetTableVersion(newest);
    let proposed = manager.group().propose(vec![command]).await;
    proposed.map_err(|error| match error {
        ProposeError::NotLeader => manager.not_leader(),
        ProposeError::UnknownOutcome | ProposeError::Stopped(_) => {
            MembershipError::UnknownOutcome(error.to_string())
        }
    })?;
    tracing::info!(table_version = newest, "table version finalized");
    Ok(())
}

/// Gives a cluster that has never granted a lock the newest table version, without an operator. Ends when the cluster has that
/// version or has granted a lock. At a founder, the proposer does this before its first entry.
pub async fn finalize_new_cluster(node: &LocalNode, group: &RaftGroup) {
    if node.is_founder_of(group.cluster_id()) {
        return;
    }
    let mut leadership = group.leadership();
    loop {
        if leadership.wait_for(|now| now.serving).await.is_err() {
            return; // the group has stopped
        }
        // Right after an election, this node may not have applied everything yet.
        if group.read_index().await.is_ok() {
            let counters = group.applied_table().read(|table, _| table.counters());
            let may_be_old = counters.last_token > 0;
            if may_be_old || counters.table_version >= version::NEWEST {
                return;
            }
            let Some(membership) = node.membership() else {
                return;
            };
            match finalize(node, &membership).await {
                Ok(()) => return,
                Err(error) => tracing::debug!(%error, "new cluster not finalized yet"),
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}
