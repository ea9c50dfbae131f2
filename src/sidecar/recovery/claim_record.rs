//! The record of a claim in the state directory, and the claim that a later process makes of it.

use super::record::{SavedClaim, SavedPhase};
use crate::claims::claim::{Claim, ClaimEventLog, ClaimPhase, QueueReport};
use crate::claims::parts::lease::ClaimLease;
use crate::claims::parts::placement::Placement;
use crate::service::ClaimEventKind;
use sidelock_config::limits::CLIENT_RESUME_TIMEOUT;
use sidelock_platform::clock::Instant;

/// The part of a claim that a later process needs because an app knows of it, or was promised it. `None` if there is none.
pub fn save_claim(claim: &Claim) -> Option<SavedClaim> {
    // Most claims are granted without a wait, and need no record before that.
    let has_place = claim.is_waiting() && (claim.queue_entry.is_some() || claim.entry.is_saved);
    let queue = claim.queue || claim.request.is_resumable && has_place;
    let phase = match &claim.phase {
        _ if queue && claim.is_waiting() => SavedPhase::Queued,
        // The cluster keeps durable claims that hold or have ended.
        _ if claim.is_durable() => return None,
        ClaimPhase::Held {
            tokens,
            since,
            until,
        } => SavedPhase::Held {
            tokens: tokens.clone(),
            since: *since,
            until: *until,
        },
        ClaimPhase::Ended(outcome) if outcome.id_used_up || claim.queue || claim.entry.is_saved => {
            SavedPhase::Ended(outcome.clone())
        }
        ClaimPhase::Requested
        | ClaimPhase::Queued(_)
        | ClaimPhase::Withheld { .. }
        | ClaimPhase::Ended(_) => return None,
    };
    Some(SavedClaim {
        id: claim.id.clone(),
        request: (*claim.request).clone(),
        trace_id: claim.trace.linkable_id(),
        ttl: claim.ttl,
        queue,
        requested_at: claim.requested_at,
        waited: claim.waited,
        revision: claim.events.revision(),
        seq: claim.seq(),
        delegation_seq: claim.placement.delegation(),
        granted_locally: claim.placement.granted_locally(),
        is_bound: claim.bindings.is_bound(),
        unpublished_value: claim.unpublished_value.clone(),
        phase,
    })
}

/// The claim with which this process continues.
pub fn load_claim(saved: SavedClaim, now: Instant) -> Claim {
    let mut claim = Claim::new(
        saved.id,
        saved.request,
        saved.trace_id.into(),
        saved.requested_at,
    );
    claim.ttl = saved.ttl;
    claim.queue = saved.queue;
    claim.waited = saved.waited;
    claim.attended_until = now + saved.ttl;
    claim.placement = Placement::restored(saved.seq, saved.delegation_seq, saved.granted_locally);
    claim.unpublished_value = saved.unpublished_value;
    claim.delivery.mark_shown();
    claim.entry.is_saved = true;
    if let ClaimLease::Cluster(lease) = &mut claim.lease {
        (lease.is_inherited, lease.call_at) = (true, Some(now));
    }
    claim.events = ClaimEventLog::after_revision(saved.revision);
    claim.phase = match saved.phase {
        SavedPhase::Queued => ClaimPhase::Queued(QueueReport::default()),
        SavedPhase::Held {
            tokens,
            since,
            until,
        } => {
            claim.events.push(ClaimEventKind::Jeopardy);
            ClaimPhase::Held {
                tokens,
                since,
                // The streams of the earlier process are gone. A stream that breaks leaves the claim its whole lease.
                until: match saved.is_bound {
                    true => now + saved.ttl,
                    false => until,
                },
            }
        }
        SavedPhase::Ended(outcome) => ClaimPhase::Ended(outcome),
    };
    if claim.awaits_resume() {
        claim.attended_until = now + CLIENT_RESUME_TIMEOUT;
        // The app may be dead, so a durable grant is not confirmed before it is back.
        if let ClaimLease::Cluster(lease) = &mut claim.lease {
            lease.call_at = None;
        }
    }
    claim
}
