//! Carries out the actions that follow from a change of a lock at this sidecar: grants, requests, returns.

use super::turns::offer_turn;
use crate::claims::claim::{Claim, QueueReport};
use crate::claims::parts::callers::Callers;
use crate::claims::store::Claims;
use crate::delegations::local_lock::LocalLock;
use crate::delegations::next_action::{Blocker, LockAction, NewWaiter};
use crate::delegations::store::{Delegations, FIRST_BLOCK_TOKENS, RequestAgain};
use crate::ids::{ClaimKey, LocalLockId};
use crate::lock_manager::step::Step;
use crate::recovery::record::LatestTokens;
use crate::service::{ClaimError, ClaimRequest, LockContention};
use crate::session::operation_queue::{OperationPurpose, RequestTarget, TracedOperation};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_queries::NamePrefix;
use sidelock_table::claim::Mode;
use sidelock_table::command::{DelegationReturn, Operation};
use sidelock_table::duration::millis;
use sidelock_table::id::{Seq, Token};

impl Step<'_> {
    /// The end of each step calls this until no action is left.
    pub fn carry_out(&mut self, action: LockAction) {
        match action {
            LockAction::Request(lock) => self.request_again(lock),
            LockAction::Grant { key, token, facts } => {
                self.claims.note_local_grant(self.now, key, facts);
                self.grant_claim(key, vec![token]);
            }
            LockAction::Wait(waiter) => self.queue_or_refuse(waiter),
            LockAction::Abandon(request) => self.abandon_grant(request),
            LockAction::Return { lock, ended } => {
                if let (Some(seq), Some(key)) = (self.return_delegation(lock), ended) {
                    self.claims.change_placement(key, |it| it.await_return(seq));
                }
            }
            LockAction::ServeInTurn(lock, claim) => _ = self.serve_in_turn(lock, claim),
            LockAction::ReportEndInTurn(lock) => self.report_turn(lock, None),
            LockAction::HandOver(lock) => _ = self.hand_over_lock(lock),
            LockAction::RefillTokens {
                lock,
                delegation,
                count: block_size,
            } => {
                let operation = Operation::RefillTokens {
                    delegation,
                    block_size,
                };
                self.send(operation, OperationPurpose::RefillTokens(lock));
            }
            LockAction::ReportInUse { delegation, holder } => {
                if let Some(info) = self.claims.get(holder).map(Claim::info) {
                    let operation = Operation::ReportInUse { delegation, info };
                    self.send(operation, OperationPurpose::Notify);
                }
            }
        }
    }

    /// Moves a claim into the wait queue, or refuses it if it prefers that.
    fn queue_or_refuse(&mut self, waiter: NewWaiter) {
        if let Some(claim) = self.claims.get(waiter.key).filter(|it| it.queue)
            && let Some(lock) = self.batching_lock(waiter.key)
            && !mutants::is_active(Mutant::BatchedWaiterAcknowledged)
        {
            return self
                .delegations
                .delay_response(self.now, lock, waiter.key, claim.wait_end());
        }
        let holder = match waiter.blocked_by {
            Blocker::Local(key, delegation) => {
                let info = self.claims.get(key).map(Claim::info);
                info.map(|info| Box::new(self.session.summary(delegation, info)))
            }
            Blocker::Remote(summary) => summary,
        };
        if self.claims.would_wait(waiter.key) {
            if let Some(lock) = self.claims.get(waiter.key).and_then(Claim::local_lock) {
                self.delegations.record_queue(lock);
                self.session.report_soon(self.now);
            }
            return self.handle_queued(waiter.key, QueueReport::new(waiter.claims_ahead, holder));
        }
        let count = waiter.waiter_count;
        let contention = LockContention {
            waiters: count.saturating_sub(1),
            is_own_lock: self.waits_for_itself(waiter.key),
            ..self.errors.contention(waiter.lock, holder, count)
        };
        self.refuse_claim(waiter.key, ClaimError::Held(contention));
    }

    /// The lock behind whose queued request a claim waits.
    pub fn batching_lock(&self, key: ClaimKey) -> Option<LocalLockId> {
        let lock = self.claims.get(key)?.local_lock()?;
        self.delegations.get(lock)?.is_batched(key).then_some(lock)
    }

    /// Returns a delegation that nobody uses. Claims that still wait are requested again, and these requests are numbered
    /// before the return. Otherwise a read could miss them, and claims elsewhere would overtake them, whatever their priorities.
    pub fn return_delegation(&mut self, lock: LocalLockId) -> Option<Seq> {
        if self.delegations.get(lock)?.waiter_count() > 1 {
            return self.hand_over_lock(lock);
        }
        let back = self.delegations.build_return(lock);
        let next = self.delegations.get(lock).and_then(LocalLock::next_waiter);
        self.request_again(lock);
        if let Some(next) = next {
            self.number_request_now(lock, next.key);
        }
        Some(self.session.push_return(self.now, back?).1)
    }

    /// Requests a lock for the claims that wait for it, or removes it if there are none.
    fn request_again(&mut self, lock: LocalLockId) {
        match self.delegations.request_again(self.now, lock) {
            RequestAgain::Removed => {}
            RequestAgain::Together => {
                self.session
                    .push_request(self.now, RequestTarget::LocalLock(lock));
            }
            RequestAgain::Separately => _ = self.hand_over_lock(lock),
        }
    }

    /// Numbers the request of the claim that is next, if the claim would wait.
    fn number_request_now(&mut self, lock: LocalLockId, next: ClaimKey) {
        let would_wait = |key| self.claims.would_wait(key);
        let target = match self.delegations.get(lock) {
            Some(it) if it.waiting_claims().any(would_wait) => RequestTarget::LocalLock(lock),
            None if would_wait(next) => RequestTarget::Claim(next),
            _ => return,
        };
        self.session.assign_seq_now(target, |seq| {
            build_request(self.claims, self.delegations, self.name_prefix, target, seq)
        });
    }

    /// Hands over all locks that would keep a new claim from getting its locks at the cluster: those with the same
    /// names, and those of other claims of the same owner.
    pub fn hand_over_conflicting_locks(&mut self, request: &ClaimRequest) {
        let of_owner = self.claims.of_owner(request);
        let of_owner = of_owner.filter_map(|claim| claim.local_lock());
        let with_same_name = request.locks.iter().flat_map(|wanted| {
            self.delegations
                .conflicting_local_locks(wanted, request.priority)
        });
        let locks: Vec<LocalLockId> = of_owner.chain(with_same_name).collect();
        for lock in locks {
            self.hand_over_lock(lock);
        }
    }

    /// Hands over the local lock of a claim, if it has one.
    pub fn hand_over_claim(&mut self, key: ClaimKey) {
        if let Some(lock) = self.claims.get(key).and_then(Claim::local_lock) {
            self.hand_over_lock(lock);
        }
    }

    /// From now on, the cluster knows all claims on a lock by name. Claims that hold are named in the return of the
    /// delegation, whose number is the result.
    pub fn hand_over_lock(&mut self, lock: LocalLockId) -> Option<Seq> {
        let handed_over = self.delegations.hand_over(lock)?;
        let taken_over = handed_over.request.as_ref().filter(|(_, fits)| *fits);
        let named = taken_over.map(|(request, _)| request.named_claim);
        // The waiters go first, because their reserved places end with the request or the delegation.
        for key in handed_over.waiting {
            if named != Some(key) {
                self.request_by_name(key, handed_over.reserved_by);
            }
        }
        match handed_over.request {
            Some((request, true)) => self.claims.take_over_request(
                request.named_claim,
                request.seq,
                request.may_be_queued,
            ),
            Some((request, false)) => self.abandon_grant(request.seq),
            None => {}
        }
        let back = handed_over.delegation_return?;
        let holders = handed_over.holders.iter().filter(|_| retains_holders());
        let mut holders: Vec<_> = holders.map(|it| (it.key, it.mode, it.token)).collect();
        // The last one continues the entry of the delegation in the history. That must be the claim that the cluster
        // has granted.
        let is_from_cluster = |claim: &Claim| !claim.placement.granted_locally();
        holders.sort_by_key(|(key, ..)| self.claims.is(*key, is_from_cluster));
        Some(self.return_with_holders(back, holders))
    }

    /// Moves a claim from the wait queue here to its place in the cluster's queue.
    pub fn request_by_name(&mut self, key: ClaimKey, reserved_by: Option<Seq>) {
        let target = RequestTarget::Claim(key);
        if !self.claims.is(key, Claim::is_requested) {
            self.claims
                .change_callers(key, Callers::keep_wait_deadlines);
        }
        self.claims.restart_request(key);
        self.session.push_request(self.now, target);
        // A try needs no place, and must not be refused because of what this sidecar is about to give up.
        let Some(request) = reserved_by.filter(|_| self.claims.would_wait(key)) else {
            return;
        };
        self.session.assign_seq_now(target, |seq| {
            let claim = start_request(self.claims, self.delegations, key, seq)?;
            let operation = Operation::AcquireReserved {
                acquire: claim.to_acquire(self.name_prefix, true)?,
                request,
                waited_ms: millis(self.now.since(claim.requested_at)),
            };
            Some((operation, claim.trace.traceparent.clone()))
        });
    }

    /// Returns a delegation. Its holders keep the lock as plain claims.
    pub fn return_with_holders(
        &mut self,
        mut back: DelegationReturn,
        holders: Vec<(ClaimKey, Mode, Token)>,
    ) -> Seq {
        let mut keys = Vec::new();
        for (key, mode, token) in holders {
            if let Some(claim) = self.claims.get(key) {
                keys.push(key);
                back.retained.push(claim.to_retained(self.now, mode, token));
            }
        }
        let (seqs, return_seq) = self.session.push_return(self.now, back);
        for (key, seq) in keys.into_iter().zip(seqs) {
            self.claims.place_in_cluster(key, seq);
        }
        return_seq
    }

    /// A claim that the cluster knows by name was granted as a delegation. The sidecar returns the delegation, and the
    /// claim keeps the lock.
    pub fn convert_to_plain_claim(&mut self, key: ClaimKey, delegation: Seq, token: Token) {
        // If the claim has ended, its release is on its way to the cluster.
        let Some(claim) = self.claims.live(key) else {
            return;
        };
        let mode = claim.request.locks[0].mode;
        let mut latest = LatestTokens::default();
        latest.record(token, mode);
        let mut back = latest.into_return(delegation);
        back.retained.push(claim.to_retained(self.now, mode, token));
        let operation = Operation::ReturnDelegation(back);
        let purpose = OperationPurpose::ReturnDelegation(1);
        let seq = self.send(operation, purpose);
        self.claims.renumber(key, delegation, seq);
    }
}

