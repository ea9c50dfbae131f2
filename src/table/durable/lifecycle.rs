//! How a durable claim is taken, renewed, revoked, released and expired.

use std::sync::Arc;

use super::ended_ids::EndedId;
use super::grant_stage::GrantStage;
use super::lease::{CLOCK_STEP_MS, Lease, LeaseState};
use super::pending_consent::PendingConsent;
use super::shown_id::with_shown_id;
use crate::claim::{ClaimSummary, EndCause, LockRequest};
use crate::command::{DurableRelease, LeaseRenewal, Take};
use crate::effect::Effect;
use crate::id::{ClaimRef, RenewalNumber, Revision, SessionId};
use crate::reply::{DurableReply, OperationReply, Refusal, RenewedLease};
use crate::state::apply_context::ApplyContext;
use crate::state::lock_table::{CLAIM_IS_LIVE, ClaimStage, StoredKey, Table};
use crate::team::TeamClaimId;
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

/// How many ended ids one command forgets because of their age.
const COMMAND_FORGOTTEN_MAX: usize = 2_048;

impl Table {
    /// Claims locks durably, or finds the claim that uses the id.
    pub(crate) fn take_durable(&mut self, context: &mut ApplyContext, take: &Take) -> DurableReply {
        if self.session(take.session).is_none() {
            return DurableReply::UnknownSession;
        }
        self.end_rest(context, take.session);
        let id = &self.taken_id(take);
        if let Some(claim) = self.leases.claim_of(id) {
            let lease = self.leases.get(claim);
            let is_same = lease.is_some_and(|lease| {
                is_same_request(claim.session, (lease.attempt, lease.fingerprint), take)
            });
            return self.found_or_conflict(id, is_same);
        }
        if let Some(PendingConsent { take: known, .. }) = self.pending_consent(id) {
            let request = (known.attempt, known.fingerprint);
            return self.found_or_conflict(id, is_same_request(known.session, request, take));
        }
        let ended = self.ended_ids.get(id);
        if ended.is_some_and(|ended| ended.is_used_up || ended.attempt == take.attempt) {
            return self.found(id);
        }
        if let Some(refusal) = self.placement_refusal(&take.acquire.locks) {
            return DurableReply::Refused(refusal);
        }
        // The key that was found may be that of an ended claim without a team.
        let id = &TeamClaimId::new(&self.team_of(take.session), take.id());
        let revision = self.next_revision();
        let claim = ClaimRef::durable(take.session, revision);
        match self.consent_rule(&take.acquire.locks) {
            Ok(None) => {}
            Ok(Some(rule)) => {
                let rule = rule.clone();
                let closed = self.closure_refusal(&take.acquire.locks);
                if let Some(refusal) = closed.filter(|_| self.has(Feature::ClosedBeforeConsent)) {
                    return DurableReply::Refused(refusal);
                }
                return self.await_consent(context, claim, (id, take), rule);
            }
            Err(refusal) => return DurableReply::Refused(refusal),
        }
        match self.take_lease(context, claim, (id, take), GrantStage::Confirmed) {
            Ok(()) => self.found(id),
            Err(refusal) => DurableReply::Refused(refusal),
        }
    }

    /// Grants or queues a durable claim. A claim that is granted at once begins in the stage `granted`.
    ///
    /// # Errors
    /// The reason why it is refused.
    pub(crate) fn take_lease(
        &mut self,
        context: &mut ApplyContext,
        claim: ClaimRef,
        (id, take): (&TeamClaimId, &Take),
        granted: GrantStage,
    ) -> Result<(), Refusal> {
        let acquire = with_shown_id(&take.acquire, claim);
        let stage = match self.acquire(context, claim, &acquire, 0) {
            OperationReply::Refused(refusal) => return Err(refusal),
            OperationReply::Granted(_) => granted,
            // The sidecar confirms the later grant with the first renewal.
            _queued => GrantStage::Unconfirmed,
        };
        let lease = Lease {
            id: id.clone(),
            attempt: take.attempt,
            fingerprint: take.fingerprint,
            identity: self.identity_of(claim),
            ttl_ms: take.ttl_ms,
            requested_ttl_ms: None,
            min_hold_ms: take.min_hold_ms,
            hold_max_ms: take
                .hold_max_ms
                .filter(|_| self.has(Feature::ClaimHoldLimits)),
            is_key: false,
            number: stage.first_renewal(),
            is_reconfirmed: false,
            renewed_at: self.counters.revision,
            clock_ms: self.clock_after_step(),
            changed_at: self.counters.revision,
            state: LeaseState::Renewable,
        };
        if self.ended_ids.remove(id).is_some() {
            self.dirty_keys.insert(StoredKey::EndedId(id.clone()));
        }
        self.set_lease(context, claim, lease);
        Ok(())
    }

