//! Decides whether new nodes can form a cluster, and computes its id. All nodes come to the same result.

use std::collections::BTreeMap;

use crate::backup::first_state::AWAITED_CHECKSUM;
use crate::backup::restore::split_floor;
use crate::raft_types::{DiskId, Member};

/// One entry of `--peers`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConfiguredPeer {
    pub node_id: u16,
    /// `HOST:PORT` of the peer's gRPC server.
    pub address: String,
}

/// The data that a node reports about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeInfo {
    pub node_id: u16,
    pub disk_id: DiskId,
    /// A random number of the process; 0 if the node's version does not report one.
    pub process_nonce: u128,
    /// The cluster that the disk belongs to.
    pub cluster_id: Option<String>,
    /// Whether the node knows the members of that cluster, so that the cluster exists.
    pub is_formed: bool,
    /// The node's `--peers`, sorted.
    pub peers: Vec<ConfiguredPeer>,
    /// `HOST:PORT` of the node's operator HTTP server.
    pub http_address: String,
    /// Identifies the backup and the token floor with which the node was told to form a cluster; empty if there are none.
    pub backup_checksum: String,
    /// Whether the disk is empty, and a former cluster has had too little time to call the node.
    pub is_in_founding_delay: bool,
    /// A node outside of `peers` that has called this empty one as a member of its cluster.
    pub unlisted_caller: Option<u16>,
    /// The clusters of which this empty node has heard, and from whom.
    pub former_clusters: BTreeMap<String, String>,
}

impl NodeInfo {
    /// Why this node must not become a founder of the cluster `new_id`. Nodes that are bound to that one already name it too. The
    /// operator who restores a backup knows of the former cluster.
    pub fn founding_obstacle(&self, new_id: &str) -> Option<String> {
        let (backup, _) = split_floor(&self.backup_checksum);
        let mut former = self.former_clusters.iter();
        let (id, witness) = former.find(|(id, _)| backup.is_empty() && *id != new_id)?;
        Some(format!(
            "all nodes have empty data directories, but node {} has heard of cluster {id} from {witness}, and its locks may still be held. Correct --data-dir or the volumes, or restore a backup with --restore. To start without that cluster's locks and tokens, add --abandon-cluster {id} to the options of all nodes, and restart them",
            self.node_id
        ))
    }
}

/// The next step of a new node. Each text is a reason for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BootstrapPlan {
    /// Some peers are not ready yet.
    Wait(String),
    /// Nodes have to be started with other options.
    Misconfigured(String),
    /// All peers are new and agree. The node with the lowest id forms the cluster.
    Form {
        cluster_id: String,
        /// Sorted by node id, each in its first incarnation.
        members: Vec<Member>,
    },
    /// A cluster exists already, and this disk is not part of it. An operator has to admit it.
    Join(String),
}

/// `answers` contains the answer from the address of each of `peers`. Both include this node, and `peers` is sorted.
pub fn plan_bootstrap(
    own: &NodeInfo,
    peers: &[ConfiguredPeer],
    answers: &BTreeMap<u16, NodeInfo>,
) -> BootstrapPlan {
    let own_peer = peers.iter().find(|peer| peer.node_id == own.node_id);
    if let Some(own_peer) = own_peer
        && let Some(other) = answers.get(&own.node_id)
        && let Some(problem) = address_conflict(own, &own_peer.address, other)
    {
        return BootstrapPlan::Misconfigured(problem);
    }
    if let Some(answer) = answers.values().find(|answer| answer.is_formed) {
        return BootstrapPlan::Join(format!("node {} is in an existing cluster", answer.node_id));
    }
    let nodes = || [own].into_iter().chain(answers.values());
    if let Some((called, caller)) = nodes().find_map(|it| Some((it.node_id, it.unlisted_caller?))) {
        return BootstrapPlan::Join(format!(
            "node {called} has lost its data: node {caller}, which --peers lacks, calls it as a member of an existing cluster (to form a new cluster, stop all nodes of that one, then restart node {called})"
        ));
    }
    if let Some(node) = nodes().find(|node| node.backup_checksum == AWAITED_CHECKSUM) {
        return BootstrapPlan::Wait(format!(
            "node {} has --await-restore, and was not sent a backup yet",
            node.node_id
        ));
    }
    if let Some(problem) = find_misconfiguration(peers, answers) {
        return BootstrapPlan::Misconfigured(problem);
    }
    if let Some(peer) = peers.iter().find(|it| !answers.contains_key(&it.node_id)) {
        let (node_id, address) = (peer.node_id, &peer.address);
        return BootstrapPlan::Wait(format!("node {node_id} at {address} does not answer"));
    }
    let members: Vec<Member> = peers
        .iter()
        .map(|peer| Member {
            node_id: peer.node_id,
            incarnation: 1,
            disk_id: answers[&peer.node_id].disk_id,
            grpc_address: peer.address.clone(),
            http_address: answers[&peer.node_id].http_address.clone(),
            retired: BTreeMap::new(),
        })
        .collect();
    let cluster_id = compute_cluster_id(&members, &own.backup_checksum);
    let in_other_cluster = answers.values().find(|answer| {
        let current = answer.cluster_id.as_ref();
        current.is_some_and(|current| *current != cluster_id)
    });
    if in_other_cluster.is_none()
        && let Some(obstacle) = nodes().find_map(|it| it.founding_obstacle(&cluster_id))
    {
        return BootstrapPlan::Misconfigured(obstacle);
    }
    match in_other_cluster {
        // That cluster may exist even if this disk has never seen its leader. Forming another one could create two.
        Some(answer) => BootstrapPlan::Join(format!(
            "the disk of node {} belongs to another cluster",
            answer.node_id
        )),
        None if nodes().any(|it| it.is_in_founding_delay) => {
            BootstrapPlan::Wait("checking that no existing cluster calls these nodes".to_owned())
        }
        None if own_peer.is_some() => BootstrapPlan::Form {
            cluster_id,
            members,
        },
        None => BootstrapPlan::Misconfigured(format!("add this node, {}, to --peers", own.node_id)),
    }
}

