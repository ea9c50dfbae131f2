//! An operator takes a lock from its holders: at once with `force`, otherwise by a request to their sidecars.
//!
//! No lock-delay follows, because no holder died. A durable claim gets no request: its renewals are refused, and its locks
//! are free when the promised time is over.

use std::sync::Arc;

use super::claim_lifecycle::EndDetails;
use crate::claim::EndCause;
use crate::command::BreakLock;
use crate::effect::Effect;
use crate::id::ClaimRef;
use crate::reply::BreakReply;
use crate::state::apply_context::ApplyContext;
use crate::state::lock_table::CLAIM_IS_LIVE;
use crate::state::lock_table::{ClaimStage, HistoryEvent, StoredKey, Table};
use sidelock_mutants::{self as mutants, Mutant};

/// How many holders one command can take a lock from.
const COMMAND_BREAKS_MAX: usize = 1_024;

impl Table {
    /// Processes [`COMMAND_BREAKS_MAX`] holders at most. The same command again continues with the next ones.
    pub(crate) fn break_lock(
        &mut self,
        context: &mut ApplyContext,
        break_request: &BreakLock,
    ) -> BreakReply {
        let Some(lock) = self.locks.get(&break_request.lock) else {
            return BreakReply::NotHeld;
        };
        if lock.holders.is_empty() {
            return BreakReply::NotHeld;
        }
        let is_requested = |claim: &&ClaimRef| {
            let stage = &self.claims.get(claim).expect(CLAIM_IS_LIVE).stage;
            matches!(
                stage,
                ClaimStage::Holding {
                    break_requested: true,
                    ..
                }
            )
        };
        let holders = lock.holders.claims();
        let holders = holders.filter(|claim| break_request.force || !is_requested(claim));
        let breaks_max = self.rules.bound(COMMAND_BREAKS_MAX);
        let mut holders: Vec<ClaimRef> = holders.take(breaks_max + 1).copied().collect();
        let is_complete = holders.len() <= breaks_max;
        holders.truncate(breaks_max);
        let note: Arc<str> = format!("{}: {}", break_request.operator, break_request.reason).into();
        for holder in holders {
            if !context.budget.has_remaining() {
                return BreakReply::Partial;
            }
            if break_request.force {
                self.force_release(context, holder, note.clone());
            } else {
                self.request_release(context, holder, note.clone());
            }
        }
        if !is_complete {
            BreakReply::Partial
        } else if break_request.force {
            BreakReply::Freed
        } else {
            BreakReply::Requested
        }
    }

    /// Ends a claim that holds, although its app may still be working. A turn's waiters leave the queue, as those of any delegation
    /// do, because its sidecar may have served them. That sidecar requests the others again.
    pub(crate) fn force_release(
        &mut self,
        context: &mut ApplyContext,
        claim: ClaimRef,
        note: Arc<str>,
    ) {
        let waiters = self.unreported_waiters(claim);
        self.remove_by_force(context, claim, EndCause::Broken, note.clone());
        for waiter in waiters {
            if !mutants::is_active(Mutant::BrokenTurnKeepsWaiters) {
                self.remove_by_force(context, waiter, EndCause::Cancelled, note.clone());
            }
        }
    }

    /// `recorded` is the cause in history.
    fn remove_by_force(
        &mut self,
        context: &mut ApplyContext,
        claim: ClaimRef,
        recorded: EndCause,
        note: Arc<str>,
    ) {
        let details = EndDetails {
            note,
            ..EndDetails::new(recorded)
        };
        let revision = self.end_claim(context, claim, details);
        context.effects.push(Effect::ClaimEnded {
            claim,
            revision,
            cause: EndCause::Broken,
            cycle: Vec::new(),
        });
    }

    /// Sends a request to the sidecar of a holder, unless it has one already. In the minimum hold of a claim, nobody works
    /// under it any more, so it ends at once.
    pub(crate) fn request_release(
        &mut self,
        context: &mut ApplyContext,
        claim_ref: ClaimRef,
        note: Arc<str>,
    ) {
        if self.is_min_hold(claim_ref) {
            let details = EndDetails {
                note,
                ..EndDetails::new(EndCause::Broken)
            };
            self.end_claim(context, claim_ref, details);
            return;
        }
        let claim = self.claims.get_mut(&claim_ref).expect(CLAIM_IS_LIVE);
        match &mut claim.stage {
            ClaimStage::Waiting { .. }
            | ClaimStage::Holding {
                break_requested: true,
                ..
            } => return,
            ClaimStage::Holding {
                break_requested, ..
            } => *break_requested = true,
        }
        let requests = claim.locks.clone();
        context.budget.spend(requests.len());
        self.dirty_keys.insert(StoredKey::Claim(claim_ref));
        let revision = self.record_event(context, claim_ref, HistoryEvent::BreakRequested { note });
        for request in requests.iter() {
            self.mark_changed(context, &request.name, revision);
        }
        if claim_ref.is_durable() {
            self.revoke_lease(context, claim_ref, EndCause::Broken, revision);
        } else {
            context.effects.push(Effect::BreakRequested {
                claim: claim_ref,
                revision,
            });
        }
    }
}
