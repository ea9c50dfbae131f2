//! Decides which slots move. Pure functions.

use std::collections::{BTreeMap, BTreeSet};

use crate::owners::Owner;
use crate::slot_move::Move;
use sidelock_table::fleet::hash_slot::{HASH_SLOTS, HashSlot};
use sidelock_views::fleet::body::JointClaimBody;

/// The fewest moves after which each of the `targets` has the same number of slots, or one more. All slots of other clusters
/// move. Slots in `fixed` stay.
pub fn rebalance(
    owners: &BTreeMap<u16, Owner>,
    targets: &BTreeSet<String>,
    fixed: &BTreeSet<u16>,
) -> Vec<Move> {
    let mut slots_of: BTreeMap<&str, Vec<u16>> = BTreeMap::new();
    for name in targets {
        slots_of.insert(name, Vec::new());
    }
    for (slot, owner) in owners {
        slots_of.entry(&owner.cluster).or_default().push(*slot);
    }
    let count = targets.len().max(1);
    let (even, remainder) = (owners.len() / count, owners.len() % count);
    // Those that have most keep one more, which saves moves.
    let mut by_size: Vec<&str> = targets.iter().map(String::as_str).collect();
    by_size.sort_by_key(|name| std::cmp::Reverse(slots_of[name].len()));
    let quota: BTreeMap<&str, usize> = by_size
        .iter()
        .enumerate()
        .map(|(index, name)| (*name, even + usize::from(index < remainder)))
        .collect();
    let mut surplus = Vec::new();
    for (name, slots) in &slots_of {
        let excess = slots
            .len()
            .saturating_sub(quota.get(name).copied().unwrap_or(0));
        let movable = slots.iter().filter(|slot| !fixed.contains(slot));
        surplus.extend(movable.take(excess).map(|slot| (*slot, *name)));
    }
    let mut surplus = surplus.into_iter();
    let mut moves = Vec::new();
    for name in by_size.iter().rev() {
        let missing = quota[name].saturating_sub(slots_of[name].len());
        moves.extend(surplus.by_ref().take(missing).map(|(slot, from)| Move {
            slot,
            from: from.to_owned(),
            to: (*name).to_owned(),
        }));
    }
    moves.sort_by_key(|it| it.slot);
    moves
}

/// The joint claims that become impossible if these slots move.
pub fn split_claims<'a>(
    moves: &[Move],
    owners: &BTreeMap<u16, Owner>,
    joint_claims: impl Iterator<Item = &'a JointClaimBody>,
) -> Vec<&'a JointClaimBody> {
    let destinations: BTreeMap<u16, &str> =
        moves.iter().map(|it| (it.slot, it.to.as_str())).collect();
    let place = |slot: &u16| {
        let stays = owners.get(slot).map(|owner| owner.cluster.as_str());
        destinations.get(slot).copied().or(stays)
    };
    let moves_one = |joint: &&JointClaimBody| {
        joint
            .slots
            .iter()
            .any(|slot| destinations.contains_key(slot))
    };
    let is_split = |joint: &&JointClaimBody| place(&joint.slots[0]) != place(&joint.slots[1]);
    joint_claims.filter(moves_one).filter(is_split).collect()
}

/// The slot that an operator means: a number, else that of a `{tag}` or a lock name.
pub fn parse_slot(text: &str) -> Result<u16, String> {
    match text.parse::<u16>() {
        Ok(number) if number < HASH_SLOTS => Ok(number),
        Ok(number) => Err(format!(
            "slot {number} does not exist: use 0 to {}",
            HASH_SLOTS - 1
        )),
        Err(_) => Ok(HashSlot::of(text).number()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owned(counts: &[(&str, u16)]) -> BTreeMap<u16, Owner> {
        let names = counts
            .iter()
            .flat_map(|(name, count)| std::iter::repeat_n(*name, usize::from(*count)));
        let owner = |name: &str| Owner {
            cluster: name.to_owned(),
            epoch: 1,
            is_open: true,
        };
        (0..).zip(names.map(owner)).collect()
    }

    fn targets(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_rebalancing_makes_the_fewest_moves() {
        for (counts, expected_moves) in [
            (&[("a", 1024)][..], 0),
            (&[("a", 1024), ("b", 0)], 512),
            (&[("a", 512), ("b", 512), ("c", 0)], 341),
            (&[("a", 342), ("b", 341), ("c", 341)], 0),
            (&[("a", 341), ("b", 341), ("c", 342)], 0),
        ] {
            let owners = owned(counts);
            let names: Vec<&str> = counts.iter().map(|(name, _)| *name).collect();
            let moves = rebalance(&owners, &targets(&names), &BTreeSet::new());
            assert_eq!(moves.len(), expected_moves, "{counts:?}");
            let mut after = owners.clone();
            for it in &moves {
                assert_eq!(after[&it.slot].cluster, it.from);
                after
                    .get_mut(&it.slot)
                    .expect("exists")
                    .cluster
                    .clone_from(&it.to);
            }
            let sizes = names.iter().map(|name| {
                let of_cluster = after.values().filter(|owner| owner.cluster == *name);
                of_cluster.count()
            });
            let sizes: Vec<usize> = sizes.collect();
            let (min, max) = (sizes.iter().min(), sizes.iter().max());
            assert!(max.copied() <= min.map(|min| min + 1), "{sizes:?}");
        }
    }

    #[test]
    fn a_removed_cluster_loses_all_slots_and_fixed_slots_stay() {
        let owners = owned(&[("a", 512), ("b", 512)]);
        let moves = rebalance(&owners, &targets(&["a"]), &BTreeSet::new());
        assert_eq!(moves.len(), 512);
        let fixed: BTreeSet<u16> = (0..500).collect();
        let owners = owned(&[("a", 1024), ("b", 0)]);
        let moves = rebalance(&owners, &targets(&["a", "b"]), &fixed);
        assert_eq!(moves.len(), 512);
        assert!(moves.iter().all(|it| !fixed.contains(&it.slot)));
    }

    #[test]
    fn claims_are_split_only_if_their_slots_part() {
        let owners = owned(&[("a", 4), ("b", 0)]);
        let joint = |slots| JointClaimBody {
            slots,
            locks: ["x".to_owned(), "y".to_owned()],
        };
        let joint_claims = [joint([0, 1]), joint([1, 2]), joint([2, 3])];
        let to_b = |slot| Move {
            slot,
            from: "a".to_owned(),
            to: "b".to_owned(),
        };
        let split = split_claims(&[to_b(0), to_b(1)], &owners, joint_claims.iter());
        assert_eq!(split, [&joint_claims[1]]);
    }
}
