//! Lets the nodes lead that an operator prefers, such as those of the region where most sidecars are.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use super::change::{CATCH_UP_LAG_MAX, MembershipManager};
use super::local_node::LocalNode;
use crate::health::monitor::LatestHealth;
use crate::raft::group::RaftGroup;
use crate::raft::status::{LogProgress, MemberStatus};

/// How often the leader looks for a node that should lead instead.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A node must be ready for this many checks in a row, so that the leadership does not go back and forth with an unsteady one.
const CHECKS_READY: u32 = 3;

/// Hands the leadership over when a preferred node can take it. Never ends.
pub async fn give_way(node: &LocalNode, group: &RaftGroup, health: &LatestHealth) {
    let mut checks_ready = 0;
    loop {
        sleep(CHECK_INTERVAL).await;
        let leads = group.leadership().borrow().serving;
        let next = match leads && !node.config().prefers_leading {
            true => preferred_voter(node, group, health).await,
            false => None,
        };
        let Some(next) = next else {
            checks_ready = 0;
            continue;
        };
        checks_ready += 1;
        if checks_ready >= CHECKS_READY
            && let Some(membership) = MembershipManager::new(node)
        {
            checks_ready = 0;
            tracing::info!(node = next, "handing the leadership to a preferred node");
            if let Err(error) = membership.transfer_leadership(Some(next)).await {
                tracing::warn!(%error, "the preferred node does not lead yet");
            }
        }
    }
}

/// The node id of the preferred voter that has applied most entries, if it is caught up and would not hand over again.
async fn preferred_voter(
    node: &LocalNode,
    group: &RaftGroup,
    health: &LatestHealth,
) -> Option<u16> {
    let committed = LogProgress::of(group).committed;
    let voters = MemberStatus::list(group).into_iter();
    let limps = |id| health.get().is_clearly_worse(id, group.raft_id());
    let voters: Vec<MemberStatus> = voters
        .filter(|it| it.is_voter && !limps(it.raft_id))
        .collect();
    let reports = voters.iter().map(|member| node.identify_member(member));
    let reports = voters.iter().zip(join_all(reports).await);
    let ready = reports.filter_map(|(member, report)| {
        let report = report?;
        let wants_to_lead = report.prefers_leading && report.cannot_lead.is_empty();
        let is_ready = wants_to_lead && report.applied + CATCH_UP_LAG_MAX >= committed;
        is_ready.then_some((report.applied, member.member.node_id))
    });
    ready.max().map(|(_, node_id)| node_id)
}
