//! Numbers the disks of each node, so that no two disks ever have the same Raft id. Members remember the numbers of nodes
//! that have left.

use std::collections::BTreeMap;

use crate::raft_types::Member;

/// The incarnation of a node's next disk, greater than all before; `None` if there are no numbers left.
pub fn next_incarnation(members: &[Member], node_id: u16) -> Option<u16> {
    let present = members.iter().filter(|member| member.node_id == node_id);
    let present = present.map(|member| member.incarnation);
    let retired = members
        .iter()
        .filter_map(|member| member.retired.get(&node_id).copied());
    present.chain(retired).max().unwrap_or(0).checked_add(1)
}

/// Whether this disk was removed from the cluster: it is no member, and a member remembers it or a later disk of the node.
pub fn has_left(members: &[Member], node_id: u16, incarnation: u16) -> bool {
    let same = |member: &Member| (member.node_id, member.incarnation) == (node_id, incarnation);
    !members.iter().any(same)
        && next_incarnation(members, node_id).is_none_or(|next| next > incarnation)
}

/// Returns `remaining` with the number of the removed member, and with all numbers that the removed member remembered.
pub fn with_retired(remaining: &Member, removed: &Member) -> Member {
    let mut retired: BTreeMap<u16, u16> = remaining.retired.clone();
    let inherited = removed.retired.iter().map(|(id, number)| (*id, *number));
    for (node_id, incarnation) in inherited.chain([(removed.node_id, removed.incarnation)]) {
        let last = retired.entry(node_id).or_insert(0);
        *last = incarnation.max(*last);
    }
    Member {
        retired,
        ..remaining.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node_id: u16, incarnation: u16) -> Member {
        Member {
            node_id,
            incarnation,
            ..Member::default()
        }
    }

    #[test]
    fn the_first_disk_of_a_node_is_its_first_incarnation() {
        assert_eq!(next_incarnation(&[member(1, 3)], 4), Some(1));
    }

    #[test]
    fn a_new_disk_gets_the_next_number() {
        assert_eq!(next_incarnation(&[member(1, 3), member(2, 1)], 1), Some(4));
    }

    #[test]
    fn numbers_of_removed_nodes_survive_further_removals() {
        let one = with_retired(&member(1, 1), &member(4, 2));
        let two = with_retired(&member(2, 1), &one);
        let three = with_retired(&member(3, 1), &two);
        assert_eq!(next_incarnation(std::slice::from_ref(&three), 4), Some(3));
        assert_eq!(next_incarnation(std::slice::from_ref(&three), 1), Some(2));
    }

    #[test]
    fn a_disk_has_left_if_a_member_remembers_it_or_a_later_one() {
        let members = [member(1, 1), with_retired(&member(2, 2), &member(4, 2))];
        let left = |node_id, incarnation| has_left(&members, node_id, incarnation);
        assert!(left(4, 2) && left(4, 1), "removed");
        assert!(left(2, 1), "replaced");
        assert!(!left(1, 1) && !left(2, 2), "members");
        assert!(!left(4, 3) && !left(3, 1), "just admitted");
    }

    #[test]
    fn numbers_are_never_reused() {
        assert_eq!(next_incarnation(&[member(1, u16::MAX)], 1), None);
    }
}
