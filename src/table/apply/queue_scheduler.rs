//! Grants locks to waiting claims, by priority and then by arrival.
//!
//! A claim is overtaken at most 64 times by claims of higher priority. Within its priority, only `hot_locks.rs` lets others pass it.

use crate::claim::{EndCause, LockRequest, Mode};
use crate::collections::lock_queue::QueuePosition;
use crate::collections::lock_queue::{Link, QueuedClaim};
use crate::collections::occupancy::Occupancy;
use crate::id::{ClaimRef, LockName, PRIORITY_MAX};
use crate::state::apply_context::ApplyContext;
use crate::state::deferred_queues::DeferredQueue;
use crate::state::lock_table::CLAIM_IS_LIVE;
use crate::state::lock_table::{ClaimStage, Lock, StoredKey, Table};
use sidelock_mutants::{self as mutants, Mutant};

/// After a waiter was overtaken this often by later claims of higher priority, it goes before all of them.
pub const OVERTAKES_MAX: u32 = 64;
/// A grant counts as an overtake for this many waiters of each lower priority, divided by the number of locks of the
/// granted claim. The earliest waiters count. Later ones wait for these, not for the granted claim.
pub const OVERTAKES_COUNTED_MAX: usize = 256;

impl Lock {
    /// The position of the first waiter that does not fit on this lock. Waiters before it wait only because of their
    /// other locks.
    ///
    /// The caller reads this before it frees a part of the lock. Then only waiters from this position on can become
    /// grantable. A closed lock has no such waiter, because its whole queue is served when it opens. With several
    /// limits or with tries, any waiter can become grantable.
    pub(crate) fn first_blocked_position(&self, policy_limit: Option<u32>) -> QueuePosition {
        if self.delay.is_some() {
            return QueuePosition::LAST;
        }
        if self.limits.has_conflict() || self.queue.has_tries() {
            return QueuePosition::FIRST;
        }
        let limit = policy_limit.or(self.limits.smallest());
        self.queue
            .first_blocked_position(self.holders.occupancy(), limit)
    }
}

impl Table {
    /// The position of a claim that arrives now. Rank 0 is reserved for promoted claims.
    pub(crate) fn next_position(&self, priority: u8) -> QueuePosition {
        QueuePosition {
            rank: rank_of(priority),
            arrival: self.counters.last_arrival + 1,
        }
    }

    /// Whether a new claim of the lowest priority would get this lock at once.
    pub fn is_grantable_now(&self, request: &LockRequest) -> bool {
        self.is_grantable_at(request, self.next_position(0))
    }

    /// Whether a claim at this position could hold this lock now.
    pub(crate) fn is_grantable_at(&self, request: &LockRequest, position: QueuePosition) -> bool {
        let Some(lock) = self.locks.get(&request.name) else {
            return true;
        };
        if lock.delay.is_some() || self.is_closed(&request.name) {
            return false;
        }
        let limit = self.limit_of(&request.name, Some(lock));
        !lock.holders.occupancy().is_full(limit)
            && occupancy_ahead(lock, request.mode, position).admits(request.mode, limit)
    }

    /// How many claims are ahead of this position in the longest of the queues.
    pub fn claims_ahead(&self, requests: &[LockRequest], position: QueuePosition) -> u32 {
        let locks = requests
            .iter()
            .filter_map(|request| self.locks.get(&request.name));
        let most = locks.map(|lock| lock.queue.count_before(position)).max();
        u32::try_from(most.unwrap_or(0)).unwrap_or(u32::MAX)
    }

    pub(crate) fn enqueue(
        &mut self,
        claim_ref: ClaimRef,
        requests: &[LockRequest],
        position: QueuePosition,
        is_try: bool,
    ) {
        for request in requests {
            self.lock_or_insert(&request.name)
                .queue
                .insert(QueuedClaim {
                    position,
                    claim: claim_ref,
                    mode: request.mode,
                    is_try,
                    link: Link::None,
                });
        }
        self.waiting_claims.insert(claim_ref);
        self.link_waiter(claim_ref);
    }

