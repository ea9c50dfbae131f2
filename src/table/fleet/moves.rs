//! The three steps in which a hash slot moves to another cluster.

use std::sync::Arc;

use super::command::{FleetError, Handover, OpenSlot};
use super::hash_slot::HashSlot;
use super::last_values::{LastValue, LastValues, MOVED_VALUES_MAX};
use super::placement::{Fleet, GivenAway, Slot, SlotReview, SlotState};
use crate::claim::{EndCause, LockRequest};
use crate::collections::lock_queue::QueuePosition;
use crate::command::Closure;
use crate::effect::Effect;
use crate::id::{ClaimRef, LockName, Revision, Token};
use crate::reply::Refusal;
use crate::state::apply_context::ApplyContext;
use crate::state::lock_table::{NewestTokens, Table};
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

/// How many locks one command reviews.
pub(super) const REVIEWED_LOCKS_MAX: usize = 1_024;

impl Table {
    /// Why a claim over these locks is refused, if this cluster does not serve all of them. Counts the refusal if a slot is
    /// closing.
    pub(crate) fn placement_refusal(&mut self, locks: &[LockRequest]) -> Option<Refusal> {
        if self.placement.serves_all_slots() || grants_moved_locks() {
            return None;
        }
        let names = locks.iter().map(|request| &request.name);
        let mut moved = names.filter_map(|name| {
            let slot = self.placement.moved(HashSlot::of(name.as_str()))?;
            Some((name, slot))
        });
        let (lock, slot) = moved.next()?;
        self.count_refused_claim(slot.slot);
        let lock = lock.clone();
        Some(Refusal::Moved { lock, slot })
    }

    fn count_refused_claim(&mut self, number: HashSlot) {
        let mut slot = self.placement.slot(number);
        if let SlotState::Closing { refused_claims, .. } = &mut slot.state {
            *refused_claims += 1;
            self.set_slot(number, slot);
        }
    }

    /// Step 1. Repeating it has no effect.
    pub(super) fn close_slot(
        &mut self,
        context: &mut ApplyContext,
        number: HashSlot,
        to: &Arc<str>,
        max_closed_ms: u32,
    ) -> Result<(), FleetError> {
        let fleet = self.placement.fleet().ok_or(FleetError::NoFleet)?;
        let slot = self.placement.slot(number);
        match &slot.state {
            SlotState::Open => {}
            SlotState::Closing { to: other, .. } | SlotState::Away { to: other, .. } => {
                return match other == to {
                    true => Ok(()),
                    false => Err(FleetError::Moving {
                        slot: number,
                        to: other.clone(),
                    }),
                };
            }
        }
        if fleet.own_name == *to || !fleet.clusters.contains_key(to) {
            return Err(FleetError::UnknownCluster(to.clone()));
        }
        if let Some(prefix) = self.closures.keys().next() {
            return Err(FleetError::LocksClosed(prefix.clone()));
        }
        if !self.policy_reviews.is_empty() {
            // Some locks may not be in the index by slot yet.
            return Err(FleetError::NotReady);
        }
        let state = SlotState::Closing {
            to: to.clone(),
            since: self.next_revision(),
            max_closed_ms,
            refused_claims: 0,
            review: SlotReview::After(None),
        };
        self.set_slot(number, Slot { state, ..slot });
        context.effects.push(Effect::SlotsChanged);
        self.continue_slot_reviews(context);
        Ok(())
    }

    /// The slot was closed for too long.
    pub(super) fn reopen_slot(
        &mut self,
        context: &mut ApplyContext,
        number: HashSlot,
        since: Revision,
    ) {
        let slot = self.placement.slot(number);
        let is_meant = matches!(
            &slot.state,
            // Until the review is complete, claims may wait that nobody would serve. The leader tries again.
            SlotState::Closing { since: closed_at, review: SlotReview::Complete, .. } if *closed_at == since
        );
        if is_meant {
            let state = SlotState::Open;
            self.set_slot(number, Slot { state, ..slot });
            context.effects.push(Effect::SlotsChanged);
            context.effects.push(Effect::ClosingSlotChanged(number));
        }
    }

