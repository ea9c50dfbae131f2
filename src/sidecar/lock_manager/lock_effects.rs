//! Carries out the actions that follow from a change of a lock at this sidecar: grants, requests, returns.
//!
//! A change only marks the lock as unsettled. [`LockManager::process_local_locks`] then carries out one action after
//! the other until nothing is left to do. Only the public methods of the lock manager call it, at their end. So an
//! action can change further locks without calling itself.

use super::state::LockManager;
use crate::claims::store::Claims;
use crate::delegations::local_lock::{LocalHolder, LocalLock};
use crate::delegations::next_action::{Blocker, LockAction, NewWaiter};
use crate::delegations::retention_policy::FIRST_BLOCK_TOKENS;
use crate::delegations::store::{Delegations, RequestAgain};
use crate::ids::{ClaimKey, LocalLockId};
use crate::service::{ClaimError, ClaimRequest, LockContention};
use crate::session::operation_queue::{OperationPurpose, RequestTarget, TracedOperation};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::claim::{ClaimSummary, Mode};
use sidelock_table::command::{Acquire, DelegationReturn, Operation, RetainedClaim};
use sidelock_table::duration::millis;
use sidelock_table::id::{ClaimRef, Seq, SessionId, Token};
use sidelock_wire::queries::NamePrefix;

impl LockManager {
    /// Does everything that follows from the changes of locks so far.
    pub(super) fn process_local_locks(&mut self, now: Instant) {
        let may_grant = self.session.may_grant(now);
        while let Some(action) = self.delegations.next_action(now, may_grant) {
            match action {
                LockAction::Request(lock) => self.request_again(now, lock),
                LockAction::Grant { key, token, facts } => {
                    self.claims.note_local_grant(now, key, facts);
                    self.grant_claim(now, key, vec![token]);
                }
                LockAction::Wait(waiter) => self.queue_or_refuse(now, waiter),
                LockAction::Abandon(request) => self.abandon_grant(now, request),
                LockAction::Return { lock, ended } => {
                    let seq = self.return_delegation(now, lock);
                    if let (Some(key), Some(seq)) = (ended, seq) {
                        self.claims.set_return_seq(key, seq);
                    }
                }
                LockAction::HandOver(lock) => self.hand_over_lock(now, lock),
                LockAction::RefillTokens { .. } | LockAction::ReportInUse { .. } => {
                    self.push_lock_operation(now, action)
                }
            }
        }
    }

    /// Moves a claim into the wait queue, or refuses it if it prefers that.
    fn queue_or_refuse(&mut self, now: Instant, waiter: NewWaiter) {
        let holder = match waiter.blocked_by {
            Blocker::Local(key, delegation) => self.claim_summary(key, delegation).map(Box::new),
            Blocker::Remote(summary) => summary,
        };
        if self.claims.would_wait(waiter.key) {
            return self.handle_queued(now, waiter.key, waiter.claims_ahead, holder);
        }
        let refused = Err(ClaimError::Held(LockContention {
            lock: waiter.lock,
            holder,
            waiters: waiter.waiter_count.saturating_sub(1),
            retry_after: self.retry_estimator.for_held_lock(waiter.waiter_count),
            policy: None,
            is_own_lock: self.waits_for_itself(waiter.key),
        }));
        self.refuse_claim(now, waiter.key, &refused);
    }

    /// Sends an operation about a lock whose reply changes no claim.
    fn push_lock_operation(&mut self, now: Instant, action: LockAction) {
        let info = |key| self.claims.get(key).map(|claim| claim.info());
        let (operation, purpose) = match action {
            LockAction::ReportInUse { delegation, holder } => {
                let operation = info(holder).map(|claim_info| Operation::ReportInUse {
                    delegation,
                    info: claim_info,
                });
                (operation, OperationPurpose::Notify)
            }
            LockAction::RefillTokens {
                lock,
                delegation,
                count,
            } => {
                let operation = Operation::RefillTokens {
                    delegation,
                    block_size: count,
                };
                (Some(operation), OperationPurpose::RefillTokens(lock))
            }
            _ => return,
        };
        if let Some(operation) = operation {
            self.session.push(now, operation, purpose);
        }
    }

    /// Returns a delegation that nobody uses. Claims that still wait are requested again, and this request is numbered
    /// before the return. Otherwise claims elsewhere would overtake them, whatever their priorities.
    pub(super) fn return_delegation(&mut self, now: Instant, lock: LocalLockId) -> Option<Seq> {
        let back = self.delegations.build_return(now, lock);
        let next = self.delegations.get(lock).and_then(LocalLock::next_waiter);
        self.request_again(now, lock);
        if let Some(next) = next {
            self.number_request_now(lock, next.key);
        }
        Some(self.session.push_return(now, back?).1)
    }

