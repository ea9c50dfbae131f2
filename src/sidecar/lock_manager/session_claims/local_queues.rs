//! Reports the queues of delegated locks to the leader, which cannot see them: rule S26 of `docs/internals/protocol.md`.

use crate::claims::claim::ClaimPhase;
use crate::delegations::local_lock::LocalLock;
use crate::lock_manager::state::LockManager;
use sidelock_config::limits::ATTEMPTS_REPORTED_MAX;
use sidelock_platform::clock::Instant;
use sidelock_table::views::contention::LocalQueue;

impl LockManager {
    /// The reports that travel with a renewal. Plans the next one while claims wait.
    pub(crate) fn take_local_queues(&mut self, now: Instant) -> Vec<LocalQueue> {
        let locks = self.delegations.take_queues(ATTEMPTS_REPORTED_MAX);
        let locks = locks.into_iter().filter_map(|id| self.delegations.get(id));
        let queues = Vec::from_iter(locks.filter_map(|it| self.local_queue(now, it)));
        if queues.iter().any(|it| it.waiters > 0) {
            self.session.report_soon(now);
        }
        queues
    }

    fn local_queue(&self, now: Instant, lock: &LocalLock) -> Option<LocalQueue> {
        let seq = lock.delegation()?.seq;
        let holder = lock.holders.first().and_then(|it| self.claims.get(it.key));
        let held_since = holder.and_then(|it| match it.phase {
            ClaimPhase::Held { since, .. } => Some(since),
            _ => None,
        });
        let claims = lock.waiting_claims().filter_map(|key| self.claims.get(key));
        let contending = claims.filter(|it| !it.request.is_candidate());
        let waits = Vec::from_iter(contending.map(|it| now.since(it.requested_at)));
        Some(LocalQueue {
            lock: self.name_prefix.add(lock.name()).ok()?,
            holder: holder.map(|it| self.session.summary(seq, it.info())),
            held_for: now.since(held_since.unwrap_or(now)),
            waiters: waits.len() as u64,
            wait_time: waits.iter().sum(),
            longest_wait: waits.into_iter().max().unwrap_or_default(),
        })
    }
}
