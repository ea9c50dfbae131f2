//! Derives the next action from the present state of a lock: a grant, a request or a return.

use super::local_lock::{LocalGrant, LocalLock, LocalLockState};
use super::store::Delegations;
use super::waiter_batch::BatchStatus;
use crate::claims::lifecycle::LocalGrantFacts;
use crate::ids::{ClaimKey, LocalLockId};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::claim::{ClaimSummary, Mode};
use sidelock_table::delegation::lifecycle::IDLE_TIMEOUT;
use sidelock_table::id::{LockName, Seq, Token};

/// An action for the lock manager.
#[derive(Debug)]
pub enum LockAction {
    /// Request the lock for the claims that wait.
    Request(LocalLockId),
    /// Grant the lock to a claim.
    Grant {
        /// The claim.
        key: ClaimKey,
        /// Its token.
        token: Token,
        /// How it gets the lock.
        facts: LocalGrantFacts,
    },
    /// Move a claim into the wait queue, or refuse it.
    Wait(NewWaiter),
    /// Let the claims of a lock go on at the cluster, by name.
    HandOver(LocalLockId),
    /// Request more tokens for a delegation.
    RefillTokens {
        /// The lock.
        lock: LocalLockId,
        /// The delegation.
        delegation: Seq,
        /// How many tokens.
        count: u32,
    },
    /// Report to the cluster which claim uses the lock.
    ReportInUse {
        /// The delegation.
        delegation: Seq,
        /// One of the holders.
        holder: ClaimKey,
    },
    /// End a request that nobody needs any more. The cluster may have granted it.
    Abandon(Seq),
    /// Return the delegation.
    Return {
        /// The lock.
        lock: LocalLockId,
        /// The claim whose end has caused the return.
        ended: Option<ClaimKey>,
    },
    /// Grant the lock of a turn to the claim with this number, if it still waits.
    ServeInTurn(LocalLockId, Seq),
    /// Report the end of a holder of a turn.
    ReportEndInTurn(LocalLockId),
}

/// A claim that has to wait for a lock.
#[derive(Debug)]
pub struct NewWaiter {
    /// The claim.
    pub key: ClaimKey,
    /// The lock.
    pub lock: LockName,
    /// Claims ahead of it.
    pub claims_ahead: u32,
    /// Claims that wait here, including this one.
    pub waiter_count: u32,
    /// The reason why it waits.
    pub blocked_by: Blocker,
}

/// The reason why a claim waits.
#[derive(Debug)]
pub enum Blocker {
    /// A claim at this sidecar, under this delegation.
    Local(ClaimKey, Seq),
    /// A claim elsewhere, if known.
    Remote(Option<Box<ClaimSummary>>),
}

impl Delegations {
    /// The next action, until nothing follows from the changes so far. `may_grant` is whether the session is safe.
    pub fn next_action(&mut self, now: Instant, may_grant: bool) -> Option<LockAction> {
        if may_grant {
            for lock in std::mem::take(&mut self.blocked) {
                self.mark_unsettled(lock);
            }
        }
        while let Some(&(_, lock)) = self.timers.first().filter(|(at, _)| *at <= now) {
            self.timers.pop_first();
            self.mark_unsettled(lock);
        }
        while let Some((lock, ended)) = self.unsettled.first_key_value() {
            let (lock, ended) = (*lock, *ended);
            if let Some(action) = self.next_step(now, lock, ended, may_grant) {
                return Some(action);
            }
            self.unsettled.remove(&lock);
        }
        let (idle_since, lock) = self.locks.longest_idle()?;
        let is_over = idle_since + IDLE_TIMEOUT <= now || self.locks.is_short_of_memory();
        is_over.then_some(LockAction::Return { lock, ended: None })
    }

    fn next_step(
        &mut self,
        now: Instant,
        id: LocalLockId,
        ended: Option<ClaimKey>,
        may_grant: bool,
    ) -> Option<LockAction> {
        let lock = self.locks.get_mut(id)?;
        let waits = lock.waiter_count() > 0;
        match &lock.state {
            LocalLockState::Delegated(_) => self.next_delegated_step(now, id, ended, may_grant),
            LocalLockState::Unrequested if waits => Some(LockAction::Request(id)),
            LocalLockState::RequestPending if waits => None,
            LocalLockState::Requested(_) | LocalLockState::Queued { .. } if waits => {
                // The claim that takes the request over must know before that it is queued.
                let hand_over = (!lock.can_keep_waiters()).then_some(LockAction::HandOver(id));
                let action = self.next_new_waiter(id).or(hand_over);
                action.or_else(|| self.next_batch_step(now, id))
            }
            _ => {
                let request = lock.request().map(|request| request.seq);
                self.locks.remove(id);
                request.map(LockAction::Abandon)
            }
        }
    }

    fn next_batch_step(&mut self, now: Instant, id: LocalLockId) -> Option<LockAction> {
        let lock = self.locks.get_mut(id).filter(|it| it.waiter_count() > 1)?;
        let released_at = self.earned.last_release(lock.name());
        match lock.batch_mut()?.check(now, released_at) {
            BatchStatus::Open { timer } => {
                self.timers.extend(timer.map(|at| (at, id)));
                None
            }
            BatchStatus::Over => Some(LockAction::HandOver(id)),
        }
    }

