//! Counts the waits that exceed `wait_budget_ms` of a policy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

use sidelock_table::apply::policy::longest_prefix;
use sidelock_table::command::Policy;

/// The label of [`BudgetCounters`]: the prefix of the policy.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct PolicyLabels {
    policy: String,
}

/// One counter for each policy with a budget.
pub type BudgetCounters = Family<PolicyLabels, Counter>;

/// The budgets of all policies.
#[derive(Debug, Default)]
pub struct WaitBudgets {
    /// Contains policies without a budget too, because only the longest prefix applies. Empty if no policy has a budget.
    by_prefix: BTreeMap<Arc<str>, Option<WaitBudget>>,
}

#[derive(Debug)]
struct WaitBudget {
    longest: Duration,
    exceeded: Counter,
}

impl WaitBudgets {
    /// The counters of budgets that still exist go on; the others disappear. New ones start at 0, because an alert would miss
    /// the first increase of a counter that is not there yet.
    pub fn replace(&mut self, policies: &BTreeMap<Arc<str>, Policy>, counters: &BudgetCounters) {
        let with_budget = |prefix: &Arc<str>, policy: &Policy| {
            let longest = Duration::from_millis(policy.wait_budget_ms?.into());
            let exceeded = counters.get_or_create_owned(&labels(prefix));
            Some(WaitBudget { longest, exceeded })
        };
        let budgets = policies.iter();
        let budgets = budgets.map(|(prefix, policy)| (prefix.clone(), with_budget(prefix, policy)));
        let mut budgets: BTreeMap<_, _> = budgets.collect();
        if budgets.values().all(Option::is_none) {
            budgets.clear();
        }
        let before = std::mem::replace(&mut self.by_prefix, budgets);
        for (prefix, _) in before.iter().filter(|(_, budget)| budget.is_some()) {
            if !matches!(self.by_prefix.get(prefix), Some(Some(_))) {
                counters.remove(&labels(prefix));
            }
        }
    }

    pub fn is_empty(&self) -> bool {
        self.by_prefix.is_empty()
    }

    /// Counts a finished wait, once for each policy whose budget it exceeds. `locks` are names in the cluster.
    /// Returns whether it exceeds any.
    pub fn record_wait<'a>(&self, locks: impl Iterator<Item = &'a str>, waited: Duration) -> bool {
        let mut counted = BTreeSet::new();
        for lock in locks {
            if let Some((prefix, Some(budget))) = longest_prefix(&self.by_prefix, lock)
                && waited > budget.longest
                && counted.insert(prefix)
            {
                budget.exceeded.inc();
            }
        }
        !counted.is_empty()
    }
}

fn labels(prefix: &str) -> PolicyLabels {
    let policy = prefix.to_owned();
    PolicyLabels { policy }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policies(budgets: &[(&str, Option<u32>)]) -> BTreeMap<Arc<str>, Policy> {
        let policy = |wait_budget_ms| Policy {
            wait_budget_ms,
            ..Policy::default()
        };
        let budgets = budgets.iter();
        budgets
            .map(|(prefix, ms)| (Arc::from(*prefix), policy(*ms)))
            .collect()
    }

    fn count(counters: &BudgetCounters, prefix: &str) -> Option<u64> {
        counters.get(&labels(prefix)).map(|counter| counter.get())
    }

    #[test]
    fn a_wait_counts_once_for_each_policy_whose_budget_it_exceeds() {
        let (mut budgets, counters) = (WaitBudgets::default(), BudgetCounters::default());
        let known = policies(&[("a/", Some(100)), ("a/free/", None), ("b/", Some(300))]);
        budgets.replace(&known, &counters);
        let locks = ["a/1", "a/2", "a/free/1", "b/1", "c"];
        budgets.record_wait(locks.into_iter(), Duration::from_millis(100));
        assert_eq!(count(&counters, "a/"), Some(0));
        budgets.record_wait(locks.into_iter(), Duration::from_millis(200));
        budgets.record_wait(["a/free/1"].into_iter(), Duration::from_secs(9));
        assert_eq!(count(&counters, "a/"), Some(1));
        assert_eq!(count(&counters, "a/free/"), None);
        assert_eq!(count(&counters, "b/"), Some(0));
    }

    #[test]
    fn counters_disappear_with_their_policies() {
        let (mut budgets, counters) = (WaitBudgets::default(), BudgetCounters::default());
        budgets.replace(&policies(&[("a/", Some(1)), ("b/", Some(1))]), &counters);
        budgets.record_wait(["a/1"].into_iter(), Duration::from_secs(1));
        budgets.replace(&policies(&[("a/", Some(2)), ("b/", None)]), &counters);
        assert_eq!(count(&counters, "a/"), Some(1));
        assert_eq!(count(&counters, "b/"), None);
        budgets.replace(&policies(&[]), &counters);
        assert_eq!(count(&counters, "a/"), None);
    }
}
