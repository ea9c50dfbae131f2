//! Invariants of waiting: computes again for each waiter which claims block it.
//!
//! This file shares no code with `apply/queue_scheduler.rs` and `deadlock/`, which it checks.

use std::collections::BTreeSet;

use crate::claim::Mode;
use crate::durable::lease::{Lease, LeaseState};
use crate::id::{ClaimRef, LockName, OwnerId, SessionId};
use crate::invariants::lookup::{ensure, mode};
use crate::state::delegation_state::{DelegationState, WaitReason};
use crate::state::lock_table::{ClaimRecord, ClaimStage, Lock, Table};

/// Each waiter is blocked on at least one of its locks by a lock-delay, a holder or an earlier waiter, or the queue of
/// one lock is deferred.
pub(crate) fn no_waiter_could_be_granted(table: &Table) -> Result<(), String> {
    let blocked = blocked_claims(
        table,
        |_| true,
        |lock, has_other_limit| lock.delay.is_some() || has_other_limit,
    )?;
    for (name, claim) in &table.claims {
        if matches!(claim.stage, ClaimStage::Holding { .. }) || blocked.contains(name) {
            continue;
        }
        let mut locks = claim.locks.iter();
        let is_closed = |name: &str| prefixes(name).any(|it| table.closures.contains_key(it));
        let remaining = locks.any(|request| {
            // The waiting claims of a closed lock are refused, perhaps in a later command.
            is_closed(request.name.as_str())
                || table.placement().is_closing(&request.name) && table.next_slot_review().is_some()
                || table.deferred_queues.get(&request.name).is_some()
        });
        ensure(remaining, || {
            format!("{name:?} waits for {:?}, but could be granted", claim.locks)
        })?;
    }
    Ok(())
}

/// Removing every owner that can finish, again and again, leaves no owner.
///
/// Four things end by themselves and do not count: a lock-delay; the minimum hold of a durable claim; a delegation,
/// because its local users wait for nothing else; and another semaphore limit, which ends in a grant or a refusal.
pub(crate) fn no_deadlock_remains(table: &Table) -> Result<(), String> {
    let ends_by_itself = |name: &ClaimRef| {
        let is_min_hold = |lease: &Lease| matches!(lease.state, LeaseState::MinHold(_));
        let state = table.delegation_states.get(name);
        matches!(state, Some(DelegationState::Granted { .. }))
            || table.leases.get(*name).is_some_and(is_min_hold)
    };
    let mut remaining: BTreeSet<OwnerRef<'_>> = table
        .claims
        .iter()
        .filter(|(name, _)| !ends_by_itself(name))
        .map(|(name, claim)| owner_ref(name, claim))
        .collect();
    loop {
        let is_included = |name: ClaimRef| {
            table.claims.get(&name).is_some_and(|claim| {
                !ends_by_itself(&name) && remaining.contains(&owner_ref(&name, claim))
            })
        };
        let blocked_owners: BTreeSet<OwnerRef<'_>> =
            blocked_claims(table, is_included, |_, _| false)?
                .iter()
                .filter_map(|name| table.claims.get_key_value(name))
                .map(|(name, claim)| owner_ref(name, claim))
                .collect();
        if blocked_owners == remaining {
            break;
        }
        remaining = blocked_owners;
    }
    ensure(remaining.is_empty(), || {
        format!("these owners wait for each other: {remaining:?}")
    })
}

/// An owner within a session.
type OwnerRef<'a> = (SessionId, &'a OwnerId);

fn owner_ref<'a>(claim_ref: &ClaimRef, claim: &'a ClaimRecord) -> OwnerRef<'a> {
    (claim_ref.session, &claim.info.owner)
}

/// The holders of a lock and the waiters ahead of a position, by mode.
#[derive(Default)]
pub(crate) struct EarlierClaims {
    pub(crate) exclusive: u32,
    pub(crate) shared: u32,
    pub(crate) semaphore: u32,
    permits: u64,
    limits: BTreeSet<u32>,
}

impl EarlierClaims {
    pub(crate) fn add(&mut self, mode: Mode) {
        match mode {
            Mode::Exclusive => self.exclusive += 1,
            Mode::Shared => self.shared += 1,
            Mode::Semaphore { permits, limit } => {
                self.semaphore += 1;
                self.permits += u64::from(permits);
                self.limits.insert(limit);
            }
        }
    }

    /// Whether any of these claims states another limit than the given mode.
    fn has_other_limit(&self, mode: Mode) -> bool {
        let Mode::Semaphore { limit: own, .. } = mode else {
            return false;
        };
        self.limits.iter().any(|limit| *limit != own)
    }

    /// A claim that was accepted under a greater limit needs all permits of the present limit.
    fn admits(&self, mode: Mode, limit: u32) -> bool {
        match mode {
            Mode::Exclusive => self.exclusive + self.shared + self.semaphore == 0,
            Mode::Shared => self.exclusive + self.semaphore == 0,
            Mode::Semaphore { permits, .. } => {
                self.exclusive + self.shared == 0
                    && self.permits + u64::from(permits.min(limit)) <= u64::from(limit)
            }
        }
    }
}

/// Finds the waiting claims among those selected by `is_included` that are blocked on at least one lock: by the claims
/// ahead of them, or by `is_closed`. The second argument of `is_closed` is true if the claim is a try for another
/// semaphore limit.
fn blocked_claims(
    table: &Table,
    is_included: impl Fn(ClaimRef) -> bool,
    is_closed: impl Fn(&Lock, bool) -> bool,
) -> Result<BTreeSet<ClaimRef>, String> {
    let mut blocked = BTreeSet::new();
    for (name, lock) in table.locks.iter().filter(|(_, it)| !it.queue.is_empty()) {
        let limit = limit_in_force(table, name, lock)?;
        let has_policy_limit = policy_limit(table, name).is_some();
        let mut ahead = EarlierClaims::default();
        for holder in lock.holders.claims().filter(|holder| is_included(**holder)) {
            ahead.add(mode(table, *holder, name)?);
        }
        for waiter in lock.queue.claims().filter(|waiter| is_included(**waiter)) {
            let mode = mode(table, *waiter, name)?;
            let is_try = matches!(
                table.delegation_states.get(waiter),
                Some(DelegationState::Requested { wait_reason, .. }) if *wait_reason != WaitReason::Lock
            );
            let has_other_limit = is_try && !has_policy_limit && ahead.has_other_limit(mode);
            if is_closed(lock, has_other_limit) || !ahead.admits(mode, limit) {
                blocked.insert(*waiter);
            }
            ahead.add(mode);
        }
    }
    Ok(blocked)
}

fn policy_limit(table: &Table, name: &LockName) -> Option<u32> {
    let policy = prefixes(name.as_str()).find_map(|it| table.policies.get(it));
    policy?.semaphore_limit
}

/// The longest first.
fn prefixes(name: &str) -> impl Iterator<Item = &str> {
    (0..=name.len())
        .rev()
        .filter_map(move |end| name.get(..end))
}

/// The limit of a semaphore: that of the policy with the longest matching prefix, else the smallest that a live claim
/// states. 0 if no claim requests permits.
fn limit_in_force(table: &Table, name: &LockName, lock: &Lock) -> Result<u32, String> {
    if let Some(limit) = policy_limit(table, name) {
        return Ok(limit);
    }
    let mut least = None;
    for claim in lock.holders.claims().chain(lock.queue.claims()) {
        if let Mode::Semaphore { limit, .. } = mode(table, *claim, name)? {
            least = Some(least.map_or(limit, |least: u32| least.min(limit)));
        }
    }
    Ok(least.unwrap_or(0))
}
