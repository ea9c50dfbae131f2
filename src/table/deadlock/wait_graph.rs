//! The wait-for graph of some owners, reduced to those that wait for each other forever.
//!
//! An owner can finish once each of its waits fits beside the locks that other owners hold or requested earlier. The
//! graph removes all owners that can finish, again and again. The rest is deadlocked. This is the reduction of R. C.
//! Holt, "Some Deadlock Properties of Computer Systems", ACM Computing Surveys 4(3), 1972. Owners that are not in the
//! graph count as finished, so a deadlock of a part is a deadlock of the whole.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::found_deadlock::FoundDeadlock;
use crate::claim::Mode;
use crate::collections::holders::{Holder, RecallState};
use crate::collections::lock_queue::QueuePosition;
use crate::collections::occupancy::Occupancy;
use crate::collections::work_budget::WorkBudget;
use crate::command::CycleEdge;
use crate::id::{ClaimRef, LockName};
use crate::state::history::CYCLE_EDGES_MAX;
use crate::state::lock_table::{ClaimStage, OwnerKey, Table};
use sidelock_mutants::{self as mutants, Mutant};

/// An index into one of the lists of [`WaitGraph`]. A graph may have millions of waits.
type NodeIndex = u32;

/// Some owners, their waits, and the holders of the locks that they wait for.
#[derive(Debug, Default)]
pub(crate) struct WaitGraph {
    owners: Vec<OwnerNode>,
    owners_by_key: BTreeMap<OwnerKey, NodeIndex>,
    claims: Vec<WaitingClaim>,
    waits: Vec<Wait>,
    locks: Vec<LockNode>,
    locks_by_name: BTreeMap<LockName, NodeIndex>,
    /// Locks that have more room than at their last check.
    scheduled_locks: Vec<NodeIndex>,
    /// Owners whose waits all fit.
    finished_owners: Vec<NodeIndex>,
}

#[derive(Debug, Default)]
struct OwnerNode {
    claims: Vec<NodeIndex>,
    holds: Vec<(NodeIndex, Mode)>,
    /// How many waits of the owner do not fit.
    blocked_waits: usize,
    is_finished: bool,
}

#[derive(Debug)]
struct WaitingClaim {
    claim: ClaimRef,
    position: QueuePosition,
    owner: NodeIndex,
    waits: Range<usize>,
}

/// One wait of one claim for one lock.
#[derive(Debug)]
struct Wait {
    claim: NodeIndex,
    lock: NodeIndex,
    mode: Mode,
    /// Whether the wait fits after all finished owners have released their locks.
    is_grantable: bool,
}

/// A lock with waiters, as it would be if all finished owners had released their locks.
#[derive(Debug)]
struct LockNode {
    name: LockName,
    limit: Option<u32>,
    holders: Vec<(ClaimRef, NodeIndex, Mode)>,
    /// Sorted by position if `is_sorted`.
    queue: Vec<NodeIndex>,
    is_sorted: bool,
    /// How many waits at the front of the queue fit.
    grantable_count: usize,
    /// The occupancy by the holders and by the waits that fit.
    occupancy: Occupancy,
    /// Whether the lock is in `scheduled_locks`.
    is_scheduled: bool,
}

/// One edge of a cycle: a wait, and the claim that blocks it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Edge {
    from: NodeIndex,
    wait: NodeIndex,
    blocker: Blocker,
}

/// A claim that blocks a wait.
#[derive(Debug, Clone, Copy)]
struct Blocker {
    owner: NodeIndex,
    claim: ClaimRef,
    mode: Mode,
    /// See [`QueuePosition::arrival`]. `None` for a holder.
    arrival: Option<u64>,
}

/// How much of each lock's queue a search has read, for shared requests (`true`) and for others. Without this, a
/// thousand waiters of one lock would cost a million steps.
type VisitedWaits = BTreeMap<(NodeIndex, bool), usize>;

