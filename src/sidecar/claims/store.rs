//! All claims of this sidecar, with their indexes, their timers, and the changes that are not saved yet.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use smallvec::SmallVec;

use super::claim::Claim;
use super::client_waiters::ClientWaiters;
use super::footprint::{claim_bytes, text_bytes};
use super::parts::lease::ClaimLease;
use super::tombstones::Tombstones;
use crate::ids::{CallerId, ClaimKey};
use crate::recovery::claim_record::save_claim;
use crate::recovery::record::SavedRecord;
use crate::service::{ClaimEventKind, ClaimRequest, ClientNumber, LeaveNotice, TraceContext};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_platform::memory_budget::{MemoryBudget, MemoryUse, Reservation};
use sidelock_table::duration::millis_u32;
use sidelock_table::id::{ClaimId, LockName, OwnerId, Seq};

/// All claims. Claims that have ended move to tombstones, which need less memory.
#[derive(Debug)]
pub struct Claims {
    by_key: BTreeMap<ClaimKey, Box<Claim>>,
    /// The claims of the session.
    keys_by_id: BTreeMap<ClaimId, ClaimKey>,
    /// Durable claims. Lists must not use this order: a reader could find an id by trying cursors.
    keys_by_secret_id: BTreeMap<ClaimId, ClaimKey>,
    /// Durable claims that the cluster has named.
    keys_by_shown_id: BTreeMap<ClaimId, ClaimKey>,
    /// Live claims of each owner that a request has named.
    keys_by_owner: BTreeSet<(OwnerId, ClaimKey)>,
    client_waiters: ClientWaiters,
    /// Claims that the cluster knows, by their number there.
    keys_by_seq: BTreeMap<Seq, ClaimKey>,
    /// One timer for each claim that has a timeout.
    timers: BTreeSet<(Instant, ClaimKey)>,
    tombstones: Tombstones,
    /// Ended claims that may become tombstones.
    tombstone_candidates: SmallVec<ClaimKey, 4>,
    /// Callers that watched a claim which has changed.
    woken_watchers: Vec<CallerId>,
    unsaved: UnsavedClaims,
    counts: ClaimCounts,
    last_key: u64,
    memory: Reservation,
}

/// Numbers of claims.
#[derive(Debug, Default)]
struct ClaimCounts {
    /// Without standbys.
    queued: u64,
    standbys: u64,
    held_in_session: u64,
    held_keys: u64,
    /// Without keys.
    held_durably: u64,
}

/// The changes since the records were last taken.
#[derive(Debug, Default)]
struct UnsavedClaims {
    /// Whether the sidecar has a state directory.
    is_enabled: bool,
    changed: BTreeSet<ClaimKey>,
    removed: Vec<ClaimId>,
}

impl Claims {
    /// No claims. `is_persistent` is whether changes are to be saved. `hash_key` is a random number.
    pub fn new(is_persistent: bool, memory: &MemoryBudget, hash_key: u64) -> Self {
        Self {
            by_key: BTreeMap::new(),
            keys_by_id: BTreeMap::new(),
            keys_by_secret_id: BTreeMap::new(),
            keys_by_shown_id: BTreeMap::new(),
            keys_by_owner: BTreeSet::new(),
            client_waiters: ClientWaiters::default(),
            keys_by_seq: BTreeMap::new(),
            timers: BTreeSet::new(),
            tombstones: Tombstones::new(memory, hash_key),
            tombstone_candidates: SmallVec::new(),
            woken_watchers: Vec::new(),
            unsaved: UnsavedClaims {
                is_enabled: is_persistent,
                ..UnsavedClaims::default()
            },
            counts: ClaimCounts::default(),
            last_key: 0,
            memory: memory.charge(MemoryUse::Claims, 0),
        }
    }

    /// What a claim with this request takes of the memory budget.
    pub fn bytes_for(&self, id: &ClaimId, request: &ClaimRequest, trace: &TraceContext) -> usize {
        claim_bytes(id, request, trace, self.unsaved.is_enabled)
    }

    /// What a value takes of it that waits for the grant of its claim.
    pub fn bytes_for_value(&self, value: Option<&str>) -> usize {
        text_bytes(value.map_or(0, str::len), self.unsaved.is_enabled)
    }

