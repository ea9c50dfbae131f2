//! A closing slot turns new claims away, and serves the earlier ones as usual. Places in a queue and votes cannot move to
//! another cluster, so they keep the slot in use. If the slot opens again, nothing was lost.

use super::hash_slot::HashSlot;
use super::last_values::LastValue;
use super::moves::REVIEWED_LOCKS_MAX;
use super::placement::SlotState;
use crate::claim::{ClaimSummary, LockRequest};
use crate::collections::lock_queue::QueuePosition;
use crate::effect::Effect;
use crate::id::{ClaimRef, LockName};
use crate::reply::Refusal;
use crate::state::apply_context::ApplyContext;
use crate::state::lock_table::Table;
use crate::version::Feature;

impl Table {
    /// Whether the slot of a lock closes without [`Feature::SlotsDrain`].
    pub(crate) fn is_evicted(&self, name: &LockName) -> bool {
        self.placement.is_closing(name) && !self.has(Feature::SlotsDrain)
    }

    /// As [`Self::placement_refusal`], but a closing slot admits claims that have waited outside of its queues: at a sidecar
    /// with a reserved place, or for consent.
    pub(crate) fn placement_refusal_at(
        &mut self,
        claim: ClaimRef,
        locks: &[LockRequest],
        position: QueuePosition,
    ) -> Option<Refusal> {
        if self.placement.serves_all_slots() {
            return None;
        }
        let is_reserved = position.arrival <= self.counters.last_arrival;
        let is_admitted = |request: &LockRequest| {
            let slot = self
                .placement
                .stored_slot(HashSlot::of(request.name.as_str()));
            match slot.map(|slot| &slot.state) {
                None | Some(SlotState::Open) => true,
                Some(SlotState::Closing { since, .. }) => {
                    is_reserved || claim.is_durable() && claim.durable_revision() < *since
                }
                Some(SlotState::Away { .. }) => false,
            }
        };
        match self.has(Feature::SlotsDrain) && locks.iter().all(is_admitted) {
            true => None,
            false => self.placement_refusal(locks),
        }
    }

    /// Asks a new holder to leave if one of its locks is about to move.
    pub(crate) fn announce_move(
        &mut self,
        context: &mut ApplyContext,
        holder: ClaimRef,
        locks: &[LockRequest],
    ) {
        if let Some(notice) = locks.iter().find_map(|lock| self.move_notice(&lock.name)) {
            self.ask_to_leave(context, holder, &notice);
        }
    }

    /// A lock has become free, so its slot may be ready to leave.
    pub(crate) fn report_free_lock(&self, context: &mut ApplyContext, name: &LockName) {
        if self.placement.is_closing(name) {
            let slot = HashSlot::of(name.as_str());
            context.effects.push(Effect::ClosingSlotChanged(slot));
        }
    }

    /// Claims that keep a slot in use: the first one of each lock, then those that await consent.
    pub fn slot_users(&self, slot: HashSlot) -> impl Iterator<Item = (&LockName, ClaimSummary)> {
        let locks = self.placement.locks_of(slot, None);
        let live = locks.filter_map(move |name| {
            let claim = self.blocking_claim(name, None)?;
            Some((name, self.claim_summary(claim)))
        });
        live.chain(self.consents_in(slot))
    }

    fn consents_in(&self, slot: HashSlot) -> impl Iterator<Item = (&LockName, ClaimSummary)> {
        self.pending_consents().filter_map(move |pending| {
            let mut names = pending.take.acquire.locks.iter().map(|lock| &lock.name);
            let name = names.find(|name| HashSlot::of(name.as_str()) == slot)?;
            Some((name, pending.summary()))
        })
    }

    /// The last value of each lock in a slot that a Redis client has held.
    fn values_in(&self, slot: HashSlot) -> Vec<LastValue> {
        let values = self.placement.locks_of(slot, None).filter_map(|name| {
            let [newest, _] = self.lock(name)?.value_checksums;
            (newest != 0).then(|| LastValue::new(name, newest))
        });
        values.collect()
    }

    /// Forgets some free locks of a closing slot, unless it is in use. Returns whether nothing is left of the slot. The search
    /// passes at most [`crate::views::verify_token::FREE_LOCKS_MAX`] locks.
    pub(super) fn clear_unused_slot(&mut self, context: &mut ApplyContext, slot: HashSlot) -> bool {
        if self.has(Feature::SlotsDrain) {
            let is_used = |name: &LockName| self.lock(name).is_some_and(|lock| !lock.is_idle());
            if self.placement.locks_of(slot, None).any(is_used)
                || self.consents_in(slot).next().is_some()
            {
                return false;
            }
            // All at once, so that the values of this move never push each other out.
            self.add_last_values(slot, &self.values_in(slot));
            let free = self.placement.locks_of(slot, None).take(REVIEWED_LOCKS_MAX);
            let free: Vec<LockName> = free.cloned().collect();
            for name in &free {
                self.forget_if_idle(context, name);
            }
            context.effects.push(Effect::ClosingSlotChanged(slot));
        }
        !self.placement.is_in_use(slot)
    }
}
