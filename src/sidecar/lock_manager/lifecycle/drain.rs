//! Ends or keeps claims when the sidecar stops in order (rule S12 in docs/internals/protocol.md).
//!
//! The sidecar cannot know whether its apps have ended: a pod that is deleted stops them first, a failed liveness probe does
//! not. So each claim holds for as long as its app uses it, and otherwise for as long as it would after a kill.

use crate::claims::claim::Claim;
use crate::ids::ClaimKey;
use crate::lock_manager::drain_stage::DrainStage;
use crate::lock_manager::step::Step;
use crate::service::{ClaimReason, Unavailable};
use sidelock_mutants::{self as mutants, Mutant};

/// The part of the session's TTL that a silent drain leaves for a next process to take over.
const TAKEOVER_TTL_DIVISOR: u32 = 3;

impl Step<'_> {
    /// Accepts no new claims from now on, and refuses those that wait.
    pub fn begin_drain(&mut self) {
        if !self.drain.has_started() {
            *self.drain = DrainStage::Renewing;
        }
        for key in self.claims.keys_where(Claim::is_waiting) {
            self.respond_to_claim_callers(key, Err(Unavailable::Draining.into()));
            self.cancel_claim(key, ClaimReason::Draining);
        }
        for lock in self.delegations.start_drain() {
            self.return_delegation(lock);
        }
        if !mutants::is_active(Mutant::DrainKeepsUnusedClaims) {
            self.limit_unused_holds();
        }
    }

    /// An app has asked for a claim, so it lives. The response promises less than the session's TTL.
    pub fn note_use_in_drain(&mut self, key: ClaimKey) {
        let is_limited = |claim: &Claim| claim.is_held() && claim.drain_deadline.is_some();
        if !self.drain.has_started() || !self.claims.is(key, is_limited) {
            return;
        }
        self.claims
            .set_drain_deadline(key, self.now + self.session.ttl());
        if std::mem::replace(self.drain, DrainStage::Renewing) != DrainStage::Renewing {
            self.session.resume_renewals(self.now);
        }
    }

    /// No response so far has promised more than the session's safe deadline.
    fn limit_unused_holds(&mut self) {
        let ttl = self.session.ttl();
        let safe_deadline = self.session.safe_deadline(self.now);
        let held = self.claims.held_in_session();
        for key in &held {
            self.claims
                .set_drain_deadline(*key, safe_deadline.unwrap_or(self.now + ttl));
        }
        let is_watched = |key: &ClaimKey| self.claims.is(*key, Claim::is_watched);
        let has_other_work = self.claims.dependent_count() > held.len() as u64
            || self.give_backs.pending_count() > 0
            || self.claims.in_min_hold_count() > 0;
        if let Some(deadline) = safe_deadline
            && !held.is_empty()
            && !has_other_work
            && !held.iter().any(is_watched)
        {
            self.session.pause_renewals(deadline);
            let wait = deadline
                .since(self.now)
                .saturating_sub(ttl / TAKEOVER_TTL_DIVISOR);
            let stop_at = self.recovery.is_enabled().then_some(self.now + wait);
            *self.drain = DrainStage::Silent(stop_at);
        }
    }
}
