//! The minimum hold of a claim that its app has released.
//!
//! The cluster keeps it, because the sidecar may end with its app. A cluster below table version 3 replies that it has found
//! no claim. The sidecar then keeps the claim in its session, and releases it when the time is over.

use super::responses::AwaitedReply;
use super::state::LockManager;
use crate::claims::claim::ClaimPhase;
use crate::ids::ClaimKey;
use crate::service::ReleaseAnswer;
use crate::session::operation_queue::OperationPurpose;
use sidelock_platform::clock::Instant;
use sidelock_table::command::{KeepMinHold, Operation};
use sidelock_table::duration::millis;
use sidelock_table::id::Seq;
use sidelock_table::reply::{OperationReply, PreviousState};

impl LockManager {
    /// Asks the cluster to keep the rest of the minimum hold. Returns the reply to wait for, if it has asked.
    pub(super) fn send_min_hold(&mut self, now: Instant, key: ClaimKey) -> Option<AwaitedReply> {
        // The hold is sent when the cluster's list is compared with the inherited claims.
        let claim = self
            .claims
            .get(key)
            .filter(|_| !self.recovery.is_pending())?;
        let ClaimPhase::Ended(outcome) = &claim.phase else {
            return None;
        };
        let left = outcome.release_at?.since(now);
        let keep = KeepMinHold {
            claim: claim.seq()?,
            left_ms: left
                .as_micros()
                .div_ceil(1_000)
                .try_into()
                .unwrap_or(u32::MAX),
            held_ms: millis(claim.request.min_hold.saturating_sub(left)),
        };
        let seq = keep.claim;
        let purpose = OperationPurpose::KeepMinHold(seq);
        self.session
            .push(now, Operation::KeepMinHold(keep), purpose);
        Some(AwaitedReply::MinHold(seq))
    }

    pub(super) fn handle_min_hold_reply(&mut self, claim: Seq, reply: Option<&OperationReply>) {
        if let Some(OperationReply::Ended {
            previous_state: PreviousState::Held,
            ..
        }) = reply
            && let Some(key) = self.claims.key_by_seq(claim)
        {
            self.claims.reschedule_release(key, None);
            self.claims.forget_seq(claim);
        }
        self.responses
            .finish_release(AwaitedReply::MinHold(claim), &Ok(ReleaseAnswer::Released));
    }
}
