//! How a claim is requested, waits, holds its locks and ends.
//!
//! A claim waits in the queues of all its locks or holds all of them, never some of them.

use std::sync::Arc;

use crate::claim::{ClaimSummary, EndCause, LockRequest, WaitEdge};
use crate::collections::holders::{Holder, RecallState};
use crate::collections::lock_queue::QueuePosition;
use crate::command::{Acquire, Release};
use crate::deadlock::detection::DetectionResult;
use crate::durable::lifecycle::EndedLease;
use crate::effect::Effect;
use crate::id::{ClaimRef, LockName, Revision, Token};
use crate::reply::{Grant, OperationReply, PreviousState, Refusal};
use crate::state::apply_context::ApplyContext;
use crate::state::delegation_state::{DelegationState, WaitReason};
use crate::state::lock_table::{CLAIM_IS_LIVE, owner_claim};
use crate::state::lock_table::{
    ClaimExtras, ClaimRecord, ClaimStage, HistoryEvent, Lock, LockDelay, OwnerClaim, OwnerKey,
    StoredKey, Table,
};
use crate::state::record_details::saturate;
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

/// The note in history when a lock is taken from a session that had it as a delegation.
const DELEGATED_NOTE: &str = "the lock was delegated to its sidecar";

/// The details that history records about the end of a claim.
pub(crate) struct EndDetails {
    pub(crate) cause: EndCause,
    /// How long the claim waited and how long it held, as measured by the sidecar.
    pub(crate) durations_ms: Option<(u64, u64)>,
    pub(crate) note: Arc<str>,
    /// Only for the victim of a deadlock.
    pub(crate) cycle: Arc<[WaitEdge]>,
    /// Why a claim was refused after it had waited.
    pub(crate) refusal: Option<Refusal>,
    /// Whether history gets a record of this end.
    pub(crate) is_recorded: bool,
    /// Whether the sidecar returns a delegation and reports the tokens that it granted.
    pub(crate) is_returned: bool,
    /// Whether the sidecar would have delivered a grant until now.
    pub(crate) is_withdrawn: bool,
    /// Set if the holder died before this command.
    pub(crate) session_end: Option<SessionEnd>,
}

/// When the session of an orphan has ended.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SessionEnd {
    pub(crate) revision: Revision,
    /// See [`crate::command::Sweep::ended_ms`].
    pub(crate) age_ms: u32,
}

impl EndDetails {
    pub(crate) fn new(cause: EndCause) -> Self {
        Self {
            cause,
            durations_ms: None,
            note: Arc::default(),
            cycle: Arc::default(),
            refusal: None,
            is_recorded: true,
            is_returned: false,
            is_withdrawn: false,
            session_end: None,
        }
    }

    fn is_abandoned(&self) -> bool {
        matches!(self.cause, EndCause::Cancelled | EndCause::GrantTooLate)
            && self.refusal.is_none()
            && !self.is_withdrawn
    }
}

impl Table {
    /// Grants, queues or refuses a new claim. `block` is the number of tokens for a delegation, or 0 for a plain
    /// claim.
    pub(crate) fn acquire(
        &mut self,
        context: &mut ApplyContext,
        claim_ref: ClaimRef,
        acquire: &Acquire,
        block: u32,
    ) -> OperationReply {
        let position = self.next_position(acquire.info.priority);
        self.acquire_at(context, claim_ref, acquire, block, position)
    }