impl WaitGraph {
    /// Adds a claim with all its waits if it waits. Returns the number of waits.
    pub(crate) fn add_claim(&mut self, table: &Table, claim_ref: ClaimRef) -> usize {
        let Some(claim) = table.claim(claim_ref) else {
            return 0;
        };
        let ClaimStage::Waiting { position, .. } = claim.stage else {
            return 0;
        };
        let key = (claim_ref.session, claim.info.owner.clone());
        let owner = *self.owners_by_key.entry(key).or_insert_with(|| {
            self.owners.push(OwnerNode::default());
            to_index(self.owners.len() - 1)
        });
        let (claim_index, first_wait) = (to_index(self.claims.len()), self.waits.len());
        for request in claim.locks.iter() {
            let lock_index = self.lock_node(table, &request.name);
            let lock = &mut self.locks[lock_index as usize];
            lock.queue.push(to_index(self.waits.len()));
            // Between two parts of a copy, all claims of a semaphore may end, and new ones state another limit.
            if request.mode.limit().is_some() {
                lock.limit = table.limit_of(&request.name, table.lock(&request.name));
            }
            self.waits.push(Wait {
                claim: claim_index,
                lock: lock_index,
                mode: request.mode,
                is_grantable: false,
            });
        }
        let waits = first_wait..self.waits.len();
        let owner_node = &mut self.owners[owner as usize];
        owner_node.claims.push(claim_index);
        owner_node.blocked_waits += waits.len();
        let wait_count = waits.len();
        self.claims.push(WaitingClaim {
            claim: claim_ref,
            position,
            owner,
            waits,
        });
        wait_count
    }

    fn lock_node(&mut self, table: &Table, name: &LockName) -> NodeIndex {
        if let Some(lock_index) = self.locks_by_name.get(name) {
            return *lock_index;
        }
        let lock_index = to_index(self.locks.len());
        self.locks_by_name.insert(name.clone(), lock_index);
        self.locks.push(LockNode {
            name: name.clone(),
            limit: table.limit_of(name, table.lock(name)),
            holders: Vec::new(),
            queue: Vec::new(),
            is_sorted: false,
            grantable_count: 0,
            occupancy: Occupancy::default(),
            is_scheduled: true,
        });
        self.scheduled_locks.push(lock_index);
        lock_index
    }

    /// The name of the lock with this index; see [`Self::add_holder`].
    pub(crate) fn lock_name(&self, lock_index: usize) -> Option<&LockName> {
        self.locks.get(lock_index).map(|lock| &lock.name)
    }

    /// Adds a holder of a lock if its owner waits for anything. Other owners can finish.
    pub(crate) fn add_holder(&mut self, table: &Table, lock_index: usize, holder: &Holder) {
        // A local claim under a delegation waits for nothing; see `delegation/lifecycle.rs`. A minimum hold ends by itself.
        if holder.recall_state != RecallState::NotDelegated || table.is_min_hold(holder.claim) {
            return;
        }
        let Some(owner) = self.owners_by_key.get(&table.owner_of(holder.claim)) else {
            return;
        };
        let lock = &mut self.locks[lock_index];
        lock.holders.push((holder.claim, *owner, holder.mode));
        lock.occupancy.add(holder.mode);
        self.owners[*owner as usize]
            .holds
            .push((to_index(lock_index), holder.mode));
    }

    /// Removes all owners that can finish. Returns whether none is left that can.
    pub(crate) fn reduce(&mut self, budget: &mut WorkBudget) -> bool {
        while budget.has_remaining() {
            if let Some(owner) = self.finished_owners.pop() {
                budget.spend(self.remove_owner(owner));
            } else if let Some(lock_index) = self.scheduled_locks.pop() {
                budget.spend(self.mark_grantable_waits(lock_index));
            } else {
                return true;
            }
        }
        false
    }

