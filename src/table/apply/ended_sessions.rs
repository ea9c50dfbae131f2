//! Ends a session, and then its claims in parts (rule L9 of `docs/internals/protocol.md`).
//!
//! A claim that an ended session has left behind is an *orphan*. It is never granted, and keeps its locks until the leader sweeps it.

use super::claim_lifecycle::{EndDetails, SessionEnd};
use crate::claim::EndCause;
use crate::command::Sweep;
use crate::effect::Effect;
use crate::id::{ClaimRef, Revision, Seq, SessionId};
use crate::state::apply_context::ApplyContext;
use crate::state::lock_table::{ClaimRecord, ClaimStage, StoredKey, Table};
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

/// How many claims one command ends when their session has ended. Further commands end the rest, so that other
/// commands do not wait until a hundred thousand claims are removed.
pub const COMMAND_ENDS_MAX: usize = 1_024;
/// How many locks these claims can have in total.
const COMMAND_UNLOCKS_MAX: usize = 4_096;
/// How many locks all sessions that expire in one log entry free at once. That takes 2 to 3 ms.
pub const ENTRY_UNLOCKS_MAX: usize = 128;

impl Table {
    /// The ended sessions that are still in the table, from the one after `id` on, and then from the first.
    pub fn ended_sessions_after(&self, id: SessionId) -> impl Iterator<Item = SessionId> {
        let later = self.ended_sessions.range(SessionId(id.0 + 1)..);
        later.chain(self.ended_sessions.range(..=id)).copied()
    }

    /// See [`crate::state::lock_table::Session::ended_at`].
    pub fn session_ended_at(&self, id: SessionId) -> Option<Revision> {
        self.sessions.get(&id)?.ended_at
    }

    /// Whether a live claim ends with its session, and that session has ended.
    pub fn is_orphan(&self, claim: ClaimRef) -> bool {
        self.ended_sessions.contains(&claim.session)
            && self.claims.contains_key(&claim)
            && (!claim.is_durable() || self.leases.is_unconfirmed(claim))
    }

    /// The claims that end with a session. Waiting claims come first, so that they block nobody.
    pub fn orphans_of(&self, id: SessionId) -> impl Iterator<Item = ClaimRef> {
        let (from, to) = ClaimRef::range_of(id);
        let waiting = self.waiting_claims.range(from..=to).copied();
        let waiting = waiting.take_while(|_| !mutants::is_active(Mutant::EndedSessionStaysQueued));
        let is_holding =
            |(_, claim): &(_, &ClaimRecord)| matches!(claim.stage, ClaimStage::Holding { .. });
        let holding = self.claims_of(id).filter(is_holding).map(|(it, _)| it);
        // No app has learned of a durable grant that its sidecar has not confirmed.
        let unconfirmed = self.leases.unconfirmed_of(id);
        let unconfirmed = unconfirmed
            .take_while(|_| !mutants::is_active(Mutant::UnconfirmedGrantKept))
            .filter(|claim| !self.waiting_claims.contains(claim));
        waiting.chain(holding).chain(unconfirmed)
    }

    /// Ends a session and its first claims.
    pub(super) fn end_session(
        &mut self,
        context: &mut ApplyContext,
        id: SessionId,
        cause: EndCause,
    ) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.end_cause = Some(cause);
            self.sessions_by_key.remove(&session.key);
            self.ended_sessions.insert(id);
        }
        self.dirty_keys.insert(StoredKey::Session(id));
        self.drop_consents_of(context, id);
        context
            .effects
            .push(Effect::SessionEnded { session: id, cause });
        // The reply to a close waits for its claims. Nobody waits for an expiry, and thousands can come at once.
        if cause == EndCause::SessionExpired && self.has(Feature::Sweeps) {
            let room = ENTRY_UNLOCKS_MAX.saturating_sub(self.entry_budget.unlocks);
            self.entry_budget.unlocks += self.end_orphans(context, id, cause, room);
        } else {
            self.end_session_claims(context, id, cause);
        }
    }

    /// Ends as many claims of an ended session as one command may.
    pub(super) fn end_session_claims(
        &mut self,
        context: &mut ApplyContext,
        id: SessionId,
        cause: EndCause,
    ) {
        self.end_orphans(context, id, cause, self.rules.bound(COMMAND_UNLOCKS_MAX));
    }

    /// Ends the orphans that the leader has chosen.
    pub(super) fn sweep(&mut self, context: &mut ApplyContext, sweep: &Sweep) {
        let session = self.sessions.get(&sweep.session);
        let Some((cause, ended_at)) = session.and_then(|it| Some((it.end_cause?, it.ended_at)))
        else {
            return;
        };
        let session_end = ended_at.map(|revision| SessionEnd {
            revision,
            age_ms: sweep.ended_ms,
        });
        for seq in &sweep.claims {
            let claim = ClaimRef {
                session: sweep.session,
                seq: *seq,
            };
            let is_orphan = self.is_orphan(claim) || mutants::is_active(Mutant::SweepUnchecked);
            if context.budget.used() < COMMAND_UNLOCKS_MAX && is_orphan {
                let details = EndDetails {
                    session_end,
                    ..EndDetails::new(cause)
                };
                self.end_claim(context, claim, details);
                self.unstored_expiries += 1;
            }
        }
        self.remove_ended_session(context, sweep.session);
    }

    /// Returns the number of locks of the claims that it has ended. The last claim can exceed `locks_max`.
    fn end_orphans(
        &mut self,
        context: &mut ApplyContext,
        id: SessionId,
        cause: EndCause,
        locks_max: usize,
    ) -> usize {
        let (mut claims, mut locks) = (0, 0);
        while claims < COMMAND_ENDS_MAX
            && locks < locks_max
            && let Some(claim) = self.first_orphan(id)
        {
            let is_exempt = self.rules.are_first() && self.waiting_claims.contains(&claim);
            claims += usize::from(!is_exempt);
            locks += self.claims.get(&claim).map_or(0, |it| it.locks.len());
            self.end_silently(context, claim, cause);
        }
        self.remove_ended_session(context, id);
        locks
    }

    fn first_orphan(&self, id: SessionId) -> Option<ClaimRef> {
        self.orphans_of(id).next()
    }

    /// Removes the session after its last claim and reply. Until then, the leader sweeps it. Without [`Feature::Sweeps`], a timer
    /// of 0 ms makes the leader propose the next expiry.
    fn remove_ended_session(&mut self, context: &mut ApplyContext, id: SessionId) {
        self.drop_replies(id, Seq(u64::MAX));
        let Some(session) = self.sessions.get(&id) else {
            return;
        };
        if self.first_orphan(id).is_none() && session.acked_seq == session.last_seq {
            self.sessions.remove(&id);
            self.ended_sessions.remove(&id);
            self.dirty_keys.insert(StoredKey::Session(id));
        } else if !self.has(Feature::Sweeps) {
            context.effects.push(Effect::StartSessionTimer {
                session: id,
                renewal: session.last_renewal,
                ttl_ms: 0,
            });
        } else if session.ended_at.is_none() {
            let ended_at = Some(self.next_revision());
            let session = self.sessions.entry(id);
            session.and_modify(|session| session.ended_at = ended_at);
            self.dirty_keys.insert(StoredKey::Session(id));
        }
    }
}
