//! Keeps the order of arrival for claims that wait at a sidecar, where the table does not see them.
//!
//! A request for a delegation reserves the arrival numbers behind its own. As soon as another claim queues behind the
//! request or the delegation, the table recalls it. The sidecar then sends its waiters, and they get the reserved numbers.
//! A writer never waits at a sidecar behind a shared request or delegation.

use crate::apply::policy::WAITERS_MAX;
use crate::claim::LockRequest;
use crate::collections::lock_queue::QueuePosition;
use crate::command::Acquire;
use crate::effect::Effect;
use crate::id::ClaimRef;
use crate::reply::OperationReply;
use crate::state::apply_context::ApplyContext;
use crate::state::delegation_state::DelegationState;
use crate::state::lock_table::{StoredKey, Table};
use crate::state::record_details::saturate;
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

impl Table {
    /// Applies [`crate::command::Operation::Delegate`].
    pub(crate) fn request_delegation(
        &mut self,
        context: &mut ApplyContext,
        request: ClaimRef,
        acquire: &Acquire,
        block_size: u32,
    ) -> OperationReply {
        let reply = self.acquire(context, request, acquire, block_size);
        if self.has(Feature::ReservedPlaces)
            && can_wait_at_sidecar(&acquire.locks)
            && let Some(claim) = self.claims.get_mut(&request)
        {
            let first = self.counters.last_arrival + 1;
            self.counters.last_arrival += u64::from(WAITERS_MAX);
            claim.extras.make_mut().reserved_arrivals = first..self.counters.last_arrival + 1;
            // A policy that forbids the delegation wants the table to see each claim.
            let is_forbidden = self.allowed_block_size(&acquire.locks, block_size) == 0;
            if is_forbidden && matches!(reply, OperationReply::Queued { .. }) {
                self.send_request_recall(context, request);
            }
        }
        reply
    }

    /// Applies [`crate::command::Operation::AcquireReserved`].
    pub(crate) fn acquire_reserved(
        &mut self,
        context: &mut ApplyContext,
        claim_ref: ClaimRef,
        acquire: &Acquire,
        request: ClaimRef,
        waited_ms: u64,
    ) -> OperationReply {
        let mut position = self.next_position(acquire.info.priority);
        if let Some(arrival) = self.take_reserved_arrival(request, &acquire.locks) {
            position.arrival = arrival;
        }
        let reply = self.acquire_at(context, claim_ref, acquire, 0, position);
        if let OperationReply::Queued { revision, .. } = &reply {
            self.add_details(*revision, |record| record.waited_ms = saturate(waited_ms));
        }
        reply
    }

    fn take_reserved_arrival(&mut self, request: ClaimRef, locks: &[LockRequest]) -> Option<u64> {
        let claim = self
            .claims
            .get_mut(&request)
            .filter(|_| uses_reserved_places())?;
        if !can_wait_at_sidecar(locks) || claim.locks.first()?.name != locks.first()?.name {
            return None;
        }
        let arrival = claim.extras.allocated_mut()?.reserved_arrivals.next()?;
        self.dirty_keys.insert(StoredKey::Claim(request));
        Some(arrival)
    }

    /// Recalls the requests for a delegation that wait right before a new claim. Those further ahead were recalled by
    /// their own successors. Other priorities do not matter: all claims behind a request have its priority.
    pub(crate) fn recall_requests_before(
        &mut self,
        context: &mut ApplyContext,
        locks: &[LockRequest],
        position: QueuePosition,
    ) {
        let first = QueuePosition {
            arrival: 0,
            ..position
        };
        for wanted in locks {
            let lock = self.locks.get(&wanted.name);
            let before = lock.and_then(|lock| lock.queue.range(first, position).next_back());
            if let Some(request) = before.map(|waiter| waiter.claim) {
                self.recall_request(context, request);
            }
        }
    }

    /// If the claim is a waiting request for a delegation, makes it a plain claim and notifies its sidecar.
    pub(crate) fn recall_request(&mut self, context: &mut ApplyContext, request: ClaimRef) {
        if let Some(&DelegationState::Requested {
            block_size: 1..,
            wait_reason,
        }) = self.delegation_state(request)
            && self.has_reserved_places(request)
            && recalls_requests()
        {
            self.remove_delegation_state(request);
            self.record_delegation_request(request, 0, wait_reason);
            self.send_request_recall(context, request);
        }
    }

    /// Whether local grants could pass waiters of the cluster before the recall arrives, if this request were delegated.
    pub(crate) fn would_pass_waiters(&self, request: ClaimRef, locks: &[LockRequest]) -> bool {
        let mut locks = locks
            .iter()
            .filter_map(|wanted| self.locks.get(&wanted.name));
        self.has_reserved_places(request) && locks.any(|lock| !lock.queue.is_empty())
    }

    fn has_reserved_places(&self, request: ClaimRef) -> bool {
        self.claims
            .get(&request)
            .is_some_and(|claim| claim.extras.reserved_arrivals.end > 0)
    }

    fn send_request_recall(&self, context: &mut ApplyContext, request: ClaimRef) {
        context.effects.push(Effect::Recalled {
            claim: request,
            revision: self.counters.revision,
            usage_requested: false,
            requested_by: None,
        });
    }
}

/// Claims on a semaphore, or on several locks, always wait in the cluster.
fn can_wait_at_sidecar(locks: &[LockRequest]) -> bool {
    matches!(locks, [only] if only.mode.limit().is_none())
}

fn uses_reserved_places() -> bool {
    !mutants::is_active(Mutant::ReservedPlacesIgnored)
}

fn recalls_requests() -> bool {
    !mutants::is_active(Mutant::WaitingRequestNotRecalled)
}