    /// Marks the waits of a lock that fit now, and finishes the owners whose waits all fit.
    ///
    /// Behind the first wait that does not fit, no wait fits, and a wait that fits keeps fitting. Therefore each wait
    /// is marked once, and only the first blocked one is checked again.
    fn mark_grantable_waits(&mut self, lock_index: NodeIndex) -> usize {
        let (waits, claims) = (&mut self.waits, &self.claims);
        let lock = &mut self.locks[lock_index as usize];
        lock.is_scheduled = false;
        let mut steps = 1;
        if !std::mem::replace(&mut lock.is_sorted, true) {
            let position = |wait: &NodeIndex| claims[waits[*wait as usize].claim as usize].position;
            lock.queue.sort_unstable_by_key(position);
            steps += lock.queue.len();
        }
        while let Some(wait) = lock.queue.get(lock.grantable_count) {
            let wait = &mut waits[*wait as usize];
            if !lock.occupancy.admits(wait.mode, lock.limit) {
                break;
            }
            steps += 1;
            wait.is_grantable = true;
            lock.grantable_count += 1;
            lock.occupancy.add(wait.mode);
            let owner = claims[wait.claim as usize].owner;
            let node = &mut self.owners[owner as usize];
            node.blocked_waits -= 1;
            if node.blocked_waits == 0 {
                self.finished_owners.push(owner);
            }
        }
        steps
    }

    fn remove_owner(&mut self, owner: NodeIndex) -> usize {
        let node = &mut self.owners[owner as usize];
        node.is_finished = true;
        let waits = node.claims.iter().flat_map(|claim| {
            let waits = &self.waits[self.claims[*claim as usize].waits.clone()];
            waits.iter().map(|wait| (wait.lock, wait.mode))
        });
        let mut steps = 1;
        for (lock_index, mode) in node.holds.iter().copied().chain(waits) {
            steps += 1;
            let lock = &mut self.locks[lock_index as usize];
            lock.occupancy.remove(mode);
            if !std::mem::replace(&mut lock.is_scheduled, true) {
                self.scheduled_locks.push(lock_index);
            }
        }
        steps
    }

    /// A shortest cycle of the remaining owners, from the owner of the first claim back to it.
    pub(crate) fn shortest_cycle(&self) -> Option<Vec<Edge>> {
        if self.owners.first().is_none_or(|first| first.is_finished) {
            return None;
        }
        let mut reached: Vec<Option<Edge>> = vec![None; self.owners.len()];
        let mut visited = VisitedWaits::new();
        let mut queue = vec![0];
        let mut next = 0;
        while next < queue.len() && reached[0].is_none() {
            let from = queue[next];
            next += 1;
            for wait in self.blocked_waits(from) {
                for blocker in self.blockers(wait, &mut visited) {
                    let to = &mut reached[blocker.owner as usize];
                    if to.is_none() {
                        *to = Some(Edge {
                            from,
                            wait,
                            blocker,
                        });
                        queue.push(blocker.owner);
                    }
                }
            }
        }
        let mut edges = vec![reached[0]?];
        while let Some(edge) = edges.last()
            && edge.from != 0
        {
            edges.push(reached[edge.from as usize]?);
        }
        edges.reverse();
        Some(edges)
    }

    /// The victim of a deadlock: the claim on its cycle that has waited for the shortest time.
    pub(crate) fn victim(&self, cycle: &[Edge]) -> Option<ClaimRef> {
        let waiting = cycle.iter().flat_map(|edge| {
            let (waiter, blocker) = (self.claim_of(edge.wait), edge.blocker);
            let waiting_blocker = blocker.arrival.map(|arrival| (arrival, blocker.claim));
            std::iter::once((waiter.position.arrival, waiter.claim)).chain(waiting_blocker)
        });
        let victim = match mutants::is_active(Mutant::OldestIsVictim) {
            true => waiting.min_by_key(|(arrival, _)| *arrival),
            false => waiting.max_by_key(|(arrival, _)| *arrival),
        };
        victim.map(|(_, claim)| claim)
    }