    /// As [`Self::acquire`], at the next position or at a reserved one.
    pub(crate) fn acquire_at(
        &mut self,
        context: &mut ApplyContext,
        claim_ref: ClaimRef,
        acquire: &Acquire,
        block: u32,
        position: QueuePosition,
    ) -> OperationReply {
        if let Some(first) = acquire.locks.first() {
            self.locks.select(&first.name);
        }
        if let Err(refusal) = self.validate_acquire(acquire) {
            return OperationReply::Refused(refusal);
        }
        if let Some(refusal) = self.placement_refusal_at(claim_ref, &acquire.locks, position) {
            return OperationReply::Refused(refusal);
        }
        if let Some(refusal) = self.policy_refusal(claim_ref, acquire) {
            return OperationReply::Refused(refusal);
        }
        if !context.is_quota_checked
            && let Some(refusal) = self.claim_quota_refusal(claim_ref, acquire)
        {
            return OperationReply::Refused(refusal);
        }
        let block = self.allowed_block_size(&acquire.locks, block);
        let wait_reason = self.initial_wait_reason(&acquire.locks, acquire.wait, position);
        let is_undecided =
            |request: &LockRequest| self.is_limit_undecided(&request.name, request.mode, position);
        context.budget.spend(acquire.locks.len());
        let blocked = acquire
            .locks
            .iter()
            .find(|request| !self.is_grantable_at(request, position) || is_undecided(request));
        let Some(blocked) = blocked else {
            self.insert_claim(claim_ref, acquire, position);
            let owner = self.owner_of(claim_ref);
            context.deadlock_suspects.insert(owner); // waiters of the other queues may block this owner now
            self.record_delegation_request(claim_ref, block, WaitReason::Lock);
            let grant = self.grant(context, claim_ref).0;
            return match self.grant_delegation(&grant, &acquire.locks) {
                Some(delegated) => OperationReply::Delegated(delegated),
                None => OperationReply::Granted(grant),
            };
        };
        if !acquire.wait && !self.may_be_grantable(&acquire.locks, position) {
            return OperationReply::Refused(self.blocked_refusal(&blocked.name));
        }
        // A claim with a reserved place was admitted to the queue by its sidecar.
        let is_new = position.arrival > self.counters.last_arrival;
        if is_new && let Some(refusal) = self.queue_full_refusal(&acquire.locks) {
            return OperationReply::Refused(refusal);
        }
        let blocked_by = self
            .blocking_claim(&blocked.name, None)
            .map(|other| self.claim_summary(other));
        self.insert_claim(claim_ref, acquire, position);
        self.enqueue(
            claim_ref,
            &acquire.locks,
            position,
            wait_reason != WaitReason::Lock,
        );
        self.record_delegation_request(claim_ref, block, wait_reason);
        let owner = self.owner_of(claim_ref);
        match self.find_deadlock(context, &owner) {
            DetectionResult::Deadlock(deadlock) if deadlock.victim == claim_ref => {
                let cycle = deadlock.cycle.as_slice().into();
                self.record_event(context, claim_ref, HistoryEvent::Deadlocked { cycle });
                self.undo_enqueue(claim_ref, position);
                return OperationReply::Refused(Refusal::Deadlock(deadlock.cycle));
            }
            // The victim is another claim. There may be a second cycle.
            DetectionResult::Deadlock(_) => {
                context.deadlock_suspects.insert(owner);
            }
            DetectionResult::NoDeadlock | DetectionResult::Inconclusive => {}
        }
        if is_new {
            self.counters.last_arrival = position.arrival;
            self.recall_requests_before(context, &acquire.locks, position);
        }
        let revision = self.record_event(context, claim_ref, HistoryEvent::Queued);
        for request in &acquire.locks {
            self.mark_changed(context, &request.name, revision);
            if wait_reason != WaitReason::Lock && request.mode.limit().is_some() {
                self.mark_deadlock_suspects(context, &request.name);
            }
        }
        OperationReply::Queued {
            revision,
            ahead: self.claims_ahead(&acquire.locks, position),
            blocked_by,
        }
    }

    /// Ends a claim at the request of its own session. A release of an ended claim has no effect.
    pub(crate) fn release(
        &mut self,
        context: &mut ApplyContext,
        claim_ref: ClaimRef,
        release: &Release,
    ) -> OperationReply {
        let Some(claim) = self.claims.get(&claim_ref) else {
            return OperationReply::Ended {
                revision: self.counters.revision,
                previous_state: PreviousState::Gone,
            };
        };
        let previous_state = match claim.stage {
            ClaimStage::Waiting { .. } => PreviousState::Waiting,
            ClaimStage::Holding {
                turn_rank: Some(_), ..
            } if keeps_turn(release) => {
                return OperationReply::Acknowledged;
            }
            ClaimStage::Holding { .. } => PreviousState::Held,
        };
        let details = EndDetails {
            durations_ms: Some((release.waited_ms, release.held_ms)),
            ..EndDetails::new(release.cause)
        };
        let revision = self.end_claim(context, claim_ref, details);
        OperationReply::Ended {
            revision,
            previous_state,
        }
    }