    /// Step 2.
    pub(super) fn give_slot_away(
        &mut self,
        context: &mut ApplyContext,
        number: HashSlot,
    ) -> Result<Handover, FleetError> {
        let slot = self.placement.slot(number);
        if let Some(first_answer) = slot.handover(number) {
            return Ok(first_answer);
        }
        let SlotState::Closing {
            to,
            refused_claims,
            review,
            ..
        } = &slot.state
        else {
            return Err(FleetError::NotClosed(number));
        };
        let is_known = |fleet: &Fleet| fleet.clusters.contains_key(to);
        if !self.placement.fleet().is_some_and(is_known) {
            // It was removed meanwhile.
            return Err(FleetError::UnknownCluster(to.clone()));
        }
        let is_in_use = *review != SlotReview::Complete
            || !self.closures.is_empty()
            || !self.clear_unused_slot(context, number);
        if is_in_use && !mutants::is_active(Mutant::UsedSlotGivenAway) {
            return Err(FleetError::InUse(number));
        }
        let state = SlotState::Away {
            to: to.clone(),
            given_away: Some(GivenAway {
                last_token: self.counters.last_token,
                revision: self.next_revision(),
                refused_claims: *refused_claims,
            }),
        };
        let slot = Slot {
            epoch: slot.epoch + 1,
            is_pinned: false,
            state,
            last_values: self.placement.slot(number).last_values,
        };
        let handover = slot.handover(number);
        self.set_slot(number, slot);
        context.effects.push(Effect::SlotsChanged);
        handover.ok_or(FleetError::NotClosed(number))
    }

    /// Step 3, at the next cluster. Repeating it has no effect.
    pub(super) fn open_slot(
        &mut self,
        context: &mut ApplyContext,
        open: &OpenSlot,
    ) -> Result<(), FleetError> {
        let fleet = self.placement.fleet().ok_or(FleetError::NoFleet)?;
        if fleet.is_retired && !mutants::is_active(Mutant::RemovedClusterServes) {
            return Err(FleetError::Retired);
        }
        if fleet.own_name != open.owner.cluster {
            return Err(FleetError::OtherName(fleet.own_name.clone()));
        }
        if self.origin.predecessors.contains(&open.cluster_id) {
            return Err(FleetError::Restored);
        }
        let number = open.owner.slot;
        let slot = self.placement.slot(number);
        let is_open = slot.state == SlotState::Open;
        if is_open && slot.epoch == open.owner.epoch {
            if open.is_pinned && !slot.is_pinned {
                let is_pinned = true;
                self.set_slot(number, Slot { is_pinned, ..slot });
            }
            return Ok(());
        }
        let is_newer = open.owner.epoch > slot.epoch || mutants::is_active(Mutant::SlotOpenedTwice);
        if is_open || !is_newer {
            let epoch = slot.epoch;
            return Err(FleetError::OldEpoch {
                slot: number,
                epoch,
            });
        }
        let was_elsewhere = self.placement.moved(number).and_then(|moved| moved.to);
        if was_elsewhere.as_ref() != Some(&open.owner.cluster) {
            self.end_outdated_claims(context, number)?;
        }
        let counters = &mut self.counters;
        if !mutants::is_active(Mutant::MovedTokensRepeat) {
            counters.last_token = counters.last_token.max(open.last_token);
        }
        // The old cluster may have granted any lock of the slot once more.
        counters.newest_forgotten_token = counters.newest_forgotten_token.max(open.last_token);
        counters.revision = counters.revision.max(open.revision);
        let slot = Slot {
            epoch: open.owner.epoch,
            is_pinned: open.is_pinned,
            state: SlotState::Open,
            last_values: slot.last_values,
        };
        self.set_slot(number, slot);
        if !mutants::is_active(Mutant::MovedValuesForgotten) {
            self.add_last_values(number, &open.last_values);
        }
        Ok(())
    }