    /// The value or the client of a claim has changed.
    pub(super) fn recharge(&mut self, key: ClaimKey) {
        let bytes = self.get(key).map_or(0, |claim| self.bytes_of(claim));
        if let Some(claim) = self.by_key.get_mut(&key) {
            self.memory
                .shrink(std::mem::replace(&mut claim.entry.charged_bytes, bytes));
            self.memory.grow(bytes);
        }
    }

    fn bytes_of(&self, claim: &Claim) -> usize {
        let value = self.bytes_for_value(claim.unpublished_value.as_deref());
        self.bytes_for(&claim.id, &claim.request, &claim.trace) + value
    }

    /// A claim.
    pub fn get(&self, key: ClaimKey) -> Option<&Claim> {
        self.by_key.get(&key).map(Box::as_ref)
    }

    /// A claim that has not ended.
    pub fn live(&self, key: ClaimKey) -> Option<&Claim> {
        self.get(key).filter(|claim| !claim.has_ended())
    }

    /// A claim that is no tombstone.
    pub fn with_id(&self, id: &ClaimId) -> Option<&Claim> {
        self.get(self.key_of(id)?)
    }

    /// Whether the claim exists and meets the condition.
    pub fn is(&self, key: ClaimKey, condition: impl FnOnce(&Claim) -> bool) -> bool {
        self.get(key).is_some_and(condition)
    }

    /// Walks over all claims.
    pub fn keys_where(&self, condition: impl Fn(&Claim) -> bool) -> Vec<ClaimKey> {
        let found = self.iter().filter(|(_, claim)| condition(claim));
        found.map(|(key, _)| key).collect()
    }

    pub fn held_in_session(&self) -> Vec<ClaimKey> {
        self.keys_where(|claim| claim.is_held() && !claim.is_durable())
    }

    /// All claims in the order in which they were requested, without tombstones.
    pub fn iter(&self) -> impl Iterator<Item = (ClaimKey, &Claim)> {
        self.by_key
            .iter()
            .map(|(key, claim)| (*key, claim.as_ref()))
    }

    /// The claims with a greater key. With `None`, all claims.
    pub fn after_key(&self, key: Option<ClaimKey>) -> impl Iterator<Item = (ClaimKey, &Claim)> {
        let claims = self.by_key.range(ClaimKey(key.map_or(0, |it| it.0 + 1))..);
        claims.map(|(key, claim)| (*key, claim.as_ref()))
    }

    /// Claims by their shown id, after this one.
    pub fn iter_by_id(&self, after: Option<ClaimId>) -> impl Iterator<Item = &Claim> {
        let range = (
            after.map_or(Bound::Unbounded, Bound::Excluded),
            Bound::Unbounded,
        );
        let mut in_session = self.keys_by_id.range(range.clone()).peekable();
        let mut durable = self.keys_by_shown_id.range(range).peekable();
        let keys = std::iter::from_fn(move || {
            let next = in_session.peek().copied();
            durable
                .next_if(|it| next.is_none_or(|next| *it < next))
                .or_else(|| in_session.next())
        });
        keys.filter_map(|(_, key)| self.get(*key))
    }

    /// The key of a claim that is no tombstone.
    pub fn key_of(&self, id: &ClaimId) -> Option<ClaimKey> {
        self.keys_by_id
            .get(id)
            .or_else(|| self.keys_by_secret_id.get(id))
            .copied()
    }

    /// The cluster has named a durable claim.
    pub fn set_shown_id(&mut self, key: ClaimKey, shown_id: &ClaimId) {
        if let Some(claim) = self.by_key.get_mut(&key)
            && let ClaimLease::Cluster(lease) = &mut claim.lease
            && lease.shown_id.as_ref() != Some(shown_id)
        {
            if let Some(before) = lease.shown_id.replace(shown_id.clone()) {
                self.keys_by_shown_id.remove(&before);
            }
            self.keys_by_shown_id.insert(shown_id.clone(), key);
        }
    }

    /// The claim with this number in the cluster.
    pub fn key_by_seq(&self, seq: Seq) -> Option<ClaimKey> {
        self.keys_by_seq.get(&seq).copied()
    }

