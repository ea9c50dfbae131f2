//! Operations of apps on their claims: repeat a request, read, watch, renew, bind to a stream.

use std::sync::Arc;
use std::time::Duration;

use super::claim::{Claim, ClaimPhase, WaitingCaller};
use super::lease::ClaimLease;
use super::store::Claims;
use crate::ids::{CallerId, ClaimKey};
use crate::service::{Binding, ClaimError, ClaimEventKind, ClaimRequest};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::id::{ClaimId, Seq};

/// The result of a repeated request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repeat {
    /// The claim holds.
    Granted,
    /// The claim is queued, which is a response for this caller.
    Queued,
    /// The caller waits with the others.
    Waits,
}

impl Claims {
    /// A caller waits for the response to the request.
    pub fn add_caller(&mut self, key: ClaimKey, caller: WaitingCaller) {
        self.touch(key, |claim| claim.callers.push(caller));
    }

    /// See [`Claim::outer_claim`].
    pub fn set_outer_claim(&mut self, key: ClaimKey, outer: Option<ClaimKey>) {
        if outer.is_some() {
            self.touch(key, |claim| claim.outer_claim = outer);
        }
    }

    /// False if a wait for this outer claim was reported before.
    pub fn mark_self_wait_reported(&mut self, outer: ClaimKey) -> bool {
        let mark = |claim: &mut Claim| std::mem::replace(&mut claim.is_self_wait_reported, true);
        self.touch(outer, mark) == Some(false)
    }

    /// The request of a live claim was repeated.
    ///
    /// # Errors
    /// The request has another body.
    pub fn repeat(
        &mut self,
        now: Instant,
        key: ClaimKey,
        request: &ClaimRequest,
        caller: WaitingCaller,
    ) -> Result<Repeat, ClaimError> {
        let claim = self.get(key).expect("the caller has found it");
        if !claim.matches_request(request) {
            return Err(ClaimError::Conflict(claim.id.clone()));
        }
        if claim.is_held() {
            self.touch(key, |claim| {
                claim.attended_until = now + claim.ttl;
                claim.is_grant_shown = true;
            });
            return Ok(Repeat::Granted);
        }
        let is_queued = matches!(
            claim.phase,
            ClaimPhase::Queued { .. } | ClaimPhase::Withheld { .. }
        );
        let outcome = match request.queue && is_queued {
            true => Repeat::Queued,
            false => Repeat::Waits,
        };
        self.change(key, |claim| {
            claim.attended_until = now + claim.ttl;
            if claim.awaits_resume() {
                claim.queue = false;
                if let ClaimLease::Cluster(lease) = &mut claim.lease {
                    lease.call_at = Some(now);
                }
            }
            if request.queue {
                // The longest wait counts, from the time at which it was requested. It is saved in whole milliseconds.
                let waited_ms = now.since(claim.requested_at).as_micros().div_ceil(1_000);
                let wait =
                    Duration::from_millis(waited_ms.try_into().unwrap_or(u64::MAX)) + request.wait;
                claim.request.wait = match claim.queue {
                    true => wait.max(claim.request.wait),
                    false => wait,
                };
                claim.queue = true;
                claim.request.is_resumable = false;
            }
            if outcome == Repeat::Waits {
                claim.callers.push(caller);
            }
        });
        Ok(outcome)
    }

    /// A caller has left. True if it waited for the response to the claim request.
    pub fn remove_caller(&mut self, key: ClaimKey, caller: CallerId) -> bool {
        let removed = self.touch(key, |claim| {
            claim.watchers.retain(|watcher| *watcher != caller);
            let before = claim.callers.len();
            claim.callers.retain(|waiting| waiting.id != caller);
            claim.callers.len() < before
        });
        removed.unwrap_or(false)
    }

    /// Wakes the caller when the claim changes. False if there is no such claim, or if it has ended.
    pub fn watch(&mut self, id: &ClaimId, caller: CallerId) -> bool {
        let key = self.key_of(id);
        let Some(key) = key.filter(|key| self.get(*key).is_some_and(|it| !it.has_ended())) else {
            return false;
        };
        self.touch(key, |claim| claim.watchers.push(caller));
        true
    }

