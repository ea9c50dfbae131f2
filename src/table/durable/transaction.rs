//! Transactions over keys. A key is a lock as a Redis client knows it: it exists while somebody holds the lock, and its value
//! is the one that the holder has published.
//!
//! A transaction has an effect only if all that its client has read is still true. So the client can decide by itself what
//! to change, as a Lua script does in Redis.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::grant_stage::GrantStage;
use super::key_view::{KeyHolder, KeyView, KeysReply};
use super::lease::LeaseState;
use crate::checksum::checksum;
use crate::claim::{EndCause, LockRequest, Mode};
use crate::collections::holders::Holder;
use crate::command::{Change, Compare, LeaseRenewal, Take, Transaction};
use crate::fleet::hash_slot::HashSlot;
use crate::id::{ClaimId, ClaimRef, LockName, Revision};
use crate::reply::{DurableReply, Refusal};
use crate::state::apply_context::ApplyContext;
use crate::state::lock_table::{CLAIM_IS_LIVE, ClaimStage, HistoryEvent, Table};
use crate::team::TeamClaimId;
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

/// Compares or changes of a transaction that nodes of table version 1 can decode.
const FIRST_TRANSACTION_ITEMS: usize = 128;

impl Transaction {
    /// The newest feature that a cluster needs to apply this.
    pub fn needed_feature(&self) -> Feature {
        let mut changes = self.changes.iter();
        if changes.any(|change| matches!(change, Change::Replace { .. })) {
            Feature::ReplacedValues
        } else if self.compares.len().max(self.changes.len()) > FIRST_TRANSACTION_ITEMS {
            Feature::LongTransactions
        } else {
            Feature::Transactions
        }
    }
}

impl Table {
    pub fn key_view(&self, name: &LockName) -> KeyView {
        let holder = self.key_holder(name);
        let newest = self.lock(name).and_then(|lock| lock.newest_tokens.any);
        let request = LockRequest {
            name: name.clone(),
            mode: Mode::Exclusive,
        };
        KeyView {
            lock: name.clone(),
            version: holder.as_ref().map_or(Revision(0), |(version, _)| *version),
            holder: holder.map(|(_, holder)| holder),
            newest_token: newest.map_or(0, |token| token.get()),
            is_closed: self.closure_refusal(&[request]).is_some(),
        }
    }

    /// Whether another cluster serves one of these keys.
    pub fn moved_key(&self, compares: &[Compare]) -> Option<Refusal> {
        compares.iter().find_map(|compare| {
            let slot = HashSlot::of(compare.lock.as_str());
            // While the slot is about to move, this cluster still knows the key.
            let slot = self.placement.moved(slot).filter(|it| it.to.is_some())?;
            let lock = compare.lock.clone();
            Some(Refusal::Moved { lock, slot })
        })
    }

    /// The first holder, and the version of the key.
    fn key_holder(&self, name: &LockName) -> Option<(Revision, KeyHolder)> {
        let lock = self.lock(name)?;
        let claim_ref = *lock.holders.first()?;
        let claim = self.claim(claim_ref)?;
        let ClaimStage::Holding {
            tokens, granted_at, ..
        } = &claim.stage
        else {
            return None;
        };
        let place = claim.locks.iter().position(|lock| lock.name == *name)?;
        let lease = self.leases.get(claim_ref);
        let [newest, before] = lock.value_checksums;
        // After a restore, nobody can tell whether somebody else has held the lock since the backup. So its client loses it.
        let is_lost =
            lease.is_some_and(|lease| lease.is_key && self.origin.is_before_restore(lease));
        let is_key = lease.is_some_and(|lease| lease.is_key) && !is_lost;
        let holder = KeyHolder {
            id: lease.filter(|_| is_key).map(|lease| lease.id.id.clone()),
            value: claim.extras.value.clone().filter(|_| !is_lost),
            left_ms: lease.map_or(0, |lease| lease.ttl_ms),
            renewed_at: lease.map_or(*granted_at, |lease| lease.renewed_at),
            token: *tokens.get(place)?,
            is_renewable: lease.is_some_and(|lease| lease.state == LeaseState::Renewable),
            is_value_reused: is_key && newest == before && !ignores_reused_values(),
            is_delegated: self.is_delegated(claim_ref),
            is_replaceable: self.has(Feature::ReplacedValues),
            hold_left_ms: None,
        };
        Some((lease.map_or(*granted_at, |it| it.changed_at), holder))
    }

