//! Invariants of the hash slots.

use std::collections::BTreeSet;

use crate::fleet::hash_slot::HashSlot;
use crate::fleet::placement::{SlotReview, SlotState};
use crate::id::LockName;
use crate::invariants::lookup::ensure;
use crate::state::lock_table::{ClaimStage, Table};

/// Another cluster may grant the locks of a slot that is away, so nobody uses them here. Only durable claims from a backup may be
/// left, which nobody can renew.
pub(crate) fn locks_of_other_clusters_are_unused(table: &Table) -> Result<(), String> {
    for (name, claim) in &table.claims {
        let lease = table.leases.get(*name);
        if lease.is_some_and(|lease| table.origin().is_before_restore(lease)) {
            continue;
        }
        for request in claim.locks.iter() {
            let slot = table.placement().slot(HashSlot::of(request.name.as_str()));
            ensure(!matches!(slot.state, SlotState::Away { .. }), || {
                format!(
                    "{name:?} uses {:?}, which is at another cluster",
                    request.name
                )
            })?;
        }
    }
    Ok(())
}

/// The index by slot has all locks, so that a slot with a lock in use is not given away. A closed slot that does not
/// drain has no waiting claims.
pub(crate) fn closing_slots_are_reviewed(table: &Table) -> Result<(), String> {
    if table.placement().fleet().is_none() || !table.policy_reviews.is_empty() {
        return Ok(());
    }
    let slots = HashSlot::all();
    let indexed = slots.flat_map(|slot| table.placement().locks_of(slot, None));
    let indexed: BTreeSet<&LockName> = indexed.collect();
    let names = table.locks.iter().map(|(name, _)| name);
    ensure(indexed == names.collect(), || {
        format!("the index by slot has {indexed:?}")
    })?;
    for (name, claim) in &table.claims {
        let is_waiting = matches!(claim.stage, ClaimStage::Waiting { .. });
        for request in claim
            .locks
            .iter()
            .filter(|it| is_waiting && table.is_evicted(&it.name))
        {
            let slot = table.placement().slot(HashSlot::of(request.name.as_str()));
            let is_reviewed = matches!(
                slot.state,
                SlotState::Closing {
                    review: SlotReview::Complete,
                    ..
                }
            );
            ensure(!is_reviewed, || {
                format!(
                    "{name:?} waits for {:?}, which is about to move",
                    request.name
                )
            })?;
        }
    }
    Ok(())
}
