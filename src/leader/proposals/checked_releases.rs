//! Makes sure that a release ends only the claim whose rights the leader has checked: rule N1. The command names an id, which
//! can pass to another claim while the command is queued. This needs no new rule in the table, so it works at every table version.

use std::collections::BTreeSet;

use super::pipeline::Pipeline;
use super::proposal_queue::{EntryContents, taken_ids};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_table::Table;
use sidelock_table::command::Command;

/// A give-back of this attempt ends nothing, because sidecars draw all 64 bits of an attempt at random.
pub(crate) const UNUSED_ATTEMPT: u64 = u64::MAX;

/// Whether an entry in flight can pass the id of one of these releases to another claim.
pub(super) fn conflict_with_pipeline(commands: &[Command], in_flight: &Pipeline) -> bool {
    let is_at_risk = |command: &Command| matches!(command, Command::ReleaseDurable(it) if it.checked_claim.is_some() && in_flight.takes_id(&it.id));
    commands.iter().any(is_at_risk) && !mutants::is_active(Mutant::ReleaseIgnoresEntriesInFlight)
}

/// For a table that may lack an earlier request for an id. The checked releases end nothing and get no reply, so their sidecars
/// repeat them. They stay in the entry, whose commit brings the table up to date.
pub(super) fn postpone<R: Default>(entry: &mut EntryContents<R>) {
    for at in 0..entry.commands.len() {
        if let Command::ReleaseDurable(release) = &mut entry.commands[at]
            && release.checked_claim.take().is_some()
        {
            release.attempt = Some(UNUSED_ATTEMPT);
            entry.drop_receiver_of(at);
        }
    }
}

/// `table` has all earlier requests for the ids. If the id has passed on there, the release only reads the new claim. Otherwise the
/// release goes before the entry's requests for that id.
pub(super) fn bind_to_checked_claims<R>(entry: &mut EntryContents<R>, table: &Table) {
    let mut taken = BTreeSet::new();
    for at in 0..entry.commands.len() {
        taken.extend(taken_ids(&entry.commands[at]).cloned());
        let (earlier, rest) = entry.commands.split_at_mut(at);
        let Command::ReleaseDurable(release) = &mut rest[0] else {
            continue;
        };
        let checked = release.checked_claim.take();
        if checked.is_none() || mutants::is_active(Mutant::ReleaseFollowsId) {
            continue;
        }
        let takes_id = |command: &Command| taken_ids(command).any(|id| *id == release.id);
        let id = table.released_id(release);
        if table.last_claim_with(&id) != checked {
            release.attempt = Some(UNUSED_ATTEMPT);
        } else if taken.contains(&release.id)
            && let Some(first) = earlier.iter().position(takes_id)
        {
            let attempt = table.durable_view(&id).map(|it| it.attempt);
            // A give-back of the claim keeps its lead, because it ends the claim without a minimum hold.
            let is_give_back = |it: &usize| matches!(&earlier[*it], Command::ReleaseDurable(it) if it.id == release.id && it.attempt == attempt);
            let moved: Vec<usize> = (first..at).filter(is_give_back).chain([at]).collect();
            for (from, to) in moved.into_iter().zip(first..) {
                entry.move_forward(from, to);
            }
        }
    }
}
