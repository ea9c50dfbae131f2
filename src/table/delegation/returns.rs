//! Returns a delegation: records its local claims in history and keeps those that still hold as plain claims.
//!
//! Both happen in one log entry, so the lock is never free while one of the claims still holds it.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::lifecycle::ENDED_CLAIMS_MAX;
use crate::apply::claim_lifecycle::EndDetails;
use crate::claim::{EndCause, LockRequest, Mode};
use crate::collections::holders::{Holder, RecallState};
use crate::command::{DelegationReturn, RetainedClaim};
use crate::id::{ClaimRef, Revision, Seq, SessionId, Token};
use crate::reply::OperationReply;
use crate::state::apply_context::ApplyContext;
use crate::state::delegation_state::DelegationState;
use crate::state::lock_table::CLAIM_IS_LIVE;
use crate::state::lock_table::{
    ClaimExtras, ClaimRecord, ClaimStage, HistoryEvent, NewestTokens, StoredKey, Table,
};
use crate::state::record_details::saturate;
use sidelock_mutants::{self as mutants, Mutant};

/// The tokens and the mode of a delegation. The returned claims must match them. A sidecar that returns other claims is
/// faulty. Then none of its claims continues, and no other sidecar is affected.
#[derive(Debug, Clone, Copy)]
pub(super) struct DelegationScope {
    pub(super) mode: Mode,
    first_token: Token,
    last_token: Token,
    /// The newest tokens of the lock before the return.
    newest_tokens: NewestTokens,
}

impl DelegationScope {
    pub(super) fn contains(self, token: Token) -> bool {
        (self.first_token..=self.last_token).contains(&token)
    }

    /// Whether all retained claims can hold the lock together, after the local grants that the return reports.
    fn allows(self, returned: &DelegationReturn) -> bool {
        let retained = &returned.retained;
        let exclusive = self
            .newest_tokens
            .exclusive
            .max(returned.newest_exclusive_token);
        let any = self.newest_tokens.any.max(returned.newest_token);
        let is_newest = |claim: &RetainedClaim| match claim.mode {
            Mode::Exclusive => Some(claim.token) >= any && Some(claim.token) >= exclusive,
            Mode::Shared | Mode::Semaphore { .. } => Some(claim.token) > exclusive,
        };
        let tokens: BTreeSet<Token> = retained.iter().map(|claim| claim.token).collect();
        let all_shared = retained.iter().all(|claim| claim.mode == Mode::Shared);
        let one_of_same_mode =
            retained.len() <= 1 && retained.iter().all(|claim| claim.mode == self.mode);
        let is_compatible = match self.mode {
            Mode::Exclusive | Mode::Shared => one_of_same_mode || all_shared,
            Mode::Semaphore { .. } => one_of_same_mode,
        };
        is_compatible
            && retained.iter().all(is_newest)
            && tokens.len() == retained.len()
            && tokens.iter().all(|token| self.contains(*token))
    }
}

impl Table {
    /// The tokens of a delegation: that of its grant, and all up to the end of its newest block.
    pub(super) fn delegation_scope(&self, delegation: ClaimRef) -> Option<DelegationScope> {
        let Some(DelegationState::Granted { block, .. }) = self.delegation_state(delegation) else {
            return None;
        };
        let claim = self.claims.get(&delegation)?;
        let (ClaimStage::Holding { tokens, .. }, [request]) = (&claim.stage, &*claim.locks) else {
            return None;
        };
        Some(DelegationScope {
            mode: request.mode,
            first_token: *tokens.first()?,
            last_token: block.last()?,
            newest_tokens: self.lock(&request.name)?.newest_tokens,
        })
    }

    /// Whether an earlier part of the same return has already retained a claim with one of these tokens.
    fn is_already_retained(&self, delegation: ClaimRef, returned: &DelegationReturn) -> bool {
        let claim = &self.claims[&delegation];
        let Some(lock) = self.lock(&claim.locks[0].name) else {
            return false;
        };
        let tokens: BTreeSet<Token> = returned.retained.iter().map(|claim| claim.token).collect();
        let holders = lock.holders.entries();
        let mut others = holders.filter(|holder| holder.claim != delegation);
        others.any(|holder| tokens.contains(&holder.token))
    }