    /// Grants a lock to all waiters from a position on that can have it. A waiter that is passed over because it also
    /// needs another lock still blocks the waiters behind it.
    pub(crate) fn serve_queue(
        &mut self,
        context: &mut ApplyContext,
        name: &LockName,
        from: QueuePosition,
    ) {
        let Some(lock) = self.locks.get(name) else {
            return;
        };
        if lock.delay.is_some() || self.is_closed(name) {
            return;
        }
        let limit = self.limit_of(name, Some(lock));
        let mut occupancy = lock
            .holders
            .occupancy()
            .plus(lock.queue.totals_before(from).occupancy);
        let mut from = from;
        while !occupancy.is_full(limit)
            && let Some(waiter) = self.first_waiter_from(name, from)
        {
            if !context.budget.spend(1) {
                self.defer_queue(name, from);
                return;
            }
            if occupancy.admits(waiter.mode, limit)
                && !self.is_blocked_by_limit(&waiter, name, waiter.mode)
            {
                if self.session(waiter.claim.session).is_none() {
                    // The claims of an ended session are removed in parts and never granted. The queue is served again
                    // without this one.
                    context.schedule_queue(name, from);
                    self.end_silently(context, waiter.claim, EndCause::SessionExpired);
                    return;
                }
                if self.is_grantable_elsewhere(context, &waiter, name) {
                    let has_promoted = self.grant_waiter(context, waiter.claim);
                    if has_promoted {
                        // The promotion has changed the order of the queue.
                        context.schedule_queue(name, QueuePosition::FIRST);
                        return;
                    }
                }
            }
            occupancy.add(waiter.mode);
            from = waiter.position.next();
        }
    }

    /// Leaves a queue, from a position on, to [`crate::command::Command::ServeQueues`].
    pub(crate) fn defer_queue(&mut self, name: &LockName, from: QueuePosition) {
        if self
            .locks
            .get(name)
            .is_none_or(|lock| lock.queue.is_empty())
        {
            return;
        }
        let since = self.counters.revision;
        self.deferred_queues.add(
            name.clone(),
            DeferredQueue {
                since,
                resume_at: from,
            },
        );
        self.locks.mark_dirty(name);
    }

    /// Counts a grant as an overtake for the earlier waiters of lower priority that requested one of its locks, and
    /// promotes those that were overtaken too often. Returns whether any was promoted.
    ///
    /// This looks only at the first waiters of each priority, and a waiter is overtaken 64 times at most. Thus the
    /// cost over the life of a claim does not depend on the length of the queues.
    pub(crate) fn count_overtakes(
        &mut self,
        context: &mut ApplyContext,
        requests: &[LockRequest],
        priority: u8,
        arrival: u64,
    ) -> bool {
        let counted = (self.rules.bound(OVERTAKES_COUNTED_MAX) / requests.len().max(1)).max(1);
        let mut overtaken: Vec<ClaimRef> = Vec::new();
        for request in requests {
            let Some(lock) = self.locks.get(&request.name) else {
                continue;
            };
            let last_rank = lock.queue.last().map_or(0, |last| last.position.rank);
            for rank in rank_of(priority) + 1..=last_rank {
                let first = QueuePosition { rank, arrival: 0 };
                let earlier = lock.queue.range(first, QueuePosition { rank, arrival });
                overtaken.extend(earlier.take(counted).map(|waiter| waiter.claim));
            }
        }
        overtaken.sort_unstable();
        overtaken.dedup(); // one grant overtakes a waiter once, even if they share several locks
        let mut has_promoted = false;
        for waiter in overtaken {
            let claim = self.claims.get_mut(&waiter).expect(CLAIM_IS_LIVE);
            let ClaimStage::Waiting { overtakes, .. } = &mut claim.stage else {
                continue;
            };
            let is_due = is_promotion_due(*overtakes + 1);
            // Thousands of waiters may be due at once. The rest is promoted at the next overtake.
            if !context.budget.spend(1) && is_due {
                continue;
            }
            *overtakes += 1;
            self.dirty_keys.insert(StoredKey::Claim(waiter));
            if is_due {
                self.promote(context, waiter);
                has_promoted = true;
            }
        }
        has_promoted
    }

    /// Moves a waiter ahead of all that are not promoted. The overtaken waiters now wait for it, so its queues are
    /// served again and its owner is checked for deadlocks.
    fn promote(&mut self, context: &mut ApplyContext, claim_ref: ClaimRef) {
        // Later claims of its priority no longer queue right behind it.
        self.recall_request(context, claim_ref);
        self.change_rank(context, claim_ref, 0);
    }

