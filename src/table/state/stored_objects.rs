//! Converts the lock table into stored objects and back. Loading rebuilds the derived maps and rejects objects that do
//! not fit together.

use std::sync::Arc;

use super::history_rings::ChunkKey;
use super::lock_table::{
    ClaimRecord, ClaimStage, Counters, Lock, Origin, StoredKey, StoredObject, Table,
};
use crate::collections::holders::{Holder, RecallState};
use crate::collections::lock_queue::Link;
use crate::collections::lock_queue::QueuedClaim;
use crate::deadlock::wait_changes::WaitChanges;
use crate::id::{ClaimRef, LockName, SessionId};
use crate::state::delegation_state::{DelegationState, Recall, WaitReason};
use crate::state::lock_table::owner_claim;
use crate::version;

/// The reason why stored objects do not form a valid table. The data is damaged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    #[error("{0:?} holds another kind of object")]
    WrongObjectKind(StoredKey),
    #[error("{0:?} occurs twice")]
    DuplicateKey(StoredKey),
    #[error("session {0} has the key of another session")]
    DuplicateSessionKey(SessionId),
    #[error("{0:?} belongs to a session that does not exist")]
    MissingSession(StoredKey),
    #[error(
        "the lease of {0:?} does not belong to a durable claim, or its id is in use twice, or the claim has none"
    )]
    InvalidLease(ClaimRef),
    #[error("{claim:?} names the lock {lock:?}, which does not exist")]
    MissingLock { claim: ClaimRef, lock: LockName },
    #[error("{0:?} has a wrong number of tokens, or the queue position of another claim")]
    InvalidStage(ClaimRef),
    #[error("the unused lock {0:?} has no newest token")]
    UnusedLock(LockName),
    #[error("{0:?} has a record that occurs twice or belongs elsewhere")]
    InvalidChunk(StoredKey),
    #[error("the chunks of the history overlap, or are newer than the table")]
    UnorderedHistory,
    /// A newer program has written the table.
    #[error("the table has version {0}")]
    NewerVersion(u32),
}

/// [`Table::load`] for objects that are read one at a time.
#[derive(Debug, Default)]
pub struct TableLoader {
    table: Table,
    has_counters: bool,
}

impl TableLoader {
    pub fn add(&mut self, key: StoredKey, object: StoredObject) -> Result<(), LoadError> {
        if key == StoredKey::Counters && std::mem::replace(&mut self.has_counters, true) {
            return Err(LoadError::DuplicateKey(key));
        }
        self.table.insert_object(key, object)
    }

    pub fn finish(self) -> Result<Table, LoadError> {
        let mut table = self.table;
        table.index_sessions()?;
        let names: Vec<ClaimRef> = table.claims.keys().copied().collect();
        for name in names {
            table.index_claim(name)?;
        }
        if let Some((claim, _)) = table
            .leases
            .iter()
            .find(|(it, _)| !table.claims.contains_key(it))
        {
            return Err(LoadError::InvalidLease(claim));
        }
        for waiter in table.waiting_claims.clone() {
            table.link_waiter(waiter);
        }
        table.index_delegations()?;
        table.index_locks()?;
        table.discard_records_ahead();
        if !table
            .history_rings
            .is_ordered_up_to(table.counters.revision)
        {
            return Err(LoadError::UnorderedHistory);
        }
        table.index_ordered_prefixes();
        table.reported_revision = table.counters.revision;
        // The storage does not know whether a deadlock search was abandoned, so a search must run.
        table.abandoned_searches = 1;
        table.wait_changes = WaitChanges::of_loaded_table(table.counters.revision);
        Ok(table)
    }
}

