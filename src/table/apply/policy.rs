//! Policies: the one with the longest matching name prefix applies to a lock, as a whole.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use super::policy_set::{POLICIES_MAX, POLICY_BYTES_MAX, differences, overlaps, text_bytes};
use crate::claim::LockRequest;
use crate::collections::lock_queue::QueuePosition;
use crate::command::{Acquire, Policy, PolicySet};
use crate::effect::Effect;
use crate::id::{ClaimRef, LockName, Seq, SessionId};
use crate::reply::{PolicyError, Refusal};
use crate::state::apply_context::ApplyContext;
use crate::state::claim_counts::QuotaKey;
use crate::state::lock_table::{Lock, OwnerClaim, OwnerKey, StoredKey, Table};
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

/// How many claims may wait for one lock, unless a policy sets another bound. A waiting claim needs about 1 KiB, so a
/// full queue needs 10 MiB. A claim at position 10,001 is better refused than kept waiting.
pub const WAITERS_MAX: u32 = 10_000;

/// How many locks one command reviews after a change of a policy.
const REVIEWED_LOCKS_MAX: usize = 1_024;
/// How many claims of an owner are checked against an enforced order. No owner that takes locks in order has that many.
const CHECKED_HOLDS_MAX: usize = 1_024;

/// Whether closures keep claims from being granted.
pub(super) fn closures_are_enforced() -> bool {
    !mutants::is_active(Mutant::ClosedLockGranted)
}

impl Table {
    /// The policy that applies to a lock, with its prefix.
    pub fn policy_of(&self, name: &LockName) -> Option<(&Arc<str>, &Policy)> {
        longest_prefix(&self.policies, name.as_str())
    }

    /// The limit of a semaphore: that of its policy, else the smallest that a live claim states. Live claims can state
    /// different limits only after a policy was removed.
    pub(crate) fn limit_of(&self, name: &LockName, lock: Option<&Lock>) -> Option<u32> {
        self.policy_limit_of(name)
            .or_else(|| lock.and_then(|lock| lock.limits.smallest()))
    }

    pub(crate) fn policy_limit_of(&self, name: &LockName) -> Option<u32> {
        self.policy_of(name)
            .and_then(|(_, policy)| policy.semaphore_limit)
    }

    /// How many claims may wait for a lock, and the prefix of the policy that sets this bound. The prefix is empty for
    /// the built-in bound.
    pub(crate) fn waiters_max_of(&self, name: &LockName) -> (u32, Arc<str>) {
        match self.policy_of(name) {
            Some((prefix, policy)) if policy.waiters_max.is_some() => {
                (policy.waiters_max.unwrap_or(WAITERS_MAX), prefix.clone())
            }
            Some(_) | None => (WAITERS_MAX, Arc::from("")),
        }
    }

    /// How long a lock stays closed after a holder died, in milliseconds. 0: not at all.
    pub(crate) fn lock_delay_of(&self, name: &LockName) -> u32 {
        self.policy_of(name)
            .map_or(0, |(_, policy)| policy.lock_delay_ms)
    }

    /// How long a claim over these locks may hold, in milliseconds. `own_ms` is the limit that the claim has stated.
    pub fn hold_max_of(&self, locks: &[LockRequest], own_ms: Option<u32>) -> Option<u32> {
        let policies = locks.iter().filter_map(|lock| self.policy_of(&lock.name));
        let limits = policies.filter_map(|(_, policy)| policy.hold_max_ms);
        limits.chain(own_ms).min()
    }

    /// Sets or removes a policy. The change applies to later claims and deaths: no claim is revoked, and no running
    /// lock-delay is shortened. Delegations that the new policy forbids are recalled. Until they are returned, their
    /// sidecars go on under the old policy.
    ///
    /// # Errors
    /// If there are too many policies, or if `after` forms a cycle.
    pub(crate) fn set_policy(
        &mut self,
        context: &mut ApplyContext,
        prefix: &Arc<str>,
        policy: Option<&Policy>,
    ) -> Result<(), PolicyError> {
        let before = self.policies.get(prefix);
        if policy.is_some() && before.is_none() && self.policies.len() >= POLICIES_MAX {
            return Err(PolicyError::TooMany(POLICIES_MAX));
        }
        let others = self.policies.iter().filter(|(other, _)| *other != prefix);
        let texts = others.chain(policy.map(|policy| (prefix, policy)));
        if texts.map(text_bytes).sum::<usize>() > POLICY_BYTES_MAX {
            return Err(PolicyError::TooLarge(POLICY_BYTES_MAX));
        }
        if let Some(policy) = policy
            && self.is_after_itself(prefix, policy)
        {
            return Err(PolicyError::Cycle(prefix.clone()));
        }
        self.change_policies(context, [(prefix, policy)]);
        Ok(())
    }

