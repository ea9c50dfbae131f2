//! Closures: nobody is granted a lock under a closed prefix. Waiting claims are refused, delegations are recalled, and holders
//! are asked to leave.

use std::sync::Arc;

use super::claim_lifecycle::EndDetails;
use super::policy::{closures_are_enforced, longest_prefix};
use crate::claim::{EndCause, LockRequest};
use crate::command::Closure;
use crate::durable::view::LeaveRequest;
use crate::effect::Effect;
use crate::id::{ClaimRef, LockName, Revision};
use crate::reply::Refusal;
use crate::state::apply_context::ApplyContext;
use crate::state::lock_table::{CLAIM_IS_LIVE, ClaimStage, HistoryEvent, StoredKey, Table};
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

/// How many holders of one lock are asked to leave. A lock with more holders is shared by programs that need no notice each.
const NOTIFIED_HOLDERS_MAX: usize = 1_024;

impl Table {
    /// All closures, by prefix.
    pub fn closures(&self) -> impl Iterator<Item = (&Arc<str>, &Closure)> {
        self.closures.iter()
    }

    /// Closes or opens all locks under a prefix.
    pub(crate) fn set_closure(
        &mut self,
        context: &mut ApplyContext,
        prefix: &Arc<str>,
        closure: Option<&Closure>,
    ) {
        let since = self.next_revision();
        match closure {
            Some(closure) => {
                let closure = Closure {
                    since,
                    is_revoking: false,
                    forces: closure.forces && self.has(Feature::NestedClosures),
                    ..closure.clone()
                };
                self.closures.insert(prefix.clone(), closure);
            }
            None => _ = self.closures.remove(prefix),
        }
        self.review_closure(context, prefix);
    }

    /// Revokes what is still held, or opens the locks.
    pub(crate) fn end_closure_grace(
        &mut self,
        context: &mut ApplyContext,
        prefix: &Arc<str>,
        since: Revision,
    ) {
        let closure = self.closures.get_mut(prefix);
        let Some(closure) = closure.filter(|closure| closure.since == since) else {
            return;
        };
        if closure.reopens {
            self.closures.remove(prefix);
        } else if closure.revokes {
            closure.is_revoking = true;
        } else {
            return;
        }
        self.review_closure(context, prefix);
    }

    pub(crate) fn is_closed(&self, name: &LockName) -> bool {
        let closure = longest_prefix(&self.closures, name.as_str());
        closure.is_some() && closures_are_enforced() || self.is_evicted(name)
    }

    /// The closure that decides about the holders of a lock: the strictest one that revokes already, or else the newest.
    pub(crate) fn deciding_closure(&self, name: &LockName) -> Option<&Closure> {
        let name = name.as_str();
        let (mut prefix, mut deciding) = longest_prefix(&self.closures, name)?;
        if !self.has(Feature::NestedClosures) || mutants::is_active(Mutant::InnerClosureHidesOuter)
        {
            return Some(deciding);
        }
        let rank = |it: &Closure| (it.is_revoking && it.forces, it.is_revoking, it.since);
        while let Some((last, _)) = prefix.char_indices().next_back()
            && let Some((shorter, wider)) = longest_prefix(&self.closures, &name[..last])
        {
            prefix = shorter;
            deciding = std::cmp::max_by_key(deciding, wider, |it| rank(it));
        }
        Some(deciding)
    }

    /// Why a claim over these locks is refused, if one of them is closed.
    pub(crate) fn closure_refusal(&self, locks: &[LockRequest]) -> Option<Refusal> {
        let names = locks.iter().map(|request| &request.name);
        let mut closed = names.filter_map(|name| {
            let (prefix, closure) = longest_prefix(&self.closures, name.as_str())?;
            Some((name, prefix, closure))
        });
        let (lock, prefix, closure) = closed.next()?;
        Some(Refusal::Closed {
            lock: lock.clone(),
            prefix: prefix.clone(),
            reason: closure.reason.clone(),
        })
    }

    /// What the holder of a durable claim must know about the newest closure of its locks. Everybody who reads the claim sees
    /// it, because no single sidecar serves the holder.
    pub(crate) fn leave_request(&self, locks: &[LockRequest]) -> Option<LeaveRequest> {
        let closures = locks
            .iter()
            .filter_map(|it| self.deciding_closure(&it.name));
        let closures = closures.cloned();
        let moves = locks.iter().flat_map(|it| self.move_notice(&it.name));
        let closure = closures.chain(moves).max_by_key(|it| it.since)?;
        Some(LeaveRequest {
            reason: closure.reason,
            left_ms: closure.grace_ms,
            since: closure.since,
        })
    }

