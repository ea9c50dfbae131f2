//! The invariant of the bytes that the quota counts.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::lookup::ensure;
use crate::state::lock_table::Table;
use crate::state::usage_counts::{IdentityUsage, Usage};

/// The counted bytes are the sums over the claims and the history records.
pub(super) fn usage_agrees_with_objects(table: &Table) -> Result<(), String> {
    let mut by_identity: BTreeMap<Arc<str>, IdentityUsage> = BTreeMap::new();
    for (name, claim) in &table.claims {
        let own = by_identity.entry(claim.identity.clone()).or_default();
        own.claims += 1;
        own.bytes += claim.footprint(name.is_durable());
    }
    let expected = Usage {
        claim_bytes: by_identity.values().map(|own| own.bytes).sum(),
        history_bytes: table.history.values().map(|it| it.footprint()).sum(),
        by_identity,
    };
    ensure(table.usage == expected, || {
        format!("the usage is {:?}, expected {expected:?}", table.usage)
    })
}
