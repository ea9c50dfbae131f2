//! Runs a query so that its output contains the local claims of delegated locks.
//!
//! The table shows a delegated lock as held by the claim that got the delegation, and without its local waiters. So a round
//! resolves the delegations on which the query depends, and then runs it. Unused locks drop out of a list, which leaves room
//! for further locks that may be delegated too. Further rounds therefore fill the page.

use std::time::Duration;

use super::failure::ReadFailure;
use super::table_reader::TableReader;
use crate::auth::access::Rights;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_queries::token::VerifyToken;
use sidelock_queries::{AnyOutput, AnyQuery, Scope};
use sidelock_table::id::LockName;
use sidelock_table::views::locks::PAGE_MAX;

/// Bounds the work of one read. After the last round, a list may have a short page.
const ROUNDS_MAX: usize = 16;
/// No third round begins later, because a sidecar reports a missing quorum if its read has no answer after some seconds.
const LAST_ROUND_AFTER: Duration = Duration::from_secs(1);

/// The caller has checked the access, and has confirmed that this node leads.
///
/// A list fails rather than show a delegation, whose claim may have ended before others in the list began. A single lock may
/// show one that was granted during this read, because that was its state at the grant.
pub(super) async fn read_resolved(
    reader: &TableReader,
    query: &AnyQuery,
    rights: &Rights,
) -> Result<AnyOutput, ReadFailure> {
    if let Scope::Lock(name) = query.scope() {
        reader.wait_until_swept(name).await;
    }
    let (began, visible) = (reader.now(), query.visible(&rights.readable()));
    let is_list = query.scope().lock().is_none() && query.wait().is_zero();
    let token = query.get::<VerifyToken>().map(|it| it.token);
    let mut pause = None;
    // If the first delegations are in use, a small page needs no more of them.
    let mut count_max = query.profile().items_max.unwrap_or(1).min(PAGE_MAX);
    let mut shown = Vec::new();
    let mut round = 1;
    loop {
        let mut bounded = query.clone();
        let mut locks = reader.read(|table| bounded.locks_to_resolve(table, &visible, count_max));
        locks.append(&mut shown);
        let locks = only_delegated(reader, locks);
        if is_list && !locks.is_empty() {
            pause.get_or_insert_with(|| reader.pause_delegations(query.covered(&visible)));
        }
        let resolved = reader.resolve_delegations(&locks, token).await;
        resolved.map_err(|_| ReadFailure::UnresolvedDelegation)?;
        if mutants::is_active(Mutant::UnusedDelegationListed) {
            return reader.poll_query(query, rights).await;
        }
        let output = reader.poll_query(&bounded, rights).await?;
        if !is_list {
            return Ok(output);
        }
        // A query that sorts all locks cannot name the ones that it shows before it has run.
        shown = only_delegated(reader, query.shown_locks(&output));
        let is_outdated = !shown.is_empty();
        let is_late = round > 1 && reader.now().since(began) >= LAST_ROUND_AFTER;
        if round == ROUNDS_MAX || is_late || locks.is_empty() && shown.is_empty() {
            return match is_outdated {
                true => Err(ReadFailure::UnresolvedDelegation),
                false => Ok(output),
            };
        }
        // Further delegations have taken the places of the resolved ones, and more may follow.
        if is_outdated && round > 1 {
            let covered = query.covered(&visible);
            shown.extend(reader.read(|table| table.delegated_locks(&covered, PAGE_MAX).0));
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
