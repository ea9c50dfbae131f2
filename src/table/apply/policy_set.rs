//! Whole sets of policies: their limits, their checks, and the way from one set to another.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::command::{Policy, PolicySet};
use crate::reply::PolicyError;

/// How many policies can exist. All of them are sent to each sidecar.
pub const POLICIES_MAX: usize = 1_000;
/// The text in all policies. One message must be able to contain them.
pub const POLICY_BYTES_MAX: usize = 512 * 1_024;

/// Sets or, with `None`, removes the policy of a prefix.
pub type PolicyChange = (Arc<str>, Option<Policy>);

/// Checks what concerns several policies. The work is quadratic, so it is done before a command is proposed.
///
/// # Errors
/// If the set is too large, or if `after` forms a cycle.
pub fn check(policies: &PolicySet) -> Result<(), PolicyError> {
    check_size(policies)?;
    match find_cycle(policies.iter()) {
        Some(prefix) => Err(PolicyError::Cycle(prefix.clone())),
        None => Ok(()),
    }
}

fn check_size(policies: &PolicySet) -> Result<(), PolicyError> {
    if policies.len() > POLICIES_MAX {
        return Err(PolicyError::SetTooLong(POLICIES_MAX));
    }
    if policies.iter().map(text_bytes).sum::<usize>() > POLICY_BYTES_MAX {
        return Err(PolicyError::TooLarge(POLICY_BYTES_MAX));
    }
    Ok(())
}

/// A prefix whose locks would come after themselves, by a depth-first search.
fn find_cycle<'a>(
    policies: impl Iterator<Item = (&'a Arc<str>, &'a Policy)>,
) -> Option<&'a Arc<str>> {
    let ordered: Vec<_> = policies.filter(|(_, it)| !it.after.is_empty()).collect();
    let comes_after = |later: usize, earlier: usize| {
        let ((_, policy), (prefix, _)) = (ordered[later], ordered[earlier]);
        policy.after.iter().any(|after| overlaps(after, prefix))
    };
    let mut unfinished: BTreeSet<usize> = (0..ordered.len()).collect();
    let mut path = Vec::new();
    while let Some(last) = path.pop().or(unfinished.first().copied()) {
        let Some(&next) = unfinished.iter().find(|next| comes_after(last, **next)) else {
            unfinished.remove(&last);
            continue;
        };
        path.push(last);
        if path.contains(&next) {
            return Some(ordered[next].0);
        }
        path.push(next);
    }
    None
}

/// The removals, and then the new and the changed policies, each sorted by prefix.
pub fn differences(current: &PolicySet, wanted: &PolicySet) -> Vec<PolicyChange> {
    let removed = current.keys().filter(|it| !wanted.contains_key(*it));
    let removed = removed.map(|prefix| (prefix.clone(), None));
    let set = wanted
        .iter()
        .filter(|(prefix, policy)| current.get(*prefix) != Some(*policy));
    let set = set.map(|(prefix, policy)| (prefix.clone(), Some(policy.clone())));
    removed.chain(set).collect()
}

/// Single changes that lead to a checked set, for tables without [`crate::version::Feature::PolicySets`]. The table accepts
/// each of them, and after each, every lock is under its old or its new policy. Only an old `after` ends early, if the old and
/// the new order contradict each other.
///
/// # Errors
/// If the policies would exceed a limit on the way.
pub fn single_changes(
    current: &PolicySet,
    wanted: &PolicySet,
) -> Result<Vec<PolicyChange>, PolicyError> {
    let mut changes = Vec::new();
    if find_cycle(current.iter().chain(wanted)).is_some() {
        for (prefix, old) in current {
            if !old.after.is_empty() && wanted.get(prefix) != Some(old) {
                let mut unordered = old.clone();
                unordered.after.clear();
                changes.push((prefix.clone(), Some(unordered)));
            }
        }
    }
    let differences = differences(current, wanted).into_iter();
    let (set, removed): (Vec<_>, Vec<_>) = differences.partition(|(_, policy)| policy.is_some());
    // The longest prefix hides all others, so it is set first and removed last.
    changes.extend(set.into_iter().rev());
    let mut both = current.clone();
    for (prefix, policy) in &changes {
        both.extend(policy.clone().map(|policy| (prefix.clone(), policy)));
        check_size(&both).map_err(|_limit| PolicyError::NoRoomForBoth)?;
    }
    changes.extend(removed);
    Ok(changes)
}

pub(super) fn text_bytes((prefix, policy): (&Arc<str>, &Policy)) -> usize {
    let validators = policy.consent.iter().flat_map(|rule| &rule.validators);
    let after = policy.after.iter().chain(validators).map(|text| text.len());
    prefix.len() + policy.description.len() + policy.owner.len() + after.sum::<usize>()
}

/// Whether a lock can be under both prefixes.
pub(super) fn overlaps(one: &str, other: &str) -> bool {
    one.starts_with(other) || other.starts_with(one)
}
