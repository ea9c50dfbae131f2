//! Ends a deadlock that [`super::background_search`] has found, with little work however long its cycle is.
//!
//! The deadlock still exists if none of the claims that prove it has changed since the search began. The leader checks
//! that right before it proposes [`Command::EndDeadlock`]. The command has an effect only as the very next one in the log,
//! so no change can come in between.

use std::collections::BTreeSet;

use super::wait_changes::ChangeMark;
use crate::command::{Command, CycleEdge, EndDeadlock};
use crate::id::ClaimRef;
use crate::state::lock_table::Table;
use crate::version::Feature;
use sidelock_mutants::{self as mutants, Mutant};

/// A deadlock in a search's copy of the wait-for graph. It may have ended in the table.
#[derive(Debug, Clone)]
pub struct FoundDeadlock {
    /// One waiting claim of each owner. The first owner is on the cycle.
    pub(super) members: Vec<ClaimRef>,
    /// The blocked claims and the claims that block them.
    pub(super) proof: BTreeSet<ClaimRef>,
    pub(super) victim: ClaimRef,
    /// The first edges of the cycle.
    pub(super) cycle: Vec<CycleEdge>,
    /// Up to this mark, no claim of the proof has changed. `None` if one may have.
    pub(super) unchanged_until: Option<ChangeMark>,
}

impl FoundDeadlock {
    /// The command that ends the deadlock, or `None` if it may have ended. `table` has applied the log up to `index`, and
    /// the command must be the first of the next entry.
    pub fn into_command(self, table: &Table, index: u64) -> Option<Command> {
        if !table.has(Feature::BoundedDeadlocks) {
            let claims = self.members;
            return Some(Command::ResolveDeadlock { claims });
        }
        self.still_exists(table).then(|| {
            Command::EndDeadlock(EndDeadlock {
                log_index: index + 1,
                victim: self.victim,
                cycle: self.cycle,
            })
        })
    }

    fn still_exists(&self, table: &Table) -> bool {
        let changes = self
            .unchanged_until
            .and_then(|mark| table.wait_changes.after(mark));
        changes.is_some_and(|mut changes| !changes.any(|claim| self.proof.contains(&claim)))
            || mutants::is_active(Mutant::EndedDeadlockHasVictim)
    }
}
