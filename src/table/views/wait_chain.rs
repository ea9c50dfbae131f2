//! Follows the waits that keep a lock's holder from releasing it, by the owners that deadlock detection uses.

use crate::claim::WaitEdge;
use crate::id::{ClaimRef, LockName};
use crate::state::lock_table::Table;

/// People cannot follow a longer chain in a sentence.
pub const CHAIN_EDGES_MAX: usize = 8;
/// Of a lock with more holders, only so many are checked for a wait.
const HOLDERS_READ_MAX: usize = 256;

impl Table {
    /// Begins with a holder of the lock whose owner waits, or with the first waiter if nobody holds it. Each blocker has the owner of
    /// the next edge's waiter. The last blocker waits for nothing, unless the chain is too long or a deadlock.
    pub fn wait_chain(&self, name: &LockName) -> Vec<WaitEdge> {
        let mut chain: Vec<WaitEdge> = Vec::new();
        let mut blocker = self.main_blocker(name, None);
        while let Some(edge) = blocker.and_then(|it| self.wait_behind(it)) {
            let is_cycle = edge.lock == *name || chain.iter().any(|it| it.lock == edge.lock);
            if is_cycle || chain.len() == CHAIN_EDGES_MAX {
                break;
            }
            blocker = Some(edge.blocker.claim);
            chain.push(edge);
        }
        chain
    }

    /// A holder whose owner waits, else any holder, else the first waiter.
    fn main_blocker(&self, name: &LockName, waiter: Option<ClaimRef>) -> Option<ClaimRef> {
        let lock = self.lock(name).filter(|it| it.delay.is_none())?;
        let mut holders = lock.holders.claims().take(HOLDERS_READ_MAX).copied();
        let waiting = holders.find(|it| self.waiting_claim_of(*it).is_some());
        waiting.or_else(|| self.blocking_claim(name, waiter))
    }

    /// The claim itself if it waits, or else a waiting claim of its owner. A delegation has many owners.
    fn waiting_claim_of(&self, claim: ClaimRef) -> Option<ClaimRef> {
        match self.claim(claim)?.position() {
            Some(_) => Some(claim),
            None if self.is_delegated(claim) => None,
            None => self.claims_of_owner(&self.owner_of(claim), false).next(),
        }
    }

    fn wait_behind(&self, claim: ClaimRef) -> Option<WaitEdge> {
        let waiter = self.waiting_claim_of(claim)?;
        let lock = &self.claim(waiter)?.locks[self.blocking_lock(waiter)?].name;
        let blocker = self.main_blocker(lock, Some(waiter))?;
        let summary = self.local_holder(blocker);
        let mut summary = summary.unwrap_or_else(|| self.claim_summary(blocker));
        summary.claim = blocker;
        Some(WaitEdge {
            lock: lock.clone(),
            waiter: self.claim_summary(waiter),
            blocker: summary,
            blocker_holds: self.claim(blocker)?.position().is_none(),
        })
    }

    /// The position of a lock, among those of a waiting claim, that the claim cannot have now. Held locks come first.
    pub fn blocking_lock(&self, waiter: ClaimRef) -> Option<usize> {
        let claim = self.claim(waiter)?;
        let position = claim.position()?;
        let blocked = claim.locks.iter().enumerate();
        let blocked = blocked.filter(|(_, it)| !self.is_grantable_at(it, position));
        let is_free = |name| self.lock(name).is_none_or(|it| it.holders.is_empty());
        Some(blocked.min_by_key(|(_, it)| is_free(&it.name))?.0)
    }
}
