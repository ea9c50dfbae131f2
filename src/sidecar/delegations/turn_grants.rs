//! Passes a lock from one waiter of its turn to the next.

use super::local_lock::{ClusterRequest, Delegation, LocalLock};
use super::store::Delegations;
use super::turn::Turn;
use crate::claims::lifecycle::LocalGrantFacts;
use crate::ids::{ClaimKey, LocalLockId};
use sidelock_platform::clock::Instant;
use sidelock_table::claim::Mode;
use sidelock_table::command::{ServedWaiter, TurnReport};
use sidelock_table::duration::millis;
use sidelock_table::id::{LockName, Seq, Token};
use sidelock_table::reply::DelegationGrant;

impl Delegations {
    /// Adds a lock that the claim `first` holds. The grant has a token.
    pub fn start_turn(
        &mut self,
        now: Instant,
        name: LockName,
        granted: &DelegationGrant,
        first: ClaimKey,
        waiters: Vec<(Seq, Mode)>,
    ) -> LocalLockId {
        let (grant, block) = (&granted.grant, granted.block);
        let request = ClusterRequest {
            seq: grant.claim.seq,
            named_claim: first,
            mode: Mode::Exclusive,
            may_be_queued: true,
            missing_in_snapshot: false,
            early_recall: None,
        };
        let mut delegation = Delegation::new(&request, grant.revision, grant.tokens[0], block, 0);
        let turn = delegation.turn.insert(Turn::new(now, waiters));
        let id = self.locks.insert(name);
        self.timers.insert((turn.long_hold_at(), id));
        self.locks.set_requested(id, request);
        if let Some(lock) = self.locks.get_mut(id) {
            lock.delegate(delegation);
            lock.grant_in_turn(first, Mode::Exclusive);
        }
        self.locks.recharge(id);
        id
    }

    /// The turn serves no more waiters.
    pub fn end_turn(&mut self, id: LocalLockId) {
        if let Some(turn) = self.locks.get_mut(id).and_then(LocalLock::turn_mut) {
            turn.end();
        }
    }

    /// Makes a waiter of the turn a holder.
    pub fn grant_in_turn(&mut self, id: LocalLockId, key: ClaimKey, mode: Mode) -> Option<Token> {
        self.locks.get_mut(id)?.grant_in_turn(key, mode)
    }

    /// The report for the cluster, with the oldest end that it does not have yet.
    pub fn report_turn(
        &mut self,
        now: Instant,
        id: LocalLockId,
        next: Option<ServedWaiter>,
    ) -> Option<TurnReport> {
        let delegation = self.locks.get_mut(id)?.delegation_mut()?;
        Some(TurnReport {
            turn: delegation.seq,
            turn_age_ms: millis(delegation.turn.as_ref()?.age(now)),
            ended: delegation.ended_claims.pop_front(),
            next,
        })
    }
}

impl LocalLock {
    /// The cluster has seen the request and the wait of each claim in a turn, so none counts as a local grant.
    pub fn facts_of_turn(&self) -> Option<LocalGrantFacts> {
        Some(LocalGrantFacts {
            without_request: false,
            delegation: self.seq()?,
            freed_at: self.freed_at,
        })
    }
}