    /// Ends a delegation. Its local claims that still hold become plain claims before any other claim can be granted
    /// the lock. A return with very many claims comes in parts. Until the last part, the delegation itself keeps
    /// holding the lock beside them.
    pub(crate) fn return_delegation(
        &mut self,
        context: &mut ApplyContext,
        session: SessionId,
        seq: Seq,
        returned: &DelegationReturn,
    ) -> OperationReply {
        let delegation = ClaimRef {
            session,
            seq: returned.delegation,
        };
        if !self.is_delegated(delegation) {
            return OperationReply::Returned {
                revision: self.counters.revision,
                is_retained: false,
            };
        }
        let scope = self.delegation_scope(delegation);
        let is_valid = scope.is_some_and(|scope| scope.allows(returned))
            && !self.is_already_retained(delegation, returned);
        let retained = if is_valid {
            retained_claims(returned)
        } else {
            &[]
        };
        let locks = self.claims[&delegation].locks.clone();
        let first_claim = self.claims[&delegation].info.claim_id.clone();
        let is_retained = is_valid || !self.is_turn(delegation);
        let is_reported = self.has_reported_grants(delegation, returned);
        self.end_returned(context, delegation, returned, retained);
        let mut revision = self.counters.revision;
        for (index, claim) in (0..).zip(retained) {
            let claim_ref = ClaimRef {
                session,
                seq: Seq(seq.0 + index),
            };
            let is_recorded = claim.info.claim_id != first_claim && !is_reported;
            revision = self.retain_claim(context, claim_ref, &locks[0], claim, is_recorded);
            self.backdate(revision, returned, claim.granted_at_ms, claim.waited_ms);
        }
        if let Some(scope) = scope {
            self.record_reported_tokens(&locks[0], scope, returned);
        }
        OperationReply::Returned {
            revision,
            is_retained,
        }
    }

    /// Whether history has all grants of a delegation, and the ends of all claims that the return does not name. That is so for a
    /// turn, unless a restarted sidecar returns it, which counts no grants.
    fn has_reported_grants(&self, delegation: ClaimRef, returned: &DelegationReturn) -> bool {
        self.is_turn(delegation) && (returned.grant_count > 0 || returned.has_more)
    }

    /// Records the ended local claims, then ends the delegation, unless more parts of the return follow.
    fn end_returned(
        &mut self,
        context: &mut ApplyContext,
        delegation: ClaimRef,
        returned: &DelegationReturn,
        retained: &[RetainedClaim],
    ) {
        let claim = &self.claims[&delegation];
        let request = claim.locks[0].clone();
        let first_claim = claim.info.claim_id.clone();
        let is_reported = self.has_reported_grants(delegation, returned);
        let note: Arc<str> = match self.is_turn(delegation) {
            true => Arc::default(),
            false => format!("{} local grants", returned.grant_count).into(),
        };
        self.record_ended_claims(context, delegation, &request, returned, &note);
        let all_shared = retained.iter().all(|claim| claim.mode == Mode::Shared);
        if returned.has_more && all_shared && !retained.is_empty() {
            self.downgrade_to_shared(context, delegation, &request);
            return;
        }
        // History already has the grant of the first claim. Its end is recorded here only if the claim neither
        // continues nor is in the list of ended claims.
        let continues = retained
            .iter()
            .any(|claim| claim.info.claim_id == first_claim);
        let has_ended = returned
            .ended
            .iter()
            .any(|claim| claim.info.claim_id == first_claim);
        let details = EndDetails {
            note,
            is_recorded: !continues && !has_ended && !is_reported,
            is_returned: true,
            ..EndDetails::new(EndCause::Released)
        };
        let revision = self.end_claim(context, delegation, details);
        let listed = returned.ended.len().min(ENDED_CLAIMS_MAX) + retained.len();
        // The cluster has made the first grant, so the sidecar does not count it.
        let unlisted = returned
            .grant_count
            .saturating_add(1)
            .saturating_sub(listed as u64);
        self.add_details(revision, |record| {
            record.unlisted_grants = saturate(unlisted)
        });
    }

    /// Gives the record of a local claim the time of its event, which is `at_ms` by the sidecar's clock.
    fn backdate(
        &mut self,
        revision: Revision,
        returned: &DelegationReturn,
        at_ms: u64,
        waited_ms: u64,
    ) {
        let age_ms = (returned.sent_at_ms > 0).then(|| returned.sent_at_ms.saturating_sub(at_ms));
        self.add_details(revision, |record| {
            record.time = record.time.earlier_by(age_ms);
            record.waited_ms = saturate(waited_ms);
        });
    }

    /// Records the newest tokens that the sidecar granted.
    fn record_reported_tokens(
        &mut self,
        request: &LockRequest,
        scope: DelegationScope,
        returned: &DelegationReturn,
    ) {
        let newest = &mut self.lock_or_insert(&request.name).newest_tokens;
        let is_reported = |token: &Token| is_reported_token(scope, *token);
        match returned.newest_token.filter(is_reported) {
            // The newest token of an exclusive delegation may belong to a shared claim.
            Some(token) if request.mode == Mode::Exclusive => {
                newest.record_grant(Mode::Shared, token);
            }
            Some(token) => newest.record_grant(request.mode, token),
            None => {}
        }
        if request.mode == Mode::Exclusive
            && let Some(token) = returned.newest_exclusive_token.filter(is_reported)
        {
            newest.record_grant(Mode::Exclusive, token);
        }
    }

