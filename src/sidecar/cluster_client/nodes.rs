//! Which cluster nodes the sidecar connects to: the configured ones, and members of the cluster that these name.

use std::sync::Arc;

/// The sidecar connects to at most this many nodes that are not configured.
pub const DISCOVERED_NODES_MAX: usize = 16;

/// The nodes by index. The index of a removed node is used again.
#[derive(Debug)]
pub struct NodeDirectory {
    slots: Vec<Option<NodeEntry>>,
    /// The cluster's members by Raft id and address.
    members: Vec<(u64, String)>,
    /// Index of the log entry that has made them members.
    members_log_index: Option<u64>,
    /// The cluster at whose nodes an earlier process has found `members`, until a node lists them.
    remembered_cluster: Option<String>,
}

/// No node has this Raft id.
const UNKNOWN_ID: u64 = 0;

#[derive(Debug)]
struct NodeEntry {
    address: String,
    /// The Raft id under which another node has named this one; `None` for a configured node.
    discovered_as: Option<u64>,
    /// The Raft id of the node that answers at the address, while a stream is open.
    connected_id: Option<u64>,
    /// The last `connected_id`.
    last_id: Option<u64>,
}

impl NodeDirectory {
    /// The configured nodes, which have the first indexes.
    pub fn new(addresses: Vec<String>) -> Self {
        let configured = addresses.into_iter().map(|address| {
            Some(NodeEntry {
                address,
                discovered_as: None,
                connected_id: None,
                last_id: None,
            })
        });
        Self {
            slots: configured.collect(),
            members: Vec::new(),
            members_log_index: None,
            remembered_cluster: None,
        }
    }

    /// The addresses by index.
    pub fn addresses(&self) -> impl Iterator<Item = (usize, &str)> {
        let slots = self.slots.iter().enumerate();
        slots.filter_map(|(index, node)| Some((index, node.as_ref()?.address.as_str())))
    }

    /// The members by Raft id and address, as far as a node has listed them.
    pub fn members(&self) -> Vec<(u64, Arc<str>)> {
        let listed = self.members.iter().filter(|(id, _)| *id != UNKNOWN_ID);
        listed.map(|(id, at)| (*id, at.as_str().into())).collect()
    }

    /// A stream is open, and the node has sent its Raft id.
    pub fn set_connected(&mut self, index: usize, id: u64) {
        self.set_connected_id(index, Some(id));
    }

    /// The stream to a node has ended.
    pub fn set_disconnected(&mut self, index: usize) {
        self.set_connected_id(index, None);
    }

    /// A node has listed the cluster's members. Older lists than the last one are ignored, because nodes can lag
    /// behind.
    pub fn update_members(&mut self, at: u64, members: Vec<(u64, String)>) {
        if Some(at) > self.members_log_index {
            self.members_log_index = Some(at);
            self.remembered_cluster = None;
            self.members = members;
            for node in self.slots.iter_mut().flatten() {
                if node.discovered_as == Some(UNKNOWN_ID)
                    && let Some((id, _)) = self.members.iter().find(|(_, at)| *at == node.address)
                {
                    node.discovered_as = Some(*id);
                }
            }
        }
    }

    /// Takes these addresses for the members, until a node lists them.
    pub fn expect_members_at(&mut self, addresses: impl Iterator<Item = String>) {
        let known = std::mem::take(&mut self.members);
        let members = addresses.map(|address| {
            let same = known.iter().find(|(_, at)| *at == address);
            (same.map_or(UNKNOWN_ID, |(id, _)| *id), address)
        });
        self.members = members.collect();
        self.members_log_index = None;
    }

    /// As [`Self::expect_members_at`], for the nodes that an earlier process has discovered.
    pub fn remember_members(&mut self, cluster_id: String, addresses: Vec<String>) {
        self.expect_members_at(addresses.into_iter());
        self.remembered_cluster = Some(cluster_id);
    }

    /// The cluster to which a remembered node must belong. Its address may have gone to a node of another one.
    pub fn remembered_cluster_of(&self, index: usize) -> Option<&str> {
        self.slots.get(index)?.as_ref()?.discovered_as?;
        self.remembered_cluster.as_deref()
    }