    /// All claims that the cluster knows by number.
    pub fn keys_by_seq(&self) -> Vec<(Seq, ClaimKey)> {
        self.keys_by_seq
            .iter()
            .map(|(seq, key)| (*seq, *key))
            .collect()
    }

    /// Live claims of the owner that a request names.
    pub fn of_owner(&self, request: &ClaimRequest) -> impl Iterator<Item = &Claim> {
        let entries = request.owner.iter().flat_map(|owner| {
            let [first, last] = [0, u64::MAX].map(|key| (owner.clone(), ClaimKey(key)));
            self.keys_by_owner.range(first..=last)
        });
        entries.filter_map(|(_, key)| self.get(*key))
    }

    /// Whether the owner that a request names has a live claim. Each owner gets at most one claim locally, because
    /// only the cluster can detect deadlocks.
    pub fn owner_has_claims(&self, request: &ClaimRequest) -> bool {
        !mutants::is_active(Mutant::OwnerHasTwoHere) && self.of_owner(request).next().is_some()
    }

    /// Live claims of this claim's client that want one of its locks. Each is returned only once for each lock.
    pub fn take_client_waiters(&mut self, key: ClaimKey) -> BTreeSet<ClaimKey> {
        let claim = self.by_key.get(&key);
        claim
            .map(|it| {
                self.client_waiters
                    .take_with_same_client_and_lock(&it.request)
            })
            .unwrap_or_default()
    }

    /// A holder ends that its client has not renewed for so long. That time counts for the client's next waiter too.
    pub fn pass_on_unrenewed_time(&mut self, key: ClaimKey, time: Duration) {
        let next = self.get(key).and_then(|claim| {
            let mut others = self
                .client_waiters
                .with_same_client_and_lock(&claim.request);
            others.find(|it| self.is(*it, Claim::is_waiting))
        });
        if let Some(next) = next {
            self.touch(next, |claim| claim.unrenewed_before_ms = millis_u32(time));
        }
    }

    /// The app uses a claim through this stream from now on.
    pub(super) fn set_client(&mut self, key: ClaimKey, client: ClientNumber) {
        if let Some(claim) = self.by_key.get_mut(&key)
            && claim.request.client != Some(client)
        {
            self.client_waiters.remove(key, &claim.request);
            claim.request.client = Some(client);
            if claim.is_waiting() {
                self.client_waiters.insert(key, &claim.request);
            }
            self.recharge(key);
        }
    }

    /// Whether a claim prefers waiting to a refusal.
    pub fn would_wait(&self, key: ClaimKey) -> bool {
        self.get(key).is_some_and(Claim::would_wait)
    }

    /// Claims that hold.
    pub fn granted_count(&self) -> u64 {
        self.counts.held_in_session + self.counts.held_keys + self.counts.held_durably
    }

    /// Live claims that would end with the session.
    pub fn in_session_count(&self) -> u64 {
        self.queued_count() + self.counts.held_in_session
    }

    /// Live claims that need this sidecar. Other sidecars can serve durable claims, but a Redis client knows only this one.
    pub fn dependent_count(&self) -> u64 {
        self.in_session_count() + self.counts.held_keys
    }

    /// Claims that have not ended.
    pub fn live_count(&self) -> u64 {
        self.granted_count() + self.queued_count()
    }

    /// Claims that wait.
    pub fn queued_count(&self) -> u64 {
        self.counts.queued + self.counts.standbys
    }

    /// Candidates that wait.
    pub fn standby_count(&self) -> u64 {
        self.counts.standbys
    }

    /// Released claims whose minimum hold time is not over. Walks over all claims.
    pub fn in_min_hold_count(&self) -> u64 {
        let claims = self.by_key.values();
        claims.filter(|claim| claim.is_in_min_hold()).count() as u64
    }