    /// Lets the retained shared claims hold the lock beside the delegation.
    fn downgrade_to_shared(
        &mut self,
        context: &mut ApplyContext,
        delegation: ClaimRef,
        request: &LockRequest,
    ) {
        if request.mode == Mode::Shared {
            return;
        }
        let shared = LockRequest {
            name: request.name.clone(),
            mode: Mode::Shared,
        };
        let claim = self.claims.get_mut(&delegation).expect(CLAIM_IS_LIVE);
        claim.locks = Arc::new([shared]);
        self.dirty_keys.insert(StoredKey::Claim(delegation));
        let limit = self.policy_limit_of(&request.name);
        let lock = self.lock_or_insert(&request.name);
        let first_blocked = lock.first_blocked_position(limit);
        if let Some(holder) = lock.holders.remove(&delegation) {
            lock.holders.insert(Holder {
                mode: Mode::Shared,
                ..holder
            });
        }
        let revision = self.next_revision();
        self.mark_changed(context, &request.name, revision);
        context.schedule_queue(&request.name, first_blocked);
    }

    /// Adds the local claims that have ended to history.
    fn record_ended_claims(
        &mut self,
        context: &mut ApplyContext,
        delegation: ClaimRef,
        request: &LockRequest,
        returned: &DelegationReturn,
        note: &Arc<str>,
    ) {
        let first_claim = self.claims[&delegation].info.claim_id.clone();
        let skipped = returned.ended.len().saturating_sub(ENDED_CLAIMS_MAX);
        for (index, claim) in returned.ended.iter().enumerate().skip(skipped) {
            let locks: Arc<[LockRequest]> = Arc::new([LockRequest {
                name: request.name.clone(),
                mode: claim.mode,
            }]);
            let tokens: Arc<[Token]> = Arc::new([claim.token]);
            if claim.info.claim_id != first_claim && !self.has_reported_grants(delegation, returned)
            {
                let granted = HistoryEvent::Granted {
                    tokens: tokens.clone(),
                };
                let info = claim.info.clone();
                let revision =
                    self.append_record(context, delegation, info, locks.clone(), granted);
                self.backdate(revision, returned, claim.granted_at_ms, claim.waited_ms);
            }
            let is_last = index + 1 == returned.ended.len();
            let ended = HistoryEvent::Ended {
                tokens,
                cause: claim.cause,
                waited_ms: Some(claim.waited_ms),
                held_ms: Some(claim.held_ms),
                note: if is_last { note.clone() } else { Arc::from("") },
            };
            let revision =
                self.append_record(context, delegation, claim.info.clone(), locks, ended);
            let ended_at_ms = claim.granted_at_ms.saturating_add(claim.held_ms);
            self.backdate(revision, returned, ended_at_ms, 0);
        }
    }

    /// Makes a local claim a plain claim that holds. `is_recorded`: whether history gets a record of its grant.
    fn retain_claim(
        &mut self,
        context: &mut ApplyContext,
        claim_ref: ClaimRef,
        request: &LockRequest,
        retained: &RetainedClaim,
        is_recorded: bool,
    ) -> Revision {
        let request = LockRequest {
            name: request.name.clone(),
            mode: retained.mode,
        };
        let extras = ClaimExtras {
            metadata: retained.metadata.clone(),
            value: None,
            // Locks whose policy limits claims are never delegated.
            quotas: Vec::new(),
            reserved_arrivals: 0..0,
        };
        let claim = ClaimRecord {
            info: retained.info.clone(),
            locks: Arc::new([request.clone()]),
            identity: self.charged_identity(claim_ref.session),
            team: self.team_of(claim_ref.session),
            extras: extras.into(),
            stage: ClaimStage::Holding {
                tokens: Arc::new([retained.token]),
                granted_at: self.counters.revision,
                held_before_ms: retained.held_ms,
                break_requested: false,
                turn_rank: None,
            },
        };
        // The claim holds already, so the quota cannot refuse it.
        self.add_claim(claim_ref, Box::new(claim));
        context.budget.spend(1);
        let revision = if is_recorded {
            let tokens = Arc::new([retained.token]);
            self.record_event(context, claim_ref, HistoryEvent::Granted { tokens })
        } else {
            self.next_revision()
        };
        if let Some(mut closure) = self.deciding_closure(&request.name).cloned() {
            // The claim is no holder yet. The review of a forced closure has not reached this lock, and will end the claim.
            closure.forces = false;
            self.ask_to_leave(context, claim_ref, &closure);
        }
        let lock = self.lock_or_insert(&request.name);
        lock.holders.insert(Holder {
            claim: claim_ref,
            token: retained.token,
            mode: request.mode,
            recall_state: RecallState::NotDelegated,
        });
        lock.limits.add(request.mode);
        lock.newest_tokens
            .record_grant(request.mode, retained.token);
        self.mark_changed(context, &request.name, revision);
        context
            .deadlock_suspects
            .insert((claim_ref.session, retained.info.owner.clone()));
        revision
    }
}

/// Claims that still hold when the delegation ends keep their locks.
fn retained_claims(returned: &DelegationReturn) -> &[RetainedClaim] {
    if mutants::is_active(Mutant::RetainedClaimsLost) {
        return &[];
    }
    &returned.retained
}

/// The table records the newest tokens that the sidecar granted, so that older ones are no longer current.
fn is_reported_token(scope: DelegationScope, token: Token) -> bool {
    scope.contains(token) && !mutants::is_active(Mutant::ReportedTokensIgnored)
}