    /// Only a claim that holds can publish a value.
    pub(crate) fn set_value(
        &mut self,
        context: &mut ApplyContext,
        claim_ref: ClaimRef,
        value: &Arc<str>,
    ) -> OperationReply {
        let holder = self.claims.get(&claim_ref);
        let holder = holder.filter(|it| matches!(it.stage, ClaimStage::Holding { .. }));
        let Some(requests) = holder.map(|it| it.locks.clone()) else {
            return OperationReply::ValueSet(false);
        };
        self.store_value(claim_ref, value);
        context.budget.spend(requests.len());
        let revision = self.next_revision();
        for request in requests.iter() {
            self.mark_changed(context, &request.name, revision);
        }
        OperationReply::ValueSet(true)
    }

    /// Replaces the value of a live claim, without notifying the watchers of its locks.
    pub(crate) fn store_value(&mut self, claim_ref: ClaimRef, value: &Arc<str>) {
        let claim = self.claims.get_mut(&claim_ref).expect(CLAIM_IS_LIVE);
        self.usage.remove_claim(claim_ref, claim);
        claim.extras.make_mut().value = Some(value.clone());
        let bytes = self.usage.add_claim(claim_ref, claim);
        self.count_unstored(bytes);
        self.dirty_keys.insert(StoredKey::Claim(claim_ref));
    }

    /// Ends a claim without an effect for its session.
    pub(crate) fn end_silently(
        &mut self,
        context: &mut ApplyContext,
        claim_ref: ClaimRef,
        cause: EndCause,
    ) -> Revision {
        self.end_claim(context, claim_ref, EndDetails::new(cause))
    }

    /// Ends a live claim: records it in history, removes it from its queues or locks, and schedules these queues. If
    /// the holder died, its locks stay closed for their lock-delay.
    pub(crate) fn end_claim(
        &mut self,
        context: &mut ApplyContext,
        claim_ref: ClaimRef,
        details: EndDetails,
    ) -> Revision {
        let claim = self.claims.get(&claim_ref).expect(CLAIM_IS_LIVE);
        if details.is_abandoned() {
            let (locks, arrival) = (claim.locks.clone(), claim.position().map(|it| it.arrival));
            context.effects.push(Effect::Abandoned { locks, arrival });
        }
        // The end of a durable claim, for those who ask for its id.
        let ended_lease = claim_ref.is_durable().then(|| {
            let is_deadlock = details.cause == EndCause::Deadlock;
            let cycle = || Refusal::Deadlock(details.cycle.to_vec());
            let refusal = details.refusal.clone();
            let end = EndedLease {
                locks: claim.locks.clone(),
                cause: details.cause,
                refusal: refusal.or_else(|| is_deadlock.then(cycle)),
                revision: Revision::default(),
            };
            (self.claim_summary(claim_ref), end)
        });
        let is_reported = details.cause == EndCause::Released && !claim_ref.is_durable();
        let tier = self.tier_of_end(context.time, claim_ref, details.cause, details.durations_ms);
        let is_unmeasured = details.durations_ms.is_none() && !is_reported;
        let unmeasured_hold = match &claim.stage {
            ClaimStage::Holding {
                granted_at,
                held_before_ms,
                ..
            } if is_unmeasured => Some((*granted_at, *held_before_ms)),
            ClaimStage::Holding { .. } | ClaimStage::Waiting { .. } => None,
        };
        // Only the sidecar knew which local claim used the lock.
        let is_delegated = is_unmeasured && self.is_delegated(claim_ref) && !self.rules.are_first();
        let note = match (is_delegated, details.note.is_empty()) {
            (false, _) => details.note,
            (true, true) => DELEGATED_NOTE.into(),
            (true, false) => format!("{}; {DELEGATED_NOTE}", details.note).into(),
        };
        let has_left_queue = matches!(claim.stage, ClaimStage::Waiting { .. });
        let event = match &claim.stage {
            ClaimStage::Waiting { .. } => HistoryEvent::LeftQueue {
                cause: details.cause,
                cycle: details.cycle,
            },
            ClaimStage::Holding { tokens, .. } => HistoryEvent::Ended {
                tokens: tokens.clone(),
                cause: details.cause,
                waited_ms: details.durations_ms.map(|(waited, _)| waited),
                held_ms: details.durations_ms.map(|(_, held)| held),
                note,
            },
        };
        let revision = if details.is_recorded {
            self.record_in_tier(context, claim_ref, (event, tier))
        } else {
            self.next_revision()
        };
        if has_left_queue {
            let waited_ms = details.durations_ms.map_or(0, |(waited, _)| waited);
            let is_try = matches!(
                details.refusal,
                Some(Refusal::Held { .. } | Refusal::LockDelay { .. })
            );
            self.add_details(revision, |record| {
                record.waited_ms = saturate(waited_ms);
                record.refused_tries = is_try.into();
            });
        }
        if let Some((granted_at, held_before_ms)) = unmeasured_hold {
            context.effects.push(Effect::UnmeasuredHold {
                revision,
                granted_at,
                held_before_ms,
            });
        }
        // The sidecar did not report which tokens it granted under this delegation, so any of them may have been
        // granted.
        let unknown_token = match self.remove_delegation_state(claim_ref) {
            Some(DelegationState::Granted { block, .. })
                if !details.is_returned && !self.rules.are_first() =>
            {
                block.last()
            }
            Some(_) | None => None,
        };
        let claim = self.remove_claim(claim_ref);
        let mut was_contended = false;
        if let Some((summary, end)) = ended_lease {
            self.remove_lease(context, summary, EndedLease { revision, ..end });
        }
        context.budget.spend(claim.locks.len());
        for request in claim.locks.iter() {
            let limit = self.policy_limit_of(&request.name);
            let lock = self.lock_or_insert(&request.name);
            lock.team.clone_from(&claim.team);
            let first_blocked = lock.first_blocked_position(limit);
            was_contended |= !lock.queue.is_empty();
            let smallest_limit = lock.limits.smallest();
            lock.limits.remove(request.mode);
            let has_limit_grown = lock.limits.smallest() > smallest_limit;
            let makes_room = match claim.stage {
                ClaimStage::Waiting { position, .. } => {
                    lock.queue.remove(position);
                    // A claim behind `first_blocked` blocks no claim that could be granted otherwise.
                    position <= first_blocked || first_blocked == QueuePosition::FIRST
                }
                ClaimStage::Holding { .. } => {
                    lock.holders.remove(&claim_ref);
                    if let Some(last) = unknown_token {
                        lock.newest_tokens.record_grant(request.mode, last);
                    }
                    if details.cause.is_death() {
                        self.start_lock_delay(
                            context,
                            &request.name,
                            revision,
                            details.session_end,
                        );
                    }
                    true
                }
            };
            if has_limit_grown && limit.is_none() {
                self.wait_changes.record_all();
            }
            self.mark_changed(context, &request.name, revision);
            if self.rules.are_first() {
                context.schedule_queue(&request.name, QueuePosition::FIRST);
            } else if makes_room {
                context.schedule_queue(&request.name, first_blocked);
            }
        }
        if was_contended {
            self.wait_changes.record(claim_ref);
        }
        revision
    }