    /// Adds values to a slot. If the cluster then has too many, other slots lose theirs.
    pub(super) fn add_last_values(&mut self, number: HashSlot, values: &[LastValue]) {
        if values.is_empty() || !self.has(Feature::MovedValues) {
            return;
        }
        let mut slot = self.placement.slot(number);
        slot.last_values = slot.last_values.with_newer(values, self.next_revision());
        self.set_slot(number, slot);
        let slots = self.placement.stored_slots();
        let mut by_age: Vec<_> = slots
            .map(|(number, it)| {
                (
                    it.last_values.since(),
                    number,
                    it.last_values.values().len(),
                )
            })
            .collect();
        by_age.sort_unstable();
        let mut kept = 0;
        for (_, number, count) in by_age.into_iter().rev() {
            kept += count;
            if kept > MOVED_VALUES_MAX && count > 0 {
                let mut slot = self.placement.slot(number);
                slot.last_values = LastValues::default();
                self.set_slot(number, slot);
            }
        }
    }

    /// A restored cluster may have durable claims of its backup that ended before the slot moved to the others.
    fn end_outdated_claims(
        &mut self,
        context: &mut ApplyContext,
        number: HashSlot,
    ) -> Result<(), FleetError> {
        let names = self.placement.locks_of(number, None);
        let names: Vec<LockName> = names.take(REVIEWED_LOCKS_MAX).cloned().collect();
        let has_more = names.len() == REVIEWED_LOCKS_MAX;
        for name in names {
            while let Some(claim) = self.blocking_claim(&name, None) {
                if !context.budget.has_remaining() {
                    return Err(FleetError::NotReady);
                }
                self.end_silently(context, claim, EndCause::ClusterRestored);
            }
            if let Some(lock) = self.locks.get_mut(&name) {
                // The other clusters have granted newer ones.
                let outdated = std::mem::take(&mut lock.newest_tokens);
                self.forget_tokens(outdated);
                self.locks.mark_dirty(&name);
            }
            self.forget_if_idle(context, &name);
        }
        match has_more {
            true => Err(FleetError::NotReady),
            false => Ok(()),
        }
    }

    /// Continues with closing slots that earlier commands had no time to review completely.
    pub(crate) fn continue_slot_reviews(&mut self, context: &mut ApplyContext) {
        let mut left = REVIEWED_LOCKS_MAX;
        while left > 0
            && let Some((number, after)) = self.next_slot_review()
        {
            let locks = self.placement.locks_of(number, after.as_ref());
            let page: Vec<LockName> = locks.take(left).cloned().collect();
            let has_more = page.len() == left;
            let mut last = after;
            let mut is_stopped = false;
            for name in page {
                if !self.review_leaving_lock(context, &name) {
                    is_stopped = true;
                    break;
                }
                left -= 1;
                last = Some(name);
            }
            let review = match has_more || is_stopped {
                true => SlotReview::After(last),
                false => SlotReview::Complete,
            };
            self.set_slot_review(context, number, review);
            if is_stopped {
                return;
            }
        }
    }

    /// The next closing slot whose review is not complete, and the last lock that was reviewed.
    pub(crate) fn next_slot_review(&self) -> Option<(HashSlot, Option<LockName>)> {
        let mut closing = self.placement.closing_slots();
        closing.find_map(|(number, slot)| match &slot.state {
            SlotState::Closing {
                review: SlotReview::After(last),
                ..
            } => Some((number, last.clone())),
            _ => None,
        })
    }

    fn set_slot_review(&mut self, context: &mut ApplyContext, number: HashSlot, done: SlotReview) {
        let mut slot = self.placement.slot(number);
        if let SlotState::Closing { review, .. } = &mut slot.state {
            *review = done;
        }
        self.set_slot(number, slot);
        context.effects.push(Effect::ClosingSlotChanged(number));
    }

