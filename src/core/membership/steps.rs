//! The entries with which the membership changes. The membership itself shows which change has begun, so any leader can
//! finish it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use openraft::ChangeMembers;

use super::incarnation::with_retired;
use crate::raft_types::{Member, Membership, node_id_of};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnfinishedChange {
    /// Raft's joint membership: each decision needs a majority of the old voters and one of the new ones.
    Joint {
        old: BTreeSet<u64>,
        new: BTreeSet<u64>,
    },
    /// A node has a new disk, which is a learner beside its earlier ones. The numbers are Raft ids.
    Replacement { old: BTreeSet<u64>, new: u64 },
}

/// A change of the voters, and the members that leave with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    pub voters: BTreeSet<u64>,
    pub removed: BTreeSet<u64>,
}

impl UnfinishedChange {
    pub fn of(membership: &Membership) -> Option<Self> {
        if let [earlier @ .., new] = membership.get_joint_config().as_slice()
            && !earlier.is_empty()
        {
            let (old, new) = (earlier.iter().flatten().copied().collect(), new.clone());
            return Some(Self::Joint { old, new });
        }
        let ids: BTreeSet<u64> = membership.nodes().map(|(id, _)| *id).collect();
        ids.iter().rev().find_map(|&new| {
            let earlier = ids.range(..new).copied();
            let old = earlier.filter(|id| node_id_of(*id) == node_id_of(new));
            let old: BTreeSet<u64> = old.collect();
            (!old.is_empty()).then_some(Self::Replacement { old, new })
        })
    }

    pub fn last_step(&self, membership: &Membership) -> Step {
        match self {
            Self::Joint { old, new } => Step {
                voters: new.clone(),
                removed: old - new,
            },
            Self::Replacement { old, new } => {
                let mut step = Step::removal(membership, old.clone());
                if membership.voter_ids().any(|id| old.contains(&id)) {
                    step.voters.insert(*new);
                }
                step
            }
        }
    }
}

impl fmt::Display for UnfinishedChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |ids: &BTreeSet<u64>| {
            let nodes: Vec<_> = ids.iter().map(|id| node_id_of(*id).to_string()).collect();
            nodes.join(", ")
        };
        match self {
            Self::Joint { old, new } => write!(
                f,
                "the voters change from {} to {}; until then the cluster needs a majority of both",
                list(old),
                list(new)
            ),
            Self::Replacement { new, .. } => write!(
                f,
                "the new disk of node {} replaces the old one when it has caught up",
                node_id_of(*new)
            ),
        }
    }
}

impl Step {
    pub fn promotion(membership: &Membership, id: u64) -> Self {
        Self {
            voters: membership.voter_ids().chain([id]).collect(),
            removed: BTreeSet::new(),
        }
    }

    pub fn removal(membership: &Membership, removed: BTreeSet<u64>) -> Self {
        let voters = membership.voter_ids().filter(|id| !removed.contains(id));
        Self {
            voters: voters.collect(),
            removed,
        }
    }

    /// One of the remaining voters remembers the removed members, so that their Raft ids are never used again. `None` if no
    /// voter remains.
    pub fn to_change(&self, membership: &Membership) -> Option<ChangeMembers<u64, Member>> {
        let first = *self.voters.first()?;
        let removed = self.removed.iter().filter_map(|id| membership.get_node(id));
        let remaining = membership.get_node(&first)?.clone();
        let remaining = removed.fold(remaining, |it, removed| with_retired(&it, removed));
        // openraft itself removes the members that stop voting.
        let learners = membership.non_write_voter_ids();
        let learners = learners.filter(|id| self.removed.contains(id));
        Some(ChangeMembers::Batch(vec![
            ChangeMembers::SetNodes(BTreeMap::from([(first, remaining)])),
            ChangeMembers::RemoveNodes(learners.collect()),
            ChangeMembers::ReplaceAllVoters(self.voters.clone()),
        ]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft_types::raft_id;

    /// 21 is the first disk of node 2.
    fn ids(numbers: &[u16]) -> BTreeSet<u64> {
        numbers.iter().map(|it| raft_id(it / 10, it % 10)).collect()
    }

    fn last_step(voter_sets: &[&[u16]], learners: &[u16]) -> Option<Step> {
        let voter_sets = voter_sets.iter().map(|it| ids(it)).collect();
        let membership = Membership::new_with_defaults(voter_sets, ids(learners));
        Some(UnfinishedChange::of(&membership)?.last_step(&membership))
    }

    fn step(voters: &[u16], removed: &[u16]) -> Option<Step> {
        let (voters, removed) = (ids(voters), ids(removed));
        Some(Step { voters, removed })
    }

    #[test]
    fn a_joint_membership_ends_with_its_new_voters() {
        assert_eq!(last_step(&[&[11, 21, 31]], &[41]), None);
        let promotion = last_step(&[&[11, 21], &[11, 21, 31]], &[41]);
        assert_eq!(promotion, step(&[11, 21, 31], &[]));
        let replacement = last_step(&[&[11, 21, 31], &[11, 22, 31]], &[]);
        assert_eq!(replacement, step(&[11, 22, 31], &[21]));
    }

    #[test]
    fn the_newest_disk_of_a_node_takes_the_role_of_all_earlier_ones() {
        let voter = last_step(&[&[11, 21, 31]], &[22, 23, 41]);
        assert_eq!(voter, step(&[11, 23, 31], &[21, 22]));
        let learner = last_step(&[&[11, 21, 31]], &[41, 42]);
        assert_eq!(learner, step(&[11, 21, 31], &[41]));
    }
}
