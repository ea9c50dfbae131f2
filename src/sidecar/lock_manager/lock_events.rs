//! Replies and events of the cluster about single claims, or about locks that this sidecar has requested for all claims
//! that wait for them.

use super::state::LockManager;
use crate::cluster_client::frame::ClusterEvent;
use crate::delegations::cluster_replies::GrantEffect;
use crate::ids::{ClaimKey, LocalLockId};
use crate::service::{ClaimEventKind, ClaimReason, LeaveNotice};
use crate::telemetry_event::TelemetryEvent;
use sidelock_platform::clock::Instant;
use sidelock_table::claim::{ClaimSummary, EndCause, WaitEdge};
use sidelock_table::id::TokenBlock;
use sidelock_table::id::{Revision, Seq, Token};
use sidelock_table::reply::{OperationReply, Refusal};

impl LockManager {
    /// An event about a claim or a delegation. It can be outdated.
    pub(super) fn handle_claim_event(&mut self, now: Instant, event: ClusterEvent) {
        match event {
            ClusterEvent::Granted {
                claim,
                revision,
                tokens,
            } => match self.delegations.find_by_seq(claim) {
                Some(lock) => self.handle_lock_grant(now, lock, revision, &tokens, None),
                None => {
                    if let Some(key) = self.claims.claim_if_newer(claim, revision) {
                        self.handle_grant(now, key, tokens);
                    }
                }
            },
            ClusterEvent::Delegated {
                claim,
                revision,
                tokens,
                token_block,
            } => match self.delegations.find_by_seq(claim) {
                Some(lock) => {
                    self.handle_lock_grant(now, lock, revision, &tokens, Some(token_block));
                }
                None => self.handle_delegated_claim(now, claim, revision, tokens),
            },
            ClusterEvent::ClaimEnded {
                claim,
                revision,
                cause,
                cycle,
            } => match self.delegations.find_by_seq(claim) {
                Some(lock) => self.handle_lock_revocation(now, lock, cause, &cycle),
                None => {
                    if let Some(key) = self.claims.claim_if_newer(claim, revision) {
                        self.handle_ended_by_cluster(now, key, cause, cycle);
                    }
                }
            },
            ClusterEvent::BreakRequested { claim, revision } => {
                match self.delegations.find_by_seq(claim) {
                    Some(lock) => self.handle_lock_break_request(now, lock),
                    None => {
                        if let Some(key) = self.claims.claim_if_newer(claim, revision) {
                            self.handle_break_request(now, key);
                        }
                    }
                }
            }
            ClusterEvent::LeaveRequested {
                claim,
                revision,
                reason,
                grace,
            } => {
                let deadline = now + grace;
                self.notify_holders(claim, revision, &LeaveNotice { reason, deadline });
            }
            ClusterEvent::Refused {
                claim,
                revision,
                refusal,
            } => match self.delegations.find_by_seq(claim) {
                Some(lock) => self.handle_lock_refusal(now, lock, &refusal),
                None => {
                    if let Some(key) = self.claims.claim_if_newer(claim, revision) {
                        self.claims.forget_seq(claim);
                        self.handle_refusal(now, key, refusal);
                    }
                }
            },
            // If the lock is not here any more, its return is under way.
            ClusterEvent::Recalled {
                claim,
                revision: _,
                usage_requested,
                requested_by,
            } => {
                if let Some(lock) = self.delegations.find_by_seq(claim) {
                    self.handle_recall(lock, usage_requested, requested_by);
                }
            }
            ClusterEvent::ResolveRequested { claim } => {
                if let Some(lock) = self.delegations.find_by_seq(claim) {
                    self.handle_external_read(now, lock);
                }
            }
            ClusterEvent::SessionEnded { .. } => {}
        }
    }

    /// The reply to the request for a claim.
    pub(super) fn handle_acquire_reply(
        &mut self,
        now: Instant,
        key: ClaimKey,
        claim: Seq,
        reply: Option<OperationReply>,
    ) {
        match reply {
            Some(OperationReply::Granted(grant)) => {
                if self.ended_before_snapshot(now, key, claim, EndCause::Broken) {
                    return;
                }
                if let Some(key) = self.claims.claim_if_newer(claim, grant.revision) {
                    self.handle_grant(now, key, grant.tokens);
                }
            }
            Some(OperationReply::Queued {
                revision,
                ahead,
                blocked_by,
            }) => {
                if self.ended_before_snapshot(now, key, claim, EndCause::Deadlock) {
                    return;
                }
                if let Some(key) = self.claims.claim_if_newer(claim, revision) {
                    self.handle_queued(now, key, ahead, blocked_by.map(Box::new));
                }
            }
            Some(OperationReply::Delegated(delegated)) => {
                let grant = delegated.grant;
                self.handle_delegated_claim(now, claim, grant.revision, grant.tokens);
            }
            Some(OperationReply::Refused(refusal)) => {
                self.claims.forget_seq(claim);
                self.handle_refusal(now, key, refusal);
            }
            // The cluster does not remember its reply. If the claim was granted, it is released.
            _ => self.cancel_claim(now, key, ClaimReason::SessionLost),
        }
    }