    /// Replaces all policies at once, with the consequences of [`Self::set_policy`] for those that differ.
    pub(crate) fn replace_policies(&mut self, context: &mut ApplyContext, wanted: &PolicySet) {
        let changes = differences(&self.policies, wanted);
        let changes = changes
            .iter()
            .map(|(prefix, policy)| (prefix, policy.as_ref()));
        self.change_policies(context, changes);
    }

    /// No lock is reviewed before all changes are made.
    fn change_policies<'a>(
        &mut self,
        context: &mut ApplyContext,
        changes: impl IntoIterator<Item = (&'a Arc<str>, Option<&'a Policy>)>,
    ) {
        context.effects.push(Effect::PoliciesChanged);
        self.wait_changes.record_all();
        // Unless the review of a closure is incomplete, all holders of closed locks know of it.
        context.holders_are_asked = self.policy_reviews.is_empty();
        for (prefix, policy) in changes {
            match policy {
                Some(policy) => self.policies.insert(prefix.clone(), policy.clone()),
                None => self.policies.remove(prefix),
            };
            self.dirty_keys.insert(StoredKey::Policy(prefix.clone()));
            // Other policies order these locks, so that they must not be delegated any more.
            let ordered = policy.filter(|policy| policy.order_enforced);
            let ordered = ordered.into_iter().flat_map(|policy| &policy.after);
            for reviewed in ordered.chain([prefix]) {
                self.start_review(reviewed);
            }
        }
        self.index_ordered_prefixes();
        self.continue_policy_reviews(context);
    }

    /// Existing locks under a prefix must follow its new policy or closure.
    pub(crate) fn start_review(&mut self, prefix: &Arc<str>) {
        self.policy_reviews.insert(prefix.clone(), None);
        self.dirty_keys
            .insert(StoredKey::PolicyReview(prefix.clone()));
    }

    /// Applies changed policies and closures to existing locks, [`REVIEWED_LOCKS_MAX`] in one command. The leader proposes
    /// [`crate::command::Command::ServeQueues`] for the rest.
    pub(crate) fn continue_policy_reviews(&mut self, context: &mut ApplyContext) {
        let mut left = REVIEWED_LOCKS_MAX;
        while left > 0
            && let Some((prefix, after)) = self.policy_reviews.pop_first()
        {
            self.dirty_keys
                .insert(StoredKey::PolicyReview(prefix.clone()));
            let from = match &after {
                Some(name) => Bound::Excluded(name.as_str()),
                None => Bound::Included(prefix.as_ref()),
            };
            let locks = self.locks.listed_from(from);
            let locks = locks.take_while(|(name, _)| name.as_str().starts_with(prefix.as_ref()));
            let page: Vec<LockName> = locks.map(|(name, _)| name.clone()).take(left).collect();
            let mut last = after;
            for name in page {
                if !self.review_lock(context, &name) {
                    left = 0;
                    break;
                }
                left -= 1;
                last = Some(name);
            }
            if left == 0 {
                self.policy_reviews.insert(prefix, last);
            }
        }
    }

    /// Recalls delegations that the policy forbids. Another semaphore limit can let waiters in or change which claims they
    /// wait for, so the queue is served. Returns false if the budget of the command does not suffice.
    fn review_lock(&mut self, context: &mut ApplyContext, name: &LockName) -> bool {
        self.placement.index_lock(name);
        if self.review_steps_left(context) == 0 || !self.recall_forbidden_delegations(context, name)
        {
            return false;
        }
        if self.contended_locks.contains(name) {
            context.schedule_queue(name, QueuePosition::FIRST);
            context.tries_to_check.insert(name.clone());
            self.mark_deadlock_suspects(context, name);
        }
        self.review_closed_lock(context, name)
    }

    /// The steps that a review of locks may still take in this command.
    pub(crate) fn review_steps_left(&self, context: &ApplyContext) -> usize {
        match self.has(Feature::BoundedReviews) {
            true => context.budget.remaining(),
            false => usize::MAX,
        }
    }

    pub(crate) fn spend_review_steps(&self, context: &mut ApplyContext, steps: usize) {
        if self.has(Feature::BoundedReviews) {
            context.budget.spend(steps);
        }
    }

    /// Why the policies of the requested locks do not allow a claim. The sidecar checks the lease and the wait.
    pub(crate) fn policy_refusal(&self, claim_ref: ClaimRef, acquire: &Acquire) -> Option<Refusal> {
        if !self.closures.is_empty()
            && closures_are_enforced()
            && let Some(refusal) = self.closure_refusal(&acquire.locks)
        {
            return Some(refusal);
        }
        if self.policies.is_empty() {
            return None;
        }
        if !claim_ref.is_durable() && !matches!(self.consent_rule(&acquire.locks), Ok(None)) {
            let text = "this lock needs the consent of others, so only a durable claim can take it";
            return Some(Refusal::Invalid(text.into()));
        }
        if let Some(refusal) = self.claims_max_refusal(&self.quotas_of(claim_ref, &acquire.locks)) {
            return Some(refusal);
        }
        self.order_refusal(
            (claim_ref.session, acquire.info.owner.clone()),
            &acquire.locks,
        )
    }

    /// The first of these limits that has no room for another claim.
    pub(crate) fn claims_max_refusal(&self, quotas: &[QuotaKey]) -> Option<Refusal> {
        quotas.iter().find_map(|quota @ (_, prefix)| {
            let claims_max = self.policies.get(prefix)?.claims_max?;
            let is_full = self.claim_counts.get(quota) >= claims_max;
            (is_full && !mutants::is_active(Mutant::QuotaIgnored)).then(|| Refusal::TooManyClaims {
                claims_max,
                policy_prefix: prefix.clone(),
            })
        })
    }

    /// The limits of claims for which a claim over these locks counts.
    pub(crate) fn quotas_of(&self, claim_ref: ClaimRef, locks: &[LockRequest]) -> Vec<QuotaKey> {
        let limited = locks.iter().filter_map(|request| {
            let (prefix, policy) = self.policy_of(&request.name)?;
            policy.claims_max.is_some().then(|| prefix.clone())
        });
        let prefixes: BTreeSet<Arc<str>> = limited.collect();
        let identity = |prefix| (self.quota_identity(claim_ref.session), prefix);
        prefixes.into_iter().map(identity).collect()
    }

    /// The verified identity of the sidecar, or else its name.
    pub(crate) fn quota_identity(&self, session: SessionId) -> Arc<str> {
        let session = self.sessions.get(&session);
        let identity = session.map(|it| it.principal.as_ref().unwrap_or(&it.identity));
        identity.cloned().unwrap_or_default()
    }

    /// An owner that holds a lock must not request one that comes before it in an enforced order.
    fn order_refusal(&self, owner: OwnerKey, locks: &[LockRequest]) -> Option<Refusal> {
        if self.ordered_prefixes.is_empty() || mutants::is_active(Mutant::LockOrderIgnored) {
            return None;
        }
        let holding = |seq| OwnerClaim {
            owner: owner.clone(),
            is_holding: true,
            seq,
        };
        let held = self.claims_by_owner.range(holding(Seq(0))..);
        let held = held.take_while(|entry| entry.owner == owner);
        let held = held.take(CHECKED_HOLDS_MAX).filter_map(|entry| {
            let session = entry.owner.0;
            let seq = entry.seq;
            let claim = ClaimRef { session, seq };
            self.claim(claim).filter(|_| !self.is_min_hold(claim))
        });
        held.flat_map(|claim| claim.locks.iter()).find_map(|held| {
            let (prefix, policy) = self.policy_of(&held.name)?;
            let comes_before = |request: &&LockRequest| {
                let name = request.name.as_str();
                policy
                    .after
                    .iter()
                    .any(|first| name.starts_with(first.as_ref()))
            };
            let first = locks.iter().find(comes_before);
            let lock = &first.filter(|_| policy.order_enforced)?.name;
            Some(Refusal::LockOrder {
                lock: lock.clone(),
                held: held.name.clone(),
                policy_prefix: prefix.clone(),
            })
        })
    }

    /// Whether the table must see each claim of a lock, because a policy limits or orders them.
    pub(crate) fn forbids_delegation(&self, name: &LockName) -> bool {
        if self.is_closed(name) || self.placement.is_closing(name) {
            return true;
        }
        let policy = self.policy_of(name).map(|(_, policy)| policy);
        policy.is_some_and(|it| it.delegation_disabled || it.consent.is_some())
            || self.depends_on_other_claims(name)
    }

    /// Whether a policy can refuse a claim of this lock because of the other claims that an app has.
    pub(crate) fn depends_on_other_claims(&self, name: &LockName) -> bool {
        let policy = self.policy_of(name).map(|(_, policy)| policy);
        policy.is_some_and(|it| it.claims_max.is_some())
            || longest_prefix(&self.ordered_prefixes, name.as_str()).is_some()
    }

    pub(crate) fn index_ordered_prefixes(&mut self) {
        let declared = self.policies.iter().filter(|(_, it)| !it.after.is_empty());
        let enforced = self.policies.iter().filter(|(_, it)| it.order_enforced);
        let prefixes = |(prefix, policy): (&Arc<str>, &Policy)| {
            let prefixes = policy.after.iter().chain([prefix]);
            let prefixes = prefixes.map(|prefix| (prefix.clone(), ()));
            prefixes.collect::<Vec<_>>()
        };
        let declared = declared.flat_map(prefixes).collect();
        let enforced = enforced.flat_map(prefixes).collect();
        self.declared_prefixes = declared;
        self.ordered_prefixes = enforced;
    }

    /// The prefix of the policy whose declared order is violated by taking a lock while another one is held.
    pub(crate) fn violated_order(&self, held: &LockName, taken: &LockName) -> Option<&Arc<str>> {
        let (prefix, policy) = self.policy_of(held)?;
        let mut earlier = policy.after.iter();
        let is_violated = earlier.any(|first| taken.as_str().starts_with(first.as_ref()));
        is_violated.then_some(prefix)
    }

    /// Whether locks under a prefix would have to be taken after themselves.
    fn is_after_itself(&self, prefix: &Arc<str>, policy: &Policy) -> bool {
        let mut pending: Vec<&Arc<str>> = policy.after.iter().collect();
        let mut visited = BTreeSet::new();
        while let Some(earlier) = pending.pop() {
            if overlaps(earlier, prefix) {
                return true;
            }
            if !visited.insert(earlier) {
                continue;
            }
            let policies = self.policies.iter().filter(|(other, _)| *other != prefix);
            let earlier_policies = policies.filter(|(other, _)| overlaps(other, earlier));
            pending.extend(earlier_policies.flat_map(|(_, policy)| &policy.after));
        }
        false
    }

    /// Schedules a deadlock search for all waiters of a lock. A new limit can change which claims they wait for.
    pub(crate) fn mark_deadlock_suspects(&mut self, context: &mut ApplyContext, name: &LockName) {
        let Some(lock) = self.locks.get(name) else {
            return;
        };
        // Without the feature, the command also pays for a search that it leaves to the background.
        let fits = lock.queue.len() < context.budget.remaining();
        if fits || !self.has(Feature::BoundedDeadlocks) {
            context.budget.spend(lock.queue.len());
        }
        if !fits {
            self.abandoned_searches += 1;
            return;
        }
        let waiters = lock.queue.claims();
        context
            .deadlock_suspects
            .extend(waiters.map(|waiter| self.owner_of(*waiter)));
    }
}