impl Table {
    /// The stored value of a key. `None` if the object does not exist.
    pub fn object(&self, key: &StoredKey) -> Option<StoredObject> {
        match key {
            StoredKey::Counters => {
                let touched = self.counters != Counters::default();
                touched.then_some(StoredObject::Counters(self.counters))
            }
            StoredKey::Session(id) => self.sessions.get(id).cloned().map(StoredObject::Session),
            StoredKey::Reply(id, seq) => self
                .replies
                .get(&(*id, *seq))
                .cloned()
                .map(StoredObject::Reply),
            StoredKey::Claim(name) => {
                let claim = self.claims.get(name)?;
                Some(StoredObject::Claim(ClaimRecord::clone(claim)))
            }
            StoredKey::Delegation(name) => self
                .delegation_states
                .get(name)
                .cloned()
                .map(StoredObject::Delegation),
            StoredKey::Lock(name) => self
                .locks
                .get_listed(name)
                .map(|(_, lock)| self.lock_object(name, lock)),
            StoredKey::Policy(prefix) => {
                self.policies.get(prefix).cloned().map(StoredObject::Policy)
            }
            StoredKey::History(at) => self.single_record(*at),
            StoredKey::HistoryChunk(key) => self.history_chunk(key),
            StoredKey::FreeLocks(number) => self.free_lock_chunk(*number),
            StoredKey::LockOrder(before, after) => {
                let edge = self.lock_order.get(&(before.clone(), after.clone()));
                edge.cloned().map(StoredObject::LockOrder)
            }
            StoredKey::Lease(claim) => self.leases.get(*claim).cloned().map(StoredObject::Lease),
            StoredKey::EndedId(id) => self.ended_ids.get(id).cloned().map(StoredObject::EndedId),
            StoredKey::PendingConsent(claim) => {
                let pending = self.pending_consents.get(claim).cloned();
                pending.map(|it| StoredObject::PendingConsent(Box::new(it)))
            }
            StoredKey::Closure(prefix) => {
                let closure = self.closures.get(prefix).cloned();
                closure.map(StoredObject::Closure)
            }
            StoredKey::Origin => {
                let is_set = self.origin != Origin::default();
                is_set.then(|| StoredObject::Origin(self.origin.clone()))
            }
            StoredKey::Fleet => self.placement.fleet().cloned().map(StoredObject::Fleet),
            StoredKey::Slot(number) => {
                let slot = self.placement.stored_slot(*number).cloned();
                slot.map(StoredObject::Slot)
            }
            StoredKey::JointClaim(pair) => {
                let joint = self.placement.joint_claim(*pair).cloned();
                joint.map(StoredObject::JointClaim)
            }
            StoredKey::HistoryGap(team) => {
                let newest = self.history_gaps.get(team).copied();
                newest.map(StoredObject::HistoryGap)
            }
            StoredKey::PolicyReview(prefix) => {
                let next = self.policy_reviews.get(prefix).cloned();
                next.map(StoredObject::PolicyReview)
            }
        }
    }

