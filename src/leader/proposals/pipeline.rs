//! The entries that are proposed and not applied yet, and when the next may begin: rules P1 and P2 of
//! `docs/internals/protocol.md`.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::command_bytes::{ENTRY_BYTES_MAX, estimate_bytes};
use super::entry_spacing::{ENTRIES_IN_FLIGHT_MAX, EntrySpacing};
use super::proposal_queue::{EntryContents, EntryNumber, taken_ids};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::command::Command;
use sidelock_table::id::ClaimId;

/// An entry may begin this much before its time, because a timer can be late by as much. The rate of entries stays the same.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);
/// No entry follows one that has been in flight for so many usual commits. It would only wait behind the same fault.
const OVERDUE_FACTOR: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct Pipeline {
    /// Oldest first.
    in_flight: VecDeque<EntryInFlight>,
    last_number: EntryNumber,
    gate: PipelineGate,
    next_at: Instant,
    spacing: EntrySpacing,
    /// An entry that takes ids has timed out or was abandoned. It may still commit, but only before all later entries.
    has_unresolved_takes: bool,
}

/// What the next entry waits for while others are in flight.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum PipelineGate {
    #[default]
    AllCommits,
    /// The leader's own sync of the last entry. It also proves that Raft has accepted that entry, so no later one can pass it.
    Sync,
    Spacing,
}

/// The sizes are left out if no entry can follow this one.
#[derive(Debug, Default)]
struct EntryInFlight {
    proposed_at: Instant,
    requests: usize,
    bytes: usize,
    taken_ids: BTreeSet<ClaimId>,
}

impl Pipeline {
    pub(super) fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Whether only a sync or a commit can let the next entry begin.
    pub(super) fn is_blocked(&self) -> bool {
        let is_full = self.in_flight.len() >= ENTRIES_IN_FLIGHT_MAX as usize;
        !self.is_empty() && (is_full || self.gate != PipelineGate::Spacing)
    }

    /// When the next entry may begin. `None`: not before the next sync or commit.
    pub(super) fn next_start(&self, now: Instant) -> Option<Instant> {
        let Some(oldest) = self.in_flight.front() else {
            return Some(now);
        };
        let is_overdue =
            now.since(oldest.proposed_at) > self.spacing.usual_commit() * OVERDUE_FACTOR;
        (!self.is_blocked() && !is_overdue)
            .then(|| now + self.next_at.since(now + TIMER_RESOLUTION))
    }

    /// Whether an entry in flight may give this id to a new durable claim.
    pub(super) fn takes_id(&self, id: &ClaimId) -> bool {
        self.in_flight.iter().any(|it| it.taken_ids.contains(id))
    }

    pub(super) fn has_unresolved_takes(&self) -> bool {
        self.has_unresolved_takes
    }

    /// The next entry begins only when none is in flight.
    pub(super) fn drain(&mut self) {
        self.gate = PipelineGate::AllCommits;
    }

    /// Adds an entry. Returns its number if another may follow before its commit, which needs fewer than `requests_max`
    /// requests in flight.
    pub(super) fn begin<R>(
        &mut self,
        now: Instant,
        entry: &EntryContents<R>,
        requests_max: usize,
    ) -> Option<EntryNumber> {
        let start = if self.is_empty() {
            now
        } else {
            self.next_at.max(now)
        };
        let (requests, bytes) =
            (self.in_flight.iter()).fold((0, 0), |sum, it| (sum.0 + it.requests, sum.1 + it.bytes));
        let mut added = EntryInFlight {
            proposed_at: now,
            taken_ids: entry.commands.iter().flat_map(taken_ids).cloned().collect(),
            ..EntryInFlight::default()
        };
        self.last_number.0 += 1;
        self.drain();
        if let Some(spacing) = self.spacing.spacing()
            && requests + entry.receivers.len() < requests_max
            && entry.commands.iter().all(may_be_followed)
        {
            added.requests = entry.receivers.len();
            added.bytes = entry.commands.iter().map(estimate_bytes).sum();

            if bytes + added.bytes < ENTRY_BYTES_MAX {
                (self.gate, self.next_at) = (PipelineGate::Sync, start + spacing);
            }
        }
        self.in_flight.push_back(added);
        if self.gate == PipelineGate::Sync && mutants::is_active(Mutant::EntryPassesUnsynced) {
            self.gate = PipelineGate::Spacing;
        }
        (self.gate != PipelineGate::AllCommits).then_some(self.last_number)
    }

    pub(super) fn record_sync(&mut self, entry: EntryNumber) {
        if entry == self.last_number && self.gate == PipelineGate::Sync {
            self.gate = PipelineGate::Spacing;
        }
    }

    /// Removes the oldest entry, and returns for how long it was in flight.
    pub(super) fn finish(&mut self, now: Instant, has_committed: bool) -> Duration {
        let oldest = self.in_flight.pop_front().expect("an entry is in flight");
        let took = now.since(oldest.proposed_at);
        if has_committed {
            self.spacing.record_commit(now, took);
            self.has_unresolved_takes = false;
        } else {
            self.drain();
            self.has_unresolved_takes |= !oldest.taken_ids.is_empty();
        }
        took
    }

    /// Forgets entries and commit times. The numbers go on, because a sync can still be reported.
    pub(super) fn reset(&mut self) {
        let takes_ids = self.in_flight.iter().any(|it| !it.taken_ids.is_empty());
        *self = Self {
            last_number: self.last_number,
            has_unresolved_takes: self.has_unresolved_takes || takes_ids,
            ..Self::default()
        };
    }
}

/// Commands that are not routine change what the sweep has to remove, which the leader must know for the next entry.
fn may_be_followed(command: &Command) -> bool {
    command.is_routine() || mutants::is_active(Mutant::EntryFollowsExpiry)
}
