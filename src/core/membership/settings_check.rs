//! Compares this node's settings with those of the other members, and keeps it from leading if they would change who has
//! access. A node that wins an election serves only after it has compared with a quorum in that term.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::sleep;

use super::change::MembershipManager;
use super::local_node::LocalNode;
use crate::raft::candidacy::{ElectionHold, ServingPermit};
use crate::raft::group::RaftGroup;
use crate::raft::leadership::Leadership;
use crate::raft_types::is_quorum;

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval of a leader that does not serve yet.
const NEW_LEADER_INTERVAL: Duration = Duration::from_millis(100);
/// After this time without a leader, even a node that may not lead stands for election. It may be the only one with all
/// entries, so that no other can win. As the leader it passes them on, and hands over without serving.
const LEADERLESS_MAX: Duration = Duration::from_secs(1);

/// Compares regularly, and at once after each election. Never ends.
pub async fn monitor(node: &LocalNode, group: &RaftGroup) {
    let mut leadership = group.leadership();
    let occasion = |now: &Leadership| (now.term, now.leader.clone(), now.members.log_index);
    loop {
        let seen = occasion(&leadership.borrow_and_update());
        let changed = leadership.wait_for(|now| occasion(now) != seen);
        let has_stopped = tokio::select! {
            () = compare_regularly(node, group) => true,
            changed = changed => changed.is_err(),
        };
        if has_stopped {
            return std::future::pending().await;
        }
    }
}

/// Runs while term and leader stay the same. Ends if the group or the disk has stopped.
async fn compare_regularly(node: &LocalNode, group: &RaftGroup) {
    let began = node.clock().now();
    let hold_elections = || {
        let is_leaderless = group.leadership().borrow().leader.is_none();
        let is_needed = is_leaderless && node.clock().now().since(began) >= LEADERLESS_MAX;
        let is_held = node.settings().obstacle().is_some() && !is_needed;
        group.hold_elections(ElectionHold::Settings, is_held);
    };
    hold_elections();
    while compare(node, group).await.is_some() && node.settings().store().is_ok() {
        hold_elections();
        if !group.leads_without_permit() {
            sleep(INTERVAL).await;
            continue;
        }
        if node.settings().obstacle().is_some()
            && let Some(membership) = MembershipManager::new(node)
            && let Err(error) = membership.transfer_leadership(None).await
        {
            tracing::debug!(%error, "leadership not handed over yet");
        }
        sleep(NEW_LEADER_INTERVAL).await;
    }
}

/// Asks all other members once. `None` if the group has stopped.
async fn compare(node: &LocalNode, group: &RaftGroup) -> Option<()> {
    let (vote, membership) = group.vote_and_membership().await.ok()?;
    let (settings, own_id) = (node.settings(), group.raft_id());
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    if voters.is_empty() {
        return Some(()); // the cluster has not formed yet
    }
    let others: Vec<_> = membership
        .nodes()
        .filter(|(id, _)| **id != own_id)
        .collect();
    let other_ids = others.iter().map(|(id, _)| **id).collect();
    settings.set_members(own_id, &other_ids, &voters);
    let mut calls: FuturesUnordered<_> = others
        .into_iter()
        .map(|(id, member)| async { (*id, node.identify_peer(*id, member).await) })
        .collect();
    let mut answered = BTreeSet::from([own_id]);
    loop {
        // Without a quorum, the few that have answered could speak for a cluster that has other settings.
        if is_quorum(membership.get_joint_config(), |id| answered.contains(id)) {
            review(node, group, Some(vote.leader_id.term));
        }
        match calls.next().await {
            Some((id, Some(reply))) => {
                settings.record_answer(id, reply.settings);
                answered.insert(id);
            }
            Some((id, None)) => settings.record_silence(id),
            None => break,
        }
    }
    review(node, group, None);
    Some(())
}

/// `term` is set if a quorum has answered in it.
fn review(node: &LocalNode, group: &RaftGroup, term: Option<u64>) {
    let permit = match (node.settings().review(), term) {
        _ if !node.settings().controls_access() => return,
        (Some(obstacle), _) if obstacle.stops_serving() => ServingPermit::Never,
        (None, Some(term)) => ServingPermit::InTerm(term),
        (Some(_) | None, _) => return,
    };
    group.set_serving_permit(permit);
}