    /// Recalls the delegations of a lock that is about to move, and asks its holders to leave.
    /// Returns false if the budget of the command does not suffice.
    fn review_leaving_lock(&mut self, context: &mut ApplyContext, name: &LockName) -> bool {
        if self.review_steps_left(context) == 0 || !self.recall_forbidden_delegations(context, name)
        {
            return false;
        }
        if self.is_evicted(name) {
            if !self.evict_lock(context, name) {
                return false;
            }
        } else if self.contended_locks.contains(name) {
            // The slot may have closed under the earlier table version, which did not serve the queue.
            context.schedule_queue(name, QueuePosition::FIRST);
            context.tries_to_check.insert(name.clone());
        }
        let Some(lock) = self.locks.get(name) else {
            return true;
        };
        let holders: Vec<ClaimRef> = lock.holders.claims().copied().take(64).collect();
        self.spend_review_steps(context, holders.len());
        if let Some(notice) = self.move_notice(name) {
            for holder in holders {
                self.ask_to_leave(context, holder, &notice);
            }
        }
        true
    }

    /// Refuses the waiting claims of a lock, and forgets it if it is free. Returns false if the budget does not suffice.
    fn evict_lock(&mut self, context: &mut ApplyContext, name: &LockName) -> bool {
        while let Some(waiter) = self.locks.get(name).and_then(|lock| lock.queue.first()) {
            let waiter = waiter.claim;
            if !context.budget.has_remaining() {
                return false;
            }
            let locks = self.claim(waiter).map(|claim| claim.locks.clone());
            let refusal = locks.and_then(|locks| self.placement_refusal(&locks));
            let Some(refusal) = refusal else {
                break;
            };
            self.end_refused_waiter(context, waiter, refusal);
        }
        self.forget_if_idle(context, name);
        true
    }

    /// What holders are told if their lock is about to move.
    pub(crate) fn move_notice(&self, name: &LockName) -> Option<Closure> {
        if !self.placement.is_closing(name) {
            return None;
        }
        let slot = self.placement.slot(HashSlot::of(name.as_str()));
        let SlotState::Closing {
            to,
            since,
            max_closed_ms,
            ..
        } = slot.state
        else {
            return None;
        };
        Some(Closure {
            reason: format!("the lock moves to cluster {to}").into(),
            operator: "sidelock fleet".into(),
            grace_ms: max_closed_ms,
            reopens: true,
            since,
            ..Closure::default()
        })
    }

    /// Removes a lock of a slot that leaves or arrives, if nobody uses it. If the command has changed the lock, the end of the
    /// command does this.
    pub(super) fn forget_if_idle(&mut self, context: &mut ApplyContext, name: &LockName) {
        let lock = self.locks.get(name).filter(|lock| lock.is_idle());
        if let Some(lock) = lock
            && !context.changed_locks.contains(name)
        {
            self.free_locks
                .remove(&lock.team, &(lock.revision, name.clone()), 1);
            self.forget_lock(context, name);
        }
    }

    /// For these tokens, the table does not know any more whether later grants followed.
    fn forget_tokens(&mut self, newest: NewestTokens) {
        let newest = newest.any.map_or(0, Token::get);
        let forgotten = &mut self.counters.newest_forgotten_token;
        *forgotten = (*forgotten).max(newest);
    }

    /// Removes a free lock.
    pub(crate) fn forget_lock(&mut self, context: &mut ApplyContext, name: &LockName) {
        let Some(lock) = self.locks.remove(name) else {
            return;
        };
        self.forget_tokens(lock.newest_tokens);
        if let Some(drained) = self.placement.unindex_lock(name) {
            context.effects.push(Effect::ClosingSlotChanged(drained));
        }
    }
}

/// Another cluster may have granted the lock.
fn grants_moved_locks() -> bool {
    mutants::is_active(Mutant::MovedLockGranted)
}
