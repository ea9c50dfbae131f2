//! How a claim moves from one phase to the next, and where it waits or holds.

use std::sync::Arc;
use std::time::Duration;

use super::claim::{Claim, ClaimOutcome, ClaimPhase, Placement, end_event_kind};
use super::lease::ClaimLease;
use super::store::Claims;
use crate::ids::{CallerId, ClaimKey, LocalLockId};
use crate::service::{ClaimEventKind, ClaimReason, ClaimState, QueueEntry};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::claim::{ClaimSummary, EndCause};
use sidelock_table::durable::shown_id::shown_id;
use sidelock_table::id::{Revision, Seq, Token};

/// An ended claim is remembered at least this long.
pub const TOMBSTONE_TTL_MIN: Duration = Duration::from_secs(60);

/// How a claim ends.
#[derive(Debug, Clone, Copy)]
pub struct EndOptions {
    /// The final state.
    pub state: ClaimState,
    /// The reason, unless the app released the claim.
    pub reason: Option<ClaimReason>,
    /// The cause to report to the cluster; `None` if the cluster knows that the claim has ended.
    pub cause: Option<EndCause>,
    /// Whether the id cannot be claimed again.
    pub id_used_up: bool,
    /// The end is reported to the cluster only at this time.
    pub release_at: Option<Instant>,
}

/// The state of a claim right before it ended.
#[derive(Debug, Clone, Copy)]
pub struct EndedClaimFacts {
    pub placement: Placement,
    /// How long it waited.
    pub waited: Duration,
    /// How long it held, if it held.
    pub held: Option<Duration>,
}

/// Details of a local grant.
#[derive(Debug, Clone, Copy)]
pub struct LocalGrantFacts {
    /// Whether the claim was granted without a request to the cluster.
    pub without_request: bool,
    /// The delegation.
    pub delegation: Seq,
    /// Since when the lock was free, if this sidecar saw it.
    pub freed_at: Option<Instant>,
}

impl Claims {
    /// The cluster has granted the claim, but the app must not be notified yet.
    pub fn withhold(&mut self, key: ClaimKey, tokens: Vec<Token>) {
        self.change(key, |claim| claim.phase = ClaimPhase::Withheld { tokens });
    }

    /// The claim holds from now on. The app's lease begins now: later than its request, so never shorter than
    /// promised. Returns a value that is still to be published.
    pub fn grant(&mut self, now: Instant, key: ClaimKey, tokens: Vec<Token>) -> Option<Arc<str>> {
        self.change(key, |claim| {
            // The cluster measures the wait of a durable claim, and numbers its events.
            if claim.is_durable() {
                claim.waited.get_or_insert_default();
            } else {
                claim.waited = Some(now.since(claim.requested_at));
                claim.events.push(ClaimEventKind::Granted);
            }
            claim.phase = ClaimPhase::Held {
                tokens,
                since: now,
                until: now + lease_duration(claim.ttl),
            };
            claim.unpublished_value.take()
        })?
    }

    /// Notes how a claim that is about to be granted locally gets its lock.
    pub fn note_local_grant(&mut self, now: Instant, key: ClaimKey, facts: LocalGrantFacts) {
        self.touch(key, |claim| {
            let freed_at = facts.freed_at.map(|at| at.max(claim.requested_at));
            claim.handover_time = freed_at.map(|at| now.since(at));
            claim.granted_locally = facts.without_request;
            claim.delegation_seq = Some(facts.delegation);
        });
    }

    /// The claim is in a queue. False if it is no news, or if the claim is a try: that one waits only until the
    /// cluster knows whether a delegated lock is in use.
    pub fn queue(
        &mut self,
        now: Instant,
        key: ClaimKey,
        claims_ahead: u32,
        blocked_by: Option<Box<ClaimSummary>>,
    ) -> bool {
        let applies = self.get(key).is_some_and(|claim| {
            let is_try = claim.local_lock().is_none() && !claim.requested_queueing;
            matches!(claim.phase, ClaimPhase::Requested) && !is_try
        });
        if applies {
            self.change(key, |claim| {
                // A claim can be queued again when the sidecar returns a delegation. It waits since the first time.
                claim.queue_entry.get_or_insert_with(|| {
                    Arc::new(QueueEntry {
                        queued_at: now,
                        claims_ahead,
                        blocked_by: blocked_by.as_deref().cloned(),
                    })
                });
                claim.phase = ClaimPhase::Queued {
                    claims_ahead,
                    blocked_by,
                };
            });
        }
        applies
    }

