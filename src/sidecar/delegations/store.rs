//! Decides about single locks: which claims this sidecar grants itself, and when a delegation goes back.
//!
//! Whatever changes a lock only marks it as unsettled. [`Delegations::next_action`] then returns what follows from the
//! change, one action at a time.

use std::collections::{BTreeMap, BTreeSet};

use super::earned_locks::EarnedLocks;
use super::local_lock::{ClusterRequest, EndReport, LocalHolder, LocalLock, LocalLockState};
use super::local_locks::LocalLocks;
use crate::ids::{ClaimKey, LocalLockId};
use crate::service::ClaimRequest;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_platform::memory_budget::MemoryBudget;
use sidelock_table::apply::policy::WAITERS_MAX;
use sidelock_table::claim::{LockRequest, Mode};
use sidelock_table::command::DelegationReturn;
use sidelock_table::delegation::lifecycle::IDLE_TIMEOUT;
use sidelock_table::id::{LockName, Seq};

/// Size of the first block of tokens.
pub const FIRST_BLOCK_TOKENS: u32 = 256;

/// The locks that claims of this sidecar hold or wait for without being known to the cluster by name.
#[derive(Debug)]
pub struct Delegations {
    pub(super) locks: LocalLocks,
    pub(super) earned: EarnedLocks,
    is_enabled: bool,
    /// Locks that have changed, each with the claim whose end has changed it.
    pub(super) unsettled: BTreeMap<LocalLockId, Option<ClaimKey>>,
    /// Delegated locks with waiting claims that could not be granted because the session was not safe.
    pub(super) blocked: BTreeSet<LocalLockId>,
    /// When to check a batch of waiters or a turn, which may have ended by then.
    pub(super) timers: BTreeSet<(Instant, LocalLockId)>,
    /// Locks for which claims wait here, or have waited at the last report.
    queues: BTreeSet<LocalLockId>,
    /// Set when the sidecar stops.
    pub(super) is_draining: bool,
    pub(super) local_grant_count: u64,
}

/// The rest of a lock that was removed here, because the cluster now knows its claims by name.
#[derive(Debug)]
pub struct HandOver {
    /// The request or delegation that has reserved places in the cluster's queue for the claims that wait.
    pub reserved_by: Option<Seq>,
    /// The request that was sent, and whether the claim that it names can take it over.
    pub request: Option<(ClusterRequest, bool)>,
    /// The return of the delegation, without the claims that hold.
    pub delegation_return: Option<DelegationReturn>,
    /// Claims that hold under the delegation.
    pub holders: Vec<LocalHolder>,
    /// Claims that wait.
    pub waiting: Vec<ClaimKey>,
}

/// How the waiting claims of a lock are requested from the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestAgain {
    /// Nobody waits: the lock was removed.
    Removed,
    /// With a request for a delegation, which later claims can join.
    Together,
    /// Each by name. The caller must call [`Delegations::hand_over`].
    Separately,
}

impl Delegations {
    /// No locks. If not enabled, no lock is ever delegated.
    pub fn new(is_enabled: bool, memory: &MemoryBudget) -> Self {
        Self {
            locks: LocalLocks::new(memory),
            earned: EarnedLocks::new(memory),
            is_enabled,
            unsettled: BTreeMap::new(),
            blocked: BTreeSet::new(),
            timers: BTreeSet::new(),
            queues: BTreeSet::new(),
            is_draining: false,
            local_grant_count: 0,
        }
    }

    /// A lock.
    pub fn get(&self, lock: LocalLockId) -> Option<&LocalLock> {
        self.locks.get(lock)
    }

    /// The lock with this name. Of a semaphore, the oldest.
    pub fn find(&self, name: &LockName) -> Option<&LocalLock> {
        let id = self.locks.find_all(name).next()?;
        self.get(id)
    }

    /// As [`Self::find`], but prefers the lock of a turn.
    pub fn find_held(&self, name: &LockName) -> Option<&LocalLock> {
        self.locks.find_turn(name).or_else(|| self.find(name))
    }