    /// The addresses of the members that no configured address is known to lead to. `None` until a node has listed the members.
    pub fn discovered_addresses(&self) -> Option<Vec<String>> {
        self.members_log_index?;
        let nodes = self.slots.iter().flatten();
        let configured = nodes.filter(|node| node.discovered_as.is_none());
        let discovered = self.members.iter().filter(|(id, address)| {
            let mut configured = configured.clone();
            !configured.any(|node| node.last_id == Some(*id) || node.address == *address)
        });
        let addresses = discovered.map(|(_, address)| address.clone());
        Some(addresses.take(DISCOVERED_NODES_MAX).collect())
    }

    /// Adds members without a connection, as far as the limit allows, and returns them. Several nodes can share an
    /// address, such as that of a service. Then the node that answered there before is added when another one answers.
    pub fn add_missing_members(&mut self) -> Vec<(usize, String)> {
        let discovered = |node: &&NodeEntry| node.discovered_as.is_some();
        let room = DISCOVERED_NODES_MAX
            .saturating_sub(self.slots.iter().flatten().filter(discovered).count());
        let added: Vec<_> = self.missing_members().take(room).cloned().collect();
        added
            .into_iter()
            .map(|(id, address)| (self.add(id, address.clone()), address))
            .collect()
    }

    /// Members without a connection.
    pub fn missing_members(&self) -> impl Iterator<Item = &(u64, String)> {
        self.members.iter().filter(|(id, address)| {
            let mut known = self.slots.iter().flatten();
            !known.any(|node| node.connected_id == Some(*id) || node.address == *address)
        })
    }

    /// Whether a connection to a node is still needed; if not, the node is removed. A discovered node is not needed
    /// once it has left the cluster, has another address, or is connected under another name or through a proxy.
    pub fn retain_if_needed(&mut self, index: usize) -> bool {
        let Some(Some(node)) = self.slots.get(index) else {
            return false;
        };
        let Some(id) = node.discovered_as else {
            return true;
        };
        let mut others = self
            .slots
            .iter()
            .enumerate()
            .filter(|(other, _)| *other != index);
        let elsewhere =
            others.any(|(_, other)| other.as_ref().is_some_and(|it| it.connected_id == Some(id)));
        let there = (id, node.address.clone());
        let keeps = self.members.contains(&there) && !elsewhere;
        if !keeps {
            self.slots[index] = None;
        }
        keeps
    }

    fn add(&mut self, id: u64, address: String) -> usize {
        let node = Some(NodeEntry {
            address,
            discovered_as: Some(id),
            connected_id: None,
            last_id: None,
        });
        match self.slots.iter().position(Option::is_none) {
            Some(index) => {
                self.slots[index] = node;
                index
            }
            None => {
                self.slots.push(node);
                self.slots.len() - 1
            }
        }
    }

