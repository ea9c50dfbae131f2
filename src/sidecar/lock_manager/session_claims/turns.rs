//! Serves the waiters of a turn: rule S24 of `docs/internals/protocol.md`.
//!
//! A waiter is a claim of the cluster until its grant, and holds under the delegation from then on.

use std::time::Duration;

use crate::claims::claim::Claim;
use crate::claims::store::Claims;
use crate::delegations::local_lock::{EndReport, LocalLock};
use crate::delegations::store::Delegations;
use crate::ids::{ClaimKey, LocalLockId};
use crate::lock_manager::step::Step;
use crate::session::operation_queue::OperationPurpose;
use crate::telemetry_event::TelemetryEvent;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_table::claim::{EndCause, Mode};
use sidelock_table::command::{Operation, ServedWaiter};
use sidelock_table::duration::millis;
use sidelock_table::id::{Seq, Token};
use sidelock_table::reply::DelegationGrant;

impl Step<'_> {
    /// The cluster has granted a claim as a turn. `None` if the grant is outdated.
    pub fn handle_turn(&mut self, turn: DelegationGrant) -> Option<()> {
        let (seq, token) = (turn.grant.claim.seq, *turn.grant.tokens.first()?);
        if let Some(lock) = self.delegations.find_by_seq(seq) {
            self.delegations.get(lock)?.request()?;
            self.hand_over_lock(lock);
        }
        let key = self.claims.key_by_seq(seq)?;
        let claim = self.claims.get(key)?;
        // Without the flag, a release may be under way that ends the delegation.
        let can_start = (claim.placement.accepts_turn() || ignores_releases())
            && (claim.has_ended() || is_alone(self.claims, claim))
            && self.session.may_grant(self.now);
        if !can_start {
            return self.handle_cluster_grant(seq, turn.grant, Some(turn.block));
        }
        let name = claim.request.locks.first()?.name.clone();
        let unused = claim.has_ended().then(|| EndReport {
            claim_info: claim.info(),
            cause: EndCause::GrantTooLate,
            waited: claim.waited.unwrap_or_default(),
            held: Duration::ZERO,
            ended_at: self.now,
        });
        self.claims.claim_if_newer(seq, turn.grant.revision)?;
        let waiters = self.known_waiters(&turn.turn);
        let lock = self
            .delegations
            .start_turn(self.now, name, &turn, key, waiters);
        if unused.is_none() {
            self.grant_in_turn(key, lock, token);
            return Some(());
        }
        self.telemetry
            .record(|| TelemetryEvent::LocalGrantUndelivered);
        self.delegations.leave(self.now, lock, key, unused);
        Some(())
    }

    /// The waiters with their modes. The list ends at a request for an ordinary delegation, which may get that after the turn, and
    /// at a claim that an earlier process has requested.
    fn known_waiters(&self, turn: &[Seq]) -> Vec<(Seq, Mode)> {
        let mut waiters = Vec::new();
        for seq in turn {
            match self
                .claims
                .key_by_seq(*seq)
                .and_then(|key| self.claims.get(key))
            {
                Some(claim) if claim.placement.accepts_turn() => {
                    waiters.push((*seq, claim.request.locks[0].mode))
                }
                None if self.delegations.find_by_seq(*seq).is_none() => {}
                Some(_) | None => break,
            }
        }
        waiters
    }

    /// `None` if the claim gets no grant.
    pub fn serve_in_turn(&mut self, lock: LocalLockId, seq: Seq) -> Option<()> {
        let key = self.claims.key_by_seq(seq)?;
        // A withdrawal reaches the table before the turn ends.
        let stays = |it: &&Claim| it.is_waiting() && !it.is_withdrawing();
        let claim = self.claims.get(key).filter(stays)?;
        if !is_alone(self.claims, claim) {
            self.delegations.end_turn(lock);
            return None;
        }
        let waited_ms = millis(self.now.since(claim.requested_at));
        let mode = claim.request.locks[0].mode;
        let token = self.delegations.grant_in_turn(lock, key, mode)?;
        self.report_turn(
            lock,
            Some(ServedWaiter {
                claim: seq,
                token,
                waited_ms,
            }),
        );
        self.grant_in_turn(key, lock, token);
        Some(())
    }

    pub fn report_turn(&mut self, lock: LocalLockId, next: Option<ServedWaiter>) {
        if let Some(report) = self.delegations.report_turn(self.now, lock, next) {
            self.send(Operation::ReportTurn(report), OperationPurpose::Notify);
        }
    }

    fn grant_in_turn(&mut self, key: ClaimKey, lock: LocalLockId, token: Token) {
        self.claims.withdraw_request(key);
        self.claims.place_at_local_lock(key, lock);
        if let Some(facts) = self
            .delegations
            .get(lock)
            .and_then(LocalLock::facts_of_turn)
        {
            self.claims.note_local_grant(self.now, key, facts);
        }
        self.handle_grant(key, vec![token]);
    }

    /// A forced break takes the waiters of a turn out of the cluster's queue. Returns whether the claim may be one of them; it is then
    /// requested again. If it was a deadlock's victim instead, the cluster finds that deadlock again.
    pub fn requeue_after_break(&mut self, key: ClaimKey) -> bool {
        let may_be_in_turn = |it: &Claim| it.is_waiting() && it.placement.accepts_turn();
        if !self.claims.is(key, may_be_in_turn) {
            return false;
        }
        if self.claims.is(key, Claim::is_withdrawing) {
            self.finish_withdrawal(key);
        } else {
            self.claims.withdraw_request(key);
            self.request_by_name(key, None);
        }
        true
    }

    /// The cluster has kept a turn whose first claim was cancelled. Ends it, unless it is in use.
    pub fn release_unused_turn(&mut self, seq: Seq) {
        if self.delegations.find_by_seq(seq).is_none() {
            self.abandon_grant(seq);
        }
    }
}

/// Notes in a claim whether the request that is about to leave accepts a turn. A claim for an election holds for too long to gain
/// anything.
pub fn offer_turn<'a>(
    claims: &'a mut Claims,
    delegations: &Delegations,
    key: ClaimKey,
) -> Option<&'a Claim> {
    let claim = claims.get(key)?;
    let request = &claim.request;
    let accepts_turn = delegations.can_grant(request)
        && request.locks[0].mode.limit().is_none()
        && claim.would_wait()
        && !request.is_candidate()
        && is_alone(claims, claim);
    claims.change_placement(key, |it| it.set_accepts_turn(accepts_turn));
    claims.get(key)
}

/// Only the cluster can find deadlocks, so it must grant the claims of an owner that has several.
fn is_alone(claims: &Claims, claim: &Claim) -> bool {
    claims.of_owner(&claim.request).nth(1).is_none()
        || mutants::is_active(Mutant::TurnHidesDeadlock)
}

fn ignores_releases() -> bool {
    mutants::is_active(Mutant::ReleasedTurnUsed)
}
