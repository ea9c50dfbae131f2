//! Decides whether a claim is refused at once, and why.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::claim::{LockRequest, Mode};
use crate::collections::lock_queue::QueuePosition;
use crate::command::Acquire;
use crate::id::{ClaimRef, LockName, PRIORITY_MAX};
use crate::reply::Refusal;
use crate::state::lock_table::Table;

impl Table {
    /// Checks everything that the API has not checked, and the limit of a semaphore.
    pub(crate) fn validate_acquire(&self, acquire: &Acquire) -> Result<(), Refusal> {
        if acquire.locks.is_empty() {
            return Err(Refusal::Invalid(Arc::from(
                "a claim needs at least one lock",
            )));
        }
        if acquire.info.priority > PRIORITY_MAX {
            return Err(Refusal::Invalid(Arc::from("priority must be 0 to 9")));
        }
        if !self.has_tokens(acquire.locks.len()) {
            return Err(Refusal::Invalid(Arc::from("no fencing tokens are left")));
        }
        let mut names = BTreeSet::new();
        for request in &acquire.locks {
            if acquire.locks.len() > 1 && !names.insert(&request.name) {
                return Err(Refusal::Invalid(Arc::from("a lock is named twice")));
            }
            if let Mode::Semaphore { permits, limit } = request.mode {
                if permits == 0 || permits > limit {
                    return Err(Refusal::Invalid(Arc::from(
                        "permits must be 1 to the limit",
                    )));
                }
                let lock = self.locks.get(&request.name);
                let in_force = self.limit_of(&request.name, lock).unwrap_or(limit);
                // Unused delegated permits fix no limit; see `pending_tries.rs`.
                let is_undecided = self
                    .conflicting_limit(&request.name, request.mode, QueuePosition::LAST)
                    .is_none();
                if in_force != limit && !is_undecided {
                    return Err(Refusal::SemaphoreLimit {
                        lock: request.name.clone(),
                        limit: in_force,
                    });
                }
            }
        }
        Ok(())
    }

    /// Names the reason why a claim cannot have a lock now: its lock-delay, else a holder, else the first waiter.
    pub(crate) fn blocked_refusal(&self, name: &LockName) -> Refusal {
        self.blocked_refusal_for(name, None)
    }

    /// Like [`Self::blocked_refusal`], for a claim that already waits.
    pub(crate) fn blocked_refusal_for(&self, name: &LockName, waiter: Option<ClaimRef>) -> Refusal {
        let lock = self.locks.get(name).expect("a lock that blocks exists");
        if let Some(delay) = *lock.delay {
            return Refusal::LockDelay {
                lock: name.clone(),
                delay_ms: delay.duration_ms,
            };
        }
        let blocker = self.blocking_claim(name, waiter);
        let blocker = blocker.expect("a lock that blocks and is not closed is held or waited for");
        let waiting = lock.queue.len() - usize::from(waiter.is_some());
        let count = |len: usize| u32::try_from(len).unwrap_or(u32::MAX);
        Refusal::Held {
            lock: name.clone(),
            holder: self
                .local_holder(blocker)
                .unwrap_or_else(|| self.claim_summary(blocker))
                .into(),
            holder_count: count(lock.holders.len()),
            waiter_count: count(waiting),
            lease_left_ms: None,
        }
    }

    /// A claim because of which others cannot have a lock: a holder, else the first waiter.
    pub(crate) fn blocking_claim(
        &self,
        name: &LockName,
        waiter: Option<ClaimRef>,
    ) -> Option<ClaimRef> {
        let lock = self.locks.get(name)?;
        let mut waiting = lock
            .queue
            .claims()
            .filter(|blocker| Some(**blocker) != waiter);
        lock.holders.first().or_else(|| waiting.next()).copied()
    }

    /// Names the first lock whose queue is full.
    pub(crate) fn queue_full_refusal(&self, requests: &[LockRequest]) -> Option<Refusal> {
        requests.iter().find_map(|request| {
            // A lock that was never used has an empty queue, which is full if the policy allows no waiters.
            let lock = self.locks.get(&request.name);
            let waiting = lock.map_or(0, |lock| lock.queue.len());
            let (waiters_max, policy) = self.waiters_max_of(&request.name);
            (waiting >= waiters_max as usize).then(|| Refusal::QueueFull {
                lock: request.name.clone(),
                waiters_max,
                policy_prefix: policy,
            })
        })
    }
}