    /// Adds a claim.
    pub fn insert(&mut self, mut claim: Claim) -> ClaimKey {
        self.last_key += 1;
        let key = ClaimKey(self.last_key);
        if let Some(owner) = claim.request.owner.clone().filter(|_| !claim.has_ended()) {
            self.keys_by_owner.insert((owner, key));
        }
        if claim.is_waiting() {
            self.client_waiters.insert(key, &claim.request);
        }
        if let Some(seq) = claim.seq() {
            self.keys_by_seq.insert(seq, key);
        }
        self.counts.add(&claim);
        claim.entry.charged_bytes = self.bytes_of(&claim);
        self.memory.grow(claim.entry.charged_bytes);
        set_timer(&mut self.timers, key, &mut claim);
        if claim.has_ended() {
            self.tombstone_candidates.push(key);
        }
        if let Some(lease) = claim.lease.at_cluster() {
            self.keys_by_secret_id.insert(claim.id.clone(), key);
            self.keys_by_shown_id
                .extend(lease.shown_id.clone().map(|id| (id, key)));
        } else {
            self.keys_by_id.insert(claim.id.clone(), key);
        }
        self.by_key.insert(key, Box::new(claim));
        key
    }

    /// The claim with this id. One that has become a tombstone is restored until the next call of
    /// [`Self::create_tombstones`].
    pub fn find(&mut self, now: Instant, id: &ClaimId) -> Option<ClaimKey> {
        if let Some(key) = self.key_of(id) {
            return Some(key);
        }
        let claim = self.tombstones.restore(id, now)?;
        Some(self.insert(claim))
    }

    /// Removes a claim as if it had never existed.
    pub fn remove(&mut self, key: ClaimKey) {
        self.extract(key);
    }

    /// Takes a claim out, so that another lock manager can continue with it. Callers must have their responses.
    pub fn extract(&mut self, key: ClaimKey) -> Option<Claim> {
        self.remove_from_live_indexes(key);
        let mut claim = *self.take_out(key)?;
        if claim.entry.from_tombstone {
            self.tombstones.forget(&claim.id);
        }
        if claim.entry.is_saved {
            self.unsaved.mark_removed(claim.id.clone());
            claim.entry.is_saved = false;
        }
        claim.callers.wake_watchers(&mut self.woken_watchers);
        self.counts.remove(&claim);
        claim.entry.timer = None;
        Some(claim)
    }

    /// Moves ended claims for which nothing is left to do to the tombstones, and forgets expired tombstones.
    pub fn create_tombstones(&mut self, now: Instant) {
        for key in std::mem::take(&mut self.tombstone_candidates) {
            // The state directory must get the end first, or a later process would let the claim go on.
            if self.unsaved.changed.contains(&key) {
                self.tombstone_candidates.push(key);
                continue;
            }
            // A claim that cannot move yet is a candidate again later, or is forgotten by its timer.
            let is_done = self.get(key).is_some_and(|claim| {
                claim.has_ended()
                    && !claim.is_in_min_hold()
                    && claim.seq().is_none()
                    && !claim.callers.has_waiting()
                    && !claim.callers.has_watchers()
            });
            if is_done && let Some(claim) = self.take_out(key) {
                self.tombstones.insert(*claim);
            }
        }
        self.tombstones.remove_expired(now);
    }

    /// Removes a claim that was never granted, unless its end must still be reported to the cluster. Only its id is
    /// remembered.
    pub fn remove_failed_attempt(&mut self, key: ClaimKey) {
        let Some(claim) = self.get(key) else {
            return;
        };
        // If a DELETE has arrived in the meantime, the id cannot be used again.
        let stays = claim.is_held() || claim.outcome().is_some_and(|it| it.id_used_up);
        if claim.seq().is_none() && !claim.queue && !claim.callers.has_watchers() && !stays {
            let id = claim.id.clone();
            self.remove(key);
            self.record_failed_attempt(&id);
        }
    }

    /// Remembers that a claim was attempted under this id and not granted.
    pub fn record_failed_attempt(&mut self, id: &ClaimId) {
        if self.key_of(id).is_none() {
            self.tombstones.record_failed_attempt(id);
        }
    }

    /// Whether a claim was attempted under this id and not granted.
    pub fn has_failed_attempt(&self, id: &ClaimId) -> bool {
        self.tombstones.has_failed_attempt(id)
    }

    /// The latest tombstones, newest first.
    pub fn latest_tombstones(&self, now: Instant) -> impl Iterator<Item = Claim> {
        self.tombstones.latest(now)
    }