    /// Applies all changes, if all keys have the expected versions.
    pub(crate) fn transact(
        &mut self,
        context: &mut ApplyContext,
        transaction: &Transaction,
    ) -> DurableReply {
        if self.session(transaction.session).is_none() {
            return DurableReply::UnknownSession;
        }
        if let Some(refusal) = self.moved_key(&transaction.compares) {
            return DurableReply::Refused(refusal);
        }
        let mut compares = transaction.compares.iter();
        let is_applied = self.was_applied(transaction)
            || match compares.all(|it| self.is_current(it)) {
                true => match self.transaction_refusal(transaction) {
                    Some(refusal) => return DurableReply::Refused(refusal),
                    None => {
                        self.apply_changes(context, transaction);
                        true
                    }
                },
                false => false,
            };
        let keys = transaction.compares.iter();
        let keys = keys.map(|compare| self.key_view(&compare.lock)).collect();
        DurableReply::Keys(KeysReply { is_applied, keys })
    }

    /// Whether this is a resend. A transaction without any trace can be applied again: it has only renewed claims, or others
    /// have replaced all that it did.
    fn was_applied(&self, transaction: &Transaction) -> bool {
        let team = self.team_of(transaction.session);
        let mut changes = transaction.changes.iter();
        changes.any(|change| match change {
            Change::Take(take) => {
                let id = self.taken_id(take);
                self.leases.claim_of(&id).is_some() || self.ended_ids.get(&id).is_some()
            }
            // On a shared lock, another team may have taken the key.
            Change::Release { id } => self.ended_ids.teams_with(id).any(|team| {
                let ended = self.ended_ids.get(&TeamClaimId::new(team, id));
                ended.is_some_and(|ended| ended.attempt == transaction.attempt)
            }),
            Change::Replace { id, .. } => {
                let claim = self.durable_view(&self.find_id(&team, id));
                claim.is_some_and(|claim| claim.attempt == transaction.attempt)
            }
            Change::Renew { .. } => false,
        })
    }

    fn is_current(&self, compare: &Compare) -> bool {
        let key = self.key_view(&compare.lock);
        let was_taken = compare.newest_token.is_some_and(|it| key.newest_token > it);
        if was_taken && self.has(Feature::ComparedTokens) {
            return false;
        }
        key.version == compare.version || (compare.version.0 == 0 && ignores_absent_keys())
    }

    /// Why the changes are not possible. Checks all of them, because none may be applied alone.
    fn transaction_refusal(&mut self, transaction: &Transaction) -> Option<Refusal> {
        let mut released = Vec::new();
        for change in &transaction.changes {
            match change {
                Change::Renew { id, .. } | Change::Release { id } => {
                    let Some(claim) = self.key_claim(transaction, id) else {
                        let text = "the transaction does not name the lock of this claim";
                        return Some(Refusal::Invalid(text.into()));
                    };
                    if matches!(change, Change::Release { .. }) {
                        released.push(claim);
                    }
                }
                Change::Replace { id, .. } => {
                    if !self.is_replaceable(transaction, id) {
                        let text = "the value of this claim cannot be replaced";
                        return Some(Refusal::Invalid(text.into()));
                    }
                }
                Change::Take(take) => {
                    let refusal = self.take_refusal(transaction, take, &released);
                    if refusal.is_some() {
                        return refusal;
                    }
                }
            }
        }
        self.pending_refusal(transaction)
            .or_else(|| self.joint_refusal(transaction))
            .or_else(|| self.transaction_quota_refusal(transaction))
    }

    fn is_replaceable(&self, transaction: &Transaction, id: &ClaimId) -> bool {
        let claim = self.key_claim(transaction, id);
        let lease = claim.and_then(|claim| self.leases.get(claim));
        self.has(Feature::ReplacedValues)
            && self.has_tokens(transaction.changes.len())
            && lease.is_some_and(|lease| lease.state == LeaseState::Renewable)
    }

