//! A restored member of a fleet serves nothing until the other clusters agree. A drill must not ask them.

use std::collections::{BTreeMap, BTreeSet};

use crate::table::fleet::hash_slot::HashSlot;
use crate::views::fleet::body::{ClusterBody, FleetBody};
use crate::views::fleet::requests::{FleetChange, OpenBody, UpdateBody};

/// The requests that make the throw-away cluster forget the addresses of all real nodes, and then serve these locks. There are
/// none without a fleet.
pub fn stand_alone(fleet: &FleetBody, grpc: &[String], locks: &[&str]) -> Vec<FleetChange> {
    let Some(name) = &fleet.name else {
        return Vec::new();
    };
    let own = ClusterBody {
        id: fleet.cluster_id.clone(),
        region: String::new(),
        grpc: grpc.to_vec(),
        http: Vec::new(),
    };
    let mut requests = vec![FleetChange::Update(UpdateBody {
        name: name.clone(),
        joins: false,
        version: fleet.version + 1,
        clusters: BTreeMap::from([(name.clone(), own)]),
        slots: Vec::new(),
    })];
    let slots: BTreeSet<u16> = locks.iter().map(|it| HashSlot::of(it).number()).collect();
    for slot in slots {
        let body = OpenBody {
            cluster: name.clone(),
            cluster_id: fleet.cluster_id.clone(),
            epoch: fleet.range_of(slot).map_or(0, |it| it.epoch) + 1,
            // The drill checks that the restore itself has raised both.
            last_token: 0,
            revision: 0,
            pinned: false,
            last_values: Vec::new(),
        };
        requests.push(FleetChange::Open { slot, body });
    }
    requests
}
