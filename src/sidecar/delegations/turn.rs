//! Delegations that are turns: rule S24 of `docs/internals/protocol.md`.

use std::collections::VecDeque;
use std::time::Duration;

use super::local_lock::{ClusterRequest, Delegation, LocalLock};
use super::store::Delegations;
use crate::claims::lifecycle::LocalGrantFacts;
use crate::ids::{ClaimKey, LocalLockId};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::claim::Mode;
use sidelock_table::command::TurnHandOver;
use sidelock_table::duration::millis;
use sidelock_table::id::{LockName, Seq};
use sidelock_table::reply::DelegationGrant;

/// A turn serves no waiter later than this. Its commit then takes under a tenth of the time across zones, and grouped waiters
/// do not keep the others waiting for long.
pub const TURN_TIME_MAX: Duration = Duration::from_millis(100);
/// A holder that is still there by now becomes a plain claim, so that reads no longer depend on this sidecar. At
/// [`TURN_TIME_MAX`], that would delay the release of most turns by a commit.
const LONG_HOLD_AFTER: Duration = TURN_TIME_MAX.saturating_mul(2);

#[derive(Debug)]
pub struct Turn {
    /// The numbers of the claims that have not been served. They wait in the cluster's queue, and some may have left it.
    waiters: VecDeque<Seq>,
    started_at: Instant,
}

impl Turn {
    fn new(now: Instant, waiters: Vec<Seq>) -> Self {
        Self {
            waiters: waiters.into(),
            started_at: now,
        }
    }

    fn age(&self, now: Instant) -> Duration {
        now.since(self.started_at)
    }

    pub fn long_hold_at(&self) -> Instant {
        self.started_at + LONG_HOLD_AFTER
    }

    /// `None` once the turn is over.
    fn pop_waiter(&mut self, now: Instant) -> Option<Seq> {
        let is_over = self.age(now) >= TURN_TIME_MAX && !mutants::is_active(Mutant::EndlessTurn);
        self.waiters.pop_front().filter(|_| !is_over)
    }

    pub(super) fn footprint(&self) -> usize {
        self.waiters.capacity() * size_of::<Seq>()
    }
}

impl Delegations {
    /// Adds a lock that the claim `first` holds. The grant has a token.
    pub fn start_turn(
        &mut self,
        now: Instant,
        name: LockName,
        granted: DelegationGrant,
        first: ClaimKey,
    ) -> LocalLockId {
        let DelegationGrant { grant, block, turn } = granted;
        let request = ClusterRequest {
            seq: grant.claim.seq,
            named_claim: first,
            mode: Mode::Exclusive,
            may_be_queued: true,
            missing_in_snapshot: false,
            early_recall: None,
        };
        let mut delegation = Delegation::new(&request, grant.revision, grant.tokens[0], block, 0);
        let turn = delegation.turn.insert(Turn::new(now, turn));
        let id = self.locks.insert(name);
        self.timers.insert((turn.long_hold_at(), id));
        self.locks.set_requested(id, request);
        if let Some(lock) = self.locks.get_mut(id) {
            lock.delegate(delegation);
            lock.grant_in_turn(first);
        }
        self.locks.recharge(id);
        id
    }

    /// `None` once the turn is over.
    pub fn pop_waiter_of_turn(&mut self, now: Instant, id: LocalLockId) -> Option<Seq> {
        let delegation = self.locks.get_mut(id)?.delegation_mut()?;
        delegation.turn.as_mut()?.pop_waiter(now)
    }

    /// Gives the free lock to a waiter of its turn. Returns the report for the cluster.
    pub fn hand_over_in_turn(
        &mut self,
        now: Instant,
        id: LocalLockId,
        (key, next): (ClaimKey, Seq),
        waited: Duration,
    ) -> Option<TurnHandOver> {
        let lock = self.locks.get_mut(id)?;
        let turn_age_ms = millis(lock.turn()?.age(now));
        let delegation = lock.delegation_mut()?;
        let (turn, ended) = (delegation.seq, delegation.ended_claims.back()?);
        let (cause, waited_ms, held_ms) = (ended.cause, ended.waited_ms, ended.held_ms);
        let token = lock.grant_in_turn(key)?;
        lock.delegation_mut()?.ended_claims.clear();
        Some(TurnHandOver {
            turn,
            turn_age_ms,
            cause,
            waited_ms,
            held_ms,
            next,
            next_waited_ms: millis(waited),
            token,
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