    /// Requests a lock for the claims that wait for it, or removes it if there are none.
    fn request_again(&mut self, now: Instant, lock: LocalLockId) {
        match self.delegations.request_again(now, lock) {
            RequestAgain::Removed => {}
            RequestAgain::Together => {
                self.session
                    .push_request(now, RequestTarget::LocalLock(lock));
            }
            RequestAgain::Separately => self.hand_over_lock(now, lock),
        }
    }

    /// Numbers the request of the claim that is next, if the claim would wait.
    fn number_request_now(&mut self, lock: LocalLockId, next: ClaimKey) {
        let Self {
            claims,
            delegations,
            session,
            name_prefix,
            ..
        } = self;
        let (target, would_wait) = match delegations.get(lock) {
            Some(lock_with_request) => (
                RequestTarget::LocalLock(lock),
                lock_with_request
                    .waiting_claims()
                    .any(|key| claims.would_wait(key)),
            ),
            None => (RequestTarget::Claim(next), claims.would_wait(next)),
        };
        if would_wait {
            session.assign_seq_now(target, |seq| {
                build_request(claims, delegations, name_prefix, target, seq)
            });
        }
    }

    /// Hands over all locks that would keep a new claim from getting its locks at the cluster: those with the same
    /// names, and those of other claims of the same owner.
    pub(super) fn hand_over_conflicting_locks(&mut self, now: Instant, request: &ClaimRequest) {
        let of_owner = self.claims.of_owner(request);
        let of_owner = of_owner.filter_map(|claim| claim.local_lock());
        let with_same_name = request.locks.iter().flat_map(|wanted| {
            self.delegations
                .conflicting_local_locks(wanted, request.priority)
        });
        let locks: Vec<LocalLockId> = of_owner.chain(with_same_name).collect();
        for lock in locks {
            self.hand_over_lock(now, lock);
        }
    }

    /// From now on, the cluster knows all claims on a lock by name. Claims that hold are named in the return of the
    /// delegation.
    pub(super) fn hand_over_lock(&mut self, now: Instant, lock: LocalLockId) {
        let Some(handed_over) = self.delegations.hand_over(now, lock) else {
            return;
        };
        let taken_over = handed_over.request.as_ref().filter(|(_, fits)| *fits);
        let named = taken_over.map(|(request, _)| request.named_claim);
        // The waiters go first, because their reserved places end with the request or the delegation.
        for key in handed_over.waiting {
            if named != Some(key) {
                self.request_by_name(now, key, handed_over.reserved_by);
            }
        }
        match handed_over.request {
            Some((request, true)) => self.claims.take_over_request(
                request.named_claim,
                request.seq,
                request.may_be_queued,
            ),
            Some((request, false)) => self.abandon_grant(now, request.seq),
            None => {}
        }
        if let Some(back) = handed_over.delegation_return {
            self.return_with_holders(now, back, &handed_over.holders);
        }
    }

    /// Moves a claim from the wait queue here to its place in the cluster's queue.
    fn request_by_name(&mut self, now: Instant, key: ClaimKey, reserved_by: Option<Seq>) {
        let target = RequestTarget::Claim(key);
        self.claims.restart_request(key);
        self.session.push_request(now, target);
        // A try needs no place, and must not be refused because of what this sidecar is about to give up.
        let Some(request) = reserved_by.filter(|_| self.claims.would_wait(key)) else {
            return;
        };
        self.session.assign_seq_now(target, |seq| {
            self.claims.start_request(key, seq)?;
            let acquire = build_acquire(&self.claims, key, &self.name_prefix, true)?;
            let traceparent = self.claims.get(key)?.trace.traceparent.clone();
            let waited = now.since(self.claims.get(key)?.requested_at);
            let operation = Operation::AcquireReserved {
                acquire,
                request,
                waited_ms: millis(waited),
            };
            Some((operation, traceparent))
        });
    }

