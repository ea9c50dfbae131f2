//! The requests with which a cluster joins a fleet, leaves it, or rejoins it after a restore.
//!
//! The caller sends them in order, and stops at the first failure. After an interruption it starts again with a new survey.

use std::collections::BTreeMap;

use super::owners::{Owner, restored_slots, slot_ranges};
use super::survey::{ClusterList, FleetSurvey};
use sidelock_table::token_floor::{UsedNumbers, rejoin_floor};
use sidelock_views::fleet::body::FleetBody;
use sidelock_views::fleet::requests::{FleetChange, OpenBody, UpdateBody};

/// How many ranges of slots are sent at once.
const RANGES_MAX: usize = 200;

/// The relation of a cluster to the fleet of an update.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// The cluster starts without slots, and must never have granted a lock.
    Newcomer,
    /// The cluster keeps its slots.
    Member,
}

/// Sends the list of clusters and the owners of some slots to the cluster `name`. Empty without owners.
pub fn updates(
    name: &str,
    standing: Standing,
    list: &ClusterList,
    owners: &BTreeMap<u16, Owner>,
) -> Vec<FleetChange> {
    // A body must not be too large, and the order of the parts does not matter.
    let ranges = slot_ranges(owners);
    let parts = ranges.chunks(RANGES_MAX).map(|slots| UpdateBody {
        name: name.to_owned(),
        joins: standing == Standing::Newcomer,
        version: list.version,
        clusters: list.clusters.clone(),
        slots: slots.to_vec(),
    });
    parts.map(FleetChange::Update).collect()
}

fn update_all(
    fleet: &FleetSurvey,
    list: &ClusterList,
    owners: &BTreeMap<u16, Owner>,
) -> Vec<FleetChange> {
    let names = fleet.iter().map(|(name, _)| name);
    names
        .flat_map(|name| updates(name, Standing::Member, list, owners))
        .collect()
}

/// Adds the cluster `name`, which `list` has already.
pub fn join(others: &FleetSurvey, name: &str, list: &ClusterList) -> Vec<FleetChange> {
    let owners = others.owners();
    // The new cluster first, so that it never takes locks that others serve.
    let mut changes = updates(name, Standing::Newcomer, list, &owners);
    changes.extend(update_all(others, list, &owners));
    changes
}

/// Takes a retired cluster off the lists of the others.
pub fn remove(fleet: &FleetSurvey, name: &str) -> Vec<FleetChange> {
    let mut list = fleet.newest_list();
    list.clusters.remove(name);
    list.version += 1;
    let mut changes = update_all(fleet, &list, &fleet.owners());
    changes.retain(|change| change.cluster() != name);
    changes
}

/// Opens the slots that a restored cluster served before, unless another one has got them since. Both steps need the answers
/// of all other clusters.
pub struct Rejoin<'a> {
    name: &'a str,
    restored: &'a FleetBody,
    list: &'a ClusterList,
    /// The slots to open, with their next epochs.
    fenced: BTreeMap<u16, Owner>,
}

impl<'a> Rejoin<'a> {
    /// Step 1. The lost cluster may have given a slot away shortly before its end. After these changes, the others refuse to
    /// open it.
    pub fn fence(
        others: &FleetSurvey,
        name: &'a str,
        restored: &'a FleetBody,
        list: &'a ClusterList,
    ) -> (Vec<FleetChange>, Self) {
        let mut owners = others.owners();
        let fenced = restored_slots(restored, &owners);
        owners.extend(fenced.clone());
        let rejoin = Self {
            name,
            restored,
            list,
            fenced,
        };
        (update_all(others, list, &owners), rejoin)
    }

    /// Step 2, with a survey that began after all changes of step 1. For `last_token`, see [`token_floor`].
    pub fn reopen(self, others: &FleetSurvey, last_token: u64) -> Vec<FleetChange> {
        let owners = others.owners();
        let mut changes = updates(self.name, Standing::Member, self.list, &owners);
        for (slot, next) in self.fenced {
            if owners.get(&slot).is_some_and(|it| it.cluster != self.name) {
                continue;
            }
            let body = OpenBody {
                cluster: self.name.to_owned(),
                cluster_id: self.restored.cluster_id.clone(),
                epoch: next.epoch,
                last_token,
                revision: self.restored.revision,
                pinned: false,
                last_values: Vec::new(),
            };
            changes.push(FleetChange::Open { slot, body });
        }
        // Some slots may have been opened elsewhere before the others refused it.
        changes.extend(update_all(others, self.list, &owners));
        changes
    }
}

