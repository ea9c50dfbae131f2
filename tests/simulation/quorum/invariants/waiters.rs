//! No waiter is forgotten. Once nothing is in its way and its pod is [served](crate::connections), its app gets a response within
//! [`SERVED_WITHIN_US`], whatever an earlier leader does.

use std::collections::BTreeMap;

use sidelock::table::Table;
use sidelock::table::id::{ClaimRef, LockName};

use crate::connections::Connections;
use crate::model::{ClaimNumber, Model, NEVER};

/// The leader may skip a waiter for one second, if others give up at its age.
pub const SERVED_WITHIN_US: u64 = 1_500_000;

/// Since when nothing has been in the way of each waiter.
#[derive(Default)]
pub struct UnblockedWaiters(BTreeMap<ClaimNumber, u64>);

pub struct WaiterCheck<'a> {
    pub now: u64,
    pub model: &'a Model,
    pub table: &'a Table,
    pub connections: &'a Connections,
}

impl UnblockedWaiters {
    pub fn count(&self) -> u64 {
        self.0.len() as u64
    }
}

impl WaiterCheck<'_> {
    pub fn run(&self, before: &UnblockedWaiters) -> Result<UnblockedWaiters, String> {
        let mut unblocked = BTreeMap::new();
        for (number, claim) in self.model.live() {
            let mut locks = claim.locks.iter();
            if !claim.is_awaited
                || !claim.is_known(self.now)
                || !locks.all(|it| self.is_free_for(number, &it.name))
            {
                continue;
            }
            let since = before.0.get(&number).copied().unwrap_or(self.now);
            if since.max(self.connections.served_since(claim.pod)) + SERVED_WITHIN_US < self.now {
                let lock = self.table.lock_view(&claim.locks[0].name);
                return Err(format!(
                    "a waiter is forgotten since {since}: {claim:?}\n{lock:?}"
                ));
            }
            unblocked.insert(number, since);
        }
        Ok(UnblockedWaiters(unblocked))
    }

    /// Whether the table has granted the lock to the waiter, or nobody uses it. A waiter for two locks can keep a free lock from
    /// those behind it.
    fn is_free_for(&self, waiter: ClaimNumber, name: &LockName) -> bool {
        let Some(lock) = self.table.lock(name) else {
            return true;
        };
        let is_waiter = |it: &ClaimRef| self.number_of(*it) == Some(waiter);
        let wants_one_lock =
            |it: &ClaimRef| self.table.claim(*it).is_some_and(|it| it.locks.len() == 1);
        lock.holders
            .claims()
            .any(|it| is_waiter(it) && self.table.delegation_state(*it).is_none())
            || lock
                .holders
                .claims()
                .all(|it| self.is_idle_delegation(*it, name))
                && lock
                    .queue
                    .claims()
                    .take_while(|it| !is_waiter(it))
                    .all(wants_one_lock)
    }

    /// Only a sidecar that is served can return its delegation.
    fn is_idle_delegation(&self, holder: ClaimRef, name: &LockName) -> bool {
        let first = self
            .table
            .delegation_state(holder)
            .and(self.number_of(holder));
        let Some(first) = first.map(|it| &self.model[it]) else {
            return false;
        };
        let mut users = self
            .model
            .live()
            .filter(|(_, it)| it.pod == first.pod && !it.is_awaited);
        self.connections.served_since(first.pod) != NEVER
            && !first.has_lost_pod
            && users.all(|(_, it)| it.mode_on(name).is_none())
    }

    fn number_of(&self, claim: ClaimRef) -> Option<ClaimNumber> {
        ClaimNumber::of(&self.table.claim(claim)?.info)
    }
}
