//! Finds the deadlock that a new wait or grant has closed, and its victim.
//!
//! Between two commands there is no deadlock. A command changes edges only from or to the owner that waits or gets a
//! grant, so every new deadlock includes this owner. Each owner in the deadlock waits for this owner, and this owner
//! waits for each of them, directly or through others. Therefore the search can follow one direction only: all owners
//! that this owner waits for, or all that wait for it. The search takes the direction with fewer owners. The holder of
//! a popular lock seldom waits for many others, and an owner that waits for a popular lock seldom blocks many others.
//!
//! If there are very many owners in both directions, the command leaves the search to [`super::background_search`],
//! which finds a deadlock within seconds.

use std::collections::{BTreeMap, BTreeSet};

use super::wait_graph::WaitGraph;
use crate::claim::{Mode, WaitEdge};
use crate::collections::holders::RecallState;
use crate::collections::lock_queue::QueuePosition;
use crate::collections::work_budget::WorkBudget;
use crate::command::{CycleEdge, EndDeadlock};
use crate::id::{ClaimRef, LockName, Seq};
use crate::state::apply_context::ApplyContext;
use crate::state::lock_table::CLAIM_IS_LIVE;
use crate::state::lock_table::{ClaimStage, OwnerClaim, OwnerKey, Table};
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

/// How many claims of an owner are checked for waiters behind them. For more claims, a search is cheaper.
const CLAIMS_CHECKED_MAX: usize = 32;
/// How many steps a search takes in one direction before it tries the other, in the first and in the second round.
/// Typical searches need a few dozen steps.
const SEARCH_STEPS_MAX: [usize; 2] = [256, 2_048];
/// How many waits and holders of the found owners are checked for a deadlock.
const GRAPH_STEPS_MAX: usize = 4_096;
/// Of a lock with more holders, a search looks up the claims of the found owners instead of reading all holders.
const HOLDERS_READ_MAX: usize = 32;

pub(crate) struct Deadlock {
    pub(crate) victim: ClaimRef,
    /// The edges from the suspected owner back to it. Of a very long cycle, the first ones.
    pub(crate) cycle: Vec<WaitEdge>,
}

pub(crate) enum DetectionResult {
    /// The owner is on no cycle.
    NoDeadlock,
    /// The owner is on this cycle.
    Deadlock(Deadlock),
    /// Too many owners wait for each other for a search within one command.
    Inconclusive,
}

/// A set of owners in the order of their insertion.
struct OwnerSet {
    ordered: Vec<OwnerKey>,
    members: BTreeSet<OwnerKey>,
}

impl OwnerSet {
    fn new(first: &OwnerKey) -> Self {
        Self {
            ordered: vec![first.clone()],
            members: BTreeSet::from([first.clone()]),
        }
    }

    fn insert(&mut self, owner: OwnerKey) {
        if !self.members.contains(&owner) {
            self.members.insert(owner.clone());
            self.ordered.push(owner);
        }
    }
}

/// How much of each lock's queue the search has read, for shared requests (`true`) and for others.
type VisitedPositions<'a> = BTreeMap<(&'a LockName, bool), QueuePosition>;

/// Finds all owners in one direction. `None` if there are too many.
type OwnerSearch = fn(&Table, &OwnerKey, &mut WorkBudget) -> Option<Vec<OwnerKey>>;

impl Table {
    /// Finds the deadlock that includes this owner.
    pub(crate) fn find_deadlock(
        &mut self,
        context: &mut ApplyContext,
        owner: &OwnerKey,
    ) -> DetectionResult {
        if !self.needs_search(context, owner) {
            return DetectionResult::NoDeadlock;
        }
        let graph_steps_max = self.rules.bound(GRAPH_STEPS_MAX);
        for limit in SEARCH_STEPS_MAX.map(|limit| self.rules.bound(limit)) {
            let directions: [OwnerSearch; 2] =
                [Self::transitive_blockers, Self::transitive_waiters];
            for search in directions {
                if !context.budget.has_remaining() {
                    break;
                }
                let mut budget = WorkBudget::with_limit(limit);
                let owners = search(self, owner, &mut budget);
                context.budget.spend(budget.used());
                let result =
                    owners.and_then(|owners| self.check_owners(context, &owners, graph_steps_max));
                if let Some(result) = result {
                    return result;
                }
            }
        }
        self.abandoned_searches += 1;
        DetectionResult::Inconclusive
    }

