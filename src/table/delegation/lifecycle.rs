//! How a lock is delegated to a session, recalled and refilled with tokens.
//!
//! In the table, a delegation is a claim that holds its lock, with a [`DelegationState`]. It keeps others out like any
//! holder, but it is never part of a deadlock: its sidecar grants local claims only to owners that have no other
//! claim, so a claim that uses the lock waits for nothing. When such an owner requests more, its sidecar first returns
//! the delegation together with the claims that still hold, and the table then knows all of them.

use std::time::Duration;

use crate::claim::{ClaimInfo, ClaimSummary, LockRequest, Mode};
use crate::collections::holders::{Holder, RecallState};
use crate::collections::lock_queue::QueuePosition;
use crate::effect::Effect;
use crate::id::{ClaimRef, LockName, RenewalNumber, Revision, Seq, SessionId, Token, TokenBlock};
use crate::reply::{DelegationGrant, Grant, OperationReply};
use crate::state::apply_context::ApplyContext;
use crate::state::delegation_state::{DelegationState, Recall, WaitReason};
use crate::state::lock_table::{CLAIM_IS_LIVE, owner_claim};
use crate::state::lock_table::{ClaimStage, OwnerClaim, StoredKey, Table};
use sidelock_mutants::{self as mutants, Mutant};

/// A delegation that nobody has used for this long goes back. For a lock that rests longer, it would save one commit in this
/// time, and would block the lock if its pod died.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// So many claims in a row are a burst. Its sidecar has earned the delegation for [`BURST_MEMORY`], so that the next burst starts
/// with it. All other sidecars must earn it again after [`IDLE_TIMEOUT`].
pub const BURST_CLAIMS: u64 = 16;
pub const BURST_MEMORY: Duration = Duration::from_secs(60);
pub const TOKEN_BLOCK_MAX: u32 = 1 << 16;
/// A recall is repeated with the reply to each renewal. If a sidecar has not acknowledged any of them after this many
/// renewals, its further renewals are refused. Otherwise a sidecar that receives no replies could keep locks that
/// others wait for.
pub const UNACKED_RENEWALS_MAX: u64 = 8;
/// How many ended local claims history records when a delegation is returned. A lock that is used thousands of times a
/// second would fill the history.
pub const ENDED_CLAIMS_MAX: usize = 16;
/// How many recalls one renewal repeats. Later renewals repeat the rest.
const RENEWAL_RECALLS_MAX: usize = 1_024;
/// How many recalls all renewals of one log entry repeat.
const ENTRY_RECALLS_MAX: usize = 4_096;
/// How many delegations of one lock one command recalls. A semaphore may have a million.
const COMMAND_RECALLS_MAX: usize = 256;

impl Table {
    /// The delegation state of a claim that is a delegation or waits to become one.
    pub fn delegation_state(&self, claim_ref: ClaimRef) -> Option<&DelegationState> {
        self.delegation_states.get(&claim_ref)
    }

    pub fn is_delegated(&self, claim_ref: ClaimRef) -> bool {
        matches!(
            self.delegation_states.get(&claim_ref),
            Some(DelegationState::Granted { .. })
        )
    }

    /// Whether a delegation is recalled and its sidecar has not reported that it is in use.
    pub fn is_recalled(&self, claim_ref: ClaimRef) -> bool {
        self.recalled_delegations.contains(&claim_ref) && self.may_be_unused(claim_ref)
    }

    pub fn delegations_of(&self, name: &LockName) -> Vec<ClaimRef> {
        let holders = self.locks.get(name).map(|lock| lock.holders.entries());
        let holders = holders.into_iter().flatten();
        holders
            .filter(|holder| holder.recall_state != RecallState::NotDelegated)
            .map(|holder| holder.claim)
            .collect()
    }

    /// The delegations of a lock that were granted at this revision or before.
    pub fn delegations_up_to(&self, name: &LockName, revision: Revision) -> Vec<ClaimRef> {
        let mut delegations = self.delegations_of(name);
        delegations.retain(|it| matches!(self.claims[it].stage, ClaimStage::Holding { granted_at, .. } if granted_at <= revision));
        delegations
    }