    /// Records an event of a claim, which wakes its watchers.
    pub fn record_event(&mut self, key: ClaimKey, kind: ClaimEventKind) {
        self.change(key, |claim| claim.events.push(kind));
    }

    /// The lock of a holder was closed. The claim goes on, but the app should leave. A repeated notice counts only if its reason
    /// is new.
    pub fn record_leave_notice(&mut self, key: ClaimKey, notice: &LeaveNotice, is_repeated: bool) {
        let knows = |it: &Claim| matches!(&it.leave_notice, Some(it) if it.reason == notice.reason);
        if self.is(key, |it| it.is_held() && !(is_repeated && knows(it))) {
            self.touch(key, |claim| {
                claim.leave_notice = Some(Box::new(notice.clone()))
            });
            self.record_event(key, ClaimEventKind::RecallRequested);
        }
    }

    /// Notifies holders whose delegation was returned just before its notice came, usually because of the same closure. Walks
    /// over all claims, so it takes all notices of a frame.
    pub fn notify_retained_holders(&mut self, notices: &BTreeMap<Seq, LeaveNotice>) {
        if notices.is_empty() {
            return;
        }
        let notice = |claim: &Claim| notices.get(&claim.placement.delegation()?);
        let retained = self.iter().filter_map(|(key, it)| Some((key, notice(it)?)));
        for (key, notice) in retained.collect::<Vec<_>>() {
            self.record_leave_notice(key, notice, true);
        }
    }

    /// Removes the notices of claims whose locks are all open again. Walks over all claims.
    pub fn end_leave_notices(&mut self, is_closed: impl Fn(&LockName) -> bool) {
        for claim in self
            .by_key
            .values_mut()
            .filter(|it| it.leave_notice.is_some())
        {
            if !claim.request.locks.iter().any(|lock| is_closed(&lock.name)) {
                claim.leave_notice = None;
            }
        }
    }

    /// When the next timer fires.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Takes the next timer that has fired. The caller must handle [`Self::due_timeout`] until nothing is due for
    /// this claim.
    pub fn pop_timer(&mut self, now: Instant) -> Option<ClaimKey> {
        let (_, key) = *self.timers.first().filter(|(at, _)| *at <= now)?;
        self.timers.pop_first();
        if let Some(claim) = self.by_key.get_mut(&key) {
            claim.entry.timer = None;
            // The timer was too early. If it was not, the timer is set again when the timeout has been handled.
            if claim.next_timeout().is_some_and(|(at, _)| at > now) {
                set_timer(&mut self.timers, key, claim);
            }
        }
        Some(key)
    }

    /// Callers whose watched claim has changed.
    pub fn take_woken_watchers(&mut self) -> Vec<CallerId> {
        std::mem::take(&mut self.woken_watchers)
    }

    /// Appends the changes since the last call, for the state directory.
    pub fn take_unsaved(&mut self, records: &mut Vec<SavedRecord>) {
        for id in std::mem::take(&mut self.unsaved.removed) {
            // The id may have been claimed again in the meantime.
            if !self.keys_by_id.contains_key(&id) {
                records.push(SavedRecord::ClaimRemoved(id));
            }
        }
        while let Some(key) = self.unsaved.changed.pop_first() {
            let Some(claim) = self.by_key.get_mut(&key) else {
                continue;
            };
            if let Some(saved) = save_claim(claim) {
                claim.entry.is_saved = true;
                records.push(SavedRecord::Claim(Box::new(saved)));
            } else if claim.is_durable() && std::mem::take(&mut claim.entry.is_saved) {
                records.push(SavedRecord::ClaimRemoved(claim.id.clone()));
            }
        }
    }

    /// Marks a claim as changed, so that the next [`Self::take_unsaved`] returns it.
    pub fn mark_unsaved(&mut self, key: ClaimKey) {
        if self.unsaved.is_enabled {
            self.unsaved.changed.insert(key);
        }
    }

    /// Changes a claim in a way that a later process must know.
    pub(super) fn change<R>(
        &mut self,
        key: ClaimKey,
        change: impl FnOnce(&mut Claim) -> R,
    ) -> Option<R> {
        let result = self.touch(key, change)?;
        self.mark_unsaved(key);
        Some(result)
    }

