//! Rules out a deadlock without visiting each waiter of a long queue.
//!
//! The check ignores modes: a waiter waits for all holders and earlier waiters of its lock. A path through a waiter without a
//! [`Link`] then reaches nothing new, so the check skips such waiters. If it finds a cycle, `detection.rs` decides.

use std::collections::{BTreeMap, BTreeSet};

use crate::collections::lock_queue::{Link, QueuePosition};
use crate::collections::work_budget::WorkBudget;
use crate::id::{ClaimRef, LockName};
use crate::state::apply_context::ApplyContext;
use crate::state::lock_table::{OwnerKey, Table};
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

/// The steps of each attempt in the first and in the second round. One of the attempts usually needs fewer than five.
const ATTEMPT_STEPS_MAX: [usize; 2] = [8, 256];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    ToBlockers,
    ToWaiters,
}

impl Table {
    /// False only if this waiting owner is on no cycle.
    pub(super) fn may_be_on_cycle(&self, context: &mut ApplyContext, owner: &OwnerKey) -> bool {
        if !self.has(Feature::CycleFilter) {
            return true;
        }
        let is_clear = |owner, direction, budget: &mut WorkBudget| {
            CycleWalk::new(self, owner, direction).run(budget).is_some()
        };
        // All queues order claims alike, so each cycle has an owner with two claims.
        let attempts: [&dyn Fn(&mut WorkBudget) -> bool; 3] = [
            &|budget| {
                self.nested_owners.is_empty() || is_clear(owner, Direction::ToBlockers, budget)
            },
            &|budget| is_clear(owner, Direction::ToWaiters, budget),
            &|budget| {
                self.nested_owners
                    .iter()
                    .all(|it| is_clear(it, Direction::ToBlockers, budget))
            },
        ];
        for limit in ATTEMPT_STEPS_MAX {
            for attempt in attempts {
                let mut budget = WorkBudget::with_limit(limit.min(context.budget.remaining()));
                let is_ruled_out = attempt(&mut budget);
                context.budget.spend(budget.used());
                if is_ruled_out {
                    return false;
                }
            }
        }
        true
    }
}

/// Visits the owners that can be reached from `start`. Its methods return `None` on reaching `start` again, or when the budget is
/// used up.
struct CycleWalk<'a> {
    table: &'a Table,
    start: &'a OwnerKey,
    direction: Direction,
    reached: BTreeSet<OwnerKey>,
    unvisited: Vec<OwnerKey>,
    /// How far each queue has been read: from its head towards blockers, from its tail towards waiters.
    read_until: BTreeMap<&'a LockName, QueuePosition>,
}

impl<'a> CycleWalk<'a> {
    fn new(table: &'a Table, start: &'a OwnerKey, direction: Direction) -> Self {
        Self {
            table,
            start,
            direction,
            reached: BTreeSet::new(),
            unvisited: vec![start.clone()],
            read_until: BTreeMap::new(),
        }
    }

    fn run(mut self, budget: &mut WorkBudget) -> Option<()> {
        let table = self.table;
        let first_wait = table.claim(table.claims_of_owner(self.start, false).next()?)?;
        let first_position = first_wait.position()?;
        while let Some(owner) = self.unvisited.pop() {
            let held = (self.direction == Direction::ToWaiters)
                .then(|| table.claims_of_owner(&owner, true));
            for claim in table
                .claims_of_owner(&owner, false)
                .chain(held.into_iter().flatten())
            {
                let claim = table.claim(claim)?;
                for request in claim.locks.iter() {
                    let (from, to) = self.visit_lock(&request.name, claim.position(), budget)?;
                    // The only wait of `start` may have no link.
                    if first_wait.locks[0].name == request.name
                        && (from..to).contains(&first_position)
                    {
                        return None;
                    }
                }
            }
        }
        Some(())
    }

    /// Follows the edges of a holder, or of the waiter at `position`. Returns the part of the queue that it has read.
    fn visit_lock(
        &mut self,
        name: &'a LockName,
        position: Option<QueuePosition>,
        budget: &mut WorkBudget,
    ) -> Option<(QueuePosition, QueuePosition)> {
        let lock = self.table.lock(name).filter(|_| budget.spend(1))?;
        let read_until = self.read_until.get(name).copied();
        let (from, to, link) = match self.direction {
            Direction::ToBlockers => {
                for holder in lock.holders.claims().take_while(|_| read_until.is_none()) {
                    self.reach(*holder, budget)?;
                }
                let (from, to) = (read_until.unwrap_or(QueuePosition::FIRST), position?);
                self.read_until.insert(name, from.max(to));
                (from, to, Link::Waits)
            }
            Direction::ToWaiters => {
                let from = position.map_or(QueuePosition::FIRST, QueuePosition::next);
                let to = read_until.unwrap_or(QueuePosition::LAST);
                self.read_until.insert(name, from.min(to));
                (from, to, Link::Holds)
            }
        };
        for waiter in lock
            .queue
            .linked_range(from, to, link)
            .filter(|_| follows_links())
        {
            self.reach(waiter.claim, budget)?;
        }
        Some((from, to))
    }

    fn reach(&mut self, claim: ClaimRef, budget: &mut WorkBudget) -> Option<()> {
        let owner = self.table.owner_of(claim);
        if owner == *self.start || !budget.spend(1) {
            return None;
        }
        if self.reached.insert(owner.clone()) {
            self.unvisited.push(owner);
        }
        Some(())
    }
}

fn follows_links() -> bool {
    !mutants::is_active(Mutant::LinkedWaitersSkipped)
}