    fn set_connected_id(&mut self, index: usize, id: Option<u64>) {
        if let Some(Some(node)) = self.slots.get_mut(index) {
            node.connected_id = id;
            node.last_id = id.or(node.last_id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(addresses: &[&str]) -> NodeDirectory {
        NodeDirectory::new(addresses.iter().map(|it| (*it).to_owned()).collect())
    }

    /// Updates the members, and returns the added nodes.
    fn update(nodes: &mut NodeDirectory, at: u64, members: &[(u64, &str)]) -> Vec<(usize, String)> {
        let members = members.iter().map(|(id, at)| (*id, (*at).to_owned()));
        nodes.update_members(at, members.collect());
        nodes.add_missing_members()
    }

    fn endpoint(index: usize, address: &str) -> (usize, String) {
        (index, address.to_owned())
    }

    #[test]
    fn members_without_a_connection_are_added() {
        let mut nodes = nodes(&["a:1", "b:1"]);
        nodes.set_connected(0, 1);
        let members = [(1, "proxied:1"), (2, "b:1"), (3, "c:1")];
        assert_eq!(update(&mut nodes, 0, &members), [endpoint(2, "c:1")]);
        assert_eq!(update(&mut nodes, 6, &members), []);
        let all: Vec<_> = nodes.addresses().collect();
        assert_eq!(all, [(0, "a:1"), (1, "b:1"), (2, "c:1")]);
    }

    #[test]
    fn only_discovered_nodes_are_removed_and_their_index_is_used_again() {
        let mut nodes = nodes(&["a:1"]);
        assert_eq!(
            update(&mut nodes, 1, &[(1, "a:1"), (2, "b:1")]),
            [endpoint(1, "b:1")]
        );
        assert!(nodes.retain_if_needed(1));
        assert_eq!(update(&mut nodes, 2, &[(3, "c:1")]), [endpoint(2, "c:1")]);
        assert!(nodes.retain_if_needed(0), "configured");
        assert!(!nodes.retain_if_needed(1), "not a member any more");
        assert!(nodes.retain_if_needed(2));
        assert_eq!(
            update(&mut nodes, 3, &[(3, "c:1"), (4, "d:1")]),
            [endpoint(1, "d:1")]
        );
    }

    #[test]
    fn remembered_nodes_count_only_for_their_cluster_and_until_a_node_lists_the_members() {
        let mut nodes = nodes(&["a:1"]);
        nodes.remember_members(
            "own".to_owned(),
            vec!["b:1".to_owned(), "gone:1".to_owned()],
        );
        assert_eq!(nodes.add_missing_members().len(), 2);
        let required = [0, 1].map(|index| nodes.remembered_cluster_of(index));
        assert_eq!(required, [None, Some("own")]);
        assert_eq!(nodes.discovered_addresses(), None);
        assert_eq!(update(&mut nodes, 1, &[(1, "a:1"), (2, "b:1")]), []);
        assert_eq!(nodes.remembered_cluster_of(1), None);
        assert!(nodes.retain_if_needed(1) && !nodes.retain_if_needed(2));
        assert_eq!(nodes.discovered_addresses().unwrap(), ["b:1"]);
    }

    #[test]
    fn a_member_with_a_new_address_is_added_again() {
        let mut nodes = nodes(&["a:1"]);
        assert_eq!(update(&mut nodes, 1, &[(2, "b:1")]), [endpoint(1, "b:1")]);
        assert_eq!(update(&mut nodes, 2, &[(2, "c:1")]), [endpoint(2, "c:1")]);
        assert!(!nodes.retain_if_needed(1) && nodes.retain_if_needed(2));
    }

    #[test]
    fn a_connected_node_needs_no_second_connection() {
        let mut nodes = nodes(&["proxy:1"]);
        assert_eq!(
            update(&mut nodes, 1, &[(1, "direct:1")]),
            [endpoint(1, "direct:1")]
        );
        nodes.set_connected(0, 1);
        assert!(!nodes.retain_if_needed(1));
        assert_eq!(update(&mut nodes, 2, &[(1, "direct:1")]), []);
        assert!(nodes.retain_if_needed(0));
    }

    #[test]
    fn a_node_behind_a_shared_address_is_added_when_another_one_answers() {
        let mut nodes = nodes(&["service:1"]);
        let members = [(1, "a:1"), (2, "b:1")];
        nodes.set_connected(0, 1);
        assert_eq!(update(&mut nodes, 1, &members), [endpoint(1, "b:1")]);
        nodes.set_disconnected(0);
        nodes.set_connected(0, 2);
        assert_eq!(update(&mut nodes, 1, &members), [endpoint(2, "a:1")]);
    }

    #[test]
    fn old_lists_are_ignored_and_the_number_of_nodes_is_limited() {
        let mut nodes = nodes(&["a:1"]);
        assert_eq!(update(&mut nodes, 9, &[(2, "b:1")]), [endpoint(1, "b:1")]);
        assert_eq!(update(&mut nodes, 9, &[(3, "c:1")]), []);
        assert_eq!(update(&mut nodes, 8, &[(3, "c:1")]), []);
        assert!(nodes.retain_if_needed(1));
        let many: Vec<_> = (10..100).map(|id| (id, format!("n{id}:1"))).collect();
        nodes.update_members(10, many);
        assert_eq!(nodes.add_missing_members().len(), DISCOVERED_NODES_MAX - 1);
        assert_eq!(
            nodes.missing_members().count(),
            90 - (DISCOVERED_NODES_MAX - 1)
        );
    }
}