    /// The holders that are asked to leave among the next `count` claims of a session, for a sidecar that may have missed the
    /// events. Also returns the claim at which the next page begins.
    pub fn leave_requests_from(
        &self,
        from: ClaimRef,
        count: usize,
    ) -> (Vec<(ClaimRef, LeaveRequest)>, Option<ClaimRef>) {
        if self.closures.is_empty() && self.placement.closing_slots().next().is_none() {
            return (Vec::new(), None);
        }
        let mut claims = self.claims_from(from);
        let requests = (claims.by_ref().take(count))
            .filter(|(_, claim)| matches!(claim.stage, ClaimStage::Holding { .. }))
            .filter_map(|(name, claim)| Some((name, self.leave_request(&claim.locks)?)))
            .collect();
        (requests, claims.next().map(|(name, _)| name))
    }

    /// Refuses the waiting claims of a closed lock, and asks its holders to leave. Returns false if the budget of the command
    /// does not suffice; then this continues in the next command.
    pub(crate) fn review_closed_lock(
        &mut self,
        context: &mut ApplyContext,
        name: &LockName,
    ) -> bool {
        let Some(closure) = self.deciding_closure(name).cloned() else {
            return true;
        };
        while let Some(waiter) = self.locks.get(name).and_then(|lock| lock.queue.first()) {
            let waiter = waiter.claim;
            if !context.budget.has_remaining() {
                return false;
            }
            self.refuse_waiter(context, waiter);
        }
        let holders = self.locks.get(name).map(|lock| lock.holders.claims());
        let holders = holders.into_iter().flatten().copied();
        let holders: Vec<ClaimRef> = holders.take(NOTIFIED_HOLDERS_MAX).collect();
        if !closure.is_revoking {
            self.spend_review_steps(context, holders.len());
        }
        for holder in holders {
            if !context.budget.has_remaining() && closure.is_revoking {
                return false;
            }
            self.ask_to_leave(context, holder, &closure);
        }
        // A forced closure frees the lock of any number of holders.
        let is_held = || {
            self.locks
                .get(name)
                .is_some_and(|it| !it.holders.is_empty())
        };
        !(closure.is_revoking && closure.forces && is_held())
    }

    /// Notifies a holder that its lock is closed, or revokes its claim if the grace is over.
    pub(crate) fn ask_to_leave(
        &mut self,
        context: &mut ApplyContext,
        claim: ClaimRef,
        closure: &Closure,
    ) {
        let note: Arc<str> = format!("{}: {}", closure.operator, closure.reason).into();
        match (closure.is_revoking, closure.forces) {
            (true, true) => return self.force_release(context, claim, note),
            (true, false) => return self.request_release(context, claim, note),
            (false, _) => {}
        }
        let is_asked = context.holders_are_asked || !context.asked_holders.insert(claim);
        if is_asked && self.has(Feature::HoldersAskedOnce) {
            return;
        }
        context.budget.spend(1);
        let revision = self.record_event(context, claim, HistoryEvent::BreakRequested { note });
        context.effects.push(match claim.is_durable() {
            // Readers that wait for a change of the claim read it again.
            true => Effect::DurableChanged(claim),
            false => Effect::LeaveRequested {
                claim,
                revision,
                reason: closure.reason.clone(),
                grace_ms: closure.grace_ms,
            },
        });
    }

    fn refuse_waiter(&mut self, context: &mut ApplyContext, waiter: ClaimRef) {
        let claim = self.claims.get(&waiter).expect(CLAIM_IS_LIVE);
        let is_waiting = matches!(claim.stage, ClaimStage::Waiting { .. });
        let refusal = self.closure_refusal(&claim.locks).filter(|_| is_waiting);
        if let Some(refusal) = refusal {
            self.end_refused_waiter(context, waiter, refusal);
        }
    }

    /// Ends a waiting claim that must not wait any longer.
    pub(crate) fn end_refused_waiter(
        &mut self,
        context: &mut ApplyContext,
        waiter: ClaimRef,
        refusal: Refusal,
    ) {
        let details = EndDetails {
            refusal: Some(refusal.clone()),
            ..EndDetails::new(EndCause::Cancelled)
        };
        let revision = self.end_claim(context, waiter, details);
        context.effects.push(Effect::Refused {
            claim: waiter,
            revision,
            refusal,
        });
    }

    fn review_closure(&mut self, context: &mut ApplyContext, prefix: &Arc<str>) {
        self.dirty_keys.insert(StoredKey::Closure(prefix.clone()));
        context.effects.push(Effect::ClosuresChanged);
        self.start_review(prefix);
        self.continue_policy_reviews(context);
    }
}
