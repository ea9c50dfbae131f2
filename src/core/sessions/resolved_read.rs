//! Runs a query so that its output contains the local claims of delegated locks. Sidecars and operators both read this way.
//!
//! The table shows a delegated lock as held by the claim that got the delegation, and without its local waiters. So a round
//! resolves the delegations on which the query depends, and then runs it. Unused locks drop out of a list, which leaves room
//! for further locks that may be delegated too. Further rounds therefore fill the page.

use std::time::Duration;

use super::scanner::ScannerBusy;
use super::table_reader::{TableReader, UnresolvedDelegation};
use crate::auth::access::Rights;
use sidelock_table::id::LockName;
use sidelock_table::views::locks::PAGE_MAX;
use sidelock_wire::queries::{AnyOutput, AnyQuery};

/// Bounds the work of one read. After the last round, a list may have a short page.
const ROUNDS_MAX: usize = 4;
/// No third round begins later, because a sidecar reports a missing quorum if its read has no answer after some seconds.
const LAST_ROUND_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResolvedReadError {
    Unresolved(UnresolvedDelegation),
    Busy(ScannerBusy),
}

/// The caller has checked the access, and has confirmed that this node leads.
///
/// A delegation that is granted after its lock was resolved can be in the output. It shows a claim that got the lock during
/// this read.
pub async fn read_resolved(
    reader: &TableReader,
    query: &AnyQuery,
    rights: &Rights,
) -> Result<AnyOutput, ResolvedReadError> {
    let (began, visible) = (reader.now(), rights.readable());
    // If the first delegations are in use, a small page needs no more of them.
    let mut count_max = query.items_max().unwrap_or(1).min(PAGE_MAX);
    let mut shown = Vec::new();
    let mut round = 1;
    loop {
        let (mut locks, bounded) = query.locks_to_resolve(reader, &visible, count_max);
        locks.append(&mut shown);
        let locks = only_delegated(reader, locks);
        let resolved = reader.resolve_delegations(&locks).await;
        resolved.map_err(ResolvedReadError::Unresolved)?;
        let output = reader.poll_query(&bounded, rights).await;
        let output = output.map_err(ResolvedReadError::Busy)?;
        let is_late = round > 1 && reader.now().since(began) >= LAST_ROUND_AFTER;
        if round == ROUNDS_MAX || is_late || !query.wait().is_zero() {
            return Ok(output);
        }
        // A query that sorts all locks cannot name the ones that it shows before it has run.
        shown = only_delegated(reader, query.shown_locks(&output));
        if locks.is_empty() && shown.is_empty() {
            return Ok(output);
        }
        (round, count_max) = (round + 1, PAGE_MAX);
    }
}

fn only_delegated(reader: &TableReader, mut locks: Vec<LockName>) -> Vec<LockName> {
    locks.sort_unstable();
    locks.dedup();
    reader.read(|table| locks.retain(|name| !table.delegations_of(name).is_empty()));
    locks
}