    /// Ends the victim of a deadlock that [`super::background_search`] has found, if the deadlock still exists.
    /// `claims` has one waiting claim of each owner in the deadlock.
    pub(crate) fn resolve_deadlock(&mut self, context: &mut ApplyContext, claims: &[ClaimRef]) {
        if self.has(Feature::BoundedDeadlocks) {
            return; // proposed just before the version was raised; the leader searches again
        }
        let live = claims
            .iter()
            .filter(|claim| self.claims.contains_key(claim));
        let mut live_owners = live.map(|claim| self.owner_of(*claim));
        let Some(first) = live_owners.next() else {
            return;
        };
        let mut owners = OwnerSet::new(&first);
        live_owners.for_each(|owner| owners.insert(owner));
        if let Some(DetectionResult::Deadlock(deadlock)) =
            self.check_owners(context, &owners.ordered, usize::MAX)
        {
            self.end_deadlock_victim(context, deadlock);
            context.deadlock_suspects.insert(first);
        }
    }

    /// Ends the victim of a deadlock that the leader has checked; see [`super::found_deadlock`].
    pub(crate) fn end_deadlock(&mut self, context: &mut ApplyContext, command: &EndDeadlock) {
        let stage = self.claim(command.victim).map(|victim| &victim.stage);
        let is_waiting = matches!(stage, Some(ClaimStage::Waiting { .. }));
        if !is_waiting || !is_next_entry(context, command) {
            return;
        }
        context.budget.spend(command.cycle.len());
        let edges = command.cycle.iter().map(|edge| self.wait_edge(edge));
        let Some(cycle) = edges.collect() else {
            return;
        };
        let victim = command.victim;
        self.end_deadlock_victim(context, Deadlock { victim, cycle });
    }

    /// `None` unless both claims are live.
    fn wait_edge(&self, edge: &CycleEdge) -> Option<WaitEdge> {
        self.claim(edge.waiter)?;
        let blocker = self.claim(edge.blocker)?;
        Some(WaitEdge {
            lock: edge.lock.clone(),
            waiter: self.claim_summary(edge.waiter),
            blocker: self.claim_summary(edge.blocker),
            blocker_holds: matches!(blocker.stage, ClaimStage::Holding { .. }),
        })
    }

    /// Whether these owners wait for each other for ever. The first one must be on a cycle. `None` if the check needs
    /// more than `limit` steps.
    fn check_owners(
        &self,
        context: &mut ApplyContext,
        owners: &[OwnerKey],
        limit: usize,
    ) -> Option<DetectionResult> {
        let mut budget = WorkBudget::with_limit(limit);
        let graph = self.build_wait_graph(owners, &mut budget);
        context.budget.spend(budget.used());
        let mut graph = graph?;
        let mut budget = WorkBudget::with_limit(usize::MAX);
        graph.reduce(&mut budget);
        context.budget.spend(budget.used());
        let Some(cycle) = graph.shortest_cycle() else {
            return Some(DetectionResult::NoDeadlock);
        };
        let victim = graph.victim(&cycle)?;
        let edges = graph.reported_edges(&cycle);
        let edges = edges.iter().map(|edge| self.wait_edge(edge));
        let cycle = edges.collect::<Option<_>>().expect(CLAIM_IS_LIVE);
        Some(DetectionResult::Deadlock(Deadlock { victim, cycle }))
    }

    fn build_wait_graph(&self, owners: &[OwnerKey], budget: &mut WorkBudget) -> Option<WaitGraph> {
        let mut graph = WaitGraph::default();
        for owner in owners {
            for claim in self.claims_of_owner(owner, false) {
                if !budget.spend(graph.add_claim(self, claim)) {
                    return None;
                }
            }
        }
        self.add_holders(&mut graph, owners, budget)?;
        Some(graph)
    }