/// Explains the problem if `other` answers at `address`, at which other nodes call this one.
pub fn address_conflict(own: &NodeInfo, address: &str, other: &NodeInfo) -> Option<String> {
    if other.process_nonce == own.process_nonce || other.process_nonce == 0 {
        return None;
    }
    let node_id = own.node_id;
    Some(if other.disk_id == own.disk_id {
        format!(
            "another process runs at {address} from a copy of this data directory: start each node with a directory of its own"
        )
    } else if other.node_id == node_id {
        format!(
            "two nodes were started with --node-id {node_id}, this one and the one at {address}: give each node an id of its own"
        )
    } else {
        format!(
            "other nodes call this node, {node_id}, at {address}, but node {} answers there: check --node-id, --peers and --advertise",
            other.node_id
        )
    })
}

/// Explains the problem if the options of the peers contradict each other.
fn find_misconfiguration(
    peers: &[ConfiguredPeer],
    answers: &BTreeMap<u16, NodeInfo>,
) -> Option<String> {
    let list = |peers: &[ConfiguredPeer]| {
        let peers = peers.iter();
        let peers = peers.map(|peer| format!("{}={}", peer.node_id, peer.address));
        peers.collect::<Vec<_>>().join(",")
    };
    let mut disks: BTreeMap<DiskId, u16> = BTreeMap::new();
    let first = answers.iter().next();
    for peer in peers {
        let (node_id, address) = (peer.node_id, &peer.address);
        let Some(answer) = answers.get(&node_id) else {
            continue;
        };
        if answer.node_id != node_id {
            return Some(format!(
                "--peers has node {node_id} at {address}, but that node was started with --node-id {}: give each node an id of its own",
                answer.node_id
            ));
        }
        if answer.peers != peers {
            return Some(format!(
                "node {node_id} at {address} was started with --peers {}, this node with {}: all need the same",
                list(&answer.peers),
                list(peers)
            ));
        }
        if let Some((other, first)) = first
            && let Some(difference) = first_state_difference(first, answer)
        {
            return Some(format!(
                "nodes {other} and {node_id} were not started with {difference}"
            ));
        }
        if let Some(other) = disks.insert(answer.disk_id, node_id) {
            return Some(format!(
                "the data directories of nodes {other} and {node_id} are copies of each other: move one of them away"
            ));
        }
    }
    None
}

/// Names what two nodes would start a cluster with, if that differs, and the remedy.
fn first_state_difference(one: &NodeInfo, other: &NodeInfo) -> Option<String> {
    let (backup, floor) = split_floor(&one.backup_checksum);
    let (other_backup, other_floor) = split_floor(&other.backup_checksum);
    if backup != other_backup {
        let text = "the same backup: pass --restore with the same file to all nodes, or to none, and the same --token-floor";
        return Some(text.to_owned());
    }
    (floor != other_floor).then(|| {
        let [floor, other_floor] = [floor, other_floor].map(|it| it.unwrap_or("none"));
        format!("the same --token-floor, but with {floor} and {other_floor}: pass the same number to all nodes")
    })
}

