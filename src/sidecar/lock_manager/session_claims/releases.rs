//! Reports the ends of the session's claims to the cluster.
//!
//! The cluster keeps the minimum hold of a released claim, because the sidecar may end with its app. A cluster below table
//! version 3 replies that it has found no claim. The sidecar then keeps the claim in its session, and releases it when the time
//! is over.

use std::time::Duration;

use crate::ids::ClaimKey;
use crate::lock_manager::responses::AwaitedReply;
use crate::lock_manager::step::Step;
use crate::service::ReleaseAnswer;
use crate::session::operation_queue::OperationPurpose;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_table::claim::EndCause;
use sidelock_table::command::{KeepMinHold, Operation, Release};
use sidelock_table::duration::millis;
use sidelock_table::id::Seq;
use sidelock_table::reply::PreviousState;

impl Step<'_> {
    /// Reports the end of a claim to the cluster.
    pub fn send_release(&mut self, claim: Seq, cause: EndCause, waited: Duration, held: Duration) {
        let key = self.claims.key_by_seq(claim);
        let keeps_turn =
            key.is_some_and(|key| self.claims.is(key, |it| it.placement.accepts_turn()));
        if self.recovery.is_pending() {
            return; // The end is reported when its list is compared with the inherited claims.
        }
        let release = Operation::Release(Release {
            claim,
            cause,
            waited_ms: millis(waited),
            held_ms: millis(held),
            keeps_turn,
        });
        self.send(release, OperationPurpose::Release(claim));
    }

    /// Ends what the cluster has granted, or may still grant, although nobody needs it any more.
    pub fn abandon_grant(&mut self, claim: Seq) {
        if releases_late_grants() {
            let cause = EndCause::GrantTooLate;
            self.send_release(claim, cause, Duration::ZERO, Duration::ZERO);
        }
    }

    pub fn handle_release_reply(&mut self, seq: Seq, found: Option<PreviousState>) {
        let key = self.claims.key_by_seq(seq);
        self.claims.forget_seq(seq);
        if found.is_none() {
            self.release_unused_turn(seq);
        }
        let mut result = Ok(ReleaseAnswer::Released);
        if let Some(key) = key.filter(|_| found == Some(PreviousState::Gone))
            && self.claims.revoke_released(key)
            && let Some(claim) = self.claims.get(key)
        {
            result = Err(self.ended_error(claim));
        }
        self.responses
            .finish_release(AwaitedReply::Release(seq), &result);
    }

    /// Asks the cluster to keep the rest of the minimum hold.
    pub fn send_min_hold(&mut self, key: ClaimKey, seq: Seq) {
        // Otherwise the hold is sent when the cluster's list is compared with the inherited claims.
        if !self.recovery.is_pending()
            && let Some(claim) = self.claims.get(key)
            && let Some(release_at) = claim.outcome().and_then(|it| it.release_at)
        {
            let left = release_at.since(self.now);
            let keep = Operation::KeepMinHold(KeepMinHold {
                claim: seq,
                left_ms: u32::try_from(left.as_micros().div_ceil(1_000)).unwrap_or(u32::MAX),
                held_ms: millis(claim.request.min_hold.saturating_sub(left)),
            });
            self.send(keep, OperationPurpose::KeepMinHold(seq));
        }
    }

    pub fn handle_min_hold_reply(&mut self, claim: Seq, found: Option<PreviousState>) {
        if found == Some(PreviousState::Held)
            && let Some(key) = self.claims.key_by_seq(claim)
        {
            self.claims.reschedule_release(key, None);
            self.claims.forget_seq(claim);
        }
        self.responses
            .finish_release(AwaitedReply::MinHold(claim), &Ok(ReleaseAnswer::Released));
    }
}

fn releases_late_grants() -> bool {
    !mutants::is_active(Mutant::LateGrantKept)
}
