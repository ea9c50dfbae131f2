//! Indexes of the lock order: which edge a team loses next, and which edges lead to a class. They are not stored.

use std::collections::{BTreeMap, BTreeSet};

use crate::collections::work_budget::WorkBudget;
use crate::id::Revision;
use crate::lock_class::{LockClass, LockOrderEdge, LockOrderSample};
use crate::team::Team;
use sidelock_mutants::{self as mutants, Mutant};

/// How many edges [`OrderIndex::may_lead_to`] reads. Six nested locks make 15.
const BACKWARD_STEPS_MAX: usize = 16;

/// The class that was held, then the class that was taken.
pub(crate) type EdgeKey = (LockClass, LockClass);

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct OrderIndex {
    /// No set is empty.
    by_last_seen: BTreeMap<(Team, EdgeKind), BTreeSet<(Revision, EdgeKey)>>,
    /// Each key with its classes swapped.
    reversed: BTreeSet<EdgeKey>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum EdgeKind {
    Classes,
    /// At least one end is a whole name, such as `order-17`. Programs can create any number of these.
    SingleLock,
}

impl OrderIndex {
    pub(crate) fn insert(&mut self, key: &EdgeKey, edge: &LockOrderEdge) {
        let edges = self.by_last_seen.entry(group(key, edge)).or_default();
        edges.insert((last_seen(edge), key.clone()));
        self.reversed.insert((key.1.clone(), key.0.clone()));
    }

    pub(crate) fn remove(&mut self, key: &EdgeKey, edge: &LockOrderEdge) {
        let group = group(key, edge);
        if let Some(edges) = self.by_last_seen.get_mut(&group) {
            edges.remove(&(last_seen(edge), key.clone()));
            if edges.is_empty() {
                self.by_last_seen.remove(&group);
            }
        }
        self.reversed.remove(&(key.1.clone(), key.0.clone()));
    }

    pub(crate) fn set_last_seen(&mut self, key: &EdgeKey, edge: &mut LockOrderEdge, at: Revision) {
        let edges = self.by_last_seen.entry(group(key, edge)).or_default();
        edges.remove(&(last_seen(edge), key.clone()));
        edge.last_seen = at;
        edges.insert((last_seen(edge), key.clone()));
    }

    /// The edge seen longest ago, of the kind of which the team has more. So each kind is sure of half of the team's share.
    pub(crate) fn next_victim(&self, team: &Team) -> Option<&EdgeKey> {
        let kinds = [EdgeKind::Classes, EdgeKind::SingleLock].into_iter();
        let groups = kinds.filter_map(|kind| self.by_last_seen.get(&(team.clone(), kind)));
        let (_, key) = groups.max_by_key(|edges| edges.len())?.first()?;
        Some(key)
    }

    /// False if a short search backwards proves that no path leads from `start` to `goal`. Few edges lead to a new name, while a
    /// search forwards from a busy class could read thousands at each grant.
    pub(crate) fn may_lead_to(
        &self,
        search: &mut WorkBudget,
        start: &LockClass,
        goal: &LockClass,
    ) -> bool {
        let (mut reached, mut done, mut steps) = (vec![goal], 0, 0);
        while let Some(&class) = reached.get(done) {
            let edges = self
                .reversed
                .range((class.clone(), LockClass::before_all())..);
            for (_, earlier) in edges.take_while(|(after, _)| after == class) {
                search.spend(1);
                steps += 1;
                if earlier == start || steps == BACKWARD_STEPS_MAX {
                    return true;
                }
                if !reached.contains(&earlier) {
                    reached.push(earlier);
                }
            }
            done += 1;
        }
        false
    }
}

pub(crate) fn has_single_lock((before, after): &EdgeKey, sample: &LockOrderSample) -> bool {
    before.is_all_of(&sample.held) || after.is_all_of(&sample.taken)
}

fn group(key: &EdgeKey, edge: &LockOrderEdge) -> (Team, EdgeKind) {
    match has_single_lock(key, &edge.sample) && !mutants::is_active(Mutant::PlainNamesEvictClasses)
    {
        true => (edge.team.clone(), EdgeKind::SingleLock),
        false => (edge.team.clone(), EdgeKind::Classes),
    }
}

fn last_seen(edge: &LockOrderEdge) -> Revision {
    match mutants::is_active(Mutant::UsedOrderEvicted) {
        true => edge.sample.revision,
        false => edge.sample.revision.max(edge.last_seen),
    }
}
