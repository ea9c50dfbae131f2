//! Lets the log decide between a grant and a timeout: rule H1 of `docs/internals/protocol.md`.
//!
//! A cluster below table version 4 replies that it has found no claim. The sidecar then cancels the claim when its wait is over.

use super::state::LockManager;
use crate::claims::claim::Claim;
use crate::claims::withdrawal::Withdrawal;
use crate::ids::ClaimKey;
use crate::session::operation_queue::OperationPurpose;
use sidelock_platform::clock::Instant;
use sidelock_table::command::Operation;
use sidelock_table::duration::millis;
use sidelock_table::id::Seq;
use sidelock_table::reply::{OperationReply, PreviousState};

impl LockManager {
    /// A claim has just been queued.
    pub(super) fn plan_withdrawal(&mut self, key: ClaimKey, claims_ahead: u32) {
        if let Some(claim) = self.claims.get(key) {
            let plan = Withdrawal::plan(
                claims_ahead,
                claim.request.wait,
                self.session.average_delay(),
            );
            self.claims.set_withdrawal(key, plan);
        }
    }

    /// Takes the step of [`Withdrawal::next_step`].
    pub(super) fn advance_withdrawal(&mut self, now: Instant, key: ClaimKey) {
        match self.claims.get(key).map(Claim::withdrawal) {
            Some(Withdrawal::Applied(_)) => self.join_queue(now, key),
            Some(Withdrawal::Deferred(_)) => self.join_in_turn(now, key),
            _ => {
                let sent = self.send_withdrawal(now, key);
                self.claims
                    .set_withdrawal(key, sent.unwrap_or(Withdrawal::Unplanned));
            }
        }
    }

    /// `None` if the cluster does not know the claim, or cannot decide.
    fn send_withdrawal(&mut self, now: Instant, key: ClaimKey) -> Option<Withdrawal> {
        if self.recovery.is_pending() || !self.session.may_grant(now) {
            return None;
        }
        if let Some(lock) = self.claims.get(key)?.local_lock() {
            self.delegations
                .get(lock)?
                .request()
                .filter(|it| it.named_claim == key)?;
            self.hand_over_lock(now, lock);
        }
        let claim = self.claims.get(key)?;
        let (seq, end) = (cluster_seq(claim)?, claim.wait_end()?);
        let operation = Operation::Withdraw {
            claim: seq,
            waited_ms: millis(end.since(claim.requested_at)),
        };
        self.session
            .push(now, operation, OperationPurpose::Withdraw(key, seq));
        Some(Withdrawal::Sent(end))
    }

    pub(super) fn handle_withdrawal_reply(
        &mut self,
        now: Instant,
        key: ClaimKey,
        seq: Seq,
        reply: Option<&OperationReply>,
    ) {
        let is_current = |claim: &Claim| claim.is_withdrawing() && cluster_seq(claim) == Some(seq);
        let Some(OperationReply::Ended { previous_state, .. }) =
            reply.filter(|_| self.claims.get(key).is_some_and(is_current))
        else {
            return;
        };
        match previous_state {
            PreviousState::Waiting => self.finish_withdrawal(now, key),
            // The grant is on its way.
            PreviousState::Held => {}
            PreviousState::Gone => {
                self.claims.set_withdrawal(key, Withdrawal::Unplanned);
                self.handle_claim_timeouts(now, key);
            }
        }
    }

    /// The cluster no longer has a claim whose withdrawal was sent. The app gets its timeout when the wait is over.
    pub(super) fn finish_withdrawal(&mut self, now: Instant, key: ClaimKey) {
        let Some(Withdrawal::Sent(end)) = self.claims.get(key).map(Claim::withdrawal) else {
            return;
        };
        self.claims.withdraw_request(key);
        if let Some(call) = self.claims.change_lease(key, |lease| lease.call.take()) {
            call.and_then(|call| self.remove_call(call));
            self.forget_attempt(key);
        }
        self.claims.set_withdrawal(key, Withdrawal::Applied(end));
        self.handle_claim_timeouts(now, key);
    }
}

fn cluster_seq(claim: &Claim) -> Option<Seq> {
    claim
        .lease
        .at_cluster()
        .map_or(claim.seq(), |lease| lease.seq)
}
