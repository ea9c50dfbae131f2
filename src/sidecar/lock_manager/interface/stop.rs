//! Stops the sidecar in order, and reports what the stop still waits for. The rules are in `lifecycle/drain.rs`.

use crate::ids::CallerId;
use crate::lock_manager::drain_stage::DrainStage;
use crate::lock_manager::state::LockManager;
use crate::session::operation_queue::OperationPurpose;
use sidelock_platform::clock::Instant;
use sidelock_table::command::Operation;

impl LockManager {
    /// Accepts no new claims from now on, and refuses those that wait.
    pub fn start_drain(&mut self, now: Instant) {
        self.step(now).begin_drain();
    }

    /// Closes the session, if it is open.
    pub fn close_session(&mut self, now: Instant) -> Option<CallerId> {
        if self.session.id().is_none() || self.recovery.is_pending() {
            return None;
        }
        let caller = self.responses.new_caller();
        let purpose = OperationPurpose::CloseSession(caller);
        self.session.push(now, Operation::CloseSession, purpose);
        Some(caller)
    }

    /// Whether the sidecar accepts no new claims because it stops.
    pub fn is_draining(&self) -> bool {
        self.drain.has_started()
    }

    /// Whether the cluster has answered everything, and nothing waits to be sent.
    pub fn is_idle(&self) -> bool {
        self.session.operations().is_idle()
            && !self.recovery.is_pending()
            && self.pending_give_backs() == 0
    }

    /// Claims for which a stop waits: first the dependent ones, then those in their minimum hold time.
    pub fn unfinished_claims(&self) -> u64 {
        match self.dependent_claims() {
            _ if self.drain == DrainStage::Over => 0,
            0 => self.claims_in_min_hold(),
            dependent => dependent,
        }
    }

    /// Whether the end of the session would end a claim, or its minimum hold time.
    pub fn needs_session(&self) -> bool {
        self.claims.in_session_count() > 0 || self.claims_in_min_hold() > 0
    }

    /// Claims that need this sidecar, and grants that it has yet to give back.
    pub fn dependent_claims(&self) -> u64 {
        self.claims.dependent_count() + self.pending_give_backs()
    }

    /// Requests for durable claims that no app waits for, and that the cluster has not undone yet.
    pub fn pending_give_backs(&self) -> u64 {
        self.give_backs.pending_count()
    }

    /// Released claims whose minimum hold time is not over. Walks over all claims.
    pub fn claims_in_min_hold(&self) -> u64 {
        self.claims.in_min_hold_count()
    }
}
