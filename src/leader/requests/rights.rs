//! What a sidecar may do with locks.
//!
//! The identity that has taken a durable claim or a Redis key may read, renew and release it, whatever has become of its rule
//! or its credential. Session claims need nothing here: only the owner of a session can attach to it.

use std::sync::Arc;

use sidelock_table::Table;
use sidelock_table::claim::{ClaimSummary, LockRequest};
use sidelock_table::command::{Change, Transaction};
use sidelock_table::durable::view::DurableView;
use sidelock_table::id::LockName;

/// What the access rules allow one sidecar now.
pub trait ClaimRights {
    fn may_claim(&self, lock: &LockName) -> bool;
    /// The verified identity.
    fn identity(&self) -> Option<&Arc<str>>;
    /// Whether the sidecar's credential has expired or was withdrawn.
    fn is_lapsed(&self) -> bool;
}

pub fn first_denied<'a>(
    rights: &dyn ClaimRights,
    locks: &'a [LockRequest],
) -> Option<&'a LockName> {
    let mut names = locks.iter().map(|lock| &lock.name);
    names.find(|name| !rights.may_claim(name))
}

/// The name under which the table knows a sidecar. The sidecar chooses `name`, so the verified identity comes last.
pub fn sidecar_label(name: &str, rights: &dyn ClaimRights) -> String {
    match rights.identity() {
        Some(identity) => format!("{name} ({identity})"),
        None => name.to_owned(),
    }
}

/// Whether a sidecar with the caller's identity has made this claim. The label outlives the session and the claim. A claim
/// that awaits consent has the bare identity.
pub(crate) fn has_taken(rights: &dyn ClaimRights, claim: &ClaimSummary) -> bool {
    rights.identity().is_some_and(|identity| {
        claim.identity == *identity || claim.identity.ends_with(&sidecar_label("", rights))
    })
}

/// Whether the caller may read, renew and release a durable claim.
pub(crate) fn may_use(rights: &dyn ClaimRights, claim: &DurableView) -> bool {
    first_denied(rights, &claim.locks).is_none() || has_taken(rights, &claim.claim)
}

/// Without the right to all its keys, a transaction may only keep or end keys of the caller.
pub(crate) fn allows_transaction(
    rights: &dyn ClaimRights,
    table: &Table,
    transaction: &Transaction,
) -> bool {
    let is_denied = |name: &&LockName| !rights.may_claim(name);
    let names = transaction.compares.iter().map(|compare| &compare.lock);
    let mut denied = names.filter(is_denied).peekable();
    if denied.peek().is_none() {
        return true;
    }
    // A script that renews many keys must not fail because one of them has expired.
    let holders = denied.filter_map(|name| table.lock(name)?.holders.claims().next().copied());
    let mut holders = holders.peekable();
    holders.peek().is_some()
        && holders.all(|claim| has_taken(rights, &table.claim_summary(claim)))
        && !transaction.changes.iter().any(grants_token)
}

fn grants_token(change: &Change) -> bool {
    match change {
        Change::Take(_) => true,
        Change::Replace { keeps_token, .. } => !keeps_token,
        Change::Renew { .. } | Change::Release { .. } => false,
    }
}
