//! Makes the members of the cluster equal to the pods of the StatefulSet.

use futures::future::join_all;

use super::nodes::{NODES_MAX, Nodes};
use super::workload::Workload;
use sidelock_admin_client::cluster::change_members;
use sidelock_admin_client::exit::Failure;
use sidelock_views::cluster::ClusterStatusBody;

/// The verb of `sidelock cluster`, and its node.
type Change = (&'static str, u16);

/// Makes all changes that are possible now. Returns the leader's view afterwards.
pub async fn resize(nodes: &Nodes, workload: &Workload) -> Result<ClusterStatusBody, Failure> {
    let next = |status: &ClusterStatusBody| {
        admission(status, workload.replicas).or_else(|| removal(status, workload.replicas))
    };
    change_all(nodes, workload, next).await
}

/// Removes the members above `replicas`.
pub async fn shrink(nodes: &Nodes, workload: &Workload, replicas: u16) -> Result<(), Failure> {
    change_all(nodes, workload, |status| removal(status, replicas)).await?;
    Ok(())
}

async fn change_all(
    nodes: &Nodes,
    workload: &Workload,
    next: impl Fn(&ClusterStatusBody) -> Option<Change>,
) -> Result<ClusterStatusBody, Failure> {
    // Each node is added and promoted, or removed.
    for _ in 0..=2 * NODES_MAX {
        let leader = nodes.find_leader(workload.running_nodes()).await?;
        let Some((verb, node)) = next(&leader.status) else {
            return Ok(leader.status);
        };
        // A leader does not remove itself: it refuses, and hands over the leadership. The next attempt finds the next leader.
        let changed = change_members(&leader.client, verb, Some(node)).await;
        changed.map_err(|error| {
            Failure::unavailable(format!("{verb} {node}: {}", Failure::from(error).message))
        })?;
        tracing::info!(change = verb, node, "membership changed");
    }
    Err(Failure::unavailable("the members change all the time"))
}

fn admission(status: &ClusterStatusBody, replicas: u16) -> Option<Change> {
    (1..=replicas).find_map(|node| {
        match (
            has_role(status, node, "voter"),
            has_role(status, node, "learner"),
        ) {
            (true, _) => None,
            (false, true) => Some(("promote", node)),
            (false, false) => is_applicant(status, node).then_some(("add", node)),
        }
    })
}

fn removal(status: &ClusterStatusBody, replicas: u16) -> Option<Change> {
    let highest = status.members.iter().map(|member| member.node).max();
    highest
        .filter(|node| *node > replicas)
        .map(|node| ("remove", node))
}

/// Fails with what is missing unless each node up to `replicas` votes with its present disk.
pub fn check_complete(status: &ClusterStatusBody, replicas: u16) -> Result<(), Failure> {
    if let Some(change) = &status.unfinished_change {
        return Err(Failure::unavailable(change));
    }
    for node in 1..=replicas {
        if !has_role(status, node, "voter") {
            return Err(Failure::unavailable(format!(
                "node {node} has not asked to join yet"
            )));
        }
        let is_known = |disk: &str| status.members.iter().any(|member| member.disk == disk);
        // Only an operator can know whether the old disk is really lost.
        if status
            .applicants
            .iter()
            .any(|it| it.node == node && !is_known(&it.disk))
        {
            return Err(Failure::unavailable(format!(
                "node {node} has a new disk. If the old one is lost, run `sidelock cluster replace {node}` in the pod of node {}",
                status.node
            )));
        }
    }
    Ok(())
}

/// Whether every member answers, and none of them lists this node as a member.
pub async fn is_agreed_gone(nodes: &Nodes, status: &ClusterStatusBody, node: u16) -> bool {
    let views = join_all(status.members.iter().map(|member| nodes.ask(member.node))).await;
    let lacks_node = |view: &ClusterStatusBody| {
        !view.members.is_empty() && view.members.iter().all(|member| member.node != node)
    };
    lacks_node(status)
        && views
            .iter()
            .all(|view| view.as_ref().is_ok_and(|it| lacks_node(&it.status)))
}

fn has_role(status: &ClusterStatusBody, node: u16, role: &str) -> bool {
    let mut members = status.members.iter();
    members.any(|member| member.node == node && member.role == role)
}

fn is_applicant(status: &ClusterStatusBody, node: u16) -> bool {
    status
        .applicants
        .iter()
        .any(|applicant| applicant.node == node)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// One letter for each node: voter, learner, applicant, or `r` for a voter that applies with a new disk.
    fn status(nodes: &str) -> ClusterStatusBody {
        let (mut members, mut applicants) = (Vec::new(), Vec::new());
        for (node, letter) in (1..).zip(nodes.chars()) {
            if "vlr".contains(letter) {
                let role = if letter == 'l' { "learner" } else { "voter" };
                members.push(json!({"node": node, "incarnation": 1, "raft_id": node, "disk": "old", "role": role,
                                    "leader": false, "grpc": "", "http": "", "reachable": true}));
            }
            if "ar".contains(letter) {
                applicants.push(json!({"node": node, "disk": "new", "grpc": "", "http": ""}));
            }
        }
        let status =
            json!({"node": 1, "state": "formed", "members": members, "applicants": applicants});
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn nodes_are_admitted_from_below_and_removed_from_above() {
        assert_eq!(admission(&status("vvvaa"), 5), Some(("add", 4)));
        assert_eq!(admission(&status("vvvla"), 5), Some(("promote", 4)));
        assert_eq!(admission(&status("vvv-a"), 5), Some(("add", 5)));
        assert_eq!(admission(&status("vvvaa"), 3), None);
        assert_eq!(removal(&status("vvvvl"), 3), Some(("remove", 5)));
        assert_eq!(removal(&status("vvvaa"), 3), None);
    }

    #[test]
    fn a_voter_with_a_new_disk_is_left_to_the_operator() {
        assert_eq!(admission(&status("vrv"), 3), None);
        let problem = check_complete(&status("vrv"), 3).unwrap_err().message;
        assert!(problem.contains("sidelock cluster replace 2"), "{problem}");
        assert!(check_complete(&status("vvv"), 3).is_ok());
        assert!(check_complete(&status("vvv"), 5).is_err());
    }
}