    fn next_delegated_step(
        &mut self,
        now: Instant,
        id: LocalLockId,
        ended: Option<ClaimKey>,
        may_grant: bool,
    ) -> Option<LockAction> {
        let lock = self.locks.get_mut(id)?;
        let freed_at = lock.freed_at;
        let grant = may_grant.then(|| lock.grant_next(now)).flatten();
        let delegation = lock.delegation_mut()?;
        if let Some(grant) = grant {
            let seq = delegation.seq;
            return Some(self.grant_action(grant, seq, freed_at));
        }
        if let Some(count) = delegation.take_refill_size() {
            return Some(LockAction::RefillTokens {
                lock: id,
                delegation: delegation.seq,
                count,
            });
        }
        let (seq, is_recalled) = (delegation.seq, delegation.is_recalled);
        let is_open = may_grant && !self.is_draining;
        if let Some(action) = next_step_in_turn(now, (id, lock), ended, is_open) {
            return Some(action);
        }
        let waits = lock.waiter_count() > 0;
        if waits && !lock.can_keep_waiters() {
            return Some(LockAction::HandOver(id));
        }
        if waits && !may_grant {
            self.blocked.insert(id);
        }
        if let Some(holder) = lock.holders.first().map(|holder| holder.key) {
            let delegation = lock.delegation_mut()?;
            if std::mem::take(&mut delegation.usage_requested) && answers_usage_requests() {
                return Some(LockAction::ReportInUse {
                    delegation: seq,
                    holder,
                });
            }
            return self.next_new_waiter(id);
        }
        if !waits && !is_recalled && !self.is_draining {
            self.locks.set_idle(id, Some(now));
            return None;
        }
        // A claim waits for tokens, or until the session is safe. Otherwise it needs another delegation.
        let is_stuck = may_grant && !lock.is_awaiting_tokens();
        (!waits || is_stuck).then_some(LockAction::Return { lock: id, ended })
    }

    fn grant_action(
        &mut self,
        grant: LocalGrant,
        delegation: Seq,
        freed_at: Option<Instant>,
    ) -> LockAction {
        self.local_grant_count += u64::from(grant.without_request);
        LockAction::Grant {
            key: grant.key,
            token: grant.token,
            facts: LocalGrantFacts {
                without_request: grant.without_request,
                delegation,
                freed_at,
            },
        }
    }

    fn next_new_waiter(&mut self, id: LocalLockId) -> Option<LockAction> {
        let lock = self.locks.get_mut(id)?;
        if !lock.can_refuse_waiters() {
            return None;
        }
        let (key, before) = lock.pop_new_waiter()?;
        let before = u32::try_from(before).unwrap_or(u32::MAX);
        let (claims_ahead, blocked_by) = match &lock.state {
            LocalLockState::Queued {
                claims_ahead,
                blocked_by,
                ..
            } => (*claims_ahead, Blocker::Remote(blocked_by.clone())),
            _ => {
                let seq = lock.seq()?;
                let holder = lock.holders.first().map(|holder| holder.key);
                let blocker = holder.or_else(|| lock.waiting_claims().next());
                (
                    0,
                    blocker.map_or(Blocker::Remote(None), |key| Blocker::Local(key, seq)),
                )
            }
        };
        Some(LockAction::Wait(NewWaiter {
            key,
            lock: lock.name().clone(),
            claims_ahead: claims_ahead.saturating_add(before),
            waiter_count: u32::try_from(lock.waiter_count()).unwrap_or(u32::MAX),
            blocked_by,
        }))
    }
}

/// `None` if the lock is in no turn, or if its holders go on.
fn next_step_in_turn(
    now: Instant,
    (id, lock): (LocalLockId, &mut LocalLock),
    ended: Option<ClaimKey>,
    is_open: bool,
) -> Option<LockAction> {
    let (turn, held) = (lock.turn()?, lock.holders.first().map(|it| it.mode));
    // The last end goes with the next grant, or with the return.
    if lock.delegation()?.ended_claims.len() > usize::from(held.is_none()) {
        return Some(LockAction::ReportEndInTurn(id));
    }
    let next = turn
        .next_mode(now)
        .filter(|_| is_open && !lock.is_recalled());
    match (held, next) {
        (None, None) => Some(LockAction::Return { lock: id, ended }),
        (None, Some(_)) | (Some(Mode::Shared), Some(Mode::Shared)) => {
            Some(LockAction::ServeInTurn(id, lock.turn_mut()?.pop_waiter()?))
        }
        // Further readers may share the lock once the cluster knows these.
        (Some(Mode::Shared), None) => Some(LockAction::HandOver(id)),
        (Some(_), _) => (turn.long_hold_at() <= now).then_some(LockAction::HandOver(id)),
    }
}

/// Whether the sidecar reports to the cluster that a recalled lock is in use, so that others need not wait to find out.
fn answers_usage_requests() -> bool {
    !mutants::is_active(Mutant::NoAnswerToTry)
}
