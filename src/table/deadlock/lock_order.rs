//! Records in which order owners take locks of different classes, and reports orders that contradict each other.
//!
//! This is what lockdep does in Linux, for classes instead of single locks. If one program takes `stock/7` while it
//! holds `orders/1`, and another takes `orders/9` while it holds `stock/3`, they can deadlock one day.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use super::order_index::{EdgeKey, has_single_lock};
use crate::apply::policy::{longest_prefix, policy_prefix};
use crate::claim::LockRequest;
use crate::collections::work_budget::WorkBudget;
use crate::effect::Effect;
use crate::id::{ClaimRef, LockName, Revision};
use crate::lock_class::{LockClass, LockOrderEdge, LockOrderInversion, LockOrderSample};
use crate::state::apply_context::ApplyContext;
use crate::state::lock_table::CLAIM_IS_LIVE;
use crate::state::lock_table::{StoredKey, Table};
use crate::team::Team;
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

/// How many edges are kept, at about 500 bytes each.
pub const ORDER_EDGES_MAX: usize = 4_096;
/// How many locks of an owner are checked at a grant. The locks of its newest claims count. Otherwise an owner with
/// thousands of locks would pay for all of them at each grant.
pub const CHECKED_LOCKS_MAX: usize = 64;
/// How many orders of two classes one grant can record: 16 classes held while 16 others are taken.
const GRANT_EDGES_MAX: usize = 256;
/// How many edges the search for inversions reads at one grant. A new order beyond that is recorded when it is
/// observed again.
const CYCLE_SEARCH_MAX: usize = 2 * ORDER_EDGES_MAX;
/// How many edges the search reads for a name without a class, once the list is full. With such names, almost every grant can
/// bring a new order, for ever.
const SINGLE_LOCK_SEARCH_MAX: usize = 64;

impl Table {
    /// Every observed order of two classes: the class that was held, then the class that was taken.
    pub fn lock_order_edges(
        &self,
    ) -> impl Iterator<Item = (&LockClass, &LockClass, &LockOrderEdge)> {
        let edges = self.lock_order.iter();
        edges.map(|((before, after), edge)| (before, after, edge))
    }

    /// Records which classes the owner of a claim holds when the claim is granted. The caller does this before the
    /// claim itself counts as a holder, because a claim takes all its own locks at once.
    pub(crate) fn record_lock_order(
        &mut self,
        context: &mut ApplyContext,
        claim_ref: ClaimRef,
        requests: &[LockRequest],
        revision: Revision,
    ) {
        let owner = self.owner_of(claim_ref);
        // A delegation may be idle. If its owner used it, the sidecar would have returned it before the second claim.
        let held = self.claims_of_owner(&owner, true).rev();
        let held = held.take(CHECKED_LOCKS_MAX);
        let held = held.filter(|held| !self.is_delegated(*held) && !self.is_min_hold(*held));
        let held = held.flat_map(|held| self.claims[&held].locks.iter());
        let held = self.locks_by_class(claim_ref, held.take(CHECKED_LOCKS_MAX));
        if held.is_empty() {
            return;
        }
        let claim_id = &self
            .claims
            .get(&claim_ref)
            .expect(CLAIM_IS_LIVE)
            .info
            .claim_id;
        let sample = |held: &LockName, taken: &LockName| LockOrderSample {
            held: held.clone(),
            taken: taken.clone(),
            claim_id: claim_id.clone(),
            owner: owner.1.clone(),
            identity: self.identity_of(claim_ref),
            revision,
        };
        let taken = self.locks_by_class(claim_ref, requests.iter());
        let pairs = held.iter().flat_map(|held| {
            let others = taken.iter().filter(move |taken| taken.0 != held.0);
            others.map(move |taken| (held, taken))
        });
        let seen: Vec<_> = pairs
            .take(self.rules.bound(GRANT_EDGES_MAX))
            .map(|((before, held), (after, taken))| {
                let edge = (before.clone(), after.clone());
                (edge, sample(held, taken))
            })
            .collect();
        let mut search = WorkBudget::with_limit(self.rules.bound(CYCLE_SEARCH_MAX));
        let team = self.team_of_claim(claim_ref);
        for (edge, sample) in seen {
            self.record_order_edge(context, &mut search, &team, edge, sample);
        }
        context.budget.spend(search.used());
    }

