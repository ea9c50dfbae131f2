//! Consent: under some policies, a durable claim is first put to validators, and queues once enough of them have agreed.
//!
//! The validators see the shown id of the claim, which lets them vote and nothing else.

use super::ended_ids::EndedId;
use super::grant_stage::GrantStage;
use super::pending_consent::{PendingConsent, VoteReply};
use crate::claim::{EndCause, LockRequest};
use crate::collections::shares::room;
use crate::command::{ConsentRule, ConsentVote, Take};
use crate::effect::Effect;
use crate::id::{ClaimRef, Revision, SessionId};
use crate::reply::{DurableReply, Refusal};
use crate::state::apply_context::ApplyContext;
use crate::state::lock_table::{StoredKey, Table};
use crate::team::TeamClaimId;
use crate::version::Feature;

/// How many claims can await consent at the same time, as the capacity that teams divide. People decide most of them.
pub const CONSENTS_MAX: u32 = 1_000;

impl Table {
    /// All claims that await consent.
    pub fn pending_consents(&self) -> impl Iterator<Item = &PendingConsent> {
        self.pending_consents.values()
    }

    /// The claim with this whole id, if it awaits consent.
    pub(crate) fn pending_consent(&self, id: &TeamClaimId) -> Option<&PendingConsent> {
        let mut pending = self.pending_consents.values();
        pending.find(|pending| *pending.take.id() == id.id && pending.team == id.team)
    }

    /// The rule of the policies that demand consent for these locks.
    ///
    /// # Errors
    /// The rules differ. A claim is put to one group of validators only.
    pub(crate) fn consent_rule(
        &self,
        locks: &[LockRequest],
    ) -> Result<Option<&ConsentRule>, Refusal> {
        let rule_of = |request: &LockRequest| self.policy_of(&request.name)?.1.consent.as_ref();
        let mut rules = locks.iter().filter_map(rule_of);
        let first = rules.next();
        if rules.any(|other| Some(other) != first) {
            let text =
                "different validators decide about these locks: claim them one after the other";
            return Err(Refusal::Invalid(text.into()));
        }
        Ok(first)
    }

    /// Puts a claim to its validators.
    pub(crate) fn await_consent(
        &mut self,
        context: &mut ApplyContext,
        claim: ClaimRef,
        (id, take): (&TeamClaimId, &Take),
        rule: ConsentRule,
    ) -> DurableReply {
        let quotas = match self.has(Feature::CountedConsents) {
            true => self.quotas_of(claim, &take.acquire.locks),
            false => Vec::new(),
        };
        if let Some(refusal) = self.claims_max_refusal(&quotas) {
            return DurableReply::Refused(refusal);
        }
        let own = self.pending_consents().filter(|it| it.team == id.team);
        let (own, total) = (own.count() as u64, self.pending_consents.len() as u64);
        if room(CONSENTS_MAX.into(), own, total) == 0 {
            return DurableReply::Refused(Refusal::TooManyConsents {
                lock: take.acquire.locks[0].name.clone(),
                consents_max: CONSENTS_MAX,
            });
        }
        if let Some(refusal) = self.claim_quota_refusal(claim, &take.acquire) {
            return DurableReply::Refused(refusal);
        }
        self.claim_counts.add(&quotas);
        let since = self.counters.revision;
        let pending = PendingConsent {
            claim,
            take: take.clone(),
            team: id.team.clone(),
            claimant: self.quota_identity(claim.session),
            rule,
            quota_prefixes: quotas.into_iter().map(|(_, prefix)| prefix).collect(),
            given: Vec::new(),
            since,
            changed_at: since,
        };
        self.pending_consents.insert(claim, pending);
        self.mark_consent(context, claim);
        self.found(id)
    }

    /// Counts a vote. With the last one that was needed, the claim queues.
    pub(crate) fn vote(&mut self, context: &mut ApplyContext, vote: &ConsentVote) -> VoteReply {
        let revision = vote.claim_id.as_str().rsplit_once('~');
        let revision = revision.and_then(|(_, revision)| revision.parse().ok());
        let mut pending = self.pending_consents.values();
        let is_meant = |it: &&PendingConsent| Some(it.claim.durable_revision().0) == revision;
        let Some(mut pending) = pending.find(is_meant).cloned() else {
            return VoteReply::UnknownClaim;
        };
        // Even a refused vote has always had a revision of its own.
        let changed_at = self.next_revision();
        if let Err(refused) = pending.check_vote(&vote.identity) {
            return refused;
        }
        let claim = pending.claim;
        if !vote.approves {
            let (by, reason) = (vote.identity.clone(), vote.reason.clone());
            let refusal = Refusal::ConsentDenied { by, reason };
            self.end_consent(context, claim, Some(refusal));
            return VoteReply::Counted;
        }
        pending.given.push(vote.identity.clone());
        pending.changed_at = changed_at;
        self.mark_consent(context, claim);
        if pending.given.len() < pending.rule.needed as usize {
            self.pending_consents.insert(claim, pending);
            return VoteReply::Counted;
        }
        self.remove_pending(claim);
        // Nobody waits for the reply of this command, so the sidecar must confirm even a grant at once.
        let request = (&pending.id(), &pending.take);
        let taken = self.take_lease(context, claim, request, GrantStage::Unconfirmed);
        if let Err(refusal) = taken {
            self.remember_ended(pending, Some(refusal));
        }
        VoteReply::Counted
    }

    /// Ends a claim that awaits consent. Without a refusal, the app has withdrawn it.
    pub(crate) fn end_consent(
        &mut self,
        context: &mut ApplyContext,
        claim: ClaimRef,
        refusal: Option<Refusal>,
    ) {
        if let Some(pending) = self.remove_pending(claim) {
            self.next_revision();
            self.mark_consent(context, claim);
            self.remember_ended(pending, refusal);
        }
    }

    pub(crate) fn has_consents_of(&self, session: SessionId) -> bool {
        let (first, last) = ClaimRef::range_of(session);
        self.pending_consents.range(first..=last).next().is_some()
    }

    /// The claims of a session end with it.
    pub(crate) fn drop_consents_of(&mut self, context: &mut ApplyContext, session: SessionId) {
        let (first, last) = ClaimRef::range_of(session);
        let ended = self.pending_consents.range(first..=last);
        let ended: Vec<ClaimRef> = ended.map(|(claim, _)| *claim).collect();
        for claim in ended {
            self.remove_pending(claim);
            self.mark_consent(context, claim);
        }
    }

    fn remove_pending(&mut self, claim: ClaimRef) -> Option<PendingConsent> {
        let pending = self.pending_consents.remove(&claim)?;
        self.claim_counts.remove(&pending.quotas());
        Some(pending)
    }

    pub(super) fn mark_consent(&mut self, context: &mut ApplyContext, claim: ClaimRef) {
        self.dirty_keys.insert(StoredKey::PendingConsent(claim));
        context.effects.push(Effect::DurableChanged(claim));
        context.effects.push(Effect::ConsentsChanged);
    }

    fn remember_ended(&mut self, pending: PendingConsent, refusal: Option<Refusal>) {
        let id = pending.id();
        let ended = EndedId {
            claim: pending.summary(),
            locks: pending.take.acquire.locks.as_slice().into(),
            attempt: pending.take.attempt,
            cause: EndCause::Cancelled,
            refusal: refusal.map(Box::new),
            revision: self.counters.revision,
            is_used_up: false,
        };
        self.insert_ended_id(id, ended);
        if self.has(Feature::EndedConsentsTrimmed) {
            self.trim_ended_ids(Revision(0));
        }
    }
}