/// The entry with the longest key that a lock's name starts with.
pub fn longest_prefix<'a, V>(
    by_prefix: &'a BTreeMap<Arc<str>, V>,
    name: &str,
) -> Option<(&'a Arc<str>, &'a V)> {
    let mut bound = name.len();
    while !by_prefix.is_empty() {
        let range = range_up_to(&name[..bound]);
        let (prefix, value) = by_prefix.range::<str, _>(range).next_back()?;
        if name.starts_with(prefix.as_ref()) {
            return Some((prefix, value));
        }
        // `prefix` sorts before the name and shares only `common` bytes with it. Every longer prefix of the name would
        // sort between the two, so the longest existing one has at most `common` bytes.
        let common = prefix.bytes().zip(name.bytes());
        let common = common.take_while(|(a, b)| a == b).count();
        bound = name.floor_char_boundary(common);
    }
    None
}

/// The prefix of the policy that applies to a name. Empty if none does.
pub fn policy_prefix<'a, V>(policies: &'a BTreeMap<Arc<str>, V>, name: &str) -> &'a str {
    longest_prefix(policies, name).map_or("", |(prefix, _)| prefix)
}

fn range_up_to(text: &str) -> (Bound<&str>, Bound<&str>) {
    (Bound::Unbounded, Bound::Included(text))
}
