//! Keeps the surplus waiters of an overloaded lock at this sidecar: rule H5 of `docs/internals/protocol.md`.
//!
//! For its app, a deferred claim is queued like any other. The cluster does not know it.

use std::time::Duration;

use crate::claims::claim::{Claim, QueueReport};
use crate::claims::long_queues::{Admission, WaitOutcome};
use crate::claims::parts::withdrawal::Withdrawal;
use crate::claims::reports::is_cancelled;
use crate::durable::calls::CallResult;
use crate::ids::ClaimKey;
use crate::lock_manager::step::Step;
use crate::service::ClaimRequest;
use crate::telemetry_event::TelemetryEvent;
use sidelock_platform::clock::Instant;
use sidelock_table::reply::DurableReply;

/// The ids of deferred durable claims are looked up together, so that they share one confirmation of the leader.
const LOOKUP_INTERVAL_MS: u64 = 40;

impl Step<'_> {
    /// Defers a new claim if it has almost no chance of its lock. Returns whether it did.
    pub fn defer_if_surplus(&mut self, key: ClaimKey) -> bool {
        let Some(claim) = self.claims.get(key).filter(|it| self.can_defer(it)) else {
            return false;
        };
        match self.long_queues.admit(self.now, key, &claim.request) {
            Admission::Join(earlier) => {
                for key in earlier {
                    self.join_queue(key);
                }
                false
            }
            Admission::Defer(until, report) => {
                self.defer(key, until, report);
                true
            }
        }
    }

    /// A claim with `queue` gets its position from the cluster. A wait in a batch or for a delegated lock costs the cluster nothing.
    fn can_defer(&self, claim: &Claim) -> bool {
        let request = &claim.request;
        !request.queue && !request.wait.is_zero() && !self.can_wait_locally(request)
    }

    fn can_wait_locally(&self, request: &ClaimRequest) -> bool {
        let lock = request
            .locks
            .first()
            .and_then(|it| self.delegations.find(&it.name));
        lock.is_some_and(|it| it.can_refuse_waiters() && !it.is_semaphore())
            && self.delegations.is_local(self.now, request)
    }

    fn defer(&mut self, key: ClaimKey, until: Instant, report: QueueReport) {
        let lookup_at = self.now.as_millis().next_multiple_of(LOOKUP_INTERVAL_MS);
        let lookup_at = Instant::from_boot(Duration::from_millis(lookup_at));
        self.claims.prepare_deferral(key, lookup_at);
        self.telemetry.record(|| TelemetryEvent::WaiterDeferred);
        self.enter_queued_phase(key, report);
        self.claims.set_withdrawal(key, Withdrawal::Deferred(until));
    }

    /// Requests a deferred claim whose timer has fired, or sets the timer again if too many claims are joining.
    pub fn join_in_turn(&mut self, key: ClaimKey) {
        let claim = self.claims.get(key);
        match claim.and_then(|claim| self.long_queues.postpone_join(self.now, key, claim)) {
            Some(at) => self.claims.set_withdrawal(key, Withdrawal::Deferred(at)),
            None => self.join_queue(key),
        }
    }

    /// Requests a claim that waits outside of the cluster's queue.
    pub fn join_queue(&mut self, key: ClaimKey) {
        if let Some(claim) = self.claims.get(key) {
            self.long_queues.record_join(self.now, key, claim);
        }
        let is_deferred = self.claims.is(key, Claim::is_deferred);
        self.claims.restart_request(key);
        // In the cluster's queue, the claim would recall its own sidecar's delegation.
        let stays_here = |Claim { request, .. }: &Claim| {
            self.can_wait_locally(request) && self.claims.of_owner(request).nth(1).is_none()
        };
        match is_deferred && self.claims.is(key, stays_here) {
            true => _ = self.enqueue_locally(key),
            false => self.request_claim(key),
        }
    }

    /// A claim has stopped waiting. Deferred claims may take its place.
    pub fn record_wait_outcome(&mut self, key: ClaimKey, how: WaitOutcome) {
        self.settle_blame(key);
        if let Some(claim) = self.claims.get(key) {
            // Their timers request them, because a request that fails at once would end a wait again.
            for successor in self.long_queues.record_outcome(self.now, key, claim, how) {
                self.claims
                    .set_withdrawal(successor, Withdrawal::Deferred(self.now));
            }
        }
    }

    /// If the cluster knows the id of a deferred durable claim, the request is a repetition, and the claim may hold already.
    pub fn handle_lookup_reply(&mut self, key: ClaimKey, result: &CallResult) {
        let is_new = match result {
            Ok(DurableReply::Unknown) => true,
            Ok(DurableReply::Found(report)) => is_cancelled(report),
            _ => false,
        };
        if !self.claims.is(key, Claim::is_deferred) {
            self.continue_lease(key);
        } else if !is_new {
            self.join_queue(key);
        }
    }
}