/// The id of the cluster that these members form: the FNV-1a hash of node ids, disk ids, addresses, and the checksum of the
/// backup and token floor, as 32 hex digits. The random disk ids make it unique. The hash does not have to be secure.
pub fn compute_cluster_id(members: &[Member], backup_checksum: &str) -> String {
    const OFFSET: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;
    let mut sorted: Vec<&Member> = members.iter().collect();
    sorted.sort_by_key(|member| member.node_id);
    let lines = sorted.into_iter().map(|member| {
        format!(
            "{} {} {}\n",
            member.node_id, member.disk_id, member.grpc_address
        )
    });
    let text: String = lines.chain([backup_checksum.to_owned()]).collect();
    let hash = text.bytes().fold(OFFSET, |hash, byte| {
        (hash ^ u128::from(byte)).wrapping_mul(PRIME)
    });
    format!("{hash:032x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peers() -> Vec<ConfiguredPeer> {
        (1..=3)
            .map(|node_id| ConfiguredPeer {
                node_id,
                address: format!("n{node_id}:5626"),
            })
            .collect()
    }

    fn new_node(node_id: u16) -> NodeInfo {
        NodeInfo {
            node_id,
            disk_id: DiskId(u128::from(node_id) + 1000),
            process_nonce: u128::from(node_id) + 2000,
            cluster_id: None,
            is_formed: false,
            peers: peers(),
            http_address: format!("n{node_id}:5627"),
            backup_checksum: String::new(),
            is_in_founding_delay: false,
            unlisted_caller: None,
            former_clusters: BTreeMap::new(),
        }
    }

    #[test]
    fn only_a_restore_forms_a_cluster_beside_one_that_a_node_has_heard_of() {
        let plan = |former: &str, checksum: &str| {
            let mut nodes = node_infos();
            for node in nodes.values_mut() {
                node.backup_checksum = checksum.to_owned();
            }
            let heard = &mut nodes.get_mut(&3).unwrap().former_clusters;
            heard.extend((!former.is_empty()).then(|| (former.to_owned(), "node 2".to_owned())));
            plan_bootstrap(&nodes[&1], &peers(), &nodes)
        };
        for only_a_floor in ["", "+500"] {
            let BootstrapPlan::Misconfigured(text) = plan("aa", only_a_floor) else {
                panic!("a second cluster forms");
            };
            assert!(
                text.contains("node 3 has heard of cluster aa from node 2"),
                "{text}"
            );
        }
        assert!(matches!(plan("aa", "backup"), BootstrapPlan::Form { .. }));
        let BootstrapPlan::Form { cluster_id, .. } = plan("", "") else {
            panic!("no cluster forms");
        };
        assert_eq!(plan(&cluster_id, ""), plan("", ""));
    }

    fn node_infos() -> BTreeMap<u16, NodeInfo> {
        (1..=3)
            .map(|node_id| (node_id, new_node(node_id)))
            .collect()
    }

    fn planned_cluster_id() -> String {
        match plan_bootstrap(&new_node(1), &peers(), &node_infos()) {
            BootstrapPlan::Form { cluster_id, .. } => cluster_id,
            other => panic!("three new peers form a cluster, not {other:?}"),
        }
    }

    #[test]
    fn all_peers_compute_the_same_cluster() {
        let plans: Vec<BootstrapPlan> = (1..=3)
            .map(|own| plan_bootstrap(&new_node(own), &peers(), &node_infos()))
            .collect();
        assert!(matches!(&plans[0], BootstrapPlan::Form { members, .. } if members.len() == 3));
        assert_eq!(plans[0], plans[1]);
        assert_eq!(plans[0], plans[2]);
    }

    #[test]
    fn no_cluster_forms_while_any_peer_may_belong_to_another_one() {
        for node_id in 1..=3 {
            let mut answers = node_infos();
            answers.get_mut(&node_id).unwrap().is_in_founding_delay = true;
            let plan = plan_bootstrap(&answers[&1], &peers(), &answers);
            assert!(matches!(plan, BootstrapPlan::Wait(_)), "{plan:?}");
            answers.insert(
                node_id,
                NodeInfo {
                    unlisted_caller: Some(4),
                    ..new_node(node_id)
                },
            );
            let plan = plan_bootstrap(&answers[&1], &peers(), &answers);
            assert!(matches!(plan, BootstrapPlan::Join(_)), "{plan:?}");
        }
    }

    #[test]
    fn a_missing_peer_delays_the_cluster() {
        let mut answers = node_infos();
        answers.remove(&2);
        assert!(matches!(
            plan_bootstrap(&new_node(1), &peers(), &answers),
            BootstrapPlan::Wait(_)
        ));
    }

    #[test]
    fn peers_with_different_lists_form_no_cluster() {
        let mut answers = node_infos();
        answers.get_mut(&3).expect("node 3 answers").peers.pop();
        assert_misconfigured(
            1,
            &answers,
            "node 3 at n3:5626 was started with --peers 1=n1:5626,2=n2:5626, this node with",
        );
    }

    fn assert_misconfigured(own: u16, answers: &BTreeMap<u16, NodeInfo>, expected: &str) {
        match plan_bootstrap(&new_node(own), &peers(), answers) {
            BootstrapPlan::Misconfigured(text) => assert!(text.contains(expected), "{text}"),
            other => panic!("{other:?} reports no problem"),
        }
    }

    /// The nodes were started as 1, 2 and 2. The last one listens at the address of node 3.
    #[test]
    fn all_nodes_report_a_node_id_that_is_used_twice() {
        let mut answers = node_infos();
        let duplicate = NodeInfo {
            process_nonce: 77,
            disk_id: DiskId(77),
            ..new_node(2)
        };
        answers.insert(3, duplicate.clone());
        for own in [1, 2] {
            assert_misconfigured(own, &answers, "that node was started with --node-id 2");
        }
        match plan_bootstrap(&duplicate, &peers(), &answers) {
            BootstrapPlan::Misconfigured(text) => assert!(
                text.contains("two nodes were started with --node-id 2"),
                "{text}"
            ),
            other => panic!("{other:?} reports no problem"),
        }
    }

    /// Even if a third node is missing, or if the cluster has formed without this one.
    #[test]
    fn a_node_reports_that_another_one_answers_at_its_address() {
        let mut answers = node_infos();
        answers.remove(&1);
        let other = NodeInfo {
            is_formed: true,
            ..new_node(3)
        };
        answers.insert(2, other);
        assert_misconfigured(2, &answers, "at n2:5626, but node 3 answers there");
    }

    #[test]
    fn nodes_with_different_backups_form_no_cluster() {
        let mut answers = node_infos();
        answers.get_mut(&2).expect("node 2 answers").backup_checksum = "b5".into();
        assert_misconfigured(
            1,
            &answers,
            "nodes 1 and 2 were not started with the same backup",
        );
    }

    #[test]
    fn nodes_with_different_token_floors_form_no_cluster() {
        let mut answers = node_infos();
        answers.get_mut(&2).expect("node 2 answers").backup_checksum = "+9".into();
        assert_misconfigured(1, &answers, "the same --token-floor, but with none and 9");
    }

    #[test]
    fn a_formation_that_began_without_a_token_floor_does_not_continue_with_one() {
        let mut answers = node_infos();
        for answer in answers.values_mut() {
            answer.backup_checksum = "+9".into();
        }
        answers.get_mut(&2).expect("node 2 answers").cluster_id = Some(planned_cluster_id());
        assert!(matches!(
            plan_bootstrap(&answers[&1], &peers(), &answers),
            BootstrapPlan::Join(_)
        ));
    }

    #[test]
    fn copies_of_a_new_directory_are_reported() {
        let mut answers = node_infos();
        answers.get_mut(&3).expect("node 3 answers").disk_id = new_node(2).disk_id;
        assert_misconfigured(1, &answers, "of nodes 2 and 3 are copies");
    }

    #[test]
    fn an_interrupted_formation_continues() {
        let mut answers = node_infos();
        answers.get_mut(&2).expect("node 2 answers").cluster_id = Some(planned_cluster_id());
        assert!(matches!(
            plan_bootstrap(&new_node(1), &peers(), &answers),
            BootstrapPlan::Form { .. }
        ));
    }

    #[test]
    fn a_new_disk_never_forms_a_second_cluster() {
        // Node 1 has created the cluster on the others and then lost its disk. The others have never seen a leader.
        let first = planned_cluster_id();
        let mut answers = node_infos();
        for node_id in [2, 3] {
            let answer = answers.get_mut(&node_id).expect("both nodes answer");
            answer.cluster_id = Some(first.clone());
        }
        answers.get_mut(&1).expect("node 1 answers").disk_id = DiskId(7);
        assert!(matches!(
            plan_bootstrap(&new_node(1), &peers(), &answers),
            BootstrapPlan::Join(_)
        ));
    }

    #[test]
    fn an_empty_disk_does_not_enter_an_existing_cluster_by_itself() {
        let mut answers = node_infos();
        answers.remove(&3);
        let other = answers.get_mut(&2).expect("node 2 answers");
        other.cluster_id = Some("another".into());
        other.is_formed = true;
        assert!(matches!(
            plan_bootstrap(&new_node(1), &peers(), &answers),
            BootstrapPlan::Join(_)
        ));
    }
}
