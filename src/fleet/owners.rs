//! Which cluster serves which slot, according to everything that several clusters know.

use std::collections::BTreeMap;

use sidelock_views::fleet::body::{FleetBody, SlotRange};

/// A cluster that serves a slot, or for which the slot is intended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    pub cluster: String,
    pub epoch: u64,
    /// Whether the cluster has opened the slot. If not, a move was interrupted.
    pub is_open: bool,
}

impl Owner {
    /// Whether this cluster has given the slot to its owner, and can tell it how to continue.
    pub fn has_slot_from(&self, cluster: &FleetBody, slot: u16) -> bool {
        let known = cluster.range_of(slot);
        let is_newest = known.is_some_and(|it| it.epoch == self.epoch);
        is_newest && cluster.slots_given_away.contains(&slot)
    }
}

/// Whether a cluster will never open a slot at this epoch, because it knows another owner with this epoch or a later one. That
/// happens if the cluster that gives the slot away is restored from a backup meanwhile.
pub fn refuses_slot(cluster: &FleetBody, slot: u16, epoch: u64) -> bool {
    let known = cluster.range_of(slot);
    known.is_some_and(|it| Some(&it.cluster) != cluster.name.as_ref() && it.epoch >= epoch)
}

/// How much a statement about the owner of a slot counts, among those with the same epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Other,
    /// The cluster that has given the slot away.
    Giver,
    Owner,
}

/// The owner of each slot: that with the greatest epoch in what all clusters know.
pub fn owners(clusters: &BTreeMap<String, &FleetBody>) -> BTreeMap<u16, Owner> {
    let mut owners: BTreeMap<u16, (Source, Owner)> = BTreeMap::new();
    for (name, body) in clusters {
        for range in &body.slots {
            for slot in range.first..range.first + range.count {
                let known = owners.get(&slot);
                let is_own = range.cluster == **name;
                let source = match is_own {
                    true => Source::Owner,
                    false if body.slots_given_away.contains(&slot) => Source::Giver,
                    false => Source::Other,
                };
                let is_better = known.is_none_or(|(known_source, known)| {
                    (range.epoch, source) > (known.epoch, *known_source)
                });
                if is_better {
                    let owner = Owner {
                        cluster: range.cluster.clone(),
                        epoch: range.epoch,
                        is_open: is_own && body.serves(slot),
                    };
                    owners.insert(slot, (source, owner));
                }
            }
        }
    }
    let owners = owners.into_iter();
    owners.map(|(slot, (_, owner))| (slot, owner)).collect()
}

/// The owners as clusters exchange them.
pub fn slot_ranges(owners: &BTreeMap<u16, Owner>) -> Vec<SlotRange> {
    let slots = owners.iter();
    SlotRange::join(slots.map(|(slot, owner)| (*slot, owner.cluster.as_str(), owner.epoch)))
}

/// The slots that a restored cluster served before, and that no other cluster has got since, with their next epochs. `others`
/// has what the other clusters know.
pub fn restored_slots(restored: &FleetBody, others: &BTreeMap<u16, Owner>) -> BTreeMap<u16, Owner> {
    let name = restored.name.clone().unwrap_or_default();
    let saved = owners(&BTreeMap::from([(name.clone(), restored)]));
    let slots = saved.iter().filter_map(|(slot, saved)| {
        let newest = match others.get(slot) {
            Some(other) if other.epoch >= saved.epoch => other,
            _ => saved,
        };
        let next = Owner {
            cluster: name.clone(),
            epoch: newest.epoch + 1,
            is_open: false,
        };
        // An earlier attempt to bring the cluster back may have opened some slots.
        let is_closed = newest.cluster == name && !saved.is_open;
        is_closed.then_some((*slot, next))
    });
    slots.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(name: &str, slots: &[(&str, u64)]) -> FleetBody {
        let slots = (0..).zip(slots).map(|(first, (cluster, epoch))| SlotRange {
            first,
            count: 1,
            cluster: (*cluster).to_owned(),
            epoch: *epoch,
        });
        FleetBody {
            name: Some(name.to_owned()),
            slots: slots.collect(),
            ..FleetBody::default()
        }
    }

    #[test]
    fn the_greatest_epoch_names_the_owner() {
        // The move of slot 0 to b was interrupted: b has not opened it.
        let (a, b) = (
            body("a", &[("b", 3), ("a", 1)]),
            body("b", &[("a", 2), ("a", 1)]),
        );
        let clusters = BTreeMap::from([("a".to_owned(), &a), ("b".to_owned(), &b)]);
        let owners = owners(&clusters);
        assert_eq!(
            (owners[&0].cluster.as_str(), owners[&0].is_open),
            ("b", false)
        );
        assert_eq!(
            (owners[&1].cluster.as_str(), owners[&1].is_open),
            ("a", true)
        );
        assert_eq!(slot_ranges(&owners).len(), 2);
    }

    #[test]
    fn the_cluster_that_has_given_a_slot_away_knows_its_owner() {
        // While b was restored from a backup, a was told that b would get the slot back.
        let a = body("a", &[("b", 2)]);
        let b = FleetBody {
            slots_given_away: vec![0],
            ..body("b", &[("a", 2)])
        };
        let owners = owners(&BTreeMap::from([
            ("a".to_owned(), &a),
            ("b".to_owned(), &b),
        ]));
        assert_eq!(owners[&0].cluster, "a");
        assert!(owners[&0].has_slot_from(&b, 0));
        assert!(refuses_slot(&a, 0, 2) && !refuses_slot(&a, 0, 3));
        // A restored cluster may have opened the slot before, and granted locks.
        let restored = FleetBody {
            slots_unserved: vec![0],
            ..body("a", &[("a", 2)])
        };
        assert!(!refuses_slot(&restored, 0, 2));
    }

    #[test]
    fn a_restored_cluster_gets_back_what_no_other_cluster_has() {
        let restored = FleetBody {
            slots_unserved: vec![0, 1],
            ..body("a", &[("a", 1), ("a", 1), ("b", 4), ("b", 1), ("a", 5)])
        };
        let other = body("b", &[("a", 1), ("b", 2), ("a", 3), ("a", 3), ("a", 5)]);
        let others = owners(&BTreeMap::from([("b".to_owned(), &other)]));
        let slots = restored_slots(&restored, &others);
        let epochs: Vec<(u16, u64)> = slots.iter().map(|(slot, it)| (*slot, it.epoch)).collect();
        assert_eq!(epochs, [(0, 2), (3, 4)]);
    }
}