    /// Grants a claim out of the queue and notifies its session. Returns whether the grant promoted a waiter.
    pub(crate) fn grant_waiter(&mut self, context: &mut ApplyContext, claim_ref: ClaimRef) -> bool {
        let locks = self
            .claims
            .get(&claim_ref)
            .expect(CLAIM_IS_LIVE)
            .locks
            .clone();
        let position_for_turn = self.position_for_turn(claim_ref);
        let (grant, has_promoted) = self.grant(context, claim_ref);
        self.wait_changes.record(claim_ref);
        self.start_lease(context, claim_ref, grant.revision);
        let delegated = self.grant_delegation(&grant, &locks);
        // A claim that this grant has promoted is next.
        let position_for_turn = position_for_turn.filter(|_| !has_promoted);
        let turn = || self.start_turn(context, &grant, &locks, position_for_turn?);
        let effect = match delegated.or_else(turn) {
            Some(delegated) => Effect::Delegated(delegated),
            None => Effect::Granted(grant),
        };
        context.effects.push(effect);
        self.announce_move(context, claim_ref, &locks);
        has_promoted
    }

    pub(crate) fn owner_of(&self, claim_ref: ClaimRef) -> OwnerKey {
        let claim = self.claims.get(&claim_ref).expect(CLAIM_IS_LIVE);
        (claim_ref.session, claim.info.owner.clone())
    }

    pub fn claim_summary(&self, claim_ref: ClaimRef) -> ClaimSummary {
        let claim = self.claims.get(&claim_ref).expect(CLAIM_IS_LIVE);
        ClaimSummary {
            claim: claim_ref,
            info: self.rules.recorded_info(claim.info.clone()),
            identity: self.identity_of(claim_ref),
        }
    }