    /// The lock with this number in the cluster.
    pub fn find_by_seq(&self, seq: Seq) -> Option<LocalLockId> {
        self.locks.find_by_seq(seq)
    }

    /// All locks, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (LocalLockId, &LocalLock)> {
        self.locks.iter()
    }

    /// How many locks are delegated to this sidecar.
    pub fn delegated_count(&self) -> u64 {
        let locks = self.locks.iter();
        locks.filter(|(_, it)| it.delegation().is_some()).count() as u64
    }

    /// How many claims were granted without a request to the cluster.
    pub fn local_grant_count(&self) -> u64 {
        self.local_grant_count
    }

    /// Whether a claim can hold under a delegation. Durable claims cannot, nor can claims over several locks, with a value or with
    /// a minimum hold time.
    pub fn can_grant(&self, request: &ClaimRequest) -> bool {
        let is_plain = request.value.is_none() && request.min_hold.is_zero();
        self.is_enabled && request.locks.len() == 1 && is_plain && !request.is_durable
    }

    /// Whether a claim waits for its lock here.
    pub fn is_local(&self, now: Instant, request: &ClaimRequest) -> bool {
        if !self.can_grant(request) {
            return false;
        }
        let wanted = &request.locks[0];
        let existing = self.find(&wanted.name);
        let wants_permits = matches!(wanted.mode, Mode::Semaphore { .. });
        if existing.is_some_and(|lock| lock.is_semaphore() != wants_permits) {
            return false;
        }
        // Only the cluster can tell whether a queue near its limit is full.
        let waiters_max = request
            .waiters_max
            .filter(|_| request.queue || !request.wait.is_zero());
        let can_join = |lock: &LocalLock| {
            lock.admits(request.priority)
                && waiters_max
                    .is_none_or(|max| lock.is_free_for(wanted.mode) || lock.has_fewer_waiters(max))
        };
        if !wants_permits && !existing.is_none_or(can_join) {
            return false;
        }
        // Permits that claims wait for would be recalled at once, and each request would lengthen the search in `lock_for`.
        let is_queued = |lock: &LocalLock| matches!(lock.state, LocalLockState::Queued { .. });
        let is_exhausted = wants_permits
            && self
                .locks
                .find_all(&wanted.name)
                .filter_map(|id| self.get(id))
                .any(is_queued);
        (self.earned.should_request(&wanted.name, now) && !is_exhausted)
            || match wanted.mode {
                Mode::Semaphore { .. } => self.lock_for(wanted).is_some(),
                Mode::Exclusive | Mode::Shared => existing.is_some(),
            }
    }

    /// Whether a claim on this lock causes a request to the cluster.
    pub fn needs_request(&self, wanted: &LockRequest) -> bool {
        self.lock_for(wanted).is_none()
    }

    /// Whether the queue of this lock is full.
    pub fn is_queue_full(&self, wanted: &LockRequest) -> bool {
        let lock = self.lock_for(wanted).and_then(|id| self.get(id));
        lock.is_some_and(|lock| lock.waiter_count() >= WAITERS_MAX as usize)
    }

    /// Adds a claim to the queue of its lock.
    pub fn enqueue(
        &mut self,
        now: Instant,
        key: ClaimKey,
        wanted: &LockRequest,
        priority: u8,
    ) -> LocalLockId {
        let id = match self.lock_for(wanted) {
            Some(id) => id,
            None => self.locks.insert(wanted.name.clone()),
        };
        if let Some(lock) = self.locks.get_mut(id) {
            lock.enqueue(now, key, wanted.mode, priority);
        }
        self.locks.set_idle(id, None);
        self.mark_unsettled(id);
        id
    }

    /// See [`super::waiter_batch::WaiterBatch::delay_response`].
    pub fn delay_response(
        &mut self,
        now: Instant,
        id: LocalLockId,
        key: ClaimKey,
        wait_end: Option<Instant>,
    ) {
        if let Some(batch) = self.locks.get_mut(id).and_then(LocalLock::batch_mut) {
            batch.delay_response(now, key, wait_end);
        }
    }

    /// The app of a claim has given up without notice, before or just after the grant. Call this before [`Self::leave`].
    pub fn record_give_up(&mut self, now: Instant, id: LocalLockId, key: ClaimKey) {
        if let Some(lock) = self.locks.get_mut(id) {
            lock.record_give_up(now, key);
        }
    }

    /// A claim that waited for a lock or held it has ended. `report` is for the history.
    pub fn leave(
        &mut self,
        now: Instant,
        id: LocalLockId,
        key: ClaimKey,
        report: Option<EndReport>,
    ) {
        let Some(lock) = self.locks.get_mut(id) else {
            return;
        };
        if let Some(report) = report {
            lock.record_end(key, report);
        }
        if lock.remove(key) {
            lock.freed_at = Some(now);
        }
        self.locks.recharge(id);
        self.unsettled.insert(id, Some(key));
    }

    /// A claim has to wait for this lock.
    pub fn record_queue(&mut self, id: LocalLockId) {
        self.queues.insert(id);
    }

    /// The locks with the longest queues. A queue that has become empty is returned once more.
    pub fn take_queues(&mut self, count_max: usize) -> Vec<LocalLockId> {
        let length = |id: &LocalLockId| self.locks.get(*id).map_or(0, LocalLock::waiter_count);
        let mut longest = Vec::from_iter(self.queues.iter().copied());
        longest.sort_by_cached_key(|id| std::cmp::Reverse(length(id)));
        longest.truncate(count_max);
        self.queues.retain(|id| length(id) > 0);
        longest
    }

    /// The leader has replied to a claim on this lock.
    pub fn record_verdict(&mut self, now: Instant, name: &LockName, is_earned: bool) {
        self.earned
            .record_verdict(name, now, is_earned && self.is_enabled);
    }

    /// A claim on this lock has ended after it held.
    pub fn record_release(&mut self, now: Instant, name: &LockName) {
        self.earned.record_release(name, now);
    }

    /// Locks here that would keep a claim on the same lock from getting it at the cluster. Permits of a semaphore keep
    /// nobody away: there may be more of them, and the cluster recalls them if not.
    /// Neither does a request of lower priority. It stays, so that a pod with mixed priorities gets its delegation.
    pub fn conflicting_local_locks(&self, wanted: &LockRequest, priority: u8) -> Vec<LocalLockId> {
        let is_passed = |lock: &LocalLock| {
            matches!(lock.state, LocalLockState::Queued { .. })
                && lock.highest_priority() < priority
        };
        let wants_permits = matches!(wanted.mode, Mode::Semaphore { .. });
        let locks = self.locks.find_all(&wanted.name);
        locks
            .filter(|id| {
                let lock = self.get(*id);
                lock.is_some_and(|lock| {
                    !((wants_permits && lock.is_semaphore()) || is_passed(lock))
                })
            })
            .collect()
    }

    /// Removes a lock whose claims go on at the cluster by name.
    pub fn hand_over(&mut self, id: LocalLockId) -> Option<HandOver> {
        let delegation_return = self.build_return(id);
        let lock = self.locks.remove(id)?;
        let request = lock.request().cloned();
        Some(HandOver {
            reserved_by: lock.seq(),
            request: request.map(|request| {
                let fits = lock.request_fits(&request);
                (request, fits)
            }),
            delegation_return,
            waiting: lock.waiting_claims().collect(),
            holders: lock.holders,
        })
    }

    /// The return of a delegation, without the claims that keep the lock. `None` if the lock is not delegated.
    pub fn build_return(&mut self, id: LocalLockId) -> Option<DelegationReturn> {
        let delegation = self.locks.get_mut(id)?.delegation_mut()?;
        Some(DelegationReturn {
            grant_count: delegation.local_grants,
            ended: std::mem::take(&mut delegation.ended_claims).into(),
            ..delegation.latest_tokens.into_return(delegation.seq)
        })
    }

    /// Drops the request or the delegation of a lock, and decides how its waiting claims are requested.
    pub fn request_again(&mut self, now: Instant, id: LocalLockId) -> RequestAgain {
        let Some(lock) = self.get(id).filter(|lock| lock.waiter_count() > 0) else {
            self.locks.remove(id);
            return RequestAgain::Removed;
        };
        // Several waiters may differ in their priorities.
        let separately = lock.waiter_count() > 1 || !self.earned.should_request(lock.name(), now);
        self.locks.reset(id);
        self.set_request_pending(id);
        match separately {
            true => RequestAgain::Separately,
            false => RequestAgain::Together,
        }
    }

    /// The request of a lock waits to be sent.
    pub fn set_request_pending(&mut self, id: LocalLockId) {
        if let Some(lock) = self.locks.get_mut(id) {
            lock.state = LocalLockState::RequestPending;
        }
    }

    /// The request was not sent before the session was lost. It waits for the next session.
    pub fn reset_request(&mut self, id: LocalLockId) {
        self.locks.reset(id);
        self.set_request_pending(id);
    }

    /// The request of a lock leaves under this number, and names the next claim. `None` if there is nothing to
    /// request any more.
    pub fn start_request(
        &mut self,
        id: LocalLockId,
        seq: Seq,
        would_wait: impl Fn(ClaimKey) -> bool,
    ) -> Option<ClusterRequest> {
        let lock = self.get(id).filter(|lock| lock.is_unrequested())?;
        let next = lock.next_waiter()?;
        let request = ClusterRequest {
            seq,
            named_claim: next.key,
            mode: next.mode,
            may_be_queued: lock.waiting_claims().any(would_wait),
            missing_in_snapshot: false,
            early_recall: None,
        };
        self.locks.set_requested(id, request.clone());
        Some(request)
    }

    /// The sidecar stops: delegations are not retained any more. Returns those that nobody uses.
    pub fn start_drain(&mut self) -> Vec<LocalLockId> {
        self.is_draining = true;
        let delegated = self
            .locks
            .iter()
            .filter(|(_, it)| it.delegation().is_some());
        let unused = delegated.filter(|(_, lock)| may_return_at_drain(lock));
        unused.map(|(id, _)| id).collect()
    }

    /// The session is lost, and with it all requests and delegations. Returns their claims. Locks whose request was not
    /// sent yet stay.
    pub fn remove_lost_locks(&mut self) -> Vec<ClaimKey> {
        let locks = self
            .locks
            .iter()
            .filter(|(_, lock)| is_lost_with_session(lock));
        let lost: Vec<LocalLockId> = locks.map(|(id, _)| id).collect();
        let mut claims = Vec::new();
        for lock in lost.into_iter().filter_map(|id| self.locks.remove(id)) {
            claims.extend(lock.holders.iter().map(|holder| holder.key));
            claims.extend(lock.waiting_claims());
        }
        claims
    }

    /// When the next idle delegation goes back, or a batch of waiters or a turn may end.
    pub fn next_deadline(&self) -> Option<Instant> {
        let idle = self
            .locks
            .longest_idle()
            .map(|(since, _)| since + IDLE_TIMEOUT);
        let timer = self.timers.first().map(|(at, _)| *at);
        idle.into_iter().chain(timer).min()
    }

    pub(super) fn mark_unsettled(&mut self, id: LocalLockId) {
        self.unsettled.entry(id).or_insert(None);
    }

    /// The lock object at which a claim waits. All claims on a lock share one queue. But each claim on a semaphore gets
    /// permits of its own, since the cluster may have more of them.
    fn lock_for(&self, wanted: &LockRequest) -> Option<LocalLockId> {
        let mut locks = self.locks.find_all(&wanted.name);
        match wanted.mode {
            Mode::Semaphore { .. } => locks.find(|id| {
                let lock = self.get(*id);
                lock.is_some_and(|lock| lock.is_free_for(wanted.mode))
            }),
            Mode::Exclusive | Mode::Shared => locks.next(),
        }
    }
}

fn may_return_at_drain(lock: &LocalLock) -> bool {
    lock.idle_since.is_some() || mutants::is_active(Mutant::DrainFreesHeld)
}

fn is_lost_with_session(lock: &LocalLock) -> bool {
    if mutants::is_active(Mutant::DelegationOutlivesSession) && lock.delegation().is_some() {
        return false;
    }
    !lock.is_unrequested()
}
