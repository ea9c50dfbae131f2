//! Divides a bounded resource among teams. The largest team is the first that is refused, and the first that loses an item.
//!
//! Nobody has to configure shares, or know how many teams there are. A team that is alone gets the whole capacity.

use std::collections::{BTreeMap, BTreeSet};

use crate::team::Team;
use sidelock_mutants::{self as mutants, Mutant};

/// One part in this many of what other teams use does not count against a team.
const RESERVE_DIVISOR: u64 = 8;

/// How much more a team may use of a resource that cannot be taken back. `own` is a part of `total`.
///
/// This is the dynamic threshold of Choudhury and Hahne, over a pool that is a seventh larger than `capacity`. A team that uses
/// all that it may leaves an eighth of that to the others.
pub fn room(capacity: u64, own: u64, total: u64) -> u64 {
    capacity.saturating_sub(total - reserve_beside(total - own))
}

/// By how much all teams together can exceed a capacity.
pub fn excess_max(capacity: u64) -> u64 {
    capacity.div_ceil(RESERVE_DIVISOR - 1)
}

fn reserve_beside(others: u64) -> u64 {
    match mutants::is_active(Mutant::OneTeamTakesAll) {
        true => 0,
        false => others / RESERVE_DIVISOR,
    }
}

/// How much each team uses, in any unit.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Shares {
    /// No amount is 0.
    by_team: BTreeMap<Team, u64>,
    total: u64,
}

impl Shares {
    pub fn total(&self) -> u64 {
        self.total
    }

    pub fn of(&self, team: &Team) -> u64 {
        self.by_team.get(team).copied().unwrap_or(0)
    }

    /// See [`room`].
    pub fn room_for(&self, team: &Team, capacity: u64) -> u64 {
        room(capacity, self.of(team), self.total)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Team, u64)> {
        self.by_team.iter().map(|(team, amount)| (team, *amount))
    }

    /// `amount` must not be 0. Returns the team's new amount.
    pub fn add(&mut self, team: &Team, amount: u64) -> u64 {
        self.total += amount;
        match self.by_team.get_mut(team) {
            Some(own) => {
                *own += amount;
                *own
            }
            None => *self.by_team.entry(team.clone()).or_insert(amount),
        }
    }

    /// The reverse of [`Self::add`].
    pub fn remove(&mut self, team: &Team, amount: u64) -> u64 {
        let Some(own) = self.by_team.get_mut(team) else {
            return 0;
        };
        *own -= amount;
        self.total -= amount;
        let left = *own;
        if left == 0 {
            self.by_team.remove(team);
        }
        left
    }

    /// Makes `team` point to the text that is here already, so that loaded objects need no copy each.
    pub(crate) fn share_text(&self, team: &mut Team) {
        if let Some((known, _)) = self.by_team.get_key_value(team) {
            *team = known.clone();
        }
    }
}

/// The keys of a store that evicts items when it is full: by team, and in each team from the oldest to the newest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EvictionOrder<K> {
    /// No set is empty.
    keys: BTreeMap<Team, BTreeSet<K>>,
    weights: Shares,
    /// The entries of `weights`, the largest last.
    by_weight: BTreeSet<(u64, Team)>,
    len: usize,
}

impl<K> Default for EvictionOrder<K> {
    fn default() -> Self {
        Self {
            keys: BTreeMap::new(),
            weights: Shares::default(),
            by_weight: BTreeSet::new(),
            len: 0,
        }
    }
}

impl<K: Ord> EvictionOrder<K> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn weights(&self) -> &Shares {
        &self.weights
    }

    /// `weight` must not be 0.
    pub fn insert(&mut self, team: &Team, key: K, weight: u64) {
        let is_new = match self.keys.get_mut(team) {
            Some(keys) => keys.insert(key),
            None => self.keys.entry(team.clone()).or_default().insert(key),
        };
        if is_new {
            self.len += 1;
            let after = self.weights.add(team, weight);
            self.rank(team, after - weight, after);
        }
    }

    /// `weight` must be that of the insertion. An absent key has no effect.
    pub fn remove(&mut self, team: &Team, key: &K, weight: u64) {
        if !self.keys.get_mut(team).is_some_and(|it| it.remove(key)) {
            return;
        }
        self.len -= 1;
        let after = self.weights.remove(team, weight);
        self.rank(team, after + weight, after);
        if after == 0 {
            self.keys.remove(team);
        }
    }

    /// The team that loses an item next, with its keys.
    pub fn largest(&self) -> Option<(&Team, &BTreeSet<K>)> {
        let (_, team) = match mutants::is_active(Mutant::SmallestTeamEvicted) {
            true => self.by_weight.first()?,
            false => self.by_weight.last()?,
        };
        self.keys.get_key_value(team)
    }

    /// The oldest key of the largest team.
    pub fn next_victim(&self) -> Option<(&Team, &K)> {
        let (team, keys) = self.largest()?;
        Some((team, keys.first()?))
    }

    pub fn teams(&self) -> impl Iterator<Item = (&Team, &BTreeSet<K>)> {
        self.keys.iter()
    }

    fn rank(&mut self, team: &Team, before: u64, after: u64) {
        let mut entry = (before, team.clone());
        self.by_weight.remove(&entry);
        entry.0 = after;
        if after > 0 {
            self.by_weight.insert(entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn team(number: u64) -> Team {
        Team(format!("{number}/").into())
    }

    #[test]
    fn each_team_that_fills_its_share_leaves_room_for_the_next() {
        let mut shares = Shares::default();
        let taken = [0, 1, 2, 3].map(|number| {
            let room = shares.room_for(&team(number), 7_000);
            shares.add(&team(number), room)
        });
        assert_eq!(taken, [7_000, 875, 109, 14]);
        assert!(shares.total() <= 7_000 + excess_max(7_000));
    }

    #[test]
    fn a_full_store_becomes_evenly_divided() {
        let mut order = EvictionOrder::default();
        for key in 0..300 {
            order.insert(&team(key / 100), key, 1);
            if order.len() > 30 {
                let (victim, key) = order.next_victim().map(|(t, k)| (t.clone(), *k)).unwrap();
                order.remove(&victim, &key, 1);
            }
        }
        let oldest = order.teams().map(|(_, keys)| *keys.first().unwrap());
        assert_eq!(Vec::from_iter(oldest), [90, 190, 290]);
    }
}