    /// Adds the claims of these owners that hold a lock of the graph. A popular lock can have a hundred thousand other
    /// holders, so this does not read all of them.
    fn add_holders(
        &self,
        graph: &mut WaitGraph,
        owners: &[OwnerKey],
        budget: &mut WorkBudget,
    ) -> Option<()> {
        let mut held: Option<Vec<ClaimRef>> = None;
        let mut lock_index = 0;
        while let Some(lock) = graph
            .lock_name(lock_index)
            .and_then(|name| self.locks.get(name))
        {
            if held.is_none() && lock.holders.len() > HOLDERS_READ_MAX {
                held = Some(self.held_claims(owners, budget)?);
            }
            let few = held.as_ref().filter(|few| few.len() < lock.holders.len());
            let all = few.is_none().then(|| lock.holders.entries().map(Some));
            let few = few.map(|few| few.iter().map(|claim| lock.holders.get(claim)));
            for holder in few.into_iter().flatten().chain(all.into_iter().flatten()) {
                if !budget.spend(1) {
                    return None;
                }
                if let Some(holder) = holder {
                    graph.add_holder(self, lock_index, holder);
                }
            }
            lock_index += 1;
        }
        Some(())
    }

    /// All claims that these owners hold, ordered like the holders of a lock. `None` if there are too many.
    fn held_claims(&self, owners: &[OwnerKey], budget: &mut WorkBudget) -> Option<Vec<ClaimRef>> {
        let mut held = Vec::new();
        for owner in owners {
            for claim in self.claims_of_owner(owner, true) {
                if !budget.spend(1) {
                    return None;
                }
                held.push(claim);
            }
        }
        held.sort_unstable();
        Some(held)
    }

    /// Every command that may have closed a deadlock searches for it.
    fn needs_search(&self, context: &mut ApplyContext, owner: &OwnerKey) -> bool {
        !mutants::is_active(Mutant::DeadlockMissed)
            && self.may_be_deadlocked(context, owner)
            && self.may_be_on_cycle(context, owner)
    }

    /// Whether this owner waits and others wait for it. Otherwise the owner is on no cycle.
    ///
    /// For a typical claim this needs only a few look-ups: it is the last one in each of its queues, and nobody waits
    /// for a lock that its owner holds.
    fn may_be_deadlocked(&self, context: &mut ApplyContext, owner: &OwnerKey) -> bool {
        let mut claims = self.claims_of_owner(owner, false);
        if claims.next().is_none() {
            return false;
        }
        let all = self
            .claims_of_owner(owner, false)
            .chain(self.claims_of_owner(owner, true));
        let mut checked = 0;
        for claim_ref in all {
            let is_enough = checked >= CLAIMS_CHECKED_MAX || !context.budget.has_remaining();
            checked += 1;
            if (checked > 1 && is_enough) || self.is_waited_for(context, claim_ref) {
                return true;
            }
        }
        false
    }

    /// Whether any claim is behind this one in a queue, compatible or not.
    fn is_waited_for(&self, context: &mut ApplyContext, claim_ref: ClaimRef) -> bool {
        let claim = self.claims.get(&claim_ref).expect(CLAIM_IS_LIVE);
        context.budget.spend(claim.locks.len());
        let mut locks = claim
            .locks
            .iter()
            .filter_map(|request| self.locks.get(&request.name));
        locks.any(|lock| match (lock.queue.last(), &claim.stage) {
            (None, _) => false,
            (Some(_), ClaimStage::Holding { .. }) => true,
            (Some(last), ClaimStage::Waiting { position, .. }) => last.position > *position,
        })
    }

    /// The claims of an owner that hold (or those that wait), by seq.
    pub(crate) fn claims_of_owner(
        &self,
        owner: &OwnerKey,
        is_holding: bool,
    ) -> impl DoubleEndedIterator<Item = ClaimRef> {
        let session = owner.0;
        let entry = |seq| OwnerClaim {
            owner: owner.clone(),
            is_holding,
            seq,
        };
        self.claims_by_owner
            .range(entry(Seq(0))..=entry(Seq(u64::MAX)))
            .map(move |entry| ClaimRef {
                session,
                seq: entry.seq,
            })
    }

