//! Counts the events of a run. A run with too few events proves nothing.

use std::collections::BTreeMap;
use std::fmt;

use sidelock::table::claim::Mode;
use sidelock::table::version;

use crate::model::{Kind, ModelClaim};

/// Events that must happen at least once per run on average.
const FREQUENT: &[&str] = &[
    "grants",
    "local_grants",
    "leaders",
    "crashes",
    "writes_lost",
    "messages_lost",
    "messages_duplicated",
    "updates",
    "durable_grants",
    "key_grants",
    "shared_grants",
    "semaphore_grants",
    "grants_of_two_locks",
    "grants_before_finalize",
    "grants_with_equal_ids",
    "durable_waiters_granted",
    "wait_timeouts",
    "hang_ups",
    "responses_missed",
    "repeated_requests",
    "streams_closed_by_apps",
    "dead_holders",
    "min_holds",
    "renewals_of_waiters",
    "renewals_at_other_sidecars",
    "keys_renewed",
    "key_values_replaced",
    "ids_refused_before_finalize",
    "locks_read",
    "tokens_verified",
    "list_pages",
    "sorted_lists",
    "wait_graphs",
    "answers_checked",
    "values_checked",
    "leases_checked",
    "failed_claims_checked",
    "unblocked_waiters",
    "reads_at_nodes",
    "reads_at_sidecars",
    "breaks_forced",
    "breaks_requested",
    "claims_broken",
    "policies_checked",
    "refusals_by_policies",
];
/// Events that must happen in at least one run.
const OCCASIONAL: &[&str] = &[
    "turns",
    "hand_overs_in_turns",
    "grouped_waiters",
    "max_holds",
    "transactions_over_two_keys",
    "disks_failed",
    "disks_replaced",
    "nodes_removed",
    "leader_suspicions",
    "replies_held",
    "reads_at_deposed_leaders",
    "resumed_claims",
    "drains_with_holders",
    "sessions_closed",
    "claims_resumed_after_drains",
    "snapshots_sent",
    "updates_refused",
    "lost_without_tokens",
    "expired_claims",
    "jeopardy_steps",
    "read_only_steps",
    "steps_with_three_entries_in_flight",
];

/// Events that must happen in a fleet.
const FLEET: &[&str] = &[
    "moves",
    "moves_interrupted",
    "handovers_refused",
    "clusters_brought_back",
    "claims_over_two_clusters",
    "claims_sent_on",
    "claims_adopted",
    "ids_reused_at_other_clusters",
    "lookups_without_a_cluster",
    "releases_checked",
    "grants_beside_a_stopped_cluster",
];

/// Events that must happen only if there are at least this many runs.
const RARE: (u64, &[&str]) = (1_000, &["incompatible_grants"]);

#[derive(Debug, Default, Clone)]
pub struct Coverage(BTreeMap<String, u64>);

impl Coverage {
    pub fn add(&mut self, name: &str, count: u64) {
        if count > 0 {
            *self.0.entry(name.to_owned()).or_default() += count;
        }
    }

    pub fn count(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    pub fn add_grant(&mut self, claim: &ModelClaim) {
        let mode = claim.locks[0].mode;
        for (name, applies) in [
            ("grants", true),
            ("durable_grants", claim.kind == Kind::Durable),
            ("key_grants", claim.kind == Kind::Key),
            ("shared_grants", mode == Mode::Shared),
            ("semaphore_grants", mode.limit().is_some()),
            ("grants_of_two_locks", claim.locks.len() > 1),
            (
                "grants_before_finalize",
                claim.table_version < version::NEWEST,
            ),
            (
                "grants_with_equal_ids",
                claim.id_shared_at_version.is_some(),
            ),
        ] {
            self.add(name, applies.into());
        }
    }

    /// Parses the output of [`fmt::Display`].
    pub fn parse(line: &str) -> Self {
        let pairs = line.split_whitespace().filter_map(|word| {
            let (name, count) = word.split_once('=')?;
            Some((name.to_owned(), count.parse().ok()?))
        });
        Self(pairs.collect())
    }

    /// Adds the counts of another run.
    pub fn merge(&mut self, other: &Self) {
        for (name, count) in &other.0 {
            self.add(name, *count);
        }
    }

    /// Whether the run had too few events to prove anything.
    pub fn is_idle(&self) -> bool {
        self.count("grants") < 20 || self.count("leaders") == 0 || self.count("faults") < 3
    }

    /// The expected events that did not happen often enough.
    pub fn missing(&self, faults: &[&'static str]) -> Vec<&'static str> {
        let runs = self.count("runs") - self.count("idle");
        let frequent = FREQUENT.iter().filter(|name| self.count(name) < runs);
        let (runs_min, rare) = RARE;
        let rare = rare.iter().filter(|_| runs >= runs_min);
        let others = OCCASIONAL.iter().chain(faults).chain(rare);
        let others = others.filter(|name| self.count(name) == 0);
        frequent.chain(others).copied().collect()
    }
}

impl Coverage {
    /// The expected events of a fleet that did not happen.
    pub fn missing_in_fleet(&self) -> Vec<&'static str> {
        let missing = FLEET.iter().filter(|name| self.count(name) == 0);
        missing.copied().collect()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, count) in &self.0 {
            write!(f, " {name}={count}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_events_are_reported() {
        let mut coverage = Coverage::default();
        assert!(coverage.is_idle());
        for name in FREQUENT.iter().chain(OCCASIONAL).chain(&["runs"]) {
            coverage.add(name, 30);
        }
        assert_eq!(coverage.missing(&[]), Vec::<&str>::new());
        assert_eq!(Coverage::parse(&coverage.to_string()).0, coverage.0);
        coverage.add("runs", 1);
        let missing = coverage.missing(&["ring_partition"]);
        assert_eq!(missing.len(), FREQUENT.len() + 1);
        coverage.add("runs", 1_000);
        assert!(coverage.missing(&[]).contains(&"incompatible_grants"));
    }
}
