//! Who blocks the claims that wait at this sidecar. Only for people: no decision depends on it.
//!
//! The leader reports on the waiters in its queues. The sidecar adds its own holds, which the leader does not see under a
//! delegation. A claim that the leader never had gets its blocker from these holds and from the reports on other claims.

use std::collections::BTreeMap;
use std::time::Duration;

use super::claim::Claim;
use crate::ids::ClaimKey;
use sidelock_platform::clock::Instant;
use sidelock_table::claim::LockRequest;
use sidelock_table::id::LockName;
use sidelock_table::views::contention::WaitReport;
use sidelock_telemetry::blame::{Blame, Hold, HoldLog, IndexedHold};

const HOLD_LOG_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
pub struct Blockers {
    holds: HoldLog<HOLD_LOG_BYTES>,
    /// All waiters, each with the last report on it.
    waiters: BTreeMap<ClaimKey, Option<Box<LeaderVerdict>>>,
    /// The holder in the last report on each lock with waiters.
    holders: BTreeMap<LockName, KnownHolder>,
}

#[derive(Debug)]
struct LeaderVerdict {
    blame: Option<Blame>,
    holder: Option<(usize, KnownHolder)>,
    is_provisional: bool,
}

#[derive(Debug, Clone)]
pub struct KnownHolder {
    pub hold: Hold,
    /// The end of a durable holder's lease.
    pub expires_at: Option<Instant>,
}

impl Blockers {
    /// May be repeated.
    pub fn add_waiter(&mut self, key: ClaimKey, locks: &[LockRequest]) {
        self.waiters.entry(key).or_insert_with(|| {
            self.holds.add_waiter(locks);
            None
        });
    }

    pub fn remove_waiter(&mut self, key: ClaimKey, locks: &[LockRequest]) {
        if self.waiters.remove(&key).is_some() {
            self.holds.remove_waiter(locks);
            for lock in locks.iter().filter(|it| !self.holds.has_waiters(&it.name)) {
                self.holders.remove(&lock.name);
            }
        }
    }

    /// A claim of this sidecar has ended. Calls `hold` only if the lock has waiters here.
    pub fn record_hold(&mut self, lock: &LockName, hold: impl FnOnce() -> Hold) {
        self.holds.record(lock, hold);
    }

    pub fn record_report(
        &mut self,
        now: Instant,
        key: ClaimKey,
        claim: &Claim,
        report: WaitReport,
    ) {
        let locks = &claim.request.locks;
        self.add_waiter(key, locks);
        let [blocker, holder] = [report.blocker, report.holder].map(|reported| {
            let (index, hold) = Hold::from_report(now, reported?);
            self.holds.record(&locks.get(index)?.name, || hold.clone());
            Some((index, hold))
        });
        let blame = blocker.map(|(lock_index, hold)| Blame {
            lock_index,
            blocked_for: hold.overlap(claim.requested_at, now),
            hold,
            party_time: report.party_time,
        });
        let expires_at = report
            .lease_left_ms
            .map(|ms| now + Duration::from_millis(ms.into()));
        let holder = holder.map(|(index, hold)| (index, KnownHolder { hold, expires_at }));
        if let Some((index, holder)) = &holder {
            self.holders
                .insert(locks[*index].name.clone(), holder.clone());
        }
        let verdict = LeaderVerdict {
            blame,
            holder,
            is_provisional: report.is_provisional,
        };
        self.waiters.insert(key, Some(Box::new(verdict)));
    }

    /// A provisional report does not count: the lock may have had other holders since.
    pub fn has_report(&self, key: ClaimKey) -> bool {
        self.verdict(key).is_some_and(|it| !it.is_provisional)
    }

    /// The last holder that the leader has reported, and the position of its lock among `locks`.
    pub fn holder(&self, key: ClaimKey, locks: &[LockRequest]) -> Option<(usize, KnownHolder)> {
        match self.verdict(key).filter(|it| !it.is_provisional) {
            Some(verdict) => verdict.holder.clone(),
            None => (0..)
                .zip(locks)
                .find_map(|(index, it)| Some((index, self.holders.get(&it.name)?.clone()))),
        }
    }

    /// For a wait that ends now. `local_holder` holds the claim's lock under a delegation.
    pub fn blame(
        &self,
        now: Instant,
        key: ClaimKey,
        claim: &Claim,
        local_holder: Option<IndexedHold>,
    ) -> Option<Blame> {
        let (locks, verdict) = (&claim.request.locks, self.verdict(key));
        let lasting = local_holder.or_else(|| {
            let (index, holder) = verdict?.holder.clone()?;
            Some((
                index,
                Hold {
                    end: now,
                    ..holder.hold
                },
            ))
        });
        let own = self
            .holds
            .blame(locks, claim.requested_at, now, lasting.as_slice());
        // Each side may have missed holds, so the greater share is the true one.
        let both = own
            .into_iter()
            .chain(verdict.and_then(|it| it.blame.clone()));
        both.max_by_key(|it| it.rank(locks))
    }

    fn verdict(&self, key: ClaimKey) -> Option<&LeaderVerdict> {
        self.waiters.get(&key)?.as_deref()
    }
}