/// The request that leaves under this number. `None` if it is not needed any more.
pub fn build_request(
    claims: &mut Claims,
    delegations: &mut Delegations,
    name_prefix: &NamePrefix,
    target: RequestTarget,
    seq: Seq,
) -> Option<TracedOperation> {
    match target {
        RequestTarget::Claim(key) => {
            let claim = start_request(claims, delegations, key, seq)?;
            let acquire = claim.to_acquire(name_prefix, claim.would_wait())?;
            Some((Operation::Acquire(acquire), claim.trace.traceparent.clone()))
        }
        RequestTarget::LocalLock(lock) => {
            let would_wait = |key| claims.would_wait(key);
            let request = delegations.start_request(lock, seq, would_wait)?;
            let claim = offer_turn(claims, delegations, request.named_claim)?;
            let operation = Operation::Delegate {
                acquire: claim.to_acquire(name_prefix, request.may_be_queued)?,
                block_size: FIRST_BLOCK_TOKENS,
            };
            Some((operation, claim.trace.traceparent.clone()))
        }
    }
}

fn start_request<'a>(
    claims: &'a mut Claims,
    delegations: &Delegations,
    key: ClaimKey,
    seq: Seq,
) -> Option<&'a Claim> {
    claims.start_request(key, seq)?;
    offer_turn(claims, delegations, key)
}

fn retains_holders() -> bool {
    !mutants::is_active(Mutant::ReturnFreesHeld)
}