    /// The first [`CYCLE_EDGES_MAX`] edges of a cycle, which the victim and the history get.
    pub(crate) fn reported_edges(&self, cycle: &[Edge]) -> Vec<CycleEdge> {
        let edges = cycle.iter().take(CYCLE_EDGES_MAX).map(|edge| {
            let lock = self.waits[edge.wait as usize].lock;
            CycleEdge {
                lock: self.locks[lock as usize].name.clone(),
                waiter: self.claim_of(edge.wait).claim,
                blocker: edge.blocker.claim,
            }
        });
        edges.collect()
    }

    fn claim_of(&self, wait: NodeIndex) -> &WaitingClaim {
        &self.claims[self.waits[wait as usize].claim as usize]
    }

    /// Finds groups of owners that wait for each other, `limit` at most.
    pub(crate) fn deadlocks(&self, limit: usize) -> Vec<FoundDeadlock> {
        let mut groups = Vec::new();
        let mut cache = BlockerCache::new();
        // The start of the walk that reached each owner.
        let mut reached: Vec<Option<usize>> = vec![None; self.owners.len()];
        for start in 0..self.owners.len() {
            let mut owner = start;
            while !self.owners[owner].is_finished && reached[owner].is_none() {
                reached[owner] = Some(start);
                match self.first_blocker(to_index(owner), &mut cache) {
                    Some((_, blocker)) => owner = blocker.owner as usize,
                    None => break,
                }
            }
            if !self.owners[owner].is_finished && reached[owner] == Some(start) {
                groups.extend(self.deadlock_of(to_index(owner), &mut cache));
                if groups.len() >= limit {
                    break;
                }
            }
        }
        groups
    }

    /// Follows first blockers from an owner around its cycle. `None` if they lead to a claim without a blocker instead.
    fn deadlock_of(&self, first: NodeIndex, cache: &mut BlockerCache) -> Option<FoundDeadlock> {
        let mut cycle = Vec::new();
        let mut from = first;
        while cycle.is_empty() || from != first {
            let (wait, blocker) = self.first_blocker(from, cache)?;
            cycle.push(Edge {
                from,
                wait,
                blocker,
            });
            from = blocker.owner;
        }
        let (members, proof) = self.deadlocked_group(first, cache);
        Some(FoundDeadlock {
            members,
            proof,
            victim: self.victim(&cycle)?,
            cycle: self.reported_edges(&cycle),
            unchanged_until: None,
        })
    }

    /// Returns [`FoundDeadlock::members`] and [`FoundDeadlock::proof`] for the deadlock of an owner.
    fn deadlocked_group(
        &self,
        first: NodeIndex,
        cache: &mut BlockerCache,
    ) -> (Vec<ClaimRef>, BTreeSet<ClaimRef>) {
        let mut members = vec![first];
        let mut known = BTreeSet::from([first]);
        let mut proof = BTreeSet::new();
        let mut visited = VisitedWaits::new();
        let mut next = 0;
        while let Some(member) = members.get(next).copied() {
            next += 1;
            let Some((wait, blocker)) = self.first_blocker(member, cache) else {
                let blocked = self.blocked_waits(member);
                proof.extend(blocked.map(|wait| self.claim_of(wait).claim));
                continue;
            };
            proof.insert(self.claim_of(wait).claim);
            let mut add = |blocker: Blocker| {
                proof.insert(blocker.claim);
                if known.insert(blocker.owner) {
                    members.push(blocker.owner);
                }
            };
            add(blocker);
            // All holders of permits block a semaphore together.
            let permits = |mode: Mode| mode.limit().is_some();
            if permits(self.waits[wait as usize].mode) && permits(blocker.mode) {
                self.blockers(wait, &mut visited).for_each(add);
            }
        }
        let claim =
            |owner: NodeIndex| self.claims[self.owners[owner as usize].claims[0] as usize].claim;
        (members.into_iter().map(claim).collect(), proof)
    }