    /// Renews a lease. `None` if the claim does not hold, if its renewals are refused, or if it keeps its last lease.
    pub(crate) fn renew_lease(
        &mut self,
        context: &mut ApplyContext,
        renewal: &LeaseRenewal,
    ) -> Option<RenewedLease> {
        if self.is_durable_waiting(renewal.claim) {
            self.renew_waiter(context, renewal);
            return None;
        }
        let lease = self.leases.get(renewal.claim);
        let lease = lease.filter(|it| is_renewable(it))?.clone();
        if let Some(value) = &renewal.value {
            self.set_value(context, renewal.claim, value);
        }
        if lease.state == LeaseState::Last && renewal.ttl_ms == 0 {
            return None;
        }
        let revision = self.next_revision();
        let renewed = RenewedLease {
            number: RenewalNumber(lease.number.0 + 1),
            ttl_ms: renewed_ttl(&lease, renewal),
            revision,
        };
        let lease = Lease {
            number: renewed.number,
            is_reconfirmed: renewal.is_confirmation
                && lease.grant_stage().is_confirmed()
                && lease.can_be_given_back()
                && self.has(Feature::RepeatedConfirmations),
            ttl_ms: renewed.ttl_ms,
            requested_ttl_ms: renewal
                .requested_ttl_ms
                .filter(|_| self.has(Feature::RenewedTerms))
                .or(lease.requested_ttl_ms),
            renewed_at: revision,
            clock_ms: self.clock_after_step(),
            changed_at: revision,
            state: match (renewal.is_last, lease.state) {
                (true, _) if self.has(Feature::LastLeases) => LeaseState::Last,
                (true, _) => LeaseState::Revoked(EndCause::MaxHold),
                // A policy may allow a longer hold by now.
                (false, LeaseState::Last) => LeaseState::Renewable,
                (false, state) => state,
            },
            ..lease
        };
        self.set_lease(context, renewal.claim, lease);
        Some(renewed)
    }

    /// Ends a durable claim at the request of somebody who knows its id.
    pub(crate) fn release_durable(
        &mut self,
        context: &mut ApplyContext,
        release: &DurableRelease,
    ) -> DurableReply {
        let id = &self.released_id(release);
        if let Some(pending) = self.pending_consent(id)
            && release.attempt.is_none_or(|it| it == pending.take.attempt)
        {
            self.end_consent(context, pending.claim, None);
        }
        let claim = self.leases.claim_of(id);
        let lease = claim.and_then(|claim| self.leases.get(claim));
        let is_unused = release.is_unused && self.has(Feature::UnusedReleases);
        let is_meant = lease.is_some_and(|lease| is_meant(lease, release.attempt, is_unused));
        match (claim.filter(|_| is_meant), release.attempt) {
            (Some(claim), Some(_)) => {
                // No app knows of the claim, so no minimum hold has begun.
                self.end_silently(context, claim, release.cause);
                self.set_used_up(id, is_unused);
            }
            (Some(claim), None) => {
                let record = self.claims.get(&claim).expect(CLAIM_IS_LIVE);
                let cause = match record.stage {
                    ClaimStage::Waiting { .. } => EndCause::Cancelled,
                    ClaimStage::Holding { .. } => release.cause,
                };
                match is_unused {
                    true => _ = self.end_silently(context, claim, cause),
                    false => self.end_lease(context, claim, cause),
                }
                self.set_used_up(id, true);
            }
            (None, Some(_)) => {}
            // The request for a claim that was cancelled may come once more.
            (None, None) => self.set_used_up(id, true),
        }
        self.found(id)
    }

    /// Ends claims whose last renewal is still the given one.
    pub(crate) fn expire_leases(
        &mut self,
        context: &mut ApplyContext,
        expiries: &[(ClaimRef, RenewalNumber)],
    ) {
        for (claim, number) in expiries {
            if !context.budget.has_remaining() {
                return; // the leader proposes the rest again
            }
            let Some(lease) = self.leases.get(*claim) else {
                continue;
            };
            if !is_last_renewal(lease, *number) {
                continue;
            }
            self.unstored_expiries += 1;
            match lease.state {
                LeaseState::Renewable if !lease.grant_stage().is_confirmed() => {
                    self.end_silently(context, *claim, EndCause::GrantTooLate);
                }
                LeaseState::Renewable if !self.spans_whole_hold(*claim, lease) => {
                    self.end_lease(context, *claim, EndCause::LeaseExpired);
                }
                LeaseState::Renewable | LeaseState::Last => {
                    self.end_lease(context, *claim, EndCause::MaxHold);
                }
                LeaseState::Revoked(cause) if self.has(Feature::MinHoldRules) => {
                    self.end_lease(context, *claim, cause);
                }
                LeaseState::Revoked(cause) | LeaseState::MinHold(cause) => {
                    self.end_silently(context, *claim, cause);
                }
            }
        }
    }

