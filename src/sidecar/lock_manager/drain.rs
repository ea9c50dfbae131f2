//! Ends or keeps claims when the sidecar stops in order (rule S12 in docs/internals/protocol.md).
//!
//! The sidecar cannot know whether its apps have ended: a pod that is deleted stops them first, a failed liveness probe does
//! not. So each claim holds for as long as its app uses it, and otherwise for as long as it would after a kill.

use super::silent_drain::SilentDrain;
use super::state::LockManager;
use crate::claims::claim::Claim;
use crate::claims::lifecycle::EndOptions;
use crate::ids::{CallerId, ClaimKey};
use crate::service::{ClaimReason, ClaimState, Unavailable};
use crate::session::operation_queue::OperationPurpose;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::claim::EndCause;
use sidelock_table::command::Operation;

/// The part of the session's TTL that a silent drain leaves for a next process to take over.
const TAKEOVER_TTL_DIVISOR: u32 = 3;

impl LockManager {
    /// Accepts no new claims from now on, and refuses those that wait.
    pub fn start_drain(&mut self, now: Instant) {
        self.is_draining = true;
        let waiting = self.claims.iter();
        let waiting = waiting.filter(|(_, claim)| claim.is_waiting());
        let waiting: Vec<ClaimKey> = waiting.map(|(key, _)| key).collect();
        for key in waiting {
            self.respond_to_claim_callers(key, &Err(Unavailable::Draining.into()));
            self.cancel_claim(now, key, ClaimReason::Draining);
        }
        for lock in self.delegations.start_drain() {
            self.return_delegation(now, lock);
        }
        self.process_local_locks(now);
        if !mutants::is_active(Mutant::DrainKeepsUnusedClaims) {
            self.limit_unused_holds(now);
        }
    }

    /// Closes the session, if it is open.
    pub fn close_session(&mut self, now: Instant) -> Option<CallerId> {
        if self.session.id().is_none() || self.recovery.is_pending() {
            return None;
        }
        let caller = self.responses.new_caller();
        self.session.push(
            now,
            Operation::CloseSession,
            OperationPurpose::CloseSession(caller),
        );
        Some(caller)
    }

    /// Claims for which a stop waits: first the dependent ones, then those in their minimum hold time.
    pub fn unfinished_claims(&self) -> u64 {
        match self.dependent_claims() {
            _ if self.silent_drain == Some(SilentDrain::Over) => 0,
            0 => self.claims_in_min_hold(),
            dependent => dependent,
        }
    }

    /// Whether the end of the session would end a claim, or its minimum hold time.
    pub fn needs_session(&self) -> bool {
        self.claims.in_session_count() > 0 || self.claims_in_min_hold() > 0
    }

    /// An app has asked for a claim, so it lives. The response promises less than the session's TTL.
    pub(super) fn note_use_in_drain(&mut self, now: Instant, key: ClaimKey) {
        let is_limited = |claim: &Claim| claim.is_held() && claim.drain_deadline.is_some();
        if !self.is_draining || !self.claims.get(key).is_some_and(is_limited) {
            return;
        }
        self.claims
            .set_drain_deadline(key, now + self.session.ttl());
        if self.silent_drain.take().is_some() {
            self.session.resume_renewals(now);
        }
    }

    /// Ends a claim that no app has used for the time that it was promised.
    pub(super) fn handle_drain_deadline(&mut self, now: Instant, key: ClaimKey) {
        if self.claims.get(key).is_some_and(Claim::is_watched) {
            return self.note_use_in_drain(now, key);
        }
        let how = EndOptions {
            state: ClaimState::Lost,
            reason: Some(ClaimReason::Draining),
            cause: Some(EndCause::SessionClosed),
            id_used_up: true,
            release_at: None,
        };
        self.end_claim(now, key, how);
    }

    pub(super) fn advance_drain(&mut self, now: Instant) {
        let stop_at = self.silent_drain.and_then(SilentDrain::next_deadline);
        if stop_at.is_some_and(|at| at <= now) {
            self.silent_drain = Some(SilentDrain::Over);
        }
    }

    /// No response so far has promised more than the session's safe deadline.
    fn limit_unused_holds(&mut self, now: Instant) {
        let ttl = self.session.ttl();
        let safe_deadline = self.session.safe_deadline(now);
        let held = self.held_claims();
        for key in &held {
            self.claims
                .set_drain_deadline(*key, safe_deadline.unwrap_or(now + ttl));
        }
        let is_watched = |key: &ClaimKey| self.claims.get(*key).is_some_and(Claim::is_watched);
        let has_other_work =
            self.dependent_claims() > held.len() as u64 || self.claims_in_min_hold() > 0;
        if let Some(deadline) = safe_deadline
            && !held.is_empty()
            && !has_other_work
            && !held.iter().any(is_watched)
        {
            self.session.pause_renewals(deadline);
            let wait = deadline
                .since(now)
                .saturating_sub(ttl / TAKEOVER_TTL_DIVISOR);
            let stop_at = self.recovery.is_enabled().then_some(now + wait);
            self.silent_drain = Some(SilentDrain::Waiting { stop_at });
        }
    }
}
