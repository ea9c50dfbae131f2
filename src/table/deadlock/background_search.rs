//! Finds deadlocks among very many claims outside of the command that closed them.
//!
//! The search works on a copy of all waits, which it makes in parts. A real deadlock does not end by itself, so one
//! that existed when the copy began is in it. The copy may also show cycles that never existed at one moment.
//! Therefore the search also collects the claims that change meanwhile; see [`super::found_deadlock`].

use std::collections::BTreeSet;

use super::found_deadlock::FoundDeadlock;
use super::wait_changes::ChangeMark;
use super::wait_graph::WaitGraph;
use crate::collections::work_budget::WorkBudget;
use crate::id::ClaimRef;
use crate::state::lock_table::Table;

/// How many deadlocks one search reports. The next search finds the rest.
pub const SEARCH_DEADLOCKS_MAX: usize = 64;

#[derive(Debug)]
pub struct BackgroundSearch {
    graph: WaitGraph,
    stage: SearchStage,
    /// The claims that have changed since the search began, up to `followed_until`.
    changed: BTreeSet<ClaimRef>,
    /// `None` if the search has missed changes.
    followed_until: Option<ChangeMark>,
}

#[derive(Debug, Clone, Copy)]
enum SearchStage {
    /// Waiting claims up to this one are copied.
    Claims(Option<ClaimRef>),
    /// All waiting claims are copied, and the holders of this lock up to this claim.
    Holders(usize, Option<ClaimRef>),
    Copied,
}

impl BackgroundSearch {
    pub fn begin(table: &Table) -> Self {
        Self {
            graph: WaitGraph::default(),
            stage: SearchStage::Claims(None),
            changed: BTreeSet::new(),
            followed_until: Some(table.wait_changes.end()),
        }
    }

    /// Collects the changes since the last call. Call it before each step: the table keeps only the latest ones.
    pub fn follow_changes(&mut self, table: &Table) {
        self.followed_until = self.followed_until.and_then(|mark| {
            self.changed.extend(table.wait_changes.after(mark)?);
            Some(table.wait_changes.end())
        });
    }

    /// Copies more of the table, for about `steps` steps. Returns whether the copy is complete.
    pub fn copy(&mut self, table: &Table, steps: usize) -> bool {
        let mut budget = WorkBudget::with_limit(steps);
        while budget.has_remaining() {
            self.stage = match self.stage {
                SearchStage::Claims(last) => match table.waiting_claims_after(last).next() {
                    Some((claim, _)) => {
                        budget.spend(1 + self.graph.add_claim(table, claim));
                        SearchStage::Claims(Some(claim))
                    }
                    None => SearchStage::Holders(0, None),
                },
                SearchStage::Holders(lock_index, last) => {
                    let Some(name) = self.graph.lock_name(lock_index) else {
                        self.stage = SearchStage::Copied;
                        continue;
                    };
                    budget.spend(1);
                    let holders = table.lock(name).map(|lock| lock.holders.after(last));
                    match holders.and_then(|mut holders| holders.next()) {
                        Some(holder) => {
                            self.graph.add_holder(table, lock_index, holder);
                            SearchStage::Holders(lock_index, Some(holder.claim))
                        }
                        None => SearchStage::Holders(lock_index + 1, None),
                    }
                }
                SearchStage::Copied => return true,
            };
        }
        false
    }

    /// Searches the copy, for about `steps` steps. `None` until the search is complete.
    pub fn search(&mut self, steps: usize) -> Option<Vec<FoundDeadlock>> {
        if !self.graph.reduce(&mut WorkBudget::with_limit(steps)) {
            return None;
        }
        let mut found = self.graph.deadlocks(SEARCH_DEADLOCKS_MAX);
        for deadlock in &mut found {
            let is_unchanged = deadlock.proof.is_disjoint(&self.changed);
            deadlock.unchanged_until = self.followed_until.filter(|_| is_unchanged);
        }
        Some(found)
    }
}
