//! The invariants of what the quotas count.

use super::lookup::ensure;
use crate::collections::shares::EvictionOrder;
use crate::deadlock::order_index::OrderIndex;
use crate::state::claim_counts::ClaimCounts;
use crate::state::history_rings::HistoryRings;
use crate::state::lock_table::Table;
use crate::state::usage_counts::Usage;

/// The counted bytes and edges are the sums over the claims, the history records and the lock order.
pub(super) fn usage_agrees_with_objects(table: &Table) -> Result<(), String> {
    let mut expected = Usage::default();
    for (name, claim) in &table.claims {
        let bytes = claim.footprint(name.is_durable());
        let own = expected
            .by_identity
            .entry(claim.identity.clone())
            .or_default();
        own.claims += 1;
        own.bytes += bytes;
        expected.bytes_by_team.add(&claim.team, bytes);
    }
    ensure(table.usage == expected, || {
        format!("the usage is {:?}, expected {expected:?}", table.usage)
    })?;
    let (mut records, mut edges) = (EvictionOrder::default(), EvictionOrder::default());
    for (at, record) in &table.history {
        records.insert(&record.team, *at, record.footprint());
    }
    let mut order_index = OrderIndex::default();
    for (key, edge) in &table.lock_order {
        order_index.insert(key, edge);
        edges.insert(&edge.team, (edge.sample.revision, key.clone()), 1);
    }
    ensure(
        table.history_by_team == records
            && table.order_edges_by_team == edges
            && table.order_index == order_index,
        || "the shares of history or lock order differ from their objects".to_owned(),
    )?;
    rings_agree_with_history(table)
}

/// Each record is in one ring, in order, and counts for the bytes of that ring.
fn rings_agree_with_history(table: &Table) -> Result<(), String> {
    let rings = &table.history_rings;
    let (mut expected, mut revisions) = (HistoryRings::default(), Vec::new());
    for key in rings.chunk_keys() {
        for at in rings.records(&key).into_iter().flatten() {
            let record = table.history.get(at).filter(|it| it.team == key.team);
            expected.insert(&key, *at, record.map_or(0, |it| it.footprint()));
            revisions.push(at);
        }
    }
    revisions.sort_unstable();
    let is_complete = revisions.into_iter().eq(table.history.keys());
    let is_ordered = rings.is_ordered_up_to(table.counters.revision);
    ensure(is_complete && is_ordered && *rings == expected, || {
        format!("the rings differ from the history: {rings:?}")
    })
}

/// The policies' quotas count each live claim and each claim that awaits consent once.
pub(super) fn claim_counts_agree_with_claims(table: &Table) -> Result<(), String> {
    let mut expected = ClaimCounts::default();
    for claim in table.claims.values() {
        expected.add(&claim.extras.quotas);
    }
    for pending in table.pending_consents.values() {
        expected.add(&pending.quotas());
    }
    let counts = &table.claim_counts;
    ensure(*counts == expected, || {
        format!("the counts are {counts:?}, expected {expected:?}")
    })
}