    /// Changes a claim in a way that a later process need not know. Like [`Self::change`], it updates the timer and
    /// the counts, and wakes the watchers if there was an event.
    pub(super) fn touch<R>(
        &mut self,
        key: ClaimKey,
        change: impl FnOnce(&mut Claim) -> R,
    ) -> Option<R> {
        let claim = self.by_key.get_mut(&key)?;
        self.counts.remove(claim);
        let revision_before = claim.events.revision();
        let result = change(claim);
        self.counts.add(claim);
        if claim.events.revision() != revision_before {
            claim.callers.wake_watchers(&mut self.woken_watchers);
        }
        set_timer(&mut self.timers, key, claim);
        Some(result)
    }

    /// A claim has ended: its owner has one live claim less, and it may become a tombstone.
    pub(super) fn note_end(&mut self, key: ClaimKey) {
        self.remove_from_live_indexes(key);
        self.note_forgotten(key);
    }

    /// The cluster has forgotten a claim, which may become a tombstone.
    pub(super) fn note_forgotten(&mut self, key: ClaimKey) {
        self.tombstone_candidates.push(key);
    }

    /// The cluster knows a claim under this number from now on.
    pub(super) fn index_seq(&mut self, seq: Seq, key: ClaimKey) {
        self.keys_by_seq.insert(seq, key);
    }

    /// The cluster does not know this number any more.
    pub(super) fn unindex_seq(&mut self, seq: Seq) -> Option<ClaimKey> {
        self.keys_by_seq.remove(&seq)
    }

    fn take_out(&mut self, key: ClaimKey) -> Option<Box<Claim>> {
        let claim = self.by_key.remove(&key)?;
        self.memory.shrink(claim.entry.charged_bytes);
        if let Some(timer) = claim.entry.timer {
            self.timers.remove(&(timer, key));
        }
        if self.key_of(&claim.id) == Some(key) {
            self.keys_by_id.remove(&claim.id);
            self.keys_by_secret_id.remove(&claim.id);
        }
        if claim.is_durable() {
            self.keys_by_shown_id.remove(claim.shown_id());
        }
        Some(claim)
    }

    fn remove_from_live_indexes(&mut self, key: ClaimKey) {
        let Some(claim) = self.by_key.get(&key) else {
            return;
        };
        self.client_waiters.remove(key, &claim.request);
        if let Some(owner) = claim.request.owner.clone() {
            self.keys_by_owner.remove(&(owner, key));
        }
    }
}

impl UnsavedClaims {
    fn mark_removed(&mut self, id: ClaimId) {
        if self.is_enabled {
            self.removed.push(id);
        }
    }
}

/// Sets the timer of a claim. A timer that is too early stays: when it fires, it is set again. So a renewal, which
/// moves the timeout further away, costs nothing here.
fn set_timer(timers: &mut BTreeSet<(Instant, ClaimKey)>, key: ClaimKey, claim: &mut Claim) {
    let Some((due, _)) = claim.next_timeout() else {
        return;
    };
    match claim.entry.timer {
        Some(timer) if timer <= due => return,
        Some(timer) => _ = timers.remove(&(timer, key)),
        None => {}
    }
    timers.insert((due, key));
    claim.entry.timer = Some(due);
}

impl ClaimCounts {
    fn add(&mut self, claim: &Claim) {
        if let Some(count) = self.of(claim) {
            *count += 1;
        }
    }

    fn remove(&mut self, claim: &Claim) {
        if let Some(count) = self.of(claim) {
            *count -= 1;
        }
    }

    fn of(&mut self, claim: &Claim) -> Option<&mut u64> {
        Some(match &claim.lease {
            _ if claim.has_ended() => return None,
            _ if !claim.is_held() && claim.request.is_candidate() => &mut self.standbys,
            _ if !claim.is_held() => &mut self.queued,
            ClaimLease::Session => &mut self.held_in_session,
            ClaimLease::Cluster(lease) if lease.is_key => &mut self.held_keys,
            ClaimLease::Cluster(_) => &mut self.held_durably,
        })
    }
}
