//! Tries: claims whose refusal depends on whether a delegated lock is in use.
//!
//! A claim that does not wait is refused only if a claim uses the lock, not because a sidecar has a delegation of it.
//! The same holds for a semaphore limit that only unused permits state.

use crate::apply::claim_lifecycle::EndDetails;
use crate::claim::{EndCause, LockRequest, Mode};
use crate::collections::lock_queue::QueuePosition;
use crate::collections::lock_queue::QueuedClaim;
use crate::effect::Effect;
use crate::id::{ClaimRef, LockName};
use crate::reply::Refusal;
use crate::state::apply_context::ApplyContext;
use crate::state::delegation_state::WaitReason;
use crate::state::lock_table::CLAIM_IS_LIVE;
use crate::state::lock_table::{ClaimStage, Lock, Table};
use sidelock_mutants::{self as mutants, Mutant};

impl Table {
    /// Whether a blocked claim that does not wait may still be granted, because only delegations that may be idle
    /// block it.
    pub(crate) fn may_be_grantable(&self, locks: &[LockRequest], position: QueuePosition) -> bool {
        locks.iter().all(|request| {
            self.is_grantable_at(request, position)
                || self.is_tentatively_blocked(request, position)
        })
    }

    /// Whether a claim is blocked only by delegations that may be idle, and by tries that wait for the same reports.
    fn is_tentatively_blocked(&self, request: &LockRequest, position: QueuePosition) -> bool {
        let Some(lock) = self.locks.get(&request.name) else {
            return false;
        };
        if lock.delay.is_some() || !has_unreported_delegations(lock) {
            return false;
        }
        let definite = lock
            .holders
            .definite_occupancy()
            .plus(lock.queue.totals_before(position).definite_occupancy);
        definite.admits(request.mode, self.policy_limit_of(&request.name))
    }

    /// The semaphore limit in force if it differs from that of the claim, whatever sidecars report.
    pub(crate) fn conflicting_limit(
        &self,
        name: &LockName,
        mode: Mode,
        position: QueuePosition,
    ) -> Option<u32> {
        let stated_limit = mode.limit()?;
        if let Some(limit) = self.policy_limit_of(name) {
            return Some(limit).filter(|limit| *limit != stated_limit);
        }
        let lock = self.locks.get(name)?;
        lock.limits.other_than(stated_limit)?;
        let held = lock.holders.other_limit(stated_limit, false);
        held.or_else(|| {
            lock.queue
                .totals_before(position)
                .other_limit(stated_limit, false)
        })
    }

    pub(crate) fn initial_wait_reason(
        &self,
        locks: &[LockRequest],
        wait: bool,
        position: QueuePosition,
    ) -> WaitReason {
        if !wait {
            return WaitReason::UsageReport;
        }
        let is_undecided =
            |request: &LockRequest| self.is_limit_undecided(&request.name, request.mode, position);
        if locks.iter().any(is_undecided) {
            return WaitReason::LimitCheck;
        }
        WaitReason::Lock
    }

    /// Whether reports from sidecars decide if the claim's limit is the one in force: idle delegated permits, or an
    /// earlier try, state another limit.
    pub(crate) fn is_limit_undecided(
        &self,
        name: &LockName,
        mode: Mode,
        position: QueuePosition,
    ) -> bool {
        let (Some(stated_limit), None) = (mode.limit(), self.policy_limit_of(name)) else {
            return false;
        };
        let Some(lock) = self.locks.get(name) else {
            return false;
        };
        let tries = || {
            lock.queue
                .totals_before(position)
                .other_limit(stated_limit, true)
        };
        lock.limits.other_than(stated_limit).is_some()
            && lock
                .holders
                .other_limit(stated_limit, true)
                .or_else(tries)
                .is_some()
    }

    /// Whether a waiter that fits must not be granted, because its limit is not the one in force. Permits of different
    /// limits are never in use together.
    pub(crate) fn is_blocked_by_limit(
        &self,
        waiter: &QueuedClaim,
        name: &LockName,
        mode: Mode,
    ) -> bool {
        !mutants::is_active(Mutant::SemaphoreLimitsMixed)
            && self.may_have_other_limit(waiter, name, mode)
    }

    fn may_have_other_limit(&self, waiter: &QueuedClaim, name: &LockName, mode: Mode) -> bool {
        let position = waiter.position;
        waiter.is_try
            && (self.is_limit_undecided(name, mode, position)
                || self.conflicting_limit(name, mode, position).is_some())
    }

    /// Refuses the tries of a lock that need no further reports from sidecars.
    pub(crate) fn refuse_tries(&mut self, context: &mut ApplyContext, name: &LockName) {
        let mut from = QueuePosition::FIRST;
        while let Some(waiter) = self.next_try(name, from) {
            let Some(claim) = self.claims.get(&waiter.claim) else {
                return;
            };
            if !context.budget.spend(claim.locks.len()) {
                self.defer_queue(name, QueuePosition::LAST);
                return;
            }
            from = waiter.position.next();
            let Some(refusal) = self.try_refusal(waiter.claim) else {
                continue;
            };
            let details = EndDetails {
                refusal: Some(refusal.clone()),
                ..EndDetails::new(EndCause::Cancelled)
            };
            let revision = self.end_claim(context, waiter.claim, details);
            context.effects.push(Effect::Refused {
                claim: waiter.claim,
                revision,
                refusal,
            });
            if self.rules.are_first() {
                return; // the end of the claim has scheduled the next check of this lock
            }
            // A waiter that this refusal made grantable must not be refused.
            self.serve_scheduled_queues(context);
        }
    }

    fn next_try(&self, name: &LockName, from: QueuePosition) -> Option<QueuedClaim> {
        self.locks.get(name)?.queue.next_try(from).copied()
    }

    /// The refusal of a try, if the reports so far decide it.
    fn try_refusal(&self, waiter: ClaimRef) -> Option<Refusal> {
        let wait_reason = self.wait_reason(waiter);
        let claim = self.claims.get(&waiter).expect(CLAIM_IS_LIVE);
        let ClaimStage::Waiting { position, .. } = claim.stage else {
            return None;
        };
        if wait_reason == WaitReason::Lock {
            return None;
        }
        let other_limit = |request: &LockRequest| {
            let limit = self.conflicting_limit(&request.name, request.mode, position)?;
            Some((request.name.clone(), limit))
        };
        if let Some((lock, limit)) = claim.locks.iter().find_map(other_limit) {
            return Some(Refusal::SemaphoreLimit { lock, limit });
        }
        if wait_reason == WaitReason::LimitCheck || self.may_be_grantable(&claim.locks, position) {
            return None;
        }
        let blocked = claim
            .locks
            .iter()
            .find(|request| !self.is_grantable_at(request, position));
        let blocked = &blocked.expect("a grantable waiter was granted").name;
        if self.is_closed(blocked) && self.blocking_claim(blocked, Some(waiter)).is_none() {
            // The review of the closed lock will refuse the claim.
            return None;
        }
        Some(self.blocked_refusal_for(blocked, Some(waiter)))
    }
}

/// A try is refused only after the sidecars have reported that the lock is in use.
fn has_unreported_delegations(lock: &Lock) -> bool {
    lock.holders.may_be_unused() && !mutants::is_active(Mutant::IdleDelegationRefusesTry)
}
