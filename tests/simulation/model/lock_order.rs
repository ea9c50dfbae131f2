//! Finds inversions of the lock order by brute force. This file shares no code with the lock table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sidelock_table::command::Policy;
use sidelock_table::id::LockName;

use super::reference_model::Claim;

/// The class that was held, then the class that was taken.
pub type Edge = (String, String);

#[derive(Clone, Debug, Default)]
pub struct LockOrder {
    /// How often each order was observed, and whether it closed a cycle.
    pub edges: BTreeMap<Edge, (u64, bool)>,
}

impl LockOrder {
    /// Records the orders that the grant of a claim shows. Returns the new edges that close a cycle, with its length.
    pub fn record_grant(
        &mut self,
        claims: &[Claim],
        claim: &Claim,
        policies: &[(Arc<str>, Policy)],
        version: u32,
    ) -> Vec<(Edge, usize)> {
        let same = |other: &&Claim| {
            let is_same = other.name.session == claim.name.session && other.owner == claim.owner;
            is_same && !other.waits() && !other.is_min_hold()
        };
        let held: BTreeSet<String> = claims
            .iter()
            .filter(same)
            .flat_map(|other| &other.locks)
            .map(|request| class(&request.name, policies, version))
            .collect();
        let taken: BTreeSet<String> = claim
            .locks
            .iter()
            .map(|request| class(&request.name, policies, version))
            .collect();
        let mut inverted = Vec::new();
        for before in &held {
            for after in taken.iter().filter(|after| *after != before) {
                let edge = (before.clone(), after.clone());
                if let Some((count, _)) = self.edges.get_mut(&edge) {
                    *count += 1;
                    continue;
                }
                let steps = self.steps(after, before);
                self.edges.insert(edge.clone(), (1, steps.is_some()));
                inverted.extend(steps.map(|steps| (edge, steps + 1)));
            }
        }
        inverted
    }

    /// The length of the shortest path from one class to another.
    fn steps(&self, from: &str, to: &str) -> Option<usize> {
        let mut reached = BTreeSet::from([from.to_owned()]);
        for steps in 0..=self.edges.len() {
            if reached.contains(to) {
                return Some(steps);
            }
            let further = self.edges.keys().filter(|edge| reached.contains(&edge.0));
            let further: Vec<String> = further.map(|edge| edge.1.clone()).collect();
            reached.extend(further);
        }
        None
    }
}

fn class(name: &LockName, policies: &[(Arc<str>, Policy)], version: u32) -> String {
    let is_separator = |it| it == '/' || (it == ':' && version >= 5);
    let first = name.as_str().split(is_separator).next();
    let first = first.expect("split() returns at least one part");
    let prefixes = policies.iter().map(|(prefix, _)| &**prefix);
    let policy = prefixes
        .filter(|it| version >= 6 && !it.is_empty() && name.as_str().starts_with(it))
        .max();
    match policy {
        Some(policy) if first == name.as_str() || policy.len() > first.len() => {
            policy.trim_end_matches(is_separator).to_owned()
        }
        _ => first.to_owned(),
    }
}
