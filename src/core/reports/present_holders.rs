//! Finds the claims that keep a waiter from its locks at present.

use sidelock_table::Table;
use sidelock_table::claim::{LockRequest, Mode};
use sidelock_table::id::ClaimRef;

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
        let holders = table
            .lock(&wanted.name)?
            .holders
            .entries()
            .take(HOLDERS_READ_MAX);
        let holder = holders
            .filter(|it| it.claim != waiter)
            .min_by_key(|it| it.token)?;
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
