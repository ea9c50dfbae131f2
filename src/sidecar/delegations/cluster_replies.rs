//! Applies the cluster's replies and events to a lock at this sidecar.

use super::local_lock::{Delegation, LocalLock, LocalLockState};
use super::store::{Delegations, FIRST_BLOCK_TOKENS};
use super::waiter_batch::WaiterBatch;
use crate::ids::{ClaimKey, LocalLockId};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_table::claim::ClaimSummary;
use sidelock_table::delegation::lifecycle::TOKEN_BLOCK_MAX;
use sidelock_table::id::TokenBlock;
use sidelock_table::id::{Revision, Token};
use sidelock_table::reply::Refusal;

/// The consequence of a granted request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GrantEffect {
    /// Nothing: there is no such request, or the lock is delegated now.
    None,
    /// The lock is granted, but not delegated. Its claims must go on by name.
    HandOver,
    /// Nobody needs the grant any more.
    Abandon,
}

impl Delegations {
    /// The cluster has granted the request for a lock, with a block of tokens if the lock is delegated.
    pub fn handle_grant(
        &mut self,
        id: LocalLockId,
        revision: Revision,
        token: Token,
        block: Option<TokenBlock>,
    ) -> GrantEffect {
        let Some(lock) = self.locks.get_mut(id) else {
            return GrantEffect::None;
        };
        let Some(request) = lock.request().cloned() else {
            return GrantEffect::None;
        };
        if let Some(block) = block.filter(|_| !request.missing_in_snapshot) {
            let refill_size = FIRST_BLOCK_TOKENS * 8;
            let delegation = Delegation::new(&request, revision, token, block, refill_size);
            lock.delegate(delegation);
            self.mark_unsettled(id);
            return GrantEffect::None;
        }
        if request.missing_in_snapshot {
            self.drop_request(id);
            return GrantEffect::Abandon;
        }
        GrantEffect::HandOver
    }

    /// The cluster has queued the request for a lock.
    pub fn handle_queued(
        &mut self,
        id: LocalLockId,
        claims_ahead: u32,
        blocked_by: Option<ClaimSummary>,
        batch: WaiterBatch,
    ) {
        let Some(lock) = self.locks.get_mut(id) else {
            return;
        };
        let LocalLockState::Requested(request) = &lock.state else {
            return;
        };
        if request.missing_in_snapshot {
            return self.drop_request(id);
        }
        lock.state = LocalLockState::Queued {
            request: request.clone(),
            claims_ahead,
            blocked_by: blocked_by.map(Box::new),
            batch,
        };
        self.mark_unsettled(id);
    }

    /// The cluster has refused the request for a lock. Returns the claims to which the refusal applies; they have left
    /// the lock.
    pub fn handle_refusal(
        &mut self,
        id: LocalLockId,
        refusal: &Refusal,
        would_wait: impl Fn(ClaimKey) -> bool,
    ) -> Vec<ClaimKey> {
        let Some(lock) = self.locks.get(id) else {
            return Vec::new();
        };
        let Some(request) = lock.request() else {
            return Vec::new();
        };
        let refused: Vec<ClaimKey> = match refusal {
            Refusal::Held { .. } | Refusal::LockDelay { .. } => {
                let waiting = lock.waiting_claims();
                waiting.filter(|key| !would_wait(*key)).collect()
            }
            Refusal::Deadlock(_) | Refusal::LockOrder { .. } => vec![request.named_claim],
            Refusal::SemaphoreLimit { .. }
            | Refusal::QueueFull { .. }
            | Refusal::TooManyClaims { .. }
            | Refusal::TableFull { .. }
            | Refusal::TooManyConsents { .. }
            | Refusal::Closed { .. }
            | Refusal::Moved { .. }
            | Refusal::ConsentDenied { .. }
            | Refusal::ConsentTimeout
            | Refusal::Invalid(_)
            | Refusal::Denied { .. } => lock.waiting_claims().collect(),
        };
        self.remove_claims(id, &refused);
        refused
    }

    /// The local claims that hold a lock.
    pub fn holders_of(&self, id: LocalLockId) -> Vec<ClaimKey> {
        let holders = self.locks.get(id).map(|lock| lock.holders.iter());
        let holders = holders.into_iter().flatten();
        holders.map(|holder| holder.key).collect()
    }