    /// Such a lease is the last one even if the app has never renewed it.
    fn spans_whole_hold(&self, claim: ClaimRef, lease: &Lease) -> bool {
        let locks = &self.claims.get(&claim).expect(CLAIM_IS_LIVE).locks;
        let hold_max_ms = self.hold_max_of(locks, lease.hold_max_ms);
        hold_max_ms.is_some_and(|ms| ms <= lease.ttl_ms) && self.has(Feature::LastLeases)
    }

    /// Refuses further renewals of a claim that holds. The locks are free when the promised time is over.
    pub(crate) fn revoke_lease(
        &mut self,
        context: &mut ApplyContext,
        claim: ClaimRef,
        cause: EndCause,
        revision: Revision,
    ) {
        let Some(lease) = self.leases.get(claim).cloned() else {
            return;
        };
        if matches!(lease.state, LeaseState::Renewable | LeaseState::Last) {
            let lease = Lease {
                changed_at: revision,
                state: LeaseState::Revoked(cause),
                ..lease
            };
            self.set_lease(context, claim, lease);
        }
    }

    /// The lease of a waiting claim starts with the grant.
    pub(crate) fn start_lease(
        &mut self,
        context: &mut ApplyContext,
        claim: ClaimRef,
        revision: Revision,
    ) {
        if let Some(lease) = self.leases.get(claim).cloned() {
            let lease = Lease {
                number: RenewalNumber(self.is_confirmed_in_advance(claim, &lease).into()),
                renewed_at: revision,
                clock_ms: self.clock_after_step(),
                changed_at: revision,
                ..lease
            };
            self.set_lease(context, claim, lease);
        }
    }

    /// Removes the lease of a claim that has just ended, and remembers its id.
    pub(crate) fn remove_lease(
        &mut self,
        context: &mut ApplyContext,
        claim: ClaimSummary,
        end: EndedLease,
    ) {
        let claim_ref = claim.claim;
        let Some(lease) = self.leases.remove(claim_ref) else {
            return;
        };
        self.dirty_keys.record_removal(StoredKey::Lease(claim_ref));
        // The id of a claim in its minimum hold is remembered already, and may be in use again.
        if !matches!(lease.state, LeaseState::MinHold(_)) {
            self.remember_id(claim, &lease, end);
        }
        context.effects.push(Effect::DurableChanged(claim_ref));
    }

    /// Logs that time has passed.
    pub(crate) fn advance_clock(&mut self, since: Revision, ms: u32) {
        if since == self.counters.clock_revision {
            self.counters.clock_ms += u64::from(ms.min(CLOCK_STEP_MS));
            self.counters.clock_revision = self.next_revision();
        }
    }

    /// Forgets ids that ended up to this revision, and further ones if there are too many.
    pub(crate) fn trim_ended_ids(&mut self, up_to: Revision) {
        let bytes_max = self.ended_id_bytes_max();
        let mut outdated = self.ended_ids.ended_up_to(up_to, COMMAND_FORGOTTEN_MAX);
        for _ in 0..COMMAND_FORGOTTEN_MAX {
            let Some(id) = outdated.pop().or_else(|| self.ended_ids.excess(bytes_max)) else {
                return;
            };
            self.ended_ids.remove(&id);
            self.dirty_keys.insert(StoredKey::EndedId(id));
        }
    }

    /// Ends a claim now, or after its minimum hold. Only the nodes know how much of it is left. An operator who has broken
    /// the lock does not wait for the minimum hold.
    fn end_lease(&mut self, context: &mut ApplyContext, claim_ref: ClaimRef, cause: EndCause) {
        let claim = self.claims.get(&claim_ref).expect(CLAIM_IS_LIVE);
        let may_stay_closed = match claim.stage {
            ClaimStage::Waiting { .. } => false,
            ClaimStage::Holding {
                break_requested, ..
            } => !(break_requested && self.has(Feature::MinHoldRules)),
        };
        let locks = claim.locks.clone();
        let lease = self.leases.get(claim_ref).filter(|_| may_stay_closed);
        let Some(lease) = lease.filter(|lease| has_min_hold(lease)).cloned() else {
            self.end_silently(context, claim_ref, cause);
            return;
        };
        let revision = self.next_revision();
        let end = EndedLease {
            locks,
            cause,
            refusal: None,
            revision,
        };
        self.remember_id(self.claim_summary(claim_ref), &lease, end);
        let lease = Lease {
            // A timer of the last renewal must not end the minimum hold.
            number: RenewalNumber(lease.number.0 + 1),
            changed_at: revision,
            state: LeaseState::MinHold(cause),
            ..lease
        };
        self.set_lease(context, claim_ref, lease);
        self.wait_changes.record(claim_ref);
    }

