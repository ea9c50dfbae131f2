//! Admits a new claim, and decides whether it waits at this sidecar or goes to the cluster.

use std::time::Duration;

use super::self_waits::same_exclusive_lock;
use crate::claims::access::Repeat;
use crate::claims::claim::Claim;
use crate::claims::parts::callers::WaitingCaller;
use crate::claims::parts::placement::Place;
use crate::claims::parts::withdrawal::Withdrawal;
use crate::durable::calls::Access;
use crate::ids::{CallerId, ClaimKey, LocalLockId};
use crate::lock_manager::calls::lookups::repeat_answer;
use crate::lock_manager::responses::{ClaimResult, Completion};
use crate::lock_manager::step::Step;
use crate::service::{ClaimError, ClaimRequest, SidecarMode, TraceContext, Unavailable};
use crate::session::operation_queue::RequestTarget;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::memory_budget::{MemoryUse, Priority};
use sidelock_table::apply::policy::WAITERS_MAX;
use sidelock_table::id::{ClaimId, OwnerId};

/// Live claims of a sidecar, also without a memory budget. The limit is far above what one pod uses.
const CLAIMS_MAX: usize = 2_000_000;

impl Step<'_> {
    /// Returns the caller that waits for the claim, and where the claim is.
    pub fn create_claim(
        &mut self,
        id: &ClaimId,
        mut request: ClaimRequest,
        trace: TraceContext,
    ) -> Result<(CallerId, Place), ClaimError> {
        self.check_admission(self.claims.bytes_for(id, &request, &trace))?;
        for lock in &request.locks {
            self.name_prefix
                .add(&lock.name)
                .map_err(ClaimError::Invalid)?;
        }
        let outer_claim = self.find_outer_claim(&request);
        if let Some(outer) = outer_claim.filter(|_| request.waits_forever()) {
            let info = request.claim_info(id, &trace.linkable_id());
            if let Some(edge) = self.self_wait_edge(outer, &request, info) {
                self.report_self_wait(outer, &edge);
                if request.owner.as_ref().is_some_and(OwnerId::is_call_stack) {
                    return Err(ClaimError::Deadlock(vec![edge]));
                }
            }
        }
        if request.has_implicit_owner() && !self.suits_implicit_owner(&request) {
            request.owner = None;
        }
        let owner_has_claims = self.claims.owner_has_claims(&request);
        // Only the cluster can find deadlocks, so it must know the claims of an owner that has several.
        let is_local = !owner_has_claims && self.delegations.is_local(self.now, &request);
        if is_local && self.delegations.is_queue_full(&request.locks[0]) {
            return Err(ClaimError::QueueFull {
                lock: request.locks[0].name.clone(),
                waiters_max: WAITERS_MAX,
                policy: "".into(),
            });
        }
        let needs_request = !is_local || self.delegations.needs_request(&request.locks[0]);
        if needs_request && !self.session.has_capacity() {
            return Err(self.errors.overloaded(self.session).into());
        }
        if !is_local {
            self.hand_over_conflicting_locks(&request);
        }
        let caller = self.new_waiting_caller(&request);
        let mut claim = Claim::new(id.clone(), request, trace, self.now);
        claim.callers.add(caller);
        claim.outer_claim = outer_claim;
        let key = self.claims.insert(claim);
        // The wait of an owner with other claims may close a deadlock, which only the cluster can find.
        let is_deferred = !owner_has_claims && self.defer_if_surplus(key);
        if is_local && !is_deferred {
            return Ok((caller.id, Place::LocalLock(self.enqueue_locally(key))));
        }
        if !is_deferred {
            self.request_claim(key);
        }
        Ok((caller.id, Place::Nowhere))
    }

    pub fn enqueue_locally(&mut self, key: ClaimKey) -> LocalLockId {
        let claim = self.claims.get(key).expect("the caller has found it");
        let (wanted, priority) = (&claim.request.locks[0], claim.request.priority);
        let lock = self.delegations.enqueue(self.now, key, wanted, priority);
        self.claims.place_at_local_lock(key, lock);
        lock
    }

    pub fn repeat_claim(
        &mut self,
        key: ClaimKey,
        request: &ClaimRequest,
    ) -> Completion<ClaimResult> {
        if let Some(claim) = self.claims.get(key).filter(|it| it.has_ended()) {
            return Completion::Ready(Err(self.ended_error(claim)));
        }
        let is_batched = self.batching_lock(key).is_some();
        let caller = self.new_waiting_caller(request);
        match self
            .claims
            .repeat(self.now, key, request, caller, is_batched)
        {
            Ok(Repeat::Waits) => {
                // The state directory does not keep the outer claim.
                let outer_claim = self.find_outer_claim(request);
                self.claims.set_outer_claim(key, outer_claim);
                if request.queue {
                    self.show_waiter_to_reads(key);
                }
                // A caller that does not want to wait gets its response at once.
                self.handle_claim_timeouts(key);
                return Completion::Pending(caller.id);
            }
            Ok(Repeat::Answered) => {}
            Err(error) => return Completion::Ready(Err(error)),
        }
        let claim = self.claims.get(key).expect("it is live");
        if claim.is_durable() {
            // The claim may have ended through another sidecar.
            return self.read_at_cluster(&claim.id.clone(), Duration::ZERO, Access::Repeat);
        }
        Completion::Ready(repeat_answer(self.claim_view(claim)))
    }

    /// Once an app has the response that its claim is queued, reads must find the claim.
    fn show_waiter_to_reads(&mut self, key: ClaimKey) {
        if let Some(lock) = self.batching_lock(key) {
            self.hand_over_lock(lock);
        } else if let Some(Withdrawal::Deferred(_) | Withdrawal::Applied(_)) =
            self.claims.get(key).map(Claim::withdrawal)
        {
            self.join_queue(key);
        }
    }

    /// Requests a claim from the cluster by name, in the way that its lease needs.
    pub fn request_claim(&mut self, key: ClaimKey) {
        match self.claims.is(key, Claim::is_durable) {
            true => self.continue_lease(key),
            false => self
                .session
                .push_request(self.now, RequestTarget::Claim(key)),
        }
    }

    /// Whether the sidecar accepts new claims of any kind that take so many bytes.
    pub fn check_admission(&mut self, bytes: usize) -> Result<(), ClaimError> {
        if self.drain.has_started() {
            return Err(Unavailable::Draining.into());
        }
        match self.session.mode(self.now) {
            SidecarMode::Normal => {}
            SidecarMode::Jeopardy => return Err(self.errors.jeopardy().into()),
            SidecarMode::ReadOnly => return Err(self.errors.outage(self.session).into()),
        }
        if self.claims.live_count() >= CLAIMS_MAX as u64 {
            return Err(self.errors.overloaded(self.session).into());
        }
        self.check_memory(bytes)
    }

    /// Whether claims may grow by so many bytes.
    pub fn check_memory(&mut self, bytes: usize) -> Result<(), ClaimError> {
        if self.has_memory_for(bytes) {
            return Ok(());
        }
        self.promises.forget_ended(self.now);
        let checked = self
            .memory
            .check(MemoryUse::Claims, bytes, Priority::Normal);
        Ok(checked.map_err(Unavailable::MemoryFull)?)
    }

    pub fn has_memory_for(&self, bytes: usize) -> bool {
        self.memory
            .has_room(MemoryUse::Claims, bytes, Priority::Normal)
            || mutants::is_active(Mutant::ClaimsBeyondBudget)
    }

    /// A claim that outlives its block of code would cause false deadlocks. For a second claim on an exclusive lock, see
    /// [`super::self_waits`].
    fn suits_implicit_owner(&self, request: &ClaimRequest) -> bool {
        let mut others = self.claims.of_owner(request);
        !request.is_durable
            && request.min_hold.is_zero()
            && others.all(|other| same_exclusive_lock(other, request).is_none())
    }

    fn new_waiting_caller(&mut self, request: &ClaimRequest) -> WaitingCaller {
        let no_quorum_after = self.session.no_quorum_after();
        let reply_timeout = match request.queue {
            true => no_quorum_after,
            false => no_quorum_after.max(request.wait),
        };
        WaitingCaller {
            id: self.responses.new_caller(),
            wait_deadline: self.now + request.wait,
            reply_deadline: self.now + reply_timeout,
            slow_reply_deadline: self.now + reply_timeout.max(no_quorum_after * 2),
            wants_queued_response: request.queue,
            is_willing_to_wait: request.queue || !request.wait.is_zero(),
        }
    }
}
