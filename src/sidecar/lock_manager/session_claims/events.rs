//! Events of the cluster about single claims, or about locks that this sidecar has requested for all claims that wait for them.
//! An event can be outdated.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::delegations::cluster_replies::GrantEffect;
use crate::ids::LocalLockId;
use crate::lock_manager::step::Step;
use crate::service::{ClaimEventKind, ClaimReason, LeaveNotice};
use crate::telemetry_event::TelemetryEvent;
use sidelock_table::claim::{ClaimSummary, EndCause, WaitEdge};
use sidelock_table::effect::Effect;
use sidelock_table::id::{ClaimRef, Revision, Seq, TokenBlock};
use sidelock_table::reply::{Grant, Refusal};

impl Step<'_> {
    /// Adds a request to leave to `notices`, by its claim or delegation.
    pub fn handle_event(&mut self, event: Effect, notices: &mut BTreeMap<Seq, LeaveNotice>) {
        // Each event follows from a log entry that a majority has.
        self.confirm_quorum();
        let Some(event) = self.session.defer_if_early(event) else {
            return;
        };
        match event {
            Effect::SessionEnded { session, .. } if self.session.id() == Some(session) => {
                self.replace_lost_session(ClaimReason::SessionExpired);
            }
            Effect::LeaveRequested {
                claim,
                revision,
                reason,
                grace_ms,
            } => {
                let deadline = self.now + Duration::from_millis(grace_ms.into());
                let notice = LeaveNotice { reason, deadline };
                self.notify_holders(claim.seq, revision, &notice);
                notices.insert(claim.seq, notice);
            }
            _ => {
                if let Some(ClaimRef { seq, .. }) = event.claim() {
                    self.handle_claim_event(seq, event);
                }
            }
        }
    }

    /// An event about the claim or the local lock with this number. `None` if the event is outdated.
    fn handle_claim_event(&mut self, seq: Seq, event: Effect) -> Option<()> {
        match (event, self.delegations.find_by_seq(seq)) {
            (Effect::Granted(grant), _) => self.handle_cluster_grant(seq, grant, None)?,
            (Effect::Delegated(it), _) if !it.turn.is_empty() => self.handle_turn(it)?,
            (Effect::Delegated(it), _) => {
                self.handle_cluster_grant(seq, it.grant, Some(it.block))?
            }
            (Effect::ClaimEnded { cause, cycle, .. }, Some(lock)) => match cause {
                // Either the delegation, or a request that has waited in a broken turn.
                EndCause::Broken => self.handle_missing_lock(lock),
                _ => self.handle_revocation(lock, cause, &cycle),
            },
            (
                Effect::ClaimEnded {
                    revision,
                    cause,
                    cycle,
                    ..
                },
                None,
            ) => {
                let key = self.claims.claim_if_newer(seq, revision)?;
                if cause != EndCause::Broken || !self.requeue_after_break(key) {
                    self.handle_ended_by_cluster(key, cause, &cycle);
                }
            }
            (Effect::BreakRequested { .. }, Some(lock)) => self.handle_lock_break_request(lock),
            (Effect::BreakRequested { revision, .. }, None) => {
                let key = self.claims.claim_if_newer(seq, revision)?;
                self.handle_break_request(key);
            }
            (Effect::Refused { refusal, .. }, Some(lock)) => {
                self.handle_lock_refusal(lock, &refusal)
            }
            (
                Effect::Refused {
                    revision, refusal, ..
                },
                None,
            ) => {
                let key = self.claims.claim_if_newer(seq, revision)?;
                self.claims.forget_seq(seq);
                self.handle_refusal(key, refusal);
            }
            // If the lock is not here any more, its return is under way.
            (
                Effect::Recalled {
                    usage_requested,
                    requested_by,
                    ..
                },
                lock,
            ) => self.handle_recall(lock?, usage_requested, requested_by),
            (Effect::ResolveRequested { .. }, lock) => self.handle_external_read(lock?),
            // `handle_event` takes the first two. No node sends the others.
            (
                Effect::SessionEnded { .. }
                | Effect::LeaveRequested { .. }
                | Effect::StartSessionTimer { .. }
                | Effect::StartDelayTimer { .. }
                | Effect::OrderInverted(_)
                | Effect::UnmeasuredHold { .. }
                | Effect::Abandoned { .. }
                | Effect::DurableChanged(_)
                | Effect::PoliciesChanged
                | Effect::ClosuresChanged
                | Effect::ConsentsChanged
                | Effect::SlotsChanged
                | Effect::ClosingSlotChanged(_)
                | Effect::FleetChanged
                | Effect::LockChanged { .. },
                _,
            ) => {}
        }
        Some(())
    }

    /// Notifies a claim, or the holders under a delegation. On each new stream, the leader repeats the request with revision 0.
    fn notify_holders(&mut self, claim: Seq, revision: Revision, notice: &LeaveNotice) {
        let is_repeated = revision == Revision(0);
        let holders = match self.delegations.find_by_seq(claim) {
            Some(lock) => self.delegations.holders_of(lock),
            None if is_repeated => Vec::from_iter(self.claims.key_by_seq(claim)),
            None => Vec::from_iter(self.claims.claim_if_newer(claim, revision)),
        };
        for key in holders {
            self.claims.record_leave_notice(key, notice, is_repeated);
        }
    }

    /// Every grant of the cluster to this session's requests comes here: from a reply, an event, or the list of a new stream.
    /// A delegation has a block of tokens. `None` if the grant is outdated.
    pub fn handle_cluster_grant(
        &mut self,
        seq: Seq,
        grant: Grant,
        block: Option<TokenBlock>,
    ) -> Option<()> {
        let (revision, token) = (grant.revision, *grant.tokens.first()?);
        if let Some(lock) = self.delegations.find_by_seq(seq) {
            match self.delegations.handle_grant(lock, revision, token, block) {
                GrantEffect::None => return Some(()),
                GrantEffect::Abandon => self.abandon_grant(seq),
                GrantEffect::HandOver => _ = self.hand_over_lock(lock),
            }
        }
        let key = self.claims.claim_if_newer(seq, revision)?;
        if block.is_some() {
            self.convert_to_plain_claim(key, seq, token);
        }
        self.handle_grant(key, grant.tokens);
        Some(())
    }

    /// The cluster has refused the request for a lock.
    pub fn handle_lock_refusal(&mut self, lock: LocalLockId, refusal: &Refusal) {
        let would_wait = |key| self.claims.would_wait(key);
        for key in self.delegations.handle_refusal(lock, refusal, would_wait) {
            self.claims.unplace(key);
            self.handle_refusal(key, refusal.clone());
        }
    }

    /// The cluster has taken a delegation away, or ended the request for a lock.
    pub fn handle_revocation(&mut self, lock: LocalLockId, cause: EndCause, cycle: &[WaitEdge]) {
        for key in self.delegations.handle_revocation(lock) {
            self.claims.unplace(key);
            self.handle_ended_by_cluster(key, cause, cycle);
        }
    }

    /// An operator wants a delegated lock to be freed. Its holders end, and the delegation goes back.
    pub fn handle_lock_break_request(&mut self, lock: LocalLockId) {
        for key in self.delegations.handle_break_request(lock) {
            self.handle_break_request(key);
        }
    }

    /// Somebody else wants a delegated lock.
    pub fn handle_recall(
        &mut self,
        lock: LocalLockId,
        usage_requested: bool,
        requested_by: Option<ClaimSummary>,
    ) {
        let Some(holders) = self.delegations.handle_recall(lock, usage_requested) else {
            return;
        };
        if let Some(lock) = self.delegations.get(lock) {
            let claims = holders.iter().filter_map(|key| self.claims.get(*key));
            let traced = claims.filter(|claim| claim.trace.traceparent.is_some());
            self.telemetry
                .record(|| TelemetryEvent::DelegationRecalled {
                    lock: lock.name().clone(),
                    requested_by,
                    traced_holders: traced.map(|claim| claim.id.clone()).collect(),
                });
        }
        for key in holders {
            self.claims
                .record_event(key, ClaimEventKind::RecallRequested);
        }
    }

    /// Somebody outside of this sidecar reads a delegated lock. The cluster can only answer when it knows the claims.
    fn handle_external_read(&mut self, lock: LocalLockId) {
        let delegated = self.delegations.get(lock);
        let delegated = delegated.filter(|lock| lock.delegation().is_some());
        match delegated.map(|lock| lock.holders.is_empty()) {
            Some(true) => _ = self.return_delegation(lock),
            Some(false) => _ = self.hand_over_lock(lock),
            None => {}
        }
    }
}