    /// The claim is about to wait without a request to the cluster. The id of a durable one is looked up at `lookup_at`.
    pub fn prepare_deferral(&mut self, key: ClaimKey, lookup_at: Instant) {
        self.touch(key, |claim| {
            claim.requested_queueing = true;
            if let ClaimLease::Cluster(lease) = &mut claim.lease {
                // Telemetry reports the wait, and must not see the whole id.
                lease.shown_id = Some(shown_id(&claim.id, Revision(0)));
                lease.call_at = (!claim.request.has_new_id).then_some(lookup_at);
            }
        });
    }

    /// Ends a claim. `None` if it had ended before.
    pub fn end(
        &mut self,
        now: Instant,
        key: ClaimKey,
        how: &EndOptions,
    ) -> Option<EndedClaimFacts> {
        if self.get(key)?.has_ended() {
            return None;
        }
        self.note_end(key);
        self.change(key, |claim| {
            let waited = *claim
                .waited
                .get_or_insert_with(|| now.since(claim.requested_at));
            let (tokens, held) = match &mut claim.phase {
                ClaimPhase::Held { tokens, since, .. } => {
                    (std::mem::take(tokens), Some(now.since(*since)))
                }
                ClaimPhase::Withheld { tokens } => (std::mem::take(tokens), None),
                ClaimPhase::Requested | ClaimPhase::Queued { .. } | ClaimPhase::Ended(_) => {
                    (Vec::new(), None)
                }
            };
            let wait = match claim.request.waits_forever() {
                true => Duration::ZERO,
                false => claim.request.wait,
            };
            claim.phase = ClaimPhase::Ended(ClaimOutcome {
                state: how.state,
                reason: how.reason,
                tokens,
                id_used_up: how.id_used_up,
                release_at: how.release_at,
                forget_at: now + (claim.ttl + wait).max(TOMBSTONE_TTL_MIN),
            });
            claim.events.push(end_event_kind(how.state));
            let placement = claim.placement;
            if let Placement::LocalLock(_) = placement {
                claim.placement = Placement::Cluster(None);
            }
            EndedClaimFacts {
                placement,
                waited,
                held,
            }
        })
    }

    /// A DELETE arrived for a claim that had ended. It uses the id up. True if the DELETE succeeds: the claim was
    /// released before, or was never granted.
    pub fn delete_ended(&mut self, key: ClaimKey) -> bool {
        let Some(claim) = self.get(key) else {
            return true;
        };
        let ClaimPhase::Ended(outcome) = &claim.phase else {
            return false;
        };
        let succeeds = outcome.state == ClaimState::Released
            || outcome.reason == Some(ClaimReason::Deleted)
            || (!outcome.id_used_up && !claim.queue);
        if !outcome.id_used_up {
            self.change(key, |claim| {
                if let ClaimPhase::Ended(outcome) = &mut claim.phase {
                    outcome.id_used_up = true;
                    if succeeds {
                        outcome.reason = Some(ClaimReason::Deleted);
                    }
                }
            });
        }
        succeeds
    }

    /// The release of a claim found nothing to release. Only an operator takes a claim from a live session, so the
    /// claim was broken before. False if the claim had not been released.
    pub fn revoke_released(&mut self, key: ClaimKey) -> bool {
        self.touch(key, |claim| match &mut claim.phase {
            ClaimPhase::Ended(outcome) if outcome.state == ClaimState::Released => {
                outcome.state = ClaimState::Revoked;
                outcome.reason = Some(ClaimReason::Broken);
                true
            }
            _ => false,
        })
        .unwrap_or(false)
    }

    /// Changes when the release of an ended claim is sent: `None` if there is nothing left to release. A claim whose
    /// release was sent stays as it is.
    pub fn reschedule_release(&mut self, key: ClaimKey, release_at: Option<Instant>) {
        self.touch(key, |claim| {
            if let ClaimPhase::Ended(outcome) = &mut claim.phase
                && outcome.release_at.is_some()
            {
                outcome.release_at = release_at;
            }
        });
    }

    /// The claim waits for a lock at this sidecar.
    pub fn place_at_local_lock(&mut self, key: ClaimKey, lock: LocalLockId) {
        self.touch(key, |claim| claim.placement = Placement::LocalLock(lock));
    }

    /// The claim has left its lock at this sidecar, and the cluster does not know it.
    pub fn unplace(&mut self, key: ClaimKey) {
        self.touch(key, |claim| claim.placement = Placement::Cluster(None));
    }

    /// The cluster knows the claim under this number. The claim keeps its phase.
    pub fn place_in_cluster(&mut self, key: ClaimKey, seq: Seq) {
        self.change(key, |claim| claim.placement = Placement::Cluster(Some(seq)));
        self.index_seq(seq, key);
    }