    /// Finds an owner and all waiting owners that it waits for, directly or through others. `None` if there are too
    /// many.
    fn transitive_blockers(
        &self,
        owner: &OwnerKey,
        budget: &mut WorkBudget,
    ) -> Option<Vec<OwnerKey>> {
        let mut owners = OwnerSet::new(owner);
        let mut visited = VisitedPositions::new();
        let mut next = 0;
        while let Some(owner) = owners.ordered.get(next).cloned() {
            next += 1;
            for claim_ref in self.claims_of_owner(&owner, false) {
                let claim = self.claims.get(&claim_ref).expect(CLAIM_IS_LIVE);
                let ClaimStage::Waiting { position, .. } = claim.stage else {
                    continue;
                };
                for request in claim.locks.iter() {
                    let lock = self.locks.get(&request.name);
                    let lock = lock.filter(|_| budget.spend(1))?;
                    let is_shared = request.mode == Mode::Shared;
                    let to = visited.get(&(&request.name, is_shared)).copied();
                    let from = to.unwrap_or(QueuePosition::FIRST);
                    visited.insert((&request.name, is_shared), from.max(position));
                    for other in lock.queue.range(from, position) {
                        if !budget.spend(1) {
                            return None;
                        }
                        if !(is_shared && other.mode == Mode::Shared) {
                            owners.insert(self.owner_of(other.claim));
                        }
                    }
                    if to.is_some() || lock.holders.occupancy().is_clear_for(request.mode) {
                        continue;
                    }
                    for holder in lock.holders.entries() {
                        if !budget.spend(1) {
                            return None;
                        }
                        // A local claim under a delegation waits for nothing; see `delegation/lifecycle.rs`.
                        if holder.recall_state == RecallState::NotDelegated {
                            let owner = self.owner_of(holder.claim);
                            if self.claims_of_owner(&owner, false).next().is_some() {
                                owners.insert(owner);
                            }
                        }
                    }
                }
            }
        }
        Some(owners.ordered)
    }

    /// Finds an owner and all owners that wait for it, directly or through others. `None` if there are too many.
    fn transitive_waiters(
        &self,
        owner: &OwnerKey,
        budget: &mut WorkBudget,
    ) -> Option<Vec<OwnerKey>> {
        let mut owners = OwnerSet::new(owner);
        let mut visited = VisitedPositions::new();
        let mut next = 0;
        while let Some(owner) = owners.ordered.get(next).cloned() {
            next += 1;
            let waiting = self.claims_of_owner(&owner, false);
            for claim_ref in waiting.chain(self.claims_of_owner(&owner, true)) {
                if !budget.spend(1) {
                    return None;
                }
                if self.is_delegated(claim_ref) {
                    continue;
                }
                let claim = self.claims.get(&claim_ref).expect(CLAIM_IS_LIVE);
                let from = match claim.stage {
                    ClaimStage::Waiting { position, .. } => position.next(),
                    ClaimStage::Holding { .. } => QueuePosition::FIRST,
                };
                for request in claim.locks.iter() {
                    let lock = self.locks.get(&request.name);
                    let lock = lock.filter(|_| budget.spend(1))?;
                    let is_shared = request.mode == Mode::Shared;
                    let to = visited
                        .entry((&request.name, is_shared))
                        .or_insert(QueuePosition::LAST);
                    let behind = lock.queue.range(from, *to);
                    *to = from.min(*to);
                    for other in behind {
                        if !budget.spend(1) {
                            return None;
                        }
                        if !(is_shared && other.mode == Mode::Shared) {
                            owners.insert(self.owner_of(other.claim));
                        }
                    }
                }
            }
        }
        Some(owners.ordered)
    }
}

/// An entry in between, such as one of another leader, may have ended the deadlock.
fn is_next_entry(context: &ApplyContext, command: &EndDeadlock) -> bool {
    context.log_index == command.log_index || mutants::is_active(Mutant::LateDeadlockHasVictim)
}