    /// Keeps those delegations of a lock that can change what [`Self::verify_token`] says of a token. The newest token of a shared
    /// lock, a semaphore or a turn does not count.
    pub fn keep_delegations_for_token(
        &self,
        name: &LockName,
        token: Token,
        delegations: &mut Vec<ClaimRef>,
    ) {
        let mut holders = self
            .lock(name)
            .into_iter()
            .flat_map(|it| it.holders.entries());
        let is_plain = |it: &Holder| it.recall_state == RecallState::NotDelegated;
        let has_plain_holder = holders.any(|it| it.token == token && is_plain(it));
        delegations.retain(|delegation| {
            let scope = self
                .delegation_scope(*delegation)
                .filter(|_| !has_plain_holder);
            let hides_newest = |mode| mode == Mode::Exclusive && !self.is_turn(*delegation);
            scope.is_some_and(|it| hides_newest(it.mode) || it.contains(token))
        });
    }

    pub(crate) fn wait_reason(&self, claim_ref: ClaimRef) -> WaitReason {
        match self.delegation_states.get(&claim_ref) {
            Some(DelegationState::Requested { wait_reason, .. }) => *wait_reason,
            Some(DelegationState::Granted { .. }) | None => WaitReason::Lock,
        }
    }

    /// Whether a waiting claim may still be refused, depending on reports from sidecars.
    pub fn is_try(&self, claim_ref: ClaimRef) -> bool {
        self.wait_reason(claim_ref) != WaitReason::Lock
    }

    /// Whether a holder is a delegation whose sidecar has not reported that it is in use.
    pub(crate) fn may_be_unused(&self, holder: ClaimRef) -> bool {
        matches!(
            self.delegation_states.get(&holder),
            Some(DelegationState::Granted { recall, .. }) if !matches!(recall, Recall::InUse(_))
        )
    }

    /// Stores what a new claim waits for, and whether it is to become a delegation.
    pub(crate) fn record_delegation_request(
        &mut self,
        claim_ref: ClaimRef,
        block: u32,
        wait_reason: WaitReason,
    ) {
        if block > 0 || wait_reason != WaitReason::Lock {
            self.set_delegation_state(
                claim_ref,
                DelegationState::Requested {
                    block_size: block,
                    wait_reason,
                },
            );
        }
    }

    pub(crate) fn set_delegation_state(
        &mut self,
        claim_ref: ClaimRef,
        delegation_state: DelegationState,
    ) {
        let state = RecallState::of(&delegation_state);
        if state != RecallState::NotDelegated
            && let Some(request) = self
                .claims
                .get(&claim_ref)
                .and_then(|claim| claim.locks.first())
            && let Some(lock) = self.locks.get_mut(&request.name)
        {
            lock.holders.set_recall_state(&claim_ref, state);
        }
        let recalled = match &delegation_state {
            DelegationState::Requested { .. }
            | DelegationState::Granted {
                recall: Recall::None,
                ..
            } => false,
            DelegationState::Granted { .. } => true,
        };
        if recalled {
            self.recalled_delegations.insert(claim_ref);
        } else {
            self.recalled_delegations.remove(&claim_ref);
        }
        let before = self.delegation_states.insert(claim_ref, delegation_state);
        let was_granted = matches!(before, Some(DelegationState::Granted { .. }));
        if state != RecallState::NotDelegated && !was_granted {
            self.delegated_names.add(&self.claims[&claim_ref].locks);
        }
        self.dirty_keys
            .record_put(StoredKey::Delegation(claim_ref), before.is_none());
    }

    pub(crate) fn remove_delegation_state(
        &mut self,
        claim_ref: ClaimRef,
    ) -> Option<DelegationState> {
        let delegation_state = self.delegation_states.remove(&claim_ref)?;
        if matches!(delegation_state, DelegationState::Granted { .. }) {
            self.delegated_names.remove(&self.claims[&claim_ref].locks);
        }
        self.recalled_delegations.remove(&claim_ref);
        self.dirty_keys
            .record_removal(StoredKey::Delegation(claim_ref));
        Some(delegation_state)
    }