    /// A claim that awaits consent keeps its id, because it may still get its lock.
    fn pending_refusal(&self, transaction: &Transaction) -> Option<Refusal> {
        let mut takes = transaction.takes();
        let is_pending = takes.any(|take| self.pending_consent(&self.taken_id(take)).is_some());
        let text = "another claim with this id awaits consent: use a new id";
        is_pending.then(|| Refusal::Invalid(text.into()))
    }

    /// Why all locks can be taken alone, but perhaps not together.
    fn joint_refusal(&self, transaction: &Transaction) -> Option<Refusal> {
        let takes: Vec<&Take> = transaction.takes().collect();
        if takes.len() < 2 {
            return None;
        }
        let ids: BTreeSet<&ClaimId> = takes.iter().map(|take| take.id()).collect();
        let locks = takes.iter().flat_map(|take| &take.acquire.locks);
        let locks: BTreeSet<&LockName> = locks.map(|request| &request.name).collect();
        if ids.len() < takes.len() || locks.len() < takes.len() {
            let text = "a transaction takes a lock twice, or two locks with one claim id";
            return Some(Refusal::Invalid(text.into()));
        }
        let limited = locks.iter().find(|it| self.depends_on_other_claims(it))?;
        let text = format!("a policy limits or orders the claims of {limited}: take it alone");
        Some(Refusal::Invalid(text.into()))
    }

    /// Why a lock cannot be taken once these claims have ended.
    fn take_refusal(
        &mut self,
        transaction: &Transaction,
        take: &Take,
        released: &[ClaimRef],
    ) -> Option<Refusal> {
        let locks = &take.acquire.locks;
        let [LockRequest { name, mode }] = locks.as_slice() else {
            return Some(Refusal::Invalid("a key is one lock".into()));
        };
        let mut compares = transaction.compares.iter();
        if *mode != Mode::Exclusive || !compares.any(|compare| compare.lock == *name) {
            let text = "a key is an exclusive lock that the transaction compares";
            return Some(Refusal::Invalid(text.into()));
        }
        if let Err(refusal) = self.validate_acquire(&take.acquire) {
            return Some(refusal);
        }
        if let Some(refusal) = self.placement_refusal(locks) {
            return Some(refusal);
        }
        if !matches!(self.consent_rule(locks), Ok(None)) {
            let text =
                "this lock needs the consent of others: claim it through Sidelock's HTTP API";
            return Some(Refusal::Invalid(text.into()));
        }
        let claim = ClaimRef::durable(transaction.session, self.counters.revision);
        if let Some(refusal) = self.policy_refusal(claim, &take.acquire) {
            return Some(refusal);
        }
        let lock = self.lock(name)?;
        let mut holders = lock.holders.claims();
        let is_free = holders.all(|holder| released.contains(holder));
        let is_free = is_free && lock.queue.is_empty() && lock.delay.is_none();
        (!is_free).then(|| self.blocked_refusal(name))
    }

    fn apply_changes(&mut self, context: &mut ApplyContext, transaction: &Transaction) {
        context.is_quota_checked = true;
        for change in &transaction.changes {
            match change {
                Change::Take(take) => self.take_key(context, take),
                Change::Renew { id, ttl_ms } => {
                    if let Some(claim) = self.key_claim(transaction, id) {
                        self.renew_key(context, claim, *ttl_ms, None);
                    }
                }
                Change::Replace {
                    id,
                    value,
                    ttl_ms,
                    keeps_token,
                } => {
                    if let Some(claim) = self.key_claim(transaction, id)
                        && let Some(lease) = self.leases.get_mut(claim)
                    {
                        // A resend finds the number.
                        lease.attempt = transaction.attempt;
                        if !keeps_token {
                            self.replace_token(context, claim, value);
                        }
                        self.renew_key(context, claim, *ttl_ms, Some(value.clone()));
                    }
                }
                Change::Release { id } => {
                    if let Some(claim) = self.key_claim(transaction, id)
                        && let Some(lease) = self.leases.get_mut(claim)
                    {
                        // A resend finds the number.
                        lease.attempt = transaction.attempt;
                        self.end_silently(context, claim, EndCause::Released);
                    }
                }
            }
        }
    }

