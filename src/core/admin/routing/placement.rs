//! Refuses requests for a lock of another cluster, which this table would show as free.

use crate::admin::problem::unavailable;
use sidelock_table::Table;
use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::id::LockName;
use sidelock_views::problem::{Problem, ProblemCode};

/// A slot moves only while its locks are free. So if it leaves right after this check, "free" was still true during the request.
pub(in crate::admin) fn check_served(table: &Table, lock: &LockName) -> Result<(), Problem> {
    let placement = table.placement();
    let moved = placement.moved(HashSlot::of(lock.as_str()));
    let (Some(fleet), Some(cluster)) = (placement.fleet(), moved.and_then(|it| it.to)) else {
        return Ok(());
    };
    if cluster == fleet.own_name {
        let text = format!(
            "cluster {cluster} does not know who serves this lock: after a restore, bring it back with `sidelock fleet add`"
        );
        return Err(unavailable(ProblemCode::NotReady, text));
    }
    let Some(known) = fleet.clusters.get(&cluster) else {
        let text = format!(
            "the lock was on its way to cluster {cluster}, which has left the fleet: run `sidelock fleet rebalance`"
        );
        return Err(unavailable(ProblemCode::NotReady, text));
    };
    let addresses: Vec<String> = known
        .http_addresses
        .iter()
        .map(ToString::to_string)
        .collect();
    let text = format!(
        "cluster {cluster} serves this lock: ask a sidecar, or a node at {}",
        addresses.join(", ")
    );
    Err(Problem::new(ProblemCode::WrongCluster, text)
        .with_extension("cluster", &*cluster)
        .with_extension("addresses", addresses))
}