    /// A lock with a lock-delay is never delegated: the table would not learn of the death of a local holder.
    pub fn can_be_delegated(&self, name: &LockName) -> bool {
        let has_delay =
            self.lock_delay_of(name) > 0 && !mutants::is_active(Mutant::LockWithDelayDelegated);
        !has_delay && !self.forbids_delegation(name)
    }

    /// How many tokens a delegation of these locks gets. 0 if they cannot be delegated.
    pub(crate) fn allowed_block_size(&self, locks: &[LockRequest], requested_size: u32) -> u32 {
        let [request] = locks else { return 0 };
        if !self.can_be_delegated(&request.name) {
            return 0;
        }
        let left = u32::try_from(self.counters.tokens_left().saturating_sub(1)).unwrap_or(u32::MAX);
        requested_size.min(TOKEN_BLOCK_MAX).min(left)
    }

    /// Whether the leader has asked for plain grants of these locks, for example until a list has all their claims.
    pub(super) fn is_delegation_paused(&self, locks: &[LockRequest]) -> bool {
        let hints = self.grant_hints().into_iter();
        let mut prefixes = hints.flat_map(|it| &it.undelegated_prefixes);
        prefixes.any(|prefix| {
            locks
                .iter()
                .any(|it| it.name.as_str().starts_with(&**prefix))
        }) && !mutants::is_active(Mutant::DelegatedDuringList)
    }

    /// Makes a granted claim a delegation if it was requested as one.
    pub(crate) fn grant_delegation(
        &mut self,
        grant: &Grant,
        locks: &[LockRequest],
    ) -> Option<DelegationGrant> {
        let Some(DelegationState::Requested {
            block_size: block, ..
        }) = self.delegation_states.get(&grant.claim)
        else {
            return None;
        };
        // A policy may have changed since the request.
        let requested_size = self.allowed_block_size(locks, *block);
        let block = if requested_size > 0
            && !self.is_delegation_paused(locks)
            && !self.would_pass_waiters(grant.claim, locks)
        {
            self.counters.reserve_tokens(requested_size.into())
        } else {
            None
        };
        let Some(block) = block else {
            self.remove_delegation_state(grant.claim);
            return None;
        };
        let delegation_state = DelegationState::Granted {
            block,
            recall: Recall::None,
        };
        self.set_delegation_state(grant.claim, delegation_state);
        self.add_details(grant.revision, |record| record.is_delegation = true);
        Some(DelegationGrant {
            grant: grant.clone(),
            block,
            turn: Vec::new(),
        })
    }

    /// Recalls the delegations of a lock that has waiters, [`COMMAND_RECALLS_MAX`] at most.
    pub(crate) fn recall_delegations(&mut self, context: &mut ApplyContext, name: &LockName) {
        let Some(lock) = self.locks.get(name) else {
            return;
        };
        let asks_for_usage = lock.queue.has_tries();
        if lock.queue.is_empty() || !lock.holders.any_needs_recall(asks_for_usage) {
            return;
        }
        let is_undisturbed = |holder: &ClaimRef| self.is_undisturbed_turn(*holder, &lock.queue);
        if lock.holders.first().is_some_and(is_undisturbed) {
            return;
        }
        let recalls_max = self.rules.bound(COMMAND_RECALLS_MAX);
        let recalled = lock.holders.entries();
        let recalled = recalled.filter(|holder| holder.needs_recall(asks_for_usage));
        let mut recalled: Vec<ClaimRef> = recalled
            .map(|holder| holder.claim)
            .take(recalls_max + 1)
            .collect();
        if recalled.len() > recalls_max {
            recalled.pop();
            self.defer_queue(name, QueuePosition::LAST);
        }
        context.budget.spend(recalled.len());
        for holder in recalled {
            let Some(DelegationState::Granted { block, .. }) = self.delegation_states.get(&holder)
            else {
                continue;
            };
            let block = *block;
            let recall = if asks_for_usage {
                Recall::UsageRequested
            } else {
                Recall::Requested
            };
            self.set_delegation_state(holder, DelegationState::Granted { block, recall });
            self.send_recall(context, holder);
        }
    }