    /// The first wait of an owner that does not fit, and a claim that blocks it.
    fn first_blocker(
        &self,
        owner: NodeIndex,
        cache: &mut BlockerCache,
    ) -> Option<(NodeIndex, Blocker)> {
        let wait_index = self.blocked_waits(owner).next()?;
        let wait = &self.waits[wait_index as usize];
        let lock = &self.locks[wait.lock as usize];
        let is_shared = wait.mode == Mode::Shared;
        let cached_blocker = cache.entry((wait.lock, is_shared)).or_insert_with(|| {
            let waiters = lock.queue[..lock.grantable_count].iter();
            let waiters = waiters.map(|wait| self.waiter_as_blocker(*wait));
            let mut all = holders_of(lock).chain(waiters);
            all.find(|one| self.is_blocking(one, is_shared))
        });
        // Otherwise the blocker is the first wait that does not fit.
        let first = lock
            .queue
            .get(lock.grantable_count)
            .filter(|first| **first != wait_index);
        let blocker = cached_blocker.or_else(|| Some(self.waiter_as_blocker(*first?)))?;
        Some((wait_index, blocker))
    }

    fn blocked_waits(&self, owner: NodeIndex) -> impl Iterator<Item = NodeIndex> {
        let claims = self.owners[owner as usize].claims.iter();
        let waits = claims.flat_map(|claim| self.claims[*claim as usize].waits.clone());
        waits
            .filter(|wait| !self.waits[*wait].is_grantable)
            .map(to_index)
    }

    /// The remaining claims that block a wait, except those that an earlier call has returned. The waiters ahead of it
    /// come first, the youngest one before the others, so that a cycle names the latest claim of each owner. The
    /// holders follow.
    fn blockers(
        &self,
        wait_index: NodeIndex,
        visited: &mut VisitedWaits,
    ) -> impl Iterator<Item = Blocker> {
        let wait = &self.waits[wait_index as usize];
        let lock = &self.locks[wait.lock as usize];
        let is_shared = wait.mode == Mode::Shared;
        let position =
            |wait: NodeIndex| self.claims[self.waits[wait as usize].claim as usize].position;
        let own_position = position(wait_index);
        let to = lock
            .queue
            .partition_point(|other| position(*other) < own_position);
        let visited_until = visited.get(&(wait.lock, is_shared)).copied();
        visited.insert((wait.lock, is_shared), visited_until.unwrap_or(0).max(to));
        let waiters = &lock.queue[visited_until.unwrap_or(0).min(to)..to];
        let waiters = waiters
            .iter()
            .rev()
            .map(|wait| self.waiter_as_blocker(*wait));
        let holders = holders_of(lock).filter(move |_| visited_until.is_none());
        let all = waiters.chain(holders);
        all.filter(move |blocker| self.is_blocking(blocker, is_shared))
    }

    fn waiter_as_blocker(&self, wait_index: NodeIndex) -> Blocker {
        let wait = &self.waits[wait_index as usize];
        let claim = &self.claims[wait.claim as usize];
        Blocker {
            owner: claim.owner,
            claim: claim.claim,
            mode: wait.mode,
            arrival: Some(claim.position.arrival),
        }
    }

    /// Whether a blocker remains and is incompatible with a shared request, or with any other request.
    fn is_blocking(&self, blocker: &Blocker, is_shared: bool) -> bool {
        let both_read = is_shared && blocker.mode == Mode::Shared;
        !(both_read || self.owners[blocker.owner as usize].is_finished)
    }
}

/// For shared requests (`true`) and for others of each lock, a claim among its holders and fitting waits that blocks
/// them.
type BlockerCache = BTreeMap<(NodeIndex, bool), Option<Blocker>>;

fn holders_of(lock: &LockNode) -> impl Iterator<Item = Blocker> {
    lock.holders.iter().map(|(claim, owner, mode)| Blocker {
        owner: *owner,
        claim: *claim,
        mode: *mode,
        arrival: None,
    })
}

fn to_index(index: usize) -> NodeIndex {
    NodeIndex::try_from(index).expect("a table has fewer than 2^32 waits")
}