    /// The reply to the request for a lock.
    pub(super) fn handle_delegate_reply(
        &mut self,
        now: Instant,
        lock: LocalLockId,
        seq: Seq,
        reply: Option<OperationReply>,
    ) {
        if self.delegations.find_by_seq(seq) != Some(lock) {
            // A claim has taken the request over. Or nobody needs it any more, and a release is on its way to the cluster.
            if let Some(key) = self.claims.key_by_seq(seq) {
                self.handle_acquire_reply(now, key, seq, reply);
            }
            return;
        }
        match reply {
            Some(OperationReply::Granted(grant)) => {
                self.handle_lock_grant(now, lock, grant.revision, &grant.tokens, None);
            }
            Some(OperationReply::Delegated(delegated)) => {
                let (grant, block) = (delegated.grant, delegated.block);
                self.handle_lock_grant(now, lock, grant.revision, &grant.tokens, Some(block));
            }
            Some(OperationReply::Queued {
                ahead, blocked_by, ..
            }) => self.delegations.handle_queued(lock, ahead, blocked_by),
            Some(OperationReply::Refused(refusal)) => {
                self.handle_lock_refusal(now, lock, &refusal);
            }
            _ => self.handle_lock_revocation(now, lock, EndCause::Broken, &[]),
        }
    }

    /// Whether a claim has ended since the reply was made: the cluster did not list it when the stream attached.
    fn ended_before_snapshot(
        &mut self,
        now: Instant,
        key: ClaimKey,
        claim: Seq,
        cause: EndCause,
    ) -> bool {
        let is_missing = self
            .claims
            .get(key)
            .is_some_and(|claim| claim.missing_in_snapshot);
        if is_missing && self.claims.key_by_seq(claim).is_some() {
            self.handle_ended_by_cluster(now, key, cause, Vec::new());
        }
        is_missing
    }

    /// A claim that the cluster knows by name was granted as a delegation.
    fn handle_delegated_claim(
        &mut self,
        now: Instant,
        claim: Seq,
        revision: Revision,
        tokens: Vec<Token>,
    ) {
        if let Some(key) = self.claims.claim_if_newer(claim, revision)
            && let [token] = *tokens
        {
            self.convert_to_plain_claim(now, claim, token);
            self.handle_grant(now, key, tokens);
        }
    }

    /// The cluster has granted a lock, with a block of tokens if the lock is delegated.
    pub(super) fn handle_lock_grant(
        &mut self,
        now: Instant,
        lock: LocalLockId,
        revision: Revision,
        tokens: &[Token],
        block: Option<TokenBlock>,
    ) {
        let [token] = *tokens else {
            return;
        };
        match self.delegations.handle_grant(lock, revision, token, block) {
            GrantEffect::None => {}
            GrantEffect::Abandon(seq) => self.abandon_grant(now, seq),
            GrantEffect::HandOver(seq) => {
                self.hand_over_lock(now, lock);
                if let Some(key) = self.claims.key_by_seq(seq) {
                    self.claims.set_revision(key, revision);
                    self.handle_grant(now, key, vec![token]);
                }
            }
        }
    }

    /// The cluster has refused the request for a lock.
    fn handle_lock_refusal(&mut self, now: Instant, lock: LocalLockId, refusal: &Refusal) {
        let claims = &self.claims;
        let refused = self
            .delegations
            .handle_refusal(lock, refusal, |key| claims.would_wait(key));
        for key in refused {
            self.claims.unplace(key);
            self.handle_refusal(now, key, refusal.clone());
        }
    }

    /// The cluster has taken a delegation away, or ended the request for a lock.
    pub(super) fn handle_lock_revocation(
        &mut self,
        now: Instant,
        lock: LocalLockId,
        cause: EndCause,
        cycle: &[WaitEdge],
    ) {
        for key in self.delegations.handle_revocation(lock) {
            self.claims.unplace(key);
            self.handle_ended_by_cluster(now, key, cause, cycle.to_vec());
        }
    }

    /// An operator wants a delegated lock to be freed. Its holders end, and the delegation goes back.
    pub(super) fn handle_lock_break_request(&mut self, now: Instant, lock: LocalLockId) {
        for key in self.delegations.handle_break_request(lock) {
            self.handle_break_request(now, key);
        }
    }

    /// Somebody else wants a delegated lock.
    pub(super) fn handle_recall(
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
    fn handle_external_read(&mut self, now: Instant, lock: LocalLockId) {
        self.delegations.record_external_read(now, lock);
        let delegated = self.delegations.get(lock);
        let delegated = delegated.filter(|lock| lock.delegation().is_some());
        match delegated.map(|lock| lock.holders.is_empty()) {
            Some(true) => _ = self.return_delegation(now, lock),
            Some(false) => self.hand_over_lock(now, lock),
            None => {}
        }
    }
}