    /// An app has read the claim. That keeps a claim with `queue` alive, but does not renew a lease.
    pub fn attend(&mut self, now: Instant, key: ClaimKey) {
        self.touch(key, |claim| {
            if claim.queue && !claim.has_ended() && !claim.awaits_resume() {
                claim.attended_until = now + claim.ttl;
            }
        });
    }

    /// Renews the lease of a live claim. Returns a value that can be published now.
    pub fn renew(
        &mut self,
        now: Instant,
        key: ClaimKey,
        ttl: Option<Duration>,
        value: Option<Arc<str>>,
    ) -> Option<(Seq, Arc<str>)> {
        let has_value = value.is_some();
        let publish = self.change(key, |claim| {
            claim.ttl = ttl.unwrap_or(claim.ttl);
            claim.attended_until = now + claim.ttl;
            claim.events.push(ClaimEventKind::Renewed);
            let seq = claim.seq();
            if let ClaimPhase::Held { until, .. } = &mut claim.phase {
                *until = now + claim.ttl;
                claim.is_grant_shown = true;
                return seq.zip(value);
            }
            if value.is_some() {
                claim.unpublished_value = value;
            }
            None
        })?;
        if has_value {
            self.recharge(key);
        }
        publish
    }

    /// Another lock manager had a claim with the same id, which waits without a caller.
    pub fn join(&mut self, key: ClaimKey, other: &Claim) {
        self.change(key, |claim| {
            claim.queue |= other.queue;
            claim.bound_streams += other.bound_streams;
            claim.keeping_streams += other.keeping_streams;
        });
    }

    /// The claim ends with an open stream.
    pub fn bind_stream(&mut self, key: ClaimKey, binding: Binding) {
        self.change(key, |claim| {
            claim.bound_streams += 1;
            claim.keeping_streams += u32::from(keeps_alive(binding));
        });
    }

    /// Starts the lease of a bound claim anew. This needs no record: a later process gives such a claim its whole lease.
    pub fn extend_bound_lease(&mut self, now: Instant, key: ClaimKey) {
        self.touch(key, |claim| {
            if claim.bound_streams > 0 {
                restart_lease(claim, now);
            }
        });
    }

    /// A stream of the claim is gone. The claim keeps its whole lease from now on. True if the claim is live and has no
    /// other stream.
    pub fn unbind_stream(&mut self, now: Instant, key: ClaimKey, binding: Binding) -> bool {
        let is_last = self
            .get(key)
            .is_some_and(|it| it.bound_streams <= 1 && !it.has_ended());
        let unbind = |claim: &mut Claim| {
            claim.bound_streams = claim.bound_streams.saturating_sub(1);
            claim.keeping_streams = claim
                .keeping_streams
                .saturating_sub(keeps_alive(binding).into());
            restart_lease(claim, now);
        };
        match is_last {
            true => self.change(key, unbind),
            false => self.touch(key, unbind),
        };
        is_last
    }

    /// A response shows the claim. If the claim holds, no caller that leaves can end it any more.
    pub fn mark_shown(&mut self, key: ClaimKey) {
        self.touch(key, |claim| claim.is_grant_shown |= claim.is_held());
    }

    /// A caller left before its response with the grant was written.
    pub fn remove_granted_caller(&mut self, key: ClaimKey) {
        self.touch(key, |claim| {
            claim.granted_callers = claim.granted_callers.saturating_sub(1);
        });
    }
}

fn keeps_alive(binding: Binding) -> bool {
    binding == Binding::KeepsAlive || mutants::is_active(Mutant::FrozenAppKept)
}

fn restart_lease(claim: &mut Claim, now: Instant) {
    claim.attended_until = now + claim.ttl;
    if let ClaimPhase::Held { until, .. } = &mut claim.phase {
        *until = now + claim.ttl;
    }
}