    /// Recalls the delegations of a lock that its policy forbids, and those of semaphore permits that were granted under
    /// another limit. Their sidecars would grant more permits under the old limit. Returns false if the budget of the
    /// command does not suffice for all.
    pub(crate) fn recall_forbidden_delegations(
        &mut self,
        context: &mut ApplyContext,
        name: &LockName,
    ) -> bool {
        let holders = self.locks.get(name).map(|lock| &lock.holders);
        let Some(holders) = holders.filter(|holders| holders.any_needs_recall(false)) else {
            return true;
        };
        let limit = self.policy_limit_of(name);
        let is_allowed = self.can_be_delegated(name);
        if is_allowed && limit.is_none() {
            return true;
        }
        let has_other_limit = |mode: Mode| mode.limit().is_some_and(|it| Some(it) != limit);
        let mut forbidden = holders
            .entries()
            .filter(|it| it.needs_recall(false) && (!is_allowed || has_other_limit(it.mode)))
            .map(|holder| holder.claim);
        let recalls_max = self.review_steps_left(context);
        let recalled: Vec<ClaimRef> = forbidden.by_ref().take(recalls_max).collect();
        let is_complete = forbidden.next().is_none();
        drop(forbidden);
        self.spend_review_steps(context, recalled.len());
        for holder in recalled {
            if let Some(DelegationState::Granted { block, .. }) =
                self.delegation_states.get(&holder)
            {
                let (block, recall) = (*block, Recall::Requested);
                self.set_delegation_state(holder, DelegationState::Granted { block, recall });
                self.send_recall(context, holder);
            }
        }
        is_complete
    }

    /// Repeats the recalls of a session; see [`UNACKED_RENEWALS_MAX`]. Returns whether there are any.
    pub(crate) fn repeat_recalls(
        &mut self,
        context: &mut ApplyContext,
        session: SessionId,
    ) -> bool {
        let from = ClaimRef {
            session,
            seq: Seq(0),
        };
        let to = ClaimRef {
            session,
            seq: Seq(u64::MAX),
        };
        let room = self
            .rules
            .bound(ENTRY_RECALLS_MAX)
            .saturating_sub(context.budget.used());
        let recalled: Vec<ClaimRef> = self
            .recalled_delegations
            .range(from..=to)
            .take(RENEWAL_RECALLS_MAX.min(room))
            .copied()
            .collect();
        context.budget.spend(recalled.len());
        for name in &recalled {
            self.send_recall(context, *name);
        }
        !recalled.is_empty()
    }

    fn send_recall(&self, context: &mut ApplyContext, claim: ClaimRef) {
        let Some(DelegationState::Granted { recall, .. }) = self.delegation_states.get(&claim)
        else {
            return;
        };
        let mut locks = self.claims[&claim].locks.iter();
        let first = locks.find_map(|request| self.locks.get(&request.name)?.queue.first());
        context.effects.push(Effect::Recalled {
            claim,
            revision: self.counters.revision,
            usage_requested: *recall == Recall::UsageRequested,
            requested_by: first.map(|waiter| self.claim_summary(waiter.claim)),
        });
    }

    /// Records that a local claim uses a delegated lock. This decides the tries that wait for the report.
    pub(crate) fn record_in_use(
        &mut self,
        context: &mut ApplyContext,
        claim_ref: ClaimRef,
        info: &ClaimInfo,
    ) -> OperationReply {
        if let Some(DelegationState::Granted { block, .. }) = self.delegation_states.get(&claim_ref)
        {
            let recall = Recall::InUse(Box::new(info.clone()));
            let delegation_state = DelegationState::Granted {
                block: *block,
                recall,
            };
            self.set_delegation_state(claim_ref, delegation_state);
            let claim = self.claims.get(&claim_ref).expect(CLAIM_IS_LIVE);
            context
                .tries_to_check
                .extend(claim.locks.iter().map(|request| request.name.clone()));
        }
        OperationReply::Acknowledged
    }

