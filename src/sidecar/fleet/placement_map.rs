//! Which cluster serves which lock, as far as this sidecar knows. Nodes can lag behind, so the greatest epoch counts.

use std::collections::BTreeMap;
use std::sync::Arc;

use sidelock_table::fleet::command::{FleetCluster, SlotOwner};
use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::fleet::placement::{Fleet, MovedSlot};
use sidelock_wire::convert::fleet::FleetView;

/// Empty until a node has sent its fleet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlacementMap {
    clusters: BTreeMap<Arc<str>, FleetCluster>,
    /// Version of the list of clusters.
    version: u64,
    owners: BTreeMap<HashSlot, (u64, Arc<str>)>,
}

impl PlacementMap {
    /// Adds what a cluster knows. Returns whether anything was new.
    pub fn update(&mut self, view: &FleetView) -> bool {
        let mut is_new = false;
        let fleet = &view.fleet;
        // A removed cluster gets no news, so its list counts only until another one answers.
        let version = if fleet.is_retired { 0 } else { fleet.version };
        if self.clusters.is_empty() || version > self.version {
            self.clusters.clone_from(&fleet.clusters);
            self.version = version;
            is_new = true;
        }
        for owner in &view.slots {
            let is_certain = owner.cluster == fleet.own_name;
            is_new |= self.learn(owner, is_certain);
        }
        is_new
    }

    /// A cluster has refused a lock. Returns whether the lock is at another cluster than this sidecar believed.
    pub fn record_move(&mut self, moved: &MovedSlot) -> bool {
        let owner = moved.to.as_ref().map(|to| SlotOwner {
            slot: moved.slot,
            cluster: to.clone(),
            epoch: moved.epoch,
        });
        owner.is_some_and(|owner| self.learn(&owner, true))
    }

    /// The cluster that serves a slot.
    pub fn owner(&self, slot: HashSlot) -> Option<&Arc<str>> {
        self.owners.get(&slot).map(|(_, cluster)| cluster)
    }

    /// All clusters by name.
    pub fn clusters(&self) -> &BTreeMap<Arc<str>, FleetCluster> {
        &self.clusters
    }

    /// Everything that a later process must know.
    pub fn to_view(&self) -> FleetView {
        let slots = self
            .owners
            .iter()
            .map(|(slot, (epoch, cluster))| SlotOwner {
                slot: *slot,
                cluster: cluster.clone(),
                epoch: *epoch,
            });
        FleetView {
            fleet: Fleet {
                own_name: "".into(),
                is_retired: false,
                version: self.version,
                clusters: self.clusters.clone(),
            },
            slots: slots.collect(),
        }
    }

    /// Clusters contradict each other about an epoch only while an operator brings a restored one back. Then each
    /// cluster is right about itself.
    fn learn(&mut self, owner: &SlotOwner, is_certain: bool) -> bool {
        let (epoch, cluster) = (owner.epoch, &owner.cluster);
        let is_new = match self.owners.get(&owner.slot) {
            None => true,
            Some((known, _)) if epoch != *known => epoch > *known,
            Some((_, other)) => is_certain && other != cluster,
        };
        if is_new {
            let place = (epoch, cluster.clone());
            self.owners.insert(owner.slot, place);
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(own_name: &str, version: u64, clusters: &[&str], owners: &[(u64, &str)]) -> FleetView {
        let clusters = clusters.iter();
        let clusters = clusters.map(|name| (Arc::from(*name), FleetCluster::default()));
        let slots = owners.iter().zip(HashSlot::all());
        FleetView {
            fleet: Fleet {
                own_name: own_name.into(),
                is_retired: false,
                version,
                clusters: clusters.collect(),
            },
            slots: slots
                .map(|((epoch, cluster), slot)| SlotOwner {
                    slot,
                    cluster: Arc::from(*cluster),
                    epoch: *epoch,
                })
                .collect(),
        }
    }

    #[test]
    fn the_greatest_epoch_and_the_newest_list_count() {
        let mut map = PlacementMap::default();
        let [first, second] = [0, 1].map(|number| HashSlot::new(number).expect("exists"));
        assert!(map.update(&view("a", 2, &["a", "b"], &[(3, "b"), (1, "a")])));
        assert!(!map.update(&view("b", 1, &["b"], &[(2, "a"), (1, "a")])));
        assert_eq!(map.owner(first).map(|it| &**it), Some("b"));
        assert_eq!(map.clusters().len(), 2);
        let mut removed = view("c", 9, &["c", "old"], &[]);
        removed.fleet.is_retired = true;
        assert!(!map.update(&removed));
        let mut new = PlacementMap::default();
        assert!(new.update(&removed), "better than nothing");
        assert!(new.update(&view("a", 2, &["a", "b"], &[])));
        assert_eq!(new.clusters().len(), 2);
        let moved = |epoch, to: Option<&str>| MovedSlot {
            slot: second,
            epoch,
            to: to.map(Into::into),
        };
        assert!(!map.record_move(&moved(1, Some("a"))), "known");
        assert!(!map.record_move(&moved(2, None)), "it may also stay");
        assert!(map.record_move(&moved(2, Some("b"))));
        assert_eq!(map.owner(second).map(|it| &**it), Some("b"));
        let mut restarted = PlacementMap::default();
        restarted.update(&map.to_view());
        assert_eq!(restarted, map);
    }
}