    fn record_order_edge(
        &mut self,
        context: &mut ApplyContext,
        search: &mut WorkBudget,
        team: &Team,
        key: EdgeKey,
        sample: LockOrderSample,
    ) {
        context.budget.spend(1);
        if self.lock_order.contains_key(&key) {
            return self.repeat_order_edge(search, key, sample.revision);
        }
        let has_room = self.has(Feature::RecentOrders)
            || self.lock_order.len() < ORDER_EDGES_MAX
            || self.evict_newest_edge(search, team);
        if !has_room {
            self.counters.missed_order_edges += 1;
            return;
        }
        if !search.has_remaining() {
            return;
        }
        let is_full = self.lock_order.len() >= ORDER_EDGES_MAX;
        let steps_max =
            (is_full && has_single_lock(&key, &sample)).then_some(SINGLE_LOCK_SEARCH_MAX);
        let Some(closed_cycle) = self.closed_cycle(search, &key, steps_max) else {
            self.counters.missed_order_edges += 1;
            return;
        };
        self.report_inversion(context, &key, &closed_cycle, &sample);
        // After the search, because the victim may be part of the cycle.
        if is_full {
            self.evict_least_recent_edge(team);
        }
        let edge = LockOrderEdge {
            count: 1,
            sample,
            last_seen: Revision(0),
            team: team.clone(),
            closed_cycle,
        };
        self.insert_order_edge(key.clone(), edge);
        self.dirty_keys
            .record_put(StoredKey::LockOrder(key.0, key.1), true);
    }

    fn repeat_order_edge(&mut self, search: &mut WorkBudget, key: EdgeKey, at: Revision) {
        let evicts = self.has(Feature::RecentOrders);
        let is_outdated = evicts && search.has_remaining() && self.has_broken_cycle(search, &key);
        let cycle = is_outdated
            .then(|| self.closed_cycle(search, &key, None))
            .flatten();
        let edge = self
            .lock_order
            .get_mut(&key)
            .expect("the caller has found it");
        edge.count += 1;
        if let Some(cycle) = cycle {
            edge.closed_cycle = cycle;
        }
        if evicts {
            self.order_index.set_last_seen(&key, edge, at);
        }
        // The storage writes changed keys in batches, so thousands of counts of one edge cost one write.
        self.dirty_keys.insert(StoredKey::LockOrder(key.0, key.1));
    }

    /// Whether the cycle that an edge closed has lost an edge. An eviction does not check this: it would have to read all cycles.
    fn has_broken_cycle(&self, search: &mut WorkBudget, key: &EdgeKey) -> bool {
        self.counters.missed_order_edges > 0
            && steps(&self.lock_order[key].closed_cycle).any(|(before, after)| {
                search.spend(1);
                !self
                    .lock_order
                    .contains_key(&(before.clone(), after.clone()))
            })
    }

    /// Returns whether the edge existed.
    pub(crate) fn insert_order_edge(&mut self, key: EdgeKey, edge: LockOrderEdge) -> bool {
        let age = (edge.sample.revision, key.clone());
        self.order_edges_by_team.insert(&edge.team, age, 1);
        self.order_index.insert(&key, &edge);
        self.lock_order.insert(key, edge).is_some()
    }

    /// Whether a team has about as many edges as the largest. Only such a team can have missed or lost an edge.
    pub(crate) fn has_most_order_edges(&self, team: &Team) -> bool {
        let most = self.order_edges_by_team.largest();
        let most = most.map_or(0, |(_, edges)| edges.len() as u64);
        self.order_edges_by_team.weights().of(team) + 1 >= most
    }

    /// Makes room for an edge of a team, at its own cost unless another team is larger.
    fn evict_least_recent_edge(&mut self, team: &Team) {
        let own = self.has_most_order_edges(team).then_some(team);
        let largest = self.order_edges_by_team.largest().map(|(team, _)| team);
        let mut teams = own.into_iter().chain(largest);
        if let Some(victim) = teams
            .find_map(|it| self.order_index.next_victim(it))
            .cloned()
        {
            self.remove_order_edge(victim);
        }
    }

    fn remove_order_edge(&mut self, key: EdgeKey) {
        let edge = self
            .lock_order
            .remove(&key)
            .expect("an indexed edge exists");
        let age = (edge.sample.revision, key.clone());
        self.order_edges_by_team.remove(&edge.team, &age, 1);
        self.order_index.remove(&key, &edge);
        self.counters.missed_order_edges += 1;
        self.dirty_keys
            .record_removal(StoredKey::LockOrder(key.0, key.1));
    }

    /// Makes room for an edge of a smaller team, before [`Feature::RecentOrders`]. The largest team loses its newest edge, because
    /// a reported cycle consists of older ones.
    fn evict_newest_edge(&mut self, search: &mut WorkBudget, team: &Team) -> bool {
        if self.has_most_order_edges(team) || !search.has_remaining() {
            return false;
        }
        let largest = self.order_edges_by_team.largest();
        let Some((since, victim)) = largest.and_then(|(_, edges)| edges.last()) else {
            return false;
        };
        let first = (*since, (LockClass::before_all(), LockClass::before_all()));
        let teams = self.order_edges_by_team.teams();
        for (_, key) in teams.flat_map(|(_, edges)| edges.range(&first..)) {
            search.spend(1);
            if key != victim && has_step(&self.lock_order[key].closed_cycle, victim) {
                return false;
            }
        }
        self.remove_order_edge(victim.clone());
        true
    }

