//! Finds the claims that keep a waiter from its locks at present.

use std::time::Duration;

use sidelock_table::Table;
use sidelock_table::claim::{LockRequest, Mode};
use sidelock_table::collections::holders::Holder;
use sidelock_table::id::{ClaimRef, LockName, Revision};
use sidelock_telemetry::blame::party_name;
use sidelock_telemetry::contention::PresentHold;

/// Of a lock with more holders, only so many are compared.
const HOLDERS_READ_MAX: usize = 256;

pub(super) struct PresentHolder {
    /// The position of the lock among the waiter's locks.
    pub(super) lock_index: usize,
    pub(super) claim: ClaimRef,
    pub(super) is_shared: bool,
}

/// The oldest holder of each lock. Locks that the waiter could share at once come last.
pub(super) fn present_holders(
    table: &Table,
    waiter: ClaimRef,
    locks: &[LockRequest],
) -> Vec<PresentHolder> {
    let oldest = locks.iter().enumerate().filter_map(|(lock_index, wanted)| {
        let holder = oldest_holder(table, &wanted.name, Some(waiter))?;
        Some(PresentHolder {
            lock_index,
            claim: holder.claim,
            is_shared: holder.mode == Mode::Shared,
        })
    });
    let mut oldest = Vec::from_iter(oldest);
    oldest.sort_by_key(|it| it.is_shared && locks[it.lock_index].mode == Mode::Shared);
    oldest
}

/// `age` returns a lower bound for the time since a revision.
pub(crate) fn present_hold(
    table: &Table,
    lock: &LockName,
    age: impl Fn(Revision) -> Duration,
) -> Option<PresentHold> {
    let claim = oldest_holder(table, lock, None)?.claim;
    let holder = table.local_holder(claim);
    Some(PresentHold {
        party: party_name(&holder.unwrap_or_else(|| table.claim_summary(claim))).to_owned(),
        length: table.hold_time(claim, age),
        is_delegation: table.is_delegated(claim) && !table.is_turn(claim),
    })
}

fn oldest_holder<'a>(
    table: &'a Table,
    lock: &LockName,
    but: Option<ClaimRef>,
) -> Option<&'a Holder> {
    let holders = table.lock(lock)?.holders.entries().take(HOLDERS_READ_MAX);
    holders
        .filter(|it| Some(it.claim) != but)
        .min_by_key(|it| it.token)
}