    /// Records a visible change of a lock. Watchers get one notification for each command.
    pub(crate) fn mark_changed(
        &mut self,
        context: &mut ApplyContext,
        name: &LockName,
        revision: Revision,
    ) {
        let Some(lock) = self.locks.get_mut(name) else {
            return;
        };
        let before = std::mem::replace(&mut lock.revision, revision);
        if lock.queue.has_tries() {
            context.tries_to_check.insert(name.clone());
        }
        if context.changed_locks.insert(name.clone()) {
            if !self.free_locks.is_empty() {
                self.free_locks
                    .remove(&lock.team, &(before, name.clone()), 1);
            }
            self.locks.mark_dirty(name);
        }
    }

    /// Adds an accepted claim in the stage `Waiting`.
    fn insert_claim(&mut self, claim_ref: ClaimRef, acquire: &Acquire, position: QueuePosition) {
        let extras = ClaimExtras {
            metadata: acquire.metadata.clone(),
            value: acquire.value.clone(),
            quotas: self.quotas_of(claim_ref, &acquire.locks),
            reserved_arrivals: 0..0,
        };
        let claim = ClaimRecord {
            info: acquire.info.clone(),
            locks: acquire.locks.as_slice().into(),
            identity: self.charged_identity(claim_ref.session),
            team: self.team_of(claim_ref.session),
            extras: extras.into(),
            stage: ClaimStage::Waiting {
                position,
                overtakes: 0,
                accepts_turn: self.can_join_turn(claim_ref, acquire),
            },
        };
        for request in claim.locks.iter() {
            self.lock_or_insert(&request.name).limits.add(request.mode);
        }
        self.add_claim(claim_ref, Box::new(claim));
    }

    /// The reverse of [`Self::remove_claim`].
    pub(crate) fn add_claim(&mut self, claim_ref: ClaimRef, claim: Box<ClaimRecord>) {
        let entry = owner_claim(claim_ref, &claim);
        self.claim_counts.add(&claim.extras.quotas);
        let bytes = self.usage.add_claim(claim_ref, &claim);
        self.count_unstored(bytes);
        let is_new = self.claims.insert(claim_ref, claim).is_none();
        self.dirty_keys
            .record_put(StoredKey::Claim(claim_ref), is_new);
        self.insert_owner_claim(entry);
    }

    /// Removes a claim from all maps except the queues and holders of its locks.
    pub(crate) fn remove_claim(&mut self, claim_ref: ClaimRef) -> Box<ClaimRecord> {
        let claim = self.claims.remove(&claim_ref).expect(CLAIM_IS_LIVE);
        self.dirty_keys.record_removal(StoredKey::Claim(claim_ref));
        self.remove_owner_claim(&owner_claim(claim_ref, &claim));
        self.usage.remove_claim(claim_ref, &claim);
        self.claim_counts.remove(&claim.extras.quotas);
        if matches!(claim.stage, ClaimStage::Waiting { .. }) {
            self.waiting_claims.remove(&claim_ref);
        }
        self.keep_token_counter();
        claim
    }

    /// The token counter continues after the last claim has ended.
    fn keep_token_counter(&mut self) {
        if mutants::is_active(Mutant::TokenCounterReset) && self.claims.is_empty() {
            self.counters.last_token = 0;
        }
    }

    /// Undoes `insert_claim` and `enqueue` for a claim that is refused in the same command.
    fn undo_enqueue(&mut self, claim_ref: ClaimRef, position: QueuePosition) {
        self.remove_delegation_state(claim_ref);
        let claim = self.remove_claim(claim_ref);
        for request in claim.locks.iter() {
            let lock = self.lock_or_insert(&request.name);
            lock.limits.remove(request.mode);
            lock.queue.remove(position);
            if lock.is_idle() && lock.newest_tokens.any.is_none() {
                self.locks.remove(&request.name);
                self.placement.unindex_lock(&request.name);
            }
        }
    }