    /// Reports a new edge that closes a cycle, or that violates the declared order of a policy.
    fn report_inversion(
        &self,
        context: &mut ApplyContext,
        (before, after): &EdgeKey,
        closed_cycle: &Arc<[LockClass]>,
        sample: &LockOrderSample,
    ) {
        let is_cycle = !closed_cycle.is_empty();
        if is_cycle || self.violated_order(&sample.held, &sample.taken).is_some() {
            let classes = match is_cycle {
                true => closed_cycle.clone(),
                false => [before.clone(), after.clone()].into(),
            };
            let sample = sample.clone();
            let inversion = LockOrderInversion { classes, sample };
            context.effects.push(Effect::OrderInverted(inversion));
        }
    }

    /// Every new edge is checked for an inversion. `None` if that takes more than `steps_max`.
    fn closed_cycle(
        &self,
        search: &mut WorkBudget,
        edge: &EdgeKey,
        steps_max: Option<usize>,
    ) -> Option<Arc<[LockClass]>> {
        if mutants::is_active(Mutant::InversionMissed) {
            return Some(Arc::default());
        }
        let (before, after) = edge;
        if self.has(Feature::RecentOrders) {
            if self
                .lock_order
                .contains_key(&(after.clone(), before.clone()))
            {
                return Some([before.clone(), after.clone()].into());
            }
            if !self.order_index.may_lead_to(search, after, before) {
                return Some(Arc::default());
            }
        }
        self.find_order_cycle(search, edge, steps_max)
    }

    /// A shortest cycle that a new edge would close. Empty if there is none.
    fn find_order_cycle(
        &self,
        search: &mut WorkBudget,
        (before, after): &EdgeKey,
        steps_max: Option<usize>,
    ) -> Option<Arc<[LockClass]>> {
        let last_step = steps_max.map(|max| search.used() + max);
        let mut reached_from: BTreeMap<&LockClass, &LockClass> = BTreeMap::new();
        let mut seen = BTreeSet::from([after]);
        let mut todo = VecDeque::from([after]);
        while let Some(class) = todo.pop_front() {
            if class == before {
                let path = std::iter::successors(Some(class), |class| {
                    reached_from.get(class).copied() // `after` has no predecessor
                });
                let mut classes: Vec<LockClass> = path.cloned().collect();
                classes.rotate_left(1); // the path begins at `before`: move `before` to its end, then reverse it
                classes.reverse();
                return Some(classes.into());
            }
            for next in self.classes_taken_under(class) {
                if last_step == Some(search.used()) {
                    return None;
                }
                search.spend(1);
                if seen.insert(next) {
                    reached_from.insert(next, class);
                    todo.push_back(next);
                }
            }
        }
        Some(Arc::default())
    }

    /// The first lock of each class.
    fn locks_by_class<'a>(
        &self,
        claim: ClaimRef,
        requests: impl Iterator<Item = &'a LockRequest>,
    ) -> BTreeMap<LockClass, LockName> {
        let mut classes = BTreeMap::new();
        for LockRequest { name, .. } in requests {
            let declared = longest_prefix(&self.declared_prefixes, name.as_str());
            let declared = declared.map_or("", |(prefix, ())| prefix);
            let class = if self.has(Feature::PolicyClasses) {
                // A prefix in `after` needs no policy of its own.
                let policy = policy_prefix(&self.policies, name.as_str()).max(declared);
                LockClass::new(name, &self.team_of_claim(claim), policy)
            } else if self.has(Feature::RecentOrders) {
                LockClass::of_parts(name, &self.team_of_claim(claim), declared)
            } else {
                let session = self.sessions.get(&claim.session);
                let name_prefix = session.map_or("", |it| &it.name_prefix);
                match declared.len() > name_prefix.len() {
                    true => LockClass::under(name, declared),
                    false => LockClass::after(name, name_prefix),
                }
            };
            classes.entry(class).or_insert_with(|| name.clone());
        }
        classes
    }

    /// The classes that were taken while a lock of this class was held.
    fn classes_taken_under<'a>(
        &'a self,
        class: &'a LockClass,
    ) -> impl Iterator<Item = &'a LockClass> {
        let from = (class.clone(), LockClass::before_all()); // sorts before every class
        let edges = self
            .lock_order
            .range((Bound::Excluded(from), Bound::Unbounded));
        edges
            .take_while(move |((before, _), _)| before == class)
            .map(|((_, after), _)| after)
    }
}

fn has_step(cycle: &[LockClass], (before, after): &EdgeKey) -> bool {
    steps(cycle).any(|step| step == (before, after))
}

fn steps(cycle: &[LockClass]) -> impl Iterator<Item = (&LockClass, &LockClass)> {
    cycle.iter().zip(cycle.iter().cycle().skip(1))
}
