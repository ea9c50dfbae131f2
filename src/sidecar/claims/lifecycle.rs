//! How a claim moves from one phase to the next, and where it waits or holds.

use std::sync::Arc;
use std::time::Duration;

use super::claim::{Claim, ClaimOutcome, ClaimPhase, QueueReport, end_event_kind};
use super::endings::{EndTerms, Ending};
use super::parts::lease::ClaimLease;
use super::parts::placement::{Place, Placement};
use super::store::Claims;
use crate::ids::{CallerId, ClaimKey, LocalLockId};
use crate::service::{ClaimEventKind, ClaimReason, ClaimState, QueueEntry};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::durable::shown_id::shown_id;
use sidelock_table::id::{Revision, Seq, Token};
use sidelock_telemetry::blame::Blame;

/// An ended claim is remembered at least this long.
pub const TOMBSTONE_TTL_MIN: Duration = Duration::from_secs(60);

/// How a claim has ended, and its state right before.
#[derive(Debug, Clone, Copy)]
pub struct EndedClaimFacts {
    pub terms: EndTerms,
    pub place: Place,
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
        self.change(key, |claim| {
            claim.placement.set_accepts_turn(false);
            claim.phase = ClaimPhase::Withheld { tokens };
        });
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
            claim.placement.set_accepts_turn(false);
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
            claim
                .placement
                .record_delegation(facts.delegation, facts.without_request);
        });
    }

    /// The claim is in a queue. False if it is no news, or if the claim is a try: that one waits only until the
    /// cluster knows whether a delegated lock is in use.
    pub fn queue(
        &mut self,
        now: Instant,
        key: ClaimKey,
        report: QueueReport,
        counted_lock: usize,
    ) -> bool {
        let applies = self.get(key).is_some_and(|claim| {
            let is_try = claim.local_lock().is_none() && !claim.placement.may_be_queued();
            claim.is_requested() && !is_try
        });
        if applies {
            self.change(key, |claim| {
                // A claim can be queued again when the sidecar returns a delegation. It waits since the first time.
                claim.queue_entry.get_or_insert_with(|| {
                    Arc::new(QueueEntry {
                        queued_at: now,
                        claims_ahead: report.claims_ahead,
                        counted_lock,
                        blame: None,
                        is_reported: false,
                        first_blocker: report.blocked_by.clone(),
                    })
                });
                claim.phase = ClaimPhase::Queued(report);
            });
        }
        applies
    }

    /// Completes the [`QueueEntry`] of a claim that waits no more.
    pub fn set_blame(&mut self, key: ClaimKey, blame: Option<Blame>, is_reported: bool) {
        self.touch(key, |claim| {
            if let Some(entry) = claim.queue_entry.as_mut().map(Arc::make_mut) {
                entry.blame = blame.map(Box::new);
                entry.is_reported = is_reported;
                entry.first_blocker = None;
            }
        });
    }

    /// See [`Claim::is_lost_for_app`].
    pub fn mark_lost_for_app(&mut self, key: ClaimKey) {
        self.touch(key, |claim| claim.is_lost_for_app = true);
    }

    /// The claim is about to wait without a request to the cluster. The id of a durable one is looked up at `lookup_at`.
    pub fn prepare_deferral(&mut self, key: ClaimKey, lookup_at: Instant) {
        self.touch(key, |claim| {
            claim.placement.record_request(true);
            if let ClaimLease::Cluster(lease) = &mut claim.lease {
                // Telemetry reports the wait, and must not see the whole id.
                lease.shown_id = Some(shown_id(&claim.id, Revision(0)));
                lease.call_at = (!claim.request.has_new_id).then_some(lookup_at);
            }
        });
    }

    /// Ends a claim. `None` if it had ended before.
    pub fn end(&mut self, now: Instant, key: ClaimKey, ending: Ending) -> Option<EndedClaimFacts> {
        let terms = ending.terms(&self.live(key)?.phase);
        self.note_end(key);
        self.change(key, |claim| {
            let waited = *claim
                .waited
                .get_or_insert_with(|| now.since(claim.requested_at));
            let release_at = match (ending, &claim.phase) {
                (Ending::Deleted, ClaimPhase::Held { since, .. }) => {
                    *since + claim.request.min_hold
                }
                _ => now,
            };
            let (tokens, held) = match &mut claim.phase {
                ClaimPhase::Held { tokens, since, .. } => {
                    (std::mem::take(tokens), Some(now.since(*since)))
                }
                ClaimPhase::Withheld { tokens } => (std::mem::take(tokens), None),
                ClaimPhase::Requested | ClaimPhase::Queued(_) | ClaimPhase::Ended(_) => {
                    (Vec::new(), None)
                }
            };
            let wait = match claim.request.waits_forever() {
                true => Duration::ZERO,
                false => claim.request.wait,
            };
            claim.phase = ClaimPhase::Ended(ClaimOutcome {
                state: terms.state,
                reason: terms.reason,
                tokens,
                id_used_up: terms.id_used_up,
                release_at: (release_at > now).then_some(release_at),
                forget_at: now + (claim.ttl + wait).max(TOMBSTONE_TTL_MIN),
            });
            claim.events.push(end_event_kind(terms.state));
            let place = claim.placement.place();
            if let Place::LocalLock(_) = place {
                claim.placement.move_to(Place::Nowhere);
            }
            EndedClaimFacts {
                terms,
                place,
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
        self.change_placement(key, |it| it.move_to(Place::LocalLock(lock)));
    }

    /// The claim has left its lock at this sidecar, and the cluster does not know it.
    pub fn unplace(&mut self, key: ClaimKey) {
        self.touch(key, |claim| claim.placement.move_to(Place::Nowhere));
    }

    /// The cluster knows the claim under this number. The claim keeps its phase.
    pub fn place_in_cluster(&mut self, key: ClaimKey, seq: Seq) {
        self.change(key, |claim| claim.placement.move_to(Place::Cluster(seq)));
        self.index_seq(seq, key);
    }

    /// The request for a lock at this sidecar becomes the request of one claim.
    pub fn take_over_request(&mut self, key: ClaimKey, seq: Seq, may_be_queued: bool) {
        self.touch(key, |claim| claim.placement.record_request(may_be_queued));
        self.place_in_cluster(key, seq);
    }

    /// The request of the claim leaves under this number. `None` if there is nothing to request any more.
    pub fn start_request(&mut self, key: ClaimKey, seq: Seq) -> Option<&Claim> {
        let claim = self.get(key)?;
        if claim.local_lock().is_some() || !claim.is_requested() {
            return None;
        }
        self.touch(key, |claim| {
            claim.placement.record_request(claim.would_wait());
            claim.placement.move_to(Place::Cluster(seq));
        });
        self.index_seq(seq, key);
        self.get(key)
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
            claim.placement.move_to(Place::Nowhere);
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
            claim.placement.record_delegation(delegation, false);
            claim.placement.set_revision(Revision(0));
        });
        self.place_in_cluster(key, seq);
    }

    pub fn change_placement(&mut self, key: ClaimKey, change: impl FnOnce(&mut Placement)) {
        self.touch(key, |claim| change(&mut claim.placement));
    }

    /// The claim that an event of the cluster is about, if the event is newer than what is known of the claim.
    pub fn claim_if_newer(&mut self, seq: Seq, revision: Revision) -> Option<ClaimKey> {
        let key = self.key_by_seq(seq)?;
        self.touch(key, |Claim { placement, .. }| {
            (revision > placement.revision()).then(|| placement.set_revision(revision))
        })??;
        Some(key)
    }

    /// Sets the revision up to which events of a claim are old.
    pub fn set_revision(&mut self, key: ClaimKey, revision: Revision) {
        self.touch(key, |claim| claim.placement.set_revision(revision));
    }

    /// Takes all callers that wait for the claim. They are about to get a response.
    pub fn take_callers(&mut self, key: ClaimKey) -> Vec<CallerId> {
        let callers = self.touch(key, |claim| {
            let callers = claim.callers.take_if(|_| true);
            claim.delivery.start(callers.len());
            callers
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