    /// Makes a waiting claim a holder of all its locks, with a token for each. Returns whether the grant promoted a
    /// waiter.
    fn grant(&mut self, context: &mut ApplyContext, claim_ref: ClaimRef) -> (Grant, bool) {
        let claim = self.claims.get(&claim_ref).expect(CLAIM_IS_LIVE);
        let ClaimStage::Waiting { position, .. } = claim.stage else {
            unreachable!("only waiting claims are granted: serve_queue() takes them from queues");
        };
        let requests = claim.locks.clone();
        let priority = claim.info.priority;
        let owner_entry = owner_claim(claim_ref, claim);
        let block = self.counters.reserve_tokens(requests.len() as u64);
        let tokens: Arc<[Token]> = block
            .expect("has_tokens() was checked before")
            .tokens()
            .collect();
        let event = HistoryEvent::Granted {
            tokens: tokens.clone(),
        };
        let revision = self.record_event(context, claim_ref, event);
        context.budget.spend(requests.len());
        for (request, token) in requests.iter().zip(tokens.iter()) {
            let lock = self.lock_or_insert(&request.name);
            lock.queue.remove(position);
            lock.holders.insert(Holder {
                claim: claim_ref,
                token: *token,
                mode: request.mode,
                recall_state: RecallState::NotDelegated,
            });
            lock.newest_tokens.record_grant(request.mode, *token);
            self.mark_changed(context, &request.name, revision);
        }
        self.record_lock_order(context, claim_ref, &requests, revision);
        self.record_joint_claim(&requests, revision);
        self.waiting_claims.remove(&claim_ref);
        self.claims_by_owner.remove(&owner_entry);
        self.insert_owner_claim(OwnerClaim {
            is_holding: true,
            ..owner_entry
        });
        let claim = self.claims.get_mut(&claim_ref).expect(CLAIM_IS_LIVE);
        claim.stage = ClaimStage::Holding {
            tokens: tokens.clone(),
            granted_at: revision,
            held_before_ms: 0,
            break_requested: false,
            turn_rank: None,
        };
        self.dirty_keys.insert(StoredKey::Claim(claim_ref));
        let has_promoted = self.count_overtakes(context, &requests, priority, position.arrival);
        let grant = Grant {
            claim: claim_ref,
            revision,
            tokens: tokens.to_vec(),
        };
        (grant, has_promoted)
    }

    /// The delay of an orphan counts from the end of its session, so the time until the sweep does not add to it.
    fn start_lock_delay(
        &mut self,
        context: &mut ApplyContext,
        name: &LockName,
        at: Revision,
        session_end: Option<SessionEnd>,
    ) {
        let delay_ms = self.lock_delay_of(name);
        if !closes_after_death(delay_ms) || session_end.is_some_and(|it| it.age_ms >= delay_ms) {
            return;
        }
        let died_at = session_end.map_or(at, |it| it.revision);
        let current = self.lock(name).and_then(|lock| *lock.delay);
        let since = current.map_or(died_at, |it| it.since.unwrap_or(at).max(died_at));
        let since = self.has(Feature::DatedDelays).then_some(since);
        self.counters.last_delay.0 += 1;
        let delay = self.counters.last_delay;
        let lock = self.lock_or_insert(name);
        let delay_ms = extended_delay(*lock.delay, delay_ms);
        *lock.delay.make_mut() = Some(LockDelay {
            number: delay,
            duration_ms: delay_ms,
            since,
        });
        context.effects.push(Effect::StartDelayTimer {
            lock: name.clone(),
            number: delay,
            delay_ms,
        });
    }

    pub(crate) fn lock_or_insert(&mut self, name: &LockName) -> &mut Lock {
        if !self.locks.select(name) {
            self.placement.index_lock(name);
        }
        self.locks.get_or_insert(name)
    }
}

/// A turn does not depend on its first waiter.
fn keeps_turn(release: &Release) -> bool {
    release.keeps_turn && !mutants::is_active(Mutant::CancellationEndsTurn)
}

/// A lock with a lock-delay stays closed after the death of a holder.
fn closes_after_death(delay_ms: u32) -> bool {
    delay_ms > 0 && !mutants::is_active(Mutant::LockDelaySkipped)
}

/// A second death never shortens a lock-delay.
fn extended_delay(current: Option<LockDelay>, delay_ms: u32) -> u32 {
    if mutants::is_active(Mutant::LockDelayShortened) {
        return delay_ms;
    }
    current.map_or(delay_ms, |delay| delay.duration_ms.max(delay_ms))
}

impl Lock {
    /// Whether the lock has no holder, no waiter and no lock-delay.
    pub(crate) fn is_idle(&self) -> bool {
        self.holders.is_empty() && self.queue.is_empty() && self.delay.is_none()
    }
}
