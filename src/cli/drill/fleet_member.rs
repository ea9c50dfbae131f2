//! A restored member of a fleet serves nothing until the other clusters agree. A drill must not ask them.

use std::collections::{BTreeMap, BTreeSet};

use reqwest::Method;
use serde_json::{Value, json};

use crate::table::fleet::hash_slot::HashSlot;
use crate::views::fleet::body::{ClusterBody, FleetBody};

/// The requests that make the throw-away cluster forget the addresses of all real nodes, and then serve these locks. There are
/// none without a fleet.
pub fn stand_alone(
    fleet: &FleetBody,
    grpc: &[String],
    locks: &[&str],
) -> Vec<(Method, String, Value)> {
    let Some(name) = &fleet.name else {
        return Vec::new();
    };
    let own = ClusterBody {
        id: fleet.cluster_id.clone(),
        region: String::new(),
        grpc: grpc.to_vec(),
        http: Vec::new(),
    };
    let clusters = BTreeMap::from([(name, own)]);
    let update = json!({ "name": name, "version": fleet.version + 1, "clusters": clusters });
    let mut requests = vec![(Method::PUT, "/v1/fleet".to_owned(), update)];
    let slots: BTreeSet<u16> = locks.iter().map(|it| HashSlot::of(it).number()).collect();
    for slot in slots {
        let open = json!({
            "cluster": name,
            "cluster_id": fleet.cluster_id,
            "epoch": fleet.range_of(slot).map_or(0, |it| it.epoch) + 1,
            // The drill checks that the restore itself has raised both.
            "last_token": 0,
            "revision": 0,
        });
        requests.push((Method::POST, format!("/v1/fleet/slots/{slot}/open"), open));
    }
    requests
}