    /// The request for a lock at this sidecar becomes the request of one claim.
    pub fn take_over_request(&mut self, key: ClaimKey, seq: Seq, may_be_queued: bool) {
        self.touch(key, |claim| claim.requested_queueing = may_be_queued);
        self.place_in_cluster(key, seq);
    }

    /// The request of the claim leaves under this number. `None` if there is nothing to request any more.
    pub fn start_request(&mut self, key: ClaimKey, seq: Seq) -> Option<()> {
        let claim = self.get(key)?;
        if claim.local_lock().is_some() || !matches!(claim.phase, ClaimPhase::Requested) {
            return None;
        }
        self.touch(key, |claim| {
            claim.requested_queueing = claim.would_wait();
            claim.placement = Placement::Cluster(Some(seq));
            // That was true of an earlier request.
            claim.missing_in_snapshot = false;
        });
        self.index_seq(seq, key);
        Some(())
    }

    /// The request of the claim had a number, but was not sent before the session was lost.
    pub fn withdraw_request(&mut self, key: ClaimKey) {
        if let Some(seq) = self.get(key).and_then(Claim::seq) {
            self.unindex_seq(seq);
            self.unplace(key);
        }
    }

    /// The claim must be requested from the cluster (again), by name.
    pub fn restart_request(&mut self, key: ClaimKey) {
        self.touch(key, |claim| {
            claim.placement = Placement::Cluster(None);
            claim.phase = ClaimPhase::Requested;
        });
    }

    /// The cluster has forgotten this claim.
    pub fn forget_seq(&mut self, seq: Seq) {
        if let Some(key) = self.unindex_seq(seq)
            && self.get(key).is_some_and(|claim| claim.seq() == Some(seq))
        {
            self.unplace(key);
            self.note_forgotten(key);
        }
    }

    /// The session is lost, and with it all claims that the cluster knew. Returns them.
    pub fn forget_all_seqs(&mut self) -> Vec<ClaimKey> {
        let known = self.keys_by_seq();
        for (seq, key) in &known {
            self.unindex_seq(*seq);
            self.unplace(*key);
        }
        known.into_iter().map(|(_, key)| key).collect()
    }

    /// A delegation turned out to be the claim: from now on the cluster knows it under another number.
    pub fn renumber(&mut self, key: ClaimKey, delegation: Seq, seq: Seq) {
        self.unindex_seq(delegation);
        self.touch(key, |claim| {
            claim.delegation_seq = Some(delegation);
            claim.last_revision = Revision(0);
        });
        self.place_in_cluster(key, seq);
    }

    /// The end of this claim caused the return of a delegation.
    pub fn set_return_seq(&mut self, key: ClaimKey, seq: Seq) {
        self.touch(key, |claim| claim.return_seq = Some(seq));
    }

    /// The claim that an event of the cluster is about, if the event is newer than what is known of the claim.
    pub fn claim_if_newer(&mut self, seq: Seq, revision: Revision) -> Option<ClaimKey> {
        let key = self.key_by_seq(seq)?;
        let is_newer = self.touch(key, |claim| {
            let is_newer = revision > claim.last_revision;
            claim.last_revision = claim.last_revision.max(revision);
            is_newer
        });
        is_newer.unwrap_or(false).then_some(key)
    }

    /// Sets the revision up to which events of a claim are old.
    pub fn set_revision(&mut self, key: ClaimKey, revision: Revision) {
        self.touch(key, |claim| claim.last_revision = revision);
    }

    /// The cluster has applied the request of the claim, but did not list the claim.
    pub fn mark_missing(&mut self, key: ClaimKey) {
        self.touch(key, |claim| claim.missing_in_snapshot = true);
    }

    /// Takes all callers that wait for the claim. They are about to get a response.
    pub fn take_callers(&mut self, key: ClaimKey) -> Vec<CallerId> {
        let callers = self.touch(key, |claim| {
            claim.granted_callers = u32::try_from(claim.callers.len()).unwrap_or(u32::MAX);
            std::mem::take(&mut claim.callers)
        });
        let callers = callers.into_iter().flatten();
        callers.map(|caller| caller.id).collect()
    }

    /// Takes the callers for whom "queued" is a response.
    pub fn take_queueing_callers(&mut self, key: ClaimKey) -> Vec<CallerId> {
        let callers = self.touch(key, |claim| {
            let callers = claim
                .callers
                .extract_if(.., |caller| caller.wants_queued_response);
            callers.map(|caller| caller.id).collect()
        });
        callers.unwrap_or_default()
    }
}

fn lease_duration(ttl: Duration) -> Duration {
    if mutants::is_active(Mutant::LeaseTwiceAsLong) {
        return ttl * 2;
    }
    ttl
}
