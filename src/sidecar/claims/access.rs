//! Operations of apps on their claims: repeat a request, read, watch, renew, bind to a stream.

use std::sync::Arc;
use std::time::Duration;

use super::claim::{Claim, ClaimPhase};
use super::parts::callers::{Callers, WaitingCaller};
use super::parts::lease::ClaimLease;
use super::store::Claims;
use crate::ids::{CallerId, ClaimKey};
use crate::service::{Binding, ClaimError, ClaimEventKind, ClaimRequest};
use sidelock_platform::clock::Instant;
use sidelock_table::id::ClaimId;

/// The result of a repeated request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repeat {
    /// The claim holds, or it is queued and that is a response for this caller.
    Answered,
    /// The caller waits with the others.
    Waits,
}

impl Claims {
    /// Changes who waits for a claim.
    pub fn change_callers<R: Default>(
        &mut self,
        key: ClaimKey,
        change: impl FnOnce(&mut Callers) -> R,
    ) -> R {
        self.touch(key, |claim| change(&mut claim.callers))
            .unwrap_or_default()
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

    /// The request of a live claim was repeated. "Queued" is a response only if reads find the claim.
    ///
    /// # Errors
    /// The request has another body.
    pub fn repeat(
        &mut self,
        now: Instant,
        key: ClaimKey,
        request: &ClaimRequest,
        caller: WaitingCaller,
        is_batched: bool,
    ) -> Result<Repeat, ClaimError> {
        let claim = self.get(key).expect("the caller has found it");
        if !claim.request.is_same_claim(request) {
            return Err(ClaimError::Conflict(claim.id.clone()));
        }
        if claim.is_held() {
            self.touch(key, |claim| {
                claim.attended_until = now + claim.ttl;
                claim.delivery.mark_shown();
            });
            return Ok(Repeat::Answered);
        }
        let is_in_queue = !claim.is_requested() && !is_batched && claim.withdrawal().is_in_queue();
        let outcome = match request.queue && is_in_queue {
            true => Repeat::Answered,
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
                claim.callers.add(caller);
            }
        });
        if let Some(client) = request.client {
            self.set_client(key, client);
        }
        Ok(outcome)
    }

    /// Wakes the caller when the claim changes. False if there is no such claim, or if it has ended.
    pub fn watch(&mut self, id: &ClaimId, caller: CallerId) -> bool {
        let key = self.key_of(id).filter(|key| self.live(*key).is_some());
        key.and_then(|key| self.touch(key, |claim| claim.callers.add_watcher(caller)))
            .is_some()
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
    ) -> Option<Arc<str>> {
        let has_value = value.is_some();
        let publish = self.change(key, |claim| {
            claim.ttl = ttl.unwrap_or(claim.ttl);
            restart_lease(claim, now);
            claim.events.push(ClaimEventKind::Renewed);
            if claim.is_held() {
                claim.delivery.mark_shown();
                return claim.seq().and(value);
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
            claim.bindings.add_all(&other.bindings);
        });
    }

    /// The claim ends with an open stream.
    pub fn bind_stream(&mut self, key: ClaimKey, binding: Binding) {
        self.change(key, |claim| claim.bindings.add(binding));
        if let Binding::NeedsRenewals(client) = binding {
            self.set_client(key, client);
        }
    }

    /// Starts the lease of a bound claim anew. This needs no record: a later process gives such a claim its whole lease.
    pub fn extend_bound_lease(&mut self, now: Instant, key: ClaimKey) {
        self.touch(key, |claim| {
            if claim.bindings.is_bound() {
                restart_lease(claim, now);
            }
        });
    }

    /// A stream of the claim is gone. The claim keeps its whole lease from now on. True if the claim is live and has no
    /// other stream.
    pub fn unbind_stream(&mut self, now: Instant, key: ClaimKey, binding: Binding) -> bool {
        let is_last = self.touch(key, |claim| {
            claim.bindings.remove(binding);
            restart_lease(claim, now);
            !claim.bindings.is_bound() && !claim.has_ended()
        }) == Some(true);
        if is_last {
            self.mark_unsaved(key);
        }
        is_last
    }

    /// A response shows the claim. If the claim holds, no caller that leaves can end it any more.
    pub fn mark_shown(&mut self, key: ClaimKey) {
        self.touch(key, |claim| {
            claim.is_held().then(|| claim.delivery.mark_shown())
        });
    }

    /// A caller has left before its response with the grant was written. True if the claim holds, and no app knows that or will
    /// find out.
    pub fn record_undelivered_grant(&mut self, key: ClaimKey) -> bool {
        let is_unknown = self.touch(key, |claim| {
            let is_followed = claim.queue || claim.bindings.is_bound();
            claim.delivery.record_failure() && claim.is_held() && !is_followed
        });
        is_unknown == Some(true)
    }
}

fn restart_lease(claim: &mut Claim, now: Instant) {
    claim.attended_until = now + claim.ttl;
    if let ClaimPhase::Held { until, .. } = &mut claim.phase {
        *until = now + claim.ttl;
    }
}
