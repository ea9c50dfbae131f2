//! Closures in the reference model: nobody is granted a closed lock. Its waiters are refused, and its holders are asked to
//! leave.

use std::collections::BTreeSet;
use std::sync::Arc;

use sidelock_table::claim::{EndCause, LockRequest};
use sidelock_table::command::Closure;
use sidelock_table::durable::view::LeaveRequest;
use sidelock_table::id::{ClaimRef, LockName, Revision};
use sidelock_table::reply::Refusal;

use super::outcome::{ComparedEffect, PastEvent};
use super::reference_model::{Claim, ReferenceModel};

impl ReferenceModel {
    /// The closure with the longest matching prefix.
    fn closure(&self, lock: &LockName) -> Option<&(Arc<str>, Closure)> {
        let closures = self.closures.iter();
        let matching = closures.filter(|(prefix, _)| lock.as_str().starts_with(&**prefix));
        matching.max_by_key(|(prefix, _)| prefix.len())
    }

    /// The closure that holders follow. From table version 4 on, a narrower one does not hide a wider one.
    fn strictest_closure(&self, lock: &LockName) -> Option<&(Arc<str>, Closure)> {
        if self.table_version < 4 {
            return self.closure(lock);
        }
        let closures = self.closures.iter();
        let matching = closures.filter(|(prefix, _)| lock.as_str().starts_with(&**prefix));
        matching.max_by_key(|(_, it)| (it.is_revoking, it.is_revoking && it.forces, it.since))
    }

    /// Names the first of these locks that is closed.
    pub fn closed_refusal(&self, locks: &[LockRequest]) -> Option<Refusal> {
        locks.iter().find_map(|request| {
            let (prefix, closure) = self.closure(&request.name)?;
            Some(Refusal::Closed {
                lock: request.name.clone(),
                prefix: prefix.clone(),
                reason: closure.reason.clone(),
            })
        })
    }

    /// What the holder of these locks hears of the newest closure.
    pub fn leave_request(&self, locks: &[LockRequest]) -> Option<LeaveRequest> {
        let closures = locks
            .iter()
            .filter_map(|it| self.strictest_closure(&it.name));
        let (_, closure) = closures.max_by_key(|(_, closure)| closure.since)?;
        Some(LeaveRequest {
            reason: closure.reason.clone(),
            left_ms: closure.grace_ms,
            since: closure.since,
        })
    }

    pub fn set_closure(&mut self, prefix: &Arc<str>, closure: Option<&Closure>) {
        self.closures.retain(|(other, _)| other != prefix);
        let since = self.next_revision();
        let closure = closure.map(|closure| Closure {
            since,
            is_revoking: false,
            forces: closure.forces && self.table_version >= 4,
            ..closure.clone()
        });
        self.closures
            .extend(closure.map(|closure| (prefix.clone(), closure)));
        self.enforce_closures(prefix);
    }

    pub fn end_closure_grace(&mut self, prefix: &Arc<str>, since: Revision) {
        let mut closures = self.closures.iter_mut();
        let is_meant = |it: &&mut (Arc<str>, Closure)| it.0 == *prefix && it.1.since == since;
        let Some((_, closure)) = closures.find(is_meant) else {
            return;
        };
        if closure.reopens {
            self.closures.retain(|(other, _)| other != prefix);
        } else if closure.revokes {
            closure.is_revoking = true;
        } else {
            return;
        }
        self.enforce_closures(prefix);
    }

    /// Applies changed closures to the waiters and holders of all locks under a prefix.
    fn enforce_closures(&mut self, prefix: &str) {
        let names = self.claims.iter().flat_map(|claim| &claim.locks);
        let names = names.map(|request| request.name.clone());
        let names = names.filter(|name| name.as_str().starts_with(prefix));
        let mut asked: Vec<ClaimRef> = Vec::new();
        for lock in names.collect::<BTreeSet<LockName>>() {
            let Some((_, closure)) = self.strictest_closure(&lock).cloned() else {
                continue;
            };
            let claims = self.claims.iter();
            let mut claims: Vec<Claim> = claims
                .filter(|claim| claim.mode(&lock).is_some())
                .cloned()
                .collect();
            claims.sort_by_key(|claim| match claim.waits() {
                true => (false, Some(claim.position()), claim.name),
                false => (true, None, claim.name),
            });
            for claim in claims {
                if claim.waits() {
                    self.refuse_waiter(&claim);
                } else if closure.is_revoking && closure.forces {
                    self.end_claim(claim.name, EndCause::Broken);
                    self.effects
                        .push(ComparedEffect::ClaimEnded(claim.name, EndCause::Broken));
                } else if closure.is_revoking {
                    self.request_release(claim.name);
                } else if !asked.contains(&claim.name) {
                    asked.push(claim.name);
                    self.history.push(PastEvent::BreakRequested(claim.name));
                    // Holders of durable claims see the closure when they read the claim.
                    if claim.lease.is_none() {
                        let effect = ComparedEffect::LeaveRequested(claim.name, closure.grace_ms);
                        self.effects.push(effect);
                    }
                }
            }
        }
    }

    fn refuse_waiter(&mut self, waiter: &Claim) {
        let refusal = self.closed_refusal(&waiter.locks);
        self.end_claim(waiter.name, EndCause::Cancelled);
        if waiter.lease.is_some() {
            let ended = self.ended.last_mut();
            ended.expect("its id was just remembered").refusal = refusal.clone();
        }
        let refusal = refusal.expect("one of the locks is closed");
        let effect = ComparedEffect::Refused(waiter.name, refusal);
        self.effects.push(effect);
    }
}
