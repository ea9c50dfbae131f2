//! Lets the log decide between a grant and a timeout: rule H1 of `docs/internals/protocol.md`.
//!
//! A cluster below table version 4 replies that it has found no claim. The sidecar then cancels the claim when its wait is over.

use crate::claims::claim::Claim;
use crate::claims::parts::withdrawal::Withdrawal;
use crate::ids::ClaimKey;
use crate::lock_manager::step::Step;
use crate::session::operation_queue::OperationPurpose;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_table::command::Operation;
use sidelock_table::duration::millis;
use sidelock_table::id::Seq;
use sidelock_table::reply::PreviousState;

impl Step<'_> {
    /// Takes the step of [`Withdrawal::next_step`].
    pub fn advance_withdrawal(&mut self, key: ClaimKey) {
        match self.claims.get(key).map(Claim::withdrawal) {
            Some(Withdrawal::Applied(_)) => self.join_queue(key),
            Some(Withdrawal::Deferred(_)) => self.join_in_turn(key),
            _ => {
                let sent = self.send_withdrawal(key);
                self.claims
                    .set_withdrawal(key, sent.unwrap_or(Withdrawal::Unplanned));
            }
        }
    }

    /// `None` if the cluster does not know the claim, or cannot decide.
    fn send_withdrawal(&mut self, key: ClaimKey) -> Option<Withdrawal> {
        if self.recovery.is_pending() || !self.session.may_grant(self.now) {
            return None;
        }
        if let Some(lock) = self.claims.get(key)?.local_lock() {
            // A claim with a batch behind it uses all of its time. The earlier waiters leave meanwhile, so the lock is delegated.
            let local = self.delegations.get(lock)?;
            let is_alone = local.waiter_count() == 1 || mutants::is_active(Mutant::BatchWithdrawn);
            local
                .request()
                .filter(|it| it.named_claim == key && is_alone)?;
            self.hand_over_lock(lock);
        }
        let claim = self.claims.get(key)?;
        let (seq, end) = (cluster_seq(claim)?, claim.wait_end()?);
        let operation = Operation::Withdraw {
            claim: seq,
            waited_ms: millis(end.since(claim.requested_at)),
        };
        self.send(operation, OperationPurpose::Withdraw(key, seq));
        Some(Withdrawal::Sent(end))
    }

    pub fn handle_withdrawal_reply(&mut self, key: ClaimKey, seq: Seq, found: PreviousState) {
        let is_current = |claim: &Claim| claim.is_withdrawing() && cluster_seq(claim) == Some(seq);
        match found {
            _ if !self.claims.is(key, is_current) => {}
            PreviousState::Waiting => self.finish_withdrawal(key),
            // The grant is on its way.
            PreviousState::Held => {}
            PreviousState::Gone => {
                self.claims.set_withdrawal(key, Withdrawal::Unplanned);
                self.respond_with_queued(key);
                self.handle_claim_timeouts(key);
            }
        }
    }

    /// The cluster no longer has a claim whose withdrawal was sent. The app gets its timeout when the wait is over.
    pub fn finish_withdrawal(&mut self, key: ClaimKey) {
        let Some(Withdrawal::Sent(end)) = self.claims.get(key).map(Claim::withdrawal) else {
            return;
        };
        self.claims.withdraw_request(key);
        if self.claims.is(key, Claim::is_durable) {
            self.remove_lease_call(key);
            self.forget_attempt(key);
        }
        self.claims.set_withdrawal(key, Withdrawal::Applied(end));
        // The app has repeated its request meanwhile.
        if self.claims.is(key, |it| it.callers.has_queueing()) {
            self.join_queue(key);
        }
        self.handle_claim_timeouts(key);
    }
}

fn cluster_seq(claim: &Claim) -> Option<Seq> {
    claim
        .lease
        .at_cluster()
        .map_or(claim.seq(), |lease| lease.seq)
}