    fn return_with_holders(
        &mut self,
        now: Instant,
        mut back: DelegationReturn,
        holders: &[LocalHolder],
    ) {
        let retained = holders.iter().filter(|_| retains_holders());
        let retained = retained.filter_map(|holder| {
            let claim = self.retained_claim(now, holder.key, holder.mode, holder.token)?;
            Some((holder.key, claim))
        });
        let mut retained: Vec<(ClaimKey, RetainedClaim)> = retained.collect();
        // The last one continues the entry of the delegation in the history. That must be the claim that the cluster
        // has granted.
        retained.sort_by_key(|(key, _)| {
            let claim = self.claims.get(*key);
            claim.is_some_and(|claim| !claim.granted_locally)
        });
        let (keys, retained): (Vec<_>, Vec<_>) = retained.into_iter().unzip();
        back.retained = retained;
        let (seqs, _) = self.session.push_return(now, back);
        for (key, seq) in keys.into_iter().zip(seqs) {
            self.claims.place_in_cluster(key, seq);
        }
    }

    /// A claim that the cluster knows by name was granted as a delegation. The sidecar returns the delegation, and the
    /// claim keeps the lock.
    pub(super) fn convert_to_plain_claim(&mut self, now: Instant, delegation: Seq, token: Token) {
        let key = self.claims.key_by_seq(delegation);
        let claim = key.and_then(|key| self.claims.get(key));
        // If the claim has ended, its release is on its way to the cluster.
        let (Some(key), Some(claim)) = (key, claim.filter(|claim| !claim.has_ended())) else {
            return;
        };
        let mode = claim.request.locks[0].mode;
        let retained = self.retained_claim(now, key, mode, token);
        let back = DelegationReturn {
            delegation,
            newest_token: Some(token),
            newest_exclusive_token: (mode == Mode::Exclusive).then_some(token),
            grant_count: 0,
            retained: retained.into_iter().collect(),
            ended: Vec::new(),
            has_more: false,
            sent_at_ms: 0,
        };
        let operation = Operation::ReturnDelegation(back);
        let purpose = OperationPurpose::ReturnDelegation(1);
        let seq = self.session.push(now, operation, purpose);
        self.claims.renumber(key, delegation, seq);
    }

    /// A claim as the return of its delegation names it.
    pub(super) fn retained_claim(
        &self,
        now: Instant,
        key: ClaimKey,
        mode: Mode,
        token: Token,
    ) -> Option<RetainedClaim> {
        let claim = self.claims.get(key)?;
        let held_ms = millis(claim.held_for(now));
        Some(RetainedClaim {
            info: claim.info(),
            mode,
            token,
            metadata: claim.request.metadata.clone(),
            waited_ms: millis(claim.waited.unwrap_or_default()),
            granted_at_ms: now.as_millis().saturating_sub(held_ms),
            held_ms,
        })
    }

    /// A claim of this sidecar as others see it.
    fn claim_summary(&self, key: ClaimKey, delegation: Seq) -> Option<ClaimSummary> {
        let info = self.claims.get(key)?.info();
        Some(ClaimSummary {
            claim: ClaimRef {
                session: self.session.id().unwrap_or(SessionId(0)),
                seq: delegation,
            },
            info,
            identity: self.session.identity().clone(),
        })
    }
}

/// The request that leaves under this number. `None` if it is not needed any more.
pub(super) fn build_request(
    claims: &mut Claims,
    delegations: &mut Delegations,
    name_prefix: &NamePrefix,
    target: RequestTarget,
    seq: Seq,
) -> Option<TracedOperation> {
    match target {
        RequestTarget::Claim(key) => {
            claims.start_request(key, seq)?;
            let claim = claims.get(key)?;
            let acquire = build_acquire(claims, key, name_prefix, claim.would_wait())?;
            let traceparent = claim.trace.traceparent.clone();
            Some((Operation::Acquire(acquire), traceparent))
        }
        RequestTarget::LocalLock(lock) => {
            let would_wait = |key| claims.would_wait(key);
            let request = delegations.start_request(lock, seq, would_wait)?;
            let key = request.named_claim;
            let operation = Operation::Delegate {
                acquire: build_acquire(claims, key, name_prefix, request.may_be_queued)?,
                block_size: FIRST_BLOCK_TOKENS,
            };
            let traceparent = claims.get(key)?.trace.traceparent.clone();
            Some((operation, traceparent))
        }
    }
}

pub(super) fn build_acquire(
    claims: &Claims,
    key: ClaimKey,
    name_prefix: &NamePrefix,
    wait: bool,
) -> Option<Acquire> {
    let claim = claims.get(key)?;
    let request = &claim.request;
    let value = claim.unpublished_value.clone();
    Some(Acquire {
        info: claim.info(),
        // The names were checked when the claim was created.
        locks: name_prefix.prefixed_locks(&request.locks).ok()?,
        wait,
        metadata: request.metadata.clone(),
        value: value.or_else(|| request.value.clone()),
    })
}

fn retains_holders() -> bool {
    !mutants::is_active(Mutant::ReturnFreesHeld)
}