    /// The cluster has taken the delegation away, or ended the request. Returns the claims that end with it; they have
    /// left the lock.
    pub fn handle_revocation(&mut self, id: LocalLockId) -> Vec<ClaimKey> {
        let Some(lock) = self.locks.get(id) else {
            return Vec::new();
        };
        let ended: Vec<ClaimKey> = match lock.request() {
            Some(request) => {
                let named = Some(request.named_claim).into_iter();
                named.filter(|key| lock.has_waiter(*key)).collect()
            }
            None => lock.holders.iter().map(|holder| holder.key).collect(),
        };
        self.remove_claims(id, &ended);
        ended
    }

    /// The cluster has applied the request for a lock, or delegated it, but does not list it. Returns the claims that
    /// end with it; they have left the lock.
    pub fn handle_missing(&mut self, id: LocalLockId) -> Vec<ClaimKey> {
        let lock = self.locks.get_mut(id);
        match lock.map(|lock| &mut lock.state) {
            // The stored reply is still to come.
            Some(LocalLockState::Requested(request)) => request.missing_in_snapshot = true,
            // The request ended while the stream was down.
            Some(LocalLockState::Queued { .. }) => self.drop_request(id),
            Some(LocalLockState::Delegated(_)) => return self.handle_revocation(id),
            Some(LocalLockState::Unrequested | LocalLockState::RequestPending) | None => {}
        }
        Vec::new()
    }

    /// Somebody else wants the lock. Returns the holders if this is the first recall of the delegation.
    pub fn handle_recall(
        &mut self,
        id: LocalLockId,
        usage_requested: bool,
    ) -> Option<Vec<ClaimKey>> {
        let lock = self.locks.get_mut(id)?;
        if let Some(request) = lock.request_mut() {
            // Another claim has queued behind the request, or the recall has overtaken the reply with the grant.
            if keeps_early_recalls() {
                let before = request.early_recall == Some(true);
                request.early_recall = Some(usage_requested || before);
            }
            self.mark_unsettled(id);
            return None;
        }
        let delegation = lock.delegation_mut()?;
        delegation.usage_requested |= usage_requested;
        let is_first = !std::mem::replace(&mut delegation.is_recalled, true);
        let holders = lock.holders.iter().map(|holder| holder.key).collect();
        self.mark_unsettled(id);
        is_first.then_some(holders)
    }

    /// An operator wants the lock to be freed. Returns the holders, which must end.
    pub fn handle_break_request(&mut self, id: LocalLockId) -> Vec<ClaimKey> {
        let Some(lock) = self.locks.get_mut(id) else {
            return Vec::new();
        };
        let Some(delegation) = lock.delegation_mut() else {
            return Vec::new();
        };
        delegation.is_recalled = true;
        let holders = lock.holders.iter().map(|holder| holder.key).collect();
        self.mark_unsettled(id);
        holders
    }

    /// The reply to a request for more tokens. `None` if the cluster has none left.
    pub fn handle_refill(&mut self, id: LocalLockId, block: Option<TokenBlock>) {
        let lock = self.locks.get_mut(id);
        let Some(delegation) = lock.and_then(LocalLock::delegation_mut) else {
            return;
        };
        delegation.refill_requested = false;
        match block {
            Some(block) => {
                delegation.spare_token_block = block;
                let next_size = delegation.refill_size.saturating_mul(8);
                delegation.refill_size = next_size.min(TOKEN_BLOCK_MAX);
            }
            None => delegation.refill_size = 0,
        }
        self.mark_unsettled(id);
    }

    fn remove_claims(&mut self, id: LocalLockId, keys: &[ClaimKey]) {
        if let Some(lock) = self.locks.get_mut(id) {
            for key in keys {
                lock.remove(*key);
            }
        }
        self.drop_request(id);
    }

    /// Drops the request or the delegation. The claims that still wait are requested again.
    fn drop_request(&mut self, id: LocalLockId) {
        self.locks.reset(id);
        self.mark_unsettled(id);
    }
}

fn keeps_early_recalls() -> bool {
    !mutants::is_active(Mutant::EarlyRecallLost)
}