    fn change_rank(&mut self, context: &mut ApplyContext, claim_ref: ClaimRef, rank: u8) {
        let claim = self.claims.get_mut(&claim_ref).expect(CLAIM_IS_LIVE);
        let ClaimStage::Waiting { position, .. } = &mut claim.stage else {
            return;
        };
        let old = *position;
        position.rank = rank;
        let new = *position;
        let requests = claim.locks.clone();
        let revision = self.next_revision();
        context.budget.spend(requests.len());
        for request in requests.iter() {
            let limit = self.policy_limit_of(&request.name);
            if let Some(lock) = self.locks.get_mut(&request.name) {
                let first_blocked = lock.first_blocked_position(limit);
                if let Some(waiter) = lock.queue.remove(old) {
                    lock.queue.insert(QueuedClaim {
                        position: new,
                        ..waiter
                    });
                }
                context.schedule_queue(&request.name, first_blocked.min(old).min(new));
            }
            self.mark_changed(context, &request.name, revision);
        }
        self.dirty_keys.insert(StoredKey::Claim(claim_ref));
        self.wait_changes.record(claim_ref);
        let owner = self.owner_of(claim_ref);
        context.deadlock_suspects.insert(owner);
    }

    /// Changes the priority of a waiter. The waiter keeps its arrival number.
    pub(crate) fn change_priority(
        &mut self,
        context: &mut ApplyContext,
        claim_ref: ClaimRef,
        priority: u8,
    ) {
        let claim = self.claims.get_mut(&claim_ref).expect(CLAIM_IS_LIVE);
        if claim.info.priority == priority {
            return;
        }
        claim.info.priority = priority;
        self.change_rank(context, claim_ref, rank_of(priority));
    }

    pub(super) fn first_waiter_from(
        &self,
        name: &LockName,
        from: QueuePosition,
    ) -> Option<QueuedClaim> {
        let queue = &self.locks.get(name)?.queue;
        queue.range(from, QueuePosition::LAST).next().copied()
    }

    /// Whether a waiter that fits on `served_lock` also fits on all its other locks, and a token is left for each.
    fn is_grantable_elsewhere(
        &self,
        context: &mut ApplyContext,
        waiter: &QueuedClaim,
        served_lock: &LockName,
    ) -> bool {
        let claim = self.claims.get(&waiter.claim).expect(CLAIM_IS_LIVE);
        let locks = &claim.locks;
        if !self.has_tokens(locks.len()) {
            return false;
        }
        // Claims over the same locks are usually blocked by the same lock, so that one is checked first.
        let first_checked = context.last_blocking_index.min(locks.len());
        let (before, from) = locks.split_at(first_checked);
        for (offset, request) in from.iter().chain(before).enumerate() {
            if request.name == *served_lock {
                continue;
            }
            context.budget.spend(1);
            if !self.is_waiter_grantable(waiter, request) {
                context.last_blocking_index = (first_checked + offset) % locks.len();
                return false;
            }
        }
        true
    }

    /// Whether a waiter could hold one of its locks now.
    fn is_waiter_grantable(&self, waiter: &QueuedClaim, request: &LockRequest) -> bool {
        self.is_grantable_at(request, waiter.position)
            && !self.is_blocked_by_limit(waiter, &request.name, request.mode)
    }
}

/// The occupancy that a claim at this position must fit beside: the holders, and the waiters ahead of it.
fn occupancy_ahead(lock: &Lock, mode: Mode, position: QueuePosition) -> Occupancy {
    let holders = lock.holders.occupancy();
    if mode == Mode::Shared && mutants::is_active(Mutant::ReadersPassWriters) {
        return holders;
    }
    holders.plus(lock.queue.totals_before(position).occupancy)
}

/// A waiter that was overtaken too often goes before all others.
fn is_promotion_due(overtakes: u32) -> bool {
    overtakes >= OVERTAKES_MAX && !mutants::is_active(Mutant::NoPromotion)
}

/// Higher priorities come first. Rank 0 is for promoted claims.
pub(crate) fn rank_of(priority: u8) -> u8 {
    PRIORITY_MAX + 1 - priority.min(PRIORITY_MAX)
}