    /// All stored objects, ordered by kind and key.
    pub fn objects(&self) -> impl Iterator<Item = (StoredKey, StoredObject)> + '_ {
        let counters = self.object(&StoredKey::Counters);
        let counters = counters.map(|counters| (StoredKey::Counters, counters));
        let sessions = self.sessions.iter();
        let sessions =
            sessions.map(|(id, it)| (StoredKey::Session(*id), StoredObject::Session(it.clone())));
        let replies = self.replies.iter();
        let replies = replies
            .map(|((id, seq), it)| (StoredKey::Reply(*id, *seq), StoredObject::Reply(it.clone())));
        let claims = self.claims.iter();
        let claims = claims.map(|(name, it)| {
            (
                StoredKey::Claim(*name),
                StoredObject::Claim(ClaimRecord::clone(it)),
            )
        });
        let delegation_states = self.delegation_states.iter();
        let delegation_states = delegation_states.map(|(name, it)| {
            (
                StoredKey::Delegation(*name),
                StoredObject::Delegation(it.clone()),
            )
        });
        let locks = self.locks_after(None);
        let locks =
            locks.map(|(name, it)| (StoredKey::Lock(name.clone()), self.lock_object(name, it)));
        let policies = self.policies.iter();
        let policies = policies.map(|(name, it)| {
            (
                StoredKey::Policy(name.clone()),
                StoredObject::Policy(it.clone()),
            )
        });
        let history = self.history.keys();
        let history =
            history.filter_map(|at| Some((StoredKey::History(*at), self.single_record(*at)?)));
        let order = self.lock_order.iter();
        let order = order.map(|((before, after), it)| {
            let key = StoredKey::LockOrder(before.clone(), after.clone());
            (key, StoredObject::LockOrder(it.clone()))
        });
        let leases = self.leases.iter();
        let leases =
            leases.map(|(claim, it)| (StoredKey::Lease(claim), StoredObject::Lease(it.clone())));
        let ended_ids = self.ended_ids.iter();
        let ended_ids = ended_ids.map(|(id, it)| {
            (
                StoredKey::EndedId(id.clone()),
                StoredObject::EndedId(it.clone()),
            )
        });
        let reviews = self.policy_reviews.iter();
        let reviews = reviews.map(|(prefix, next)| {
            (
                StoredKey::PolicyReview(prefix.clone()),
                StoredObject::PolicyReview(next.clone()),
            )
        });
        let closures = self.closures.iter();
        let closures = closures.map(|(prefix, it)| {
            (
                StoredKey::Closure(prefix.clone()),
                StoredObject::Closure(it.clone()),
            )
        });
        let consents = self.pending_consents.iter();
        let consents = consents.map(|(claim, it)| {
            (
                StoredKey::PendingConsent(*claim),
                StoredObject::PendingConsent(Box::new(it.clone())),
            )
        });
        let origin = self.object(&StoredKey::Origin);
        let origin = origin.map(|origin| (StoredKey::Origin, origin));
        let fleet = self.object(&StoredKey::Fleet);
        let fleet = fleet.map(|fleet| (StoredKey::Fleet, fleet));
        let slots = self.placement.stored_slots();
        let slots =
            slots.map(|(number, it)| (StoredKey::Slot(number), StoredObject::Slot(it.clone())));
        let joint_claims = self.placement.joint_claims();
        let joint_claims = joint_claims.map(|(pair, it)| {
            (
                StoredKey::JointClaim(pair),
                StoredObject::JointClaim(it.clone()),
            )
        });
        let gaps = self.history_gaps.iter().map(|(team, newest)| {
            (
                StoredKey::HistoryGap(team.clone()),
                StoredObject::HistoryGap(*newest),
            )
        });
        counters
            .into_iter()
            .chain(sessions)
            .chain(replies)
            .chain(claims)
            .chain(locks)
            .chain(policies)
            .chain(history)
            .chain(delegation_states)
            .chain(order)
            .chain(leases)
            .chain(ended_ids)
            .chain(reviews)
            .chain(closures)
            .chain(consents)
            .chain(origin)
            .chain(fleet)
            .chain(slots)
            .chain(joint_claims)
            .chain(gaps)
            .chain(self.chunks())
    }

    /// Builds a table from stored objects in any order. [`Table::take_changes`] does not return them again.
    ///
    /// # Errors
    ///
    /// [`LoadError`] if the objects do not fit together.
    pub fn load(
        objects: impl IntoIterator<Item = (StoredKey, StoredObject)>,
    ) -> Result<Self, LoadError> {
        let mut loader = TableLoader::default();
        for (key, object) in objects {
            loader.add(key, object)?;
        }
        loader.finish()
    }

    fn insert_object(&mut self, key: StoredKey, object: StoredObject) -> Result<(), LoadError> {
        let is_duplicate = match (key.clone(), object) {
            (StoredKey::Counters, StoredObject::Counters(it)) => {
                if it.table_version > version::NEWEST {
                    return Err(LoadError::NewerVersion(it.table_version));
                }
                self.counters = it;
                false
            }
            (StoredKey::Session(id), StoredObject::Session(it)) => {
                self.sessions.insert(id, it).is_some()
            }
            (StoredKey::Reply(id, seq), StoredObject::Reply(it)) => {
                self.replies.insert((id, seq), it).is_some()
            }
            (StoredKey::Claim(name), StoredObject::Claim(mut it)) => {
                self.usage.share_identity(&mut it);
                self.usage.add_claim(name, &it);
                self.claims.insert(name, Box::new(it)).is_some()
            }
            (StoredKey::Delegation(name), StoredObject::Delegation(it)) => {
                self.delegation_states.insert(name, it).is_some()
            }
            (
                StoredKey::Lock(name),
                StoredObject::Lock {
                    delay,
                    newest_tokens,
                    revision,
                    value_checksums,
                    team,
                    deferred,
                },
            ) => {
                if let Some(deferred) = deferred {
                    self.deferred_queues.add(name.clone(), deferred);
                }
                let lock = Lock {
                    delay: delay.into(),
                    newest_tokens,
                    revision,
                    value_checksums,
                    team,
                    ..Lock::default()
                };
                !self.locks.load(&name, lock, None)
            }
            (StoredKey::Policy(prefix), StoredObject::Policy(it)) => {
                self.policies.insert(prefix, it).is_some()
            }
            (StoredKey::History(at), StoredObject::History(it)) => {
                !self.load_record(&ChunkKey::of_single_records(&it.team), at, Arc::new(it))
            }
            (StoredKey::HistoryChunk(chunk), StoredObject::HistoryChunk(records)) => {
                let load = |(at, record)| self.load_record(&chunk, at, record);
                if !chunk.is_stored() || !records.into_iter().all(load) {
                    return Err(LoadError::InvalidChunk(key));
                }
                false
            }
            (StoredKey::FreeLocks(chunk), StoredObject::FreeLocks(locks)) => {
                !locks.into_iter().all(|it| self.load_free_lock(chunk, it))
            }
            (StoredKey::LockOrder(before, after), StoredObject::LockOrder(it)) => {
                self.insert_order_edge((before, after), it)
            }
            (StoredKey::Lease(claim), StoredObject::Lease(it)) => self.leases.insert(claim, it),
            (StoredKey::EndedId(id), StoredObject::EndedId(it)) => {
                self.ended_ids.insert(id, it).is_some()
            }
            (StoredKey::PendingConsent(claim), StoredObject::PendingConsent(it)) => {
                self.claim_counts.add(&it.quotas());
                self.pending_consents.insert(claim, *it).is_some()
            }
            (StoredKey::Origin, StoredObject::Origin(it)) => {
                let before = std::mem::replace(&mut self.origin, it);
                before != Origin::default()
            }
            (StoredKey::Fleet, StoredObject::Fleet(it)) => {
                let is_duplicate = self.placement.fleet().is_some();
                self.placement.set_fleet(it);
                is_duplicate
            }
            (StoredKey::Slot(number), StoredObject::Slot(it)) => {
                let is_duplicate = self.placement.stored_slot(number).is_some();
                self.placement.set_slot(number, it);
                is_duplicate
            }
            (StoredKey::JointClaim(pair), StoredObject::JointClaim(it)) => {
                let is_duplicate = self.placement.joint_claim(pair).is_some();
                self.placement.insert_joint_claim(pair, it);
                is_duplicate
            }
            (StoredKey::HistoryGap(team), StoredObject::HistoryGap(newest)) => {
                self.history_gaps.insert(team, newest).is_some()
            }
            (StoredKey::Closure(prefix), StoredObject::Closure(it)) => {
                self.closures.insert(prefix, it).is_some()
            }
            (StoredKey::PolicyReview(prefix), StoredObject::PolicyReview(next)) => {
                self.policy_reviews.insert(prefix, next).is_some()
            }
            (
                StoredKey::Counters
                | StoredKey::Session(_)
                | StoredKey::Reply(..)
                | StoredKey::Claim(_)
                | StoredKey::Delegation(_)
                | StoredKey::Lock(_)
                | StoredKey::Policy(_)
                | StoredKey::History(_)
                | StoredKey::LockOrder(..)
                | StoredKey::Lease(_)
                | StoredKey::EndedId(_)
                | StoredKey::PolicyReview(_)
                | StoredKey::Closure(_)
                | StoredKey::PendingConsent(_)
                | StoredKey::Origin
                | StoredKey::Fleet
                | StoredKey::Slot(_)
                | StoredKey::JointClaim(_)
                | StoredKey::HistoryGap(_)
                | StoredKey::HistoryChunk(_)
                | StoredKey::FreeLocks(_),
                _mismatch,
            ) => return Err(LoadError::WrongObjectKind(key)),
        };
        if is_duplicate {
            return Err(LoadError::DuplicateKey(key));
        }
        Ok(())
    }

    fn index_sessions(&mut self) -> Result<(), LoadError> {
        for (id, session) in &self.sessions {
            if session.end_cause.is_some() {
                self.ended_sessions.insert(*id);
            } else if self.sessions_by_key.insert(session.key, *id).is_some() {
                return Err(LoadError::DuplicateSessionKey(*id));
            }
        }
        for (id, seq) in self.replies.keys() {
            if !self.sessions.contains_key(id) {
                return Err(LoadError::MissingSession(StoredKey::Reply(*id, *seq)));
            }
        }
        Ok(())
    }

    /// Adds a claim to its locks and to the index of claims by owner.
    fn index_claim(&mut self, claim_ref: ClaimRef) -> Result<(), LoadError> {
        let lease = self.leases.get(claim_ref);
        if lease.is_some() != claim_ref.is_durable() {
            return Err(LoadError::InvalidLease(claim_ref));
        }
        // Only a durable claim can outlive its session.
        if lease.is_none() && !self.sessions.contains_key(&claim_ref.session) {
            return Err(LoadError::MissingSession(StoredKey::Claim(claim_ref)));
        }
        self.share_lock_names(claim_ref);
        let claim = &self.claims[&claim_ref];
        self.claims_by_owner.insert(owner_claim(claim_ref, claim));
        self.claim_counts.add(&claim.extras.quotas);
        let wait_reason = self.wait_reason(claim_ref);
        for (at, request) in claim.locks.iter().enumerate() {
            let Some(lock) = self.locks.get_mut(&request.name) else {
                return Err(LoadError::MissingLock {
                    claim: claim_ref,
                    lock: request.name.clone(),
                });
            };
            lock.limits.add(request.mode);
            let fits = match &claim.stage {
                ClaimStage::Waiting { position, .. } => {
                    self.waiting_claims.insert(claim_ref);
                    lock.queue.insert(QueuedClaim {
                        position: *position,
                        claim: claim_ref,
                        mode: request.mode,
                        is_try: wait_reason != WaitReason::Lock,
                        link: Link::None,
                    })
                }
                ClaimStage::Holding { tokens, .. } => {
                    let delegation_state = self.delegation_states.get(&claim_ref);
                    let holder = tokens.get(at).map(|token| Holder {
                        claim: claim_ref,
                        token: *token,
                        mode: request.mode,
                        recall_state: delegation_state
                            .map_or(RecallState::NotDelegated, RecallState::of),
                    });
                    holder.is_some_and(|holder| lock.holders.insert(holder))
                        && tokens.len() == claim.locks.len()
                }
            };
            if !fits {
                return Err(LoadError::InvalidStage(claim_ref));
            }
        }
        Ok(())
    }

    /// Without this, a loaded table would need more memory than the one that was stored.
    fn share_lock_names(&mut self, claim_ref: ClaimRef) {
        let claim = self.claims.get_mut(&claim_ref);
        let requests = claim.and_then(|claim| Arc::get_mut(&mut claim.locks));
        for request in requests.into_iter().flatten() {
            if let Some((name, _)) = self.locks.get_listed(&request.name) {
                request.name = name.clone();
            }
        }
    }

    fn index_delegations(&mut self) -> Result<(), LoadError> {
        for (name, delegation_state) in &self.delegation_states {
            let holds = self.claims.get(name).map(|claim| &claim.stage);
            match (holds, delegation_state) {
                (Some(ClaimStage::Waiting { .. }), DelegationState::Requested { .. }) => {}
                (Some(ClaimStage::Holding { .. }), DelegationState::Granted { recall, .. }) => {
                    self.delegated_names.add(&self.claims[name].locks);
                    if *recall != Recall::None {
                        self.recalled_delegations.insert(*name);
                    }
                }
                (Some(_) | None, _) => return Err(LoadError::InvalidStage(*name)),
            }
        }
        Ok(())
    }

    fn index_locks(&mut self) -> Result<(), LoadError> {
        for (name, lock) in self.locks.iter() {
            self.placement.index_lock(name);
            if !lock.queue.is_empty() {
                self.contended_locks.insert(name.clone());
            }
            if !lock.is_idle() {
                continue;
            }
            if lock.newest_tokens.any.is_none() {
                return Err(LoadError::UnusedLock(name.clone()));
            }
            self.free_locks
                .insert(&lock.team, (lock.revision, name.clone()), 1);
        }
        for lock in self.locks.values_mut() {
            self.free_locks.weights().share_text(&mut lock.team);
        }
        Ok(())
    }

    fn lock_object(&self, name: &LockName, lock: &Lock) -> StoredObject {
        StoredObject::Lock {
            delay: *lock.delay,
            newest_tokens: lock.newest_tokens,
            revision: lock.revision,
            value_checksums: lock.value_checksums,
            team: lock.team.clone(),
            deferred: self.deferred_queues.get(name),
        }
    }
}