    /// Reserves another block of tokens for a delegation. The new tokens are greater than all earlier ones.
    pub(crate) fn refill_tokens(
        &mut self,
        claim_ref: ClaimRef,
        requested_size: u32,
    ) -> OperationReply {
        let Some(DelegationState::Granted { recall, block }) =
            self.delegation_states.get(&claim_ref)
        else {
            return OperationReply::Refilled(None);
        };
        let (recall, block) = (recall.clone(), *block);
        let Some(block) = self.next_token_block(block, requested_size) else {
            return OperationReply::Refilled(None);
        };
        self.set_delegation_state(claim_ref, DelegationState::Granted { block, recall });
        OperationReply::Refilled(Some(block))
    }

    /// A refill consists of tokens that were never reserved before.
    fn next_token_block(&mut self, current: TokenBlock, requested_size: u32) -> Option<TokenBlock> {
        if mutants::is_active(Mutant::TokenBlockReused) {
            return Some(current);
        }
        let len = requested_size.clamp(1, TOKEN_BLOCK_MAX);
        self.counters.reserve_tokens(len.into())
    }

    /// Changes for which local claim a waiting claim waits.
    pub(crate) fn reassign_waiter(
        &mut self,
        context: &mut ApplyContext,
        claim_ref: ClaimRef,
        info: &ClaimInfo,
    ) -> OperationReply {
        let Some(claim) = self.claims.get(&claim_ref) else {
            return OperationReply::Acknowledged;
        };
        let ClaimStage::Waiting { position, .. } = claim.stage else {
            return OperationReply::Acknowledged;
        };
        self.remove_owner_claim(&owner_claim(claim_ref, claim));
        let claim = self.claims.get_mut(&claim_ref).expect(CLAIM_IS_LIVE);
        self.usage.remove_claim(claim_ref, claim);
        // `change_priority` sets the priority below, because it also moves the claim in its queues.
        claim.info = ClaimInfo {
            priority: claim.info.priority,
            ..info.clone()
        };
        self.usage.add_claim(claim_ref, claim);
        self.insert_owner_claim(OwnerClaim {
            owner: (claim_ref.session, info.owner.clone()),
            is_holding: false,
            seq: claim_ref.seq,
        });
        self.dirty_keys.insert(StoredKey::Claim(claim_ref));
        self.wait_changes.record(claim_ref);
        self.link_waiter(claim_ref);
        if position.rank > 0 {
            self.change_priority(context, claim_ref, info.priority);
        }
        context
            .deadlock_suspects
            .insert((claim_ref.session, info.owner.clone()));
        OperationReply::Acknowledged
    }

    /// The local claim that uses a delegation, if the sidecar has reported one.
    pub fn local_holder(&self, claim_ref: ClaimRef) -> Option<ClaimSummary> {
        let Some(DelegationState::Granted {
            recall: Recall::InUse(info),
            ..
        }) = self.delegation_states.get(&claim_ref)
        else {
            return None;
        };
        Some(ClaimSummary {
            claim: claim_ref,
            info: ClaimInfo::clone(info),
            identity: self.identity_of(claim_ref),
        })
    }

    /// Whether the sidecar has acknowledged its recalls in time; see [`UNACKED_RENEWALS_MAX`].
    pub(crate) fn has_acked_recalls(
        unacked_since: Option<RenewalNumber>,
        number: RenewalNumber,
        acked: RenewalNumber,
    ) -> bool {
        if mutants::is_active(Mutant::UnackedRecallsAllowed) {
            return true;
        }
        unacked_since.is_none_or(|unacked_since| {
            acked >= unacked_since
                || number.0 - unacked_since.0.min(number.0) < UNACKED_RENEWALS_MAX
        })
    }
}