    fn renew_key(
        &mut self,
        context: &mut ApplyContext,
        claim: ClaimRef,
        ttl_ms: u32,
        value: Option<Arc<str>>,
    ) {
        if let Some(lease) = self.leases.get(claim) {
            let renewal = LeaseRenewal {
                claim,
                ttl_ms,
                based_on: lease.number,
                value,
                is_last: false,
                requested_ttl_ms: None,
                is_confirmation: false,
            };
            self.renew_lease(context, &renewal);
        }
    }

    /// Another value may stand for another client, whose token must be greater.
    fn replace_token(&mut self, context: &mut ApplyContext, claim_ref: ClaimRef, value: &str) {
        let claim = self.claims.get_mut(&claim_ref).expect(CLAIM_IS_LIVE);
        let ClaimStage::Holding { tokens, .. } = &mut claim.stage else {
            return;
        };
        let Some(token) = self
            .counters
            .reserve_tokens(1)
            .and_then(|block| block.first())
        else {
            return; // it was checked before
        };
        let ended = HistoryEvent::Ended {
            tokens: std::mem::replace(tokens, [token].into()),
            cause: EndCause::Released,
            waited_ms: None,
            held_ms: None,
            note: "its value was replaced".into(),
        };
        let granted = HistoryEvent::Granted {
            tokens: tokens.clone(),
        };
        let name = claim.locks[0].name.clone();
        self.record_event(context, claim_ref, ended);
        self.record_event(context, claim_ref, granted);
        let lock = self.lock_or_insert(&name);
        if let Some(holder) = lock.holders.remove(&claim_ref) {
            lock.holders.insert(Holder { token, ..holder });
        }
        lock.newest_tokens.record_grant(Mode::Exclusive, token);
        self.record_value(&name, value);
    }

    fn take_key(&mut self, context: &mut ApplyContext, take: &Take) {
        let revision = self.next_revision();
        let claim = ClaimRef::durable(take.session, revision);
        let taken = self.take_lease(
            context,
            claim,
            (&self.taken_id(take), take),
            GrantStage::Confirmed,
        );
        if taken.is_err() {
            return; // it was checked before
        }
        if let Some(lease) = self.leases.get_mut(claim) {
            lease.is_key = true;
        }
        let value = take.acquire.value.as_deref().unwrap_or_default();
        self.record_value(&take.acquire.locks[0].name, value);
    }

    fn record_value(&mut self, name: &LockName, value: &str) {
        // 0 means that there is no value.
        let checksum = checksum(value).max(1);
        let had_value = self.placement.had_value(name, checksum);
        let lock = self.lock_or_insert(name);
        let before = match lock.value_checksums[0] {
            0 if had_value => checksum,
            before => before,
        };
        lock.value_checksums = [checksum, before];
    }

    /// The claim of a Redis client, if the transaction compares its lock. The node has checked the right to these locks only.
    pub(crate) fn key_claim(&self, transaction: &Transaction, id: &ClaimId) -> Option<ClaimRef> {
        let is_compared = |claim: ClaimRef| {
            let lock = &self.claim(claim)?.locks.first()?.name;
            transaction.compares.iter().find(|it| it.lock == *lock)
        };
        let is_key = |claim: ClaimRef| self.leases.get(claim).is_some_and(|it| it.is_key);
        let mut claims = self.leases.claims_with(id).map(|(_, claim)| claim);
        claims.find(|claim| is_key(*claim) && is_compared(*claim).is_some())
    }
}

/// Somebody has taken the lock since the client has found it free.
fn ignores_absent_keys() -> bool {
    mutants::is_active(Mutant::AbsentKeyNotCompared)
}

/// The client that held the lock before gets the token of the present holder.
fn ignores_reused_values() -> bool {
    mutants::is_active(Mutant::TokenOfReusedValue)
}