/// A number above all tokens that the lost cluster has granted.
pub fn token_floor(restored: &FleetBody, others: &FleetSurvey, unix_ms: u64) -> u64 {
    let numbers = |body: &FleetBody| UsedNumbers {
        greatest: body.last_token,
        clock_lead: body.clock_lead.unwrap_or(0),
        unix_ms,
    };
    let others: Vec<UsedNumbers> = others.iter().map(|(_, body)| numbers(body)).collect();
    rejoin_floor(numbers(restored), &others)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_fleet::{RESTORE_FLOOR, SLOT, TestFleet};

    /// Brings `b` back. `after_survey` runs before the first change.
    fn rejoin(fleet: &mut TestFleet, after_survey: impl FnOnce(&mut TestFleet)) -> Option<()> {
        let (restored, others) = fleet.one_and_others("b");
        let list = fleet.next_list();
        let (fence, rejoin) = Rejoin::fence(&FleetSurvey::new(&others), "b", &restored, &list);
        after_survey(fleet);
        fleet.send(fence)?;
        let (_, others) = fleet.one_and_others("b");
        let others = FleetSurvey::new(&others);
        fleet.send(rejoin.reopen(&others, token_floor(&restored, &others, 0)))
    }

    /// `b` was lost after it had given the slot away. The request that opens it at `c` is still on its way.
    fn lost_during_a_move() -> (TestFleet, FleetChange) {
        let mut fleet = TestFleet::new();
        let backup = fleet.clone();
        let open = fleet.hand_over(SLOT, "b", "c");
        fleet.restore("b", &backup);
        (fleet, open)
    }

    #[test]
    fn a_join_resumes_after_an_interruption_at_any_step() {
        let start = TestFleet::new();
        for commands in 0..=4 {
            let mut fleet = start.clone();
            let result = fleet.interrupt_after(commands, |it| it.add("d"));
            assert_eq!(result.is_some(), commands == 4);
            let (new, others) = fleet.one_and_others("d");
            let is_listed = others.values().any(|it| it.clusters.contains_key("d"));
            assert!(!is_listed || new.slots_open == 0, "{commands}");
            fleet.add("d").unwrap();
            assert!(fleet.bodies().values().all(|it| it.clusters.len() == 4));
            assert_eq!(fleet.serving(SLOT), [("b", 1)]);
        }
    }

    #[test]
    fn a_rejoin_resumes_after_an_interruption_at_any_step() {
        let mut start = TestFleet::new();
        start.move_slot(1, "b").unwrap();
        let backup = start.clone();
        start.move_slot(1, "c").unwrap();
        start.move_slot(2, "b").unwrap();
        start.restore("b", &backup);
        for commands in 0..=7 {
            let mut fleet = start.clone();
            let result = fleet.interrupt_after(commands, |it| rejoin(it, |_| ()));
            assert_eq!(result.is_some(), commands == 7);
            rejoin(&mut fleet, |_| ()).unwrap();
            assert_eq!(fleet.serving(1), [("c", 2)], "{commands}");
            for slot in [2, SLOT] {
                assert!(
                    matches!(fleet.serving(slot)[..], [("b", 2..)]),
                    "{commands}"
                );
            }
            let bodies = fleet.bodies();
            assert!(bodies["b"].last_token > RESTORE_FLOOR);
            assert!(FleetSurvey::new(&bodies).restored().is_empty());
        }
    }

    #[test]
    fn a_handover_of_the_lost_cluster_is_refused_after_the_fence() {
        let (mut fleet, open) = lost_during_a_move();
        rejoin(&mut fleet, |_| ()).unwrap();
        assert_eq!(fleet.send(vec![open]), None);
        assert_eq!(fleet.serving(SLOT), [("b", 2)]);
    }

    #[test]
    fn a_slot_that_opens_elsewhere_before_the_fence_stays_there() {
        let (mut fleet, open) = lost_during_a_move();
        rejoin(&mut fleet, |it| it.send(vec![open]).unwrap()).unwrap();
        assert_eq!(fleet.serving(SLOT), [("c", 2)]);
        for body in fleet.bodies().values() {
            assert_eq!(body.range_of(SLOT).unwrap().cluster, "c");
        }
    }

    #[test]
    fn many_ranges_are_sent_in_parts() {
        let owner = |slot: u16| Owner {
            cluster: "a".into(),
            epoch: slot.into(),
            is_open: true,
        };
        let owners = (0..450).map(|slot| (slot, owner(slot))).collect();
        let parts = updates("b", Standing::Member, &ClusterList::default(), &owners);
        let sizes = parts.iter().map(|part| match part {
            FleetChange::Update(body) => body.slots.len(),
            FleetChange::Open { .. } => 0,
        });
        assert_eq!(sizes.collect::<Vec<_>>(), [200, 200, 50]);
    }
}