    pub(super) fn set_lease(&mut self, context: &mut ApplyContext, claim: ClaimRef, lease: Lease) {
        let had_lease = self.leases.insert(claim, lease);
        self.dirty_keys
            .record_put(StoredKey::Lease(claim), !had_lease);
        context.effects.push(Effect::DurableChanged(claim));
    }

    fn remember_id(&mut self, claim: ClaimSummary, lease: &Lease, end: EndedLease) {
        let ended = EndedId {
            claim,
            locks: end.locks,
            attempt: lease.attempt,
            cause: end.cause,
            refusal: end.refusal.map(Box::new),
            revision: end.revision,
            // No app has learned of a grant that was not confirmed.
            is_used_up: lease.grant_stage().is_confirmed(),
        };
        self.insert_ended_id(lease.id.clone(), ended);
        self.trim_ended_ids(Revision(0));
    }

    pub(super) fn insert_ended_id(&mut self, id: TeamClaimId, ended: EndedId) {
        self.ended_ids.insert(id.clone(), ended);
        self.dirty_keys.insert(StoredKey::EndedId(id));
    }

    /// See [`EndedId::is_used_up`].
    fn set_used_up(&mut self, id: &TeamClaimId, is_used_up: bool) {
        if self.ended_ids.set_used_up(id, is_used_up) {
            self.dirty_keys.insert(StoredKey::EndedId(id.clone()));
        }
    }

    fn found_or_conflict(&self, id: &TeamClaimId, is_same_request: bool) -> DurableReply {
        match is_same_request {
            true => self.found(id),
            false => DurableReply::Conflict,
        }
    }

    pub(super) fn found(&self, id: &TeamClaimId) -> DurableReply {
        self.durable_view(id)
            .map_or(DurableReply::Unknown, DurableReply::Found)
    }

    /// The value of the logged clock after its next step, which may come at once.
    pub(crate) fn clock_after_step(&self) -> u64 {
        self.counters.clock_ms + u64::from(CLOCK_STEP_MS)
    }
}

/// How a claim has ended, for those who ask for its id later.
pub(crate) struct EndedLease {
    pub(crate) locks: Arc<[LockRequest]>,
    pub(crate) cause: EndCause,
    /// Why the claim was refused after it had waited.
    pub(crate) refusal: Option<Refusal>,
    pub(crate) revision: Revision,
}

/// A resend, or a repeated request through the same sidecar.
fn is_same_request(session: SessionId, (attempt, fingerprint): (u64, u64), take: &Take) -> bool {
    let is_same_sidecar = session == take.session || mutants::is_active(Mutant::IdShared);
    attempt == take.attempt || (is_same_sidecar && fingerprint == take.fingerprint)
}

/// A revoked claim keeps its promised time, and gets no more.
fn is_renewable(lease: &Lease) -> bool {
    matches!(lease.state, LeaseState::Renewable | LeaseState::Last)
        || mutants::is_active(Mutant::RevokedLeaseRenewed)
}

/// A renewal never shortens a lease. The leader computes the new length from the last renewal that it knows.
fn renewed_ttl(lease: &Lease, renewal: &LeaseRenewal) -> u32 {
    let is_current = renewal.based_on == lease.number && renewal.ttl_ms > 0;
    if is_current || mutants::is_active(Mutant::RenewalShortensLease) {
        renewal.ttl_ms
    } else {
        renewal.ttl_ms.max(lease.ttl_ms)
    }
}

/// A sidecar gives back only what its own request has made.
fn is_meant(lease: &Lease, attempt: Option<u64>, is_unused: bool) -> bool {
    let is_untouched = is_unused || lease.can_be_given_back();
    attempt.is_none_or(|attempt| attempt == lease.attempt && is_untouched)
        || mutants::is_active(Mutant::GiveBackEndsOthers)
}

/// A timer ends a lease only if no renewal came after the one that started the timer.
fn is_last_renewal(lease: &Lease, number: RenewalNumber) -> bool {
    lease.number == number || mutants::is_active(Mutant::LeaseExpiresWithoutCompare)
}

/// No app has learned of a grant that was not confirmed, so its minimum hold has not begun.
fn has_min_hold(lease: &Lease) -> bool {
    let is_confirmed = lease.grant_stage().is_confirmed();
    is_confirmed && lease.min_hold_ms > 0 && !mutants::is_active(Mutant::DurableMinHoldIgnored)
}
