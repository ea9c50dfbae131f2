//! Handles timeouts: leases and waits that end, and requests that the cluster has not answered.

use crate::claims::claim::{Claim, ClaimPhase, NextTimeout};
use crate::claims::endings::Ending;
use crate::claims::parts::callers::WaitingCaller;
use crate::claims::parts::placement::Place;
use crate::delegations::local_lock::{LocalLock, LocalLockState};
use crate::ids::ClaimKey;
use crate::lock_manager::drain_stage::DrainStage;
use crate::lock_manager::responses::CallerResponse;
use crate::lock_manager::step::Step;
use crate::service::{ClaimError, ClaimReason, Outage};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_table::claim::EndCause;

impl Step<'_> {
    /// Does everything that is due for a claim. Each arm removes the cause of its timeout.
    pub fn handle_claim_timeouts(&mut self, key: ClaimKey) {
        while let Some((claim, timeout)) = self.claims.due_timeout(self.now, key) {
            match timeout {
                NextTimeout::CallerWait => self.end_due_waits(key),
                NextTimeout::QueueWait => self.cancel_claim(key, ClaimReason::WaitTimeout),
                NextTimeout::Attendance if claim.is_attended() => {
                    self.claims.extend_attendance(self.now, key)
                }
                NextTimeout::Attendance => self.cancel_claim(key, ClaimReason::Unattended),
                NextTimeout::Withdrawal => self.advance_withdrawal(key),
                NextTimeout::ClusterCall => {
                    self.claims.change_lease(key, |lease| lease.call_at = None);
                    self.continue_lease(key);
                }
                NextTimeout::Lease => {
                    let revoked = claim.lease.at_cluster().and_then(|lease| lease.ending);
                    let cause = revoked.unwrap_or(EndCause::LeaseExpired);
                    if claim.bindings.is_bound() {
                        self.cancel_waiters_of_frozen_client(key);
                    }
                    self.end_claim(key, Ending::Enforced(cause));
                }
                NextTimeout::HoldLimit => {
                    match claim.unrenewed_time(self.now) {
                        // A client that works renews after a third of the lease at the latest.
                        Some(time) if time >= claim.ttl * 2 / 3 => {
                            self.cancel_waiters_of_frozen_client(key)
                        }
                        Some(time) => self.claims.pass_on_unrenewed_time(key, time),
                        None => {}
                    }
                    self.end_claim(key, Ending::Enforced(EndCause::MaxHold));
                }
                NextTimeout::DrainDeadline if claim.is_watched() => self.note_use_in_drain(key),
                NextTimeout::DrainDeadline => self.end_claim(key, Ending::Drained),
                NextTimeout::MinHold => {
                    if let Some(seq) = claim.seq() {
                        let waited = claim.waited.unwrap_or_default();
                        self.send_release(seq, EndCause::Released, waited, claim.request.min_hold);
                    }
                    self.claims.reschedule_release(key, None);
                }
                NextTimeout::Forget => self.claims.remove(key),
            }
        }
    }

    /// The stream of this claim is open, but has not renewed it. Each of that client's waiters would block the lock for another lease.
    fn cancel_waiters_of_frozen_client(&mut self, key: ClaimKey) {
        if mutants::is_active(Mutant::FrozenWaitersGranted) {
            return;
        }
        // Newest first, so that the end of one waiter lets none of the others in.
        for waiter in self.claims.take_client_waiters(key).into_iter().rev() {
            // The packages before 0.5.0 claim again only after this reason.
            self.cancel_claim(waiter, ClaimReason::TtlExpired);
        }
    }

    /// Does everything that is due and has no timer in a claim.
    pub fn handle_other_timeouts(&mut self) {
        let extension = self.session.timeout_extension();
        while let Some(call) = self.calls.pop_due(self.now, extension) {
            self.fail_call(call);
        }
        while let Some(read) = self.reads.pop_due(self.now, extension) {
            self.respond_from_cache(&read);
        }
        self.request_moving_claims();
        self.handle_session_timeouts();
        self.send_give_backs();
        if self.drain.next_deadline().is_some_and(|at| at <= self.now) {
            *self.drain = DrainStage::Over;
        }
    }

    /// Callers have waited long enough. If they were the last, the claim ends.
    fn end_due_waits(&mut self, key: ClaimKey) {
        let is_slow = !self.session.timeout_extension().is_zero();
        self.fail_due_repetitions(key);
        let callers = self.claims.take_due_callers(self.now, key, is_slow);
        let error = match self.claims.is(key, Claim::is_requested) {
            _ if callers.is_empty() => return,
            true => self.no_reply_error(key),
            false => self.wait_timeout_error(key),
        };
        for caller in callers {
            let response = CallerResponse::Claim(Err(error.clone()));
            self.responses.respond(caller, response);
        }
        self.cancel_if_abandoned(key, ClaimReason::WaitTimeout);
    }

    /// An app has repeated the request of a waiter with `queue`, and the cluster has not replied. The claim goes on waiting, so
    /// the error must not say that it has failed.
    fn fail_due_repetitions(&mut self, key: ClaimKey) {
        let is_repeated = |it: &&Claim| it.queue_entry.is_some() && it.callers.has_queueing();
        let Some(claim) = self.claims.get(key).filter(is_repeated) else {
            return;
        };
        let error = self
            .errors
            .outage(self.session)
            .with_unknown_outcome(Some(claim.id.clone()));
        let is_due =
            |it: &mut WaitingCaller| it.wants_queued_response && it.reply_deadline <= self.now;
        for caller in self.claims.change_callers(key, |it| it.take_if(is_due)) {
            self.responses
                .respond(caller, CallerResponse::Claim(Err(error.clone().into())));
        }
    }

    fn no_reply_error(&mut self, key: ClaimKey) -> ClaimError {
        if let Some(slot) = self.moving_claims.slot_of(key) {
            return self.errors.moved(slot).into();
        }
        let is_taken = matches!(self.claims.live_lease(key), Some((_, lease)) if lease.is_taken);
        let has_leader = self.session.leader_stream().is_some();
        let was_queued = self.claims.is(key, |it| it.queue_entry.is_some());
        let error = if self.session.is_quorum_lost(self.now) || !has_leader {
            self.errors.outage(self.session)
        } else if is_taken
            && let ClaimError::WaitTimeout { contention, .. } = self.wait_timeout_error(key)
        {
            // The sidecar to which the lock is delegated has not reported whether it is in use.
            return ClaimError::Held(contention);
        } else if was_queued && !self.may_be_at_cluster(key) {
            // The wait has ended while the claim moved from the queue here to that of the cluster.
            return self.wait_timeout_error(key);
        } else if self.claims.is(key, |it| self.awaits_usage_report(it)) {
            self.errors.delegate_unreachable()
        } else if !self.session.operations().is_busy()
            || matches!(self.session.outage(), Outage::SlowDisk { .. })
        {
            self.errors.outage(self.session)
        } else {
            self.errors.overloaded(self.session)
        };
        match self.claims.get(key).filter(|_| self.may_be_at_cluster(key)) {
            Some(claim) => error.with_unknown_outcome(Some(claim.id.clone())).into(),
            None => error.into(),
        }
    }

    /// Whether the cluster has replied to a claim that is still undecided. Only a try waits like that, for the sidecar that has
    /// the delegation.
    fn awaits_usage_report(&self, claim: &Claim) -> bool {
        let is_queued = |lock: &LocalLock| matches!(lock.state, LocalLockState::Queued { .. });
        match claim.placement.place() {
            Place::LocalLock(lock) => self.delegations.get(lock).is_some_and(is_queued),
            Place::Cluster(seq) => seq < self.session.operations().first_unanswered(),
            Place::Nowhere => false,
        }
    }

    fn wait_timeout_error(&mut self, key: ClaimKey) -> ClaimError {
        let claim = self.claims.get(key).expect("its callers were just taken");
        let (waiters, holder) = match &claim.phase {
            ClaimPhase::Queued(report) => (report.claims_ahead, report.blocked_by.clone()),
            // The claim was granted, but the session is past its safe deadline.
            ClaimPhase::Withheld { .. } => return self.errors.jeopardy().into(),
            ClaimPhase::Requested | ClaimPhase::Held { .. } | ClaimPhase::Ended(_) => (0, None),
        };
        let waited = self.now.since(claim.requested_at);
        let Some(lock) = claim.request.locks.first().map(|lock| lock.name.clone()) else {
            return ClaimError::NotFound(claim.id.clone());
        };
        let mut contention = self.errors.contention(lock, holder, waiters);
        self.explain_timeout(key, claim, &mut contention);
        contention.is_own_lock = self.waits_for_itself(key);
        ClaimError::WaitTimeout { waited, contention }
    }
}
