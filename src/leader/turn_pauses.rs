//! Pauses the turns of locks that gain nothing from them: rule S24 of `docs/internals/protocol.md`.
//!
//! If each holder verifies its token, a turn ends before it has served anybody, and costs that holder a commit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::Table;
use sidelock_table::command::{Command, Operation};
use sidelock_table::id::{ClaimRef, LockName};

/// Each useless turn in a row doubles the number of plain hand-overs that follow, up to this.
const PAUSE_MAX: u32 = 64;
/// With the longest names, they take 600 KiB.
const LOCKS_MAX: usize = 1_024;
const LOCKS_IN_ENTRY_MAX: usize = 64;
/// After this time without a useless turn, all pauses end, and releases need no look-up.
const FORGET_AFTER: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct TurnPauses {
    locks: BTreeMap<LockName, TurnPause>,
    forget_at: Instant,
}

/// In hand-overs.
#[derive(Debug, Default)]
struct TurnPause {
    length: u32,
    left: u32,
}

impl TurnPauses {
    /// Counts the hand-overs of an entry that is about to be proposed. Returns the locks that begin no turn in it.
    pub(crate) fn review(
        &mut self,
        now: Instant,
        table: &Table,
        commands: &[Command],
    ) -> Vec<Arc<str>> {
        if self.forget_at <= now {
            self.locks.clear();
        }
        let mut paused = Vec::new();
        for command in commands {
            let Command::Operate(operate) = command else {
                continue;
            };
            let is_return = matches!(operate.operation, Operation::ReturnDelegation(_));
            let released = operate.operation.released_claim();
            let Some(seq) = released.filter(|_| is_return || !self.locks.is_empty()) else {
                continue;
            };
            let session = operate.session;
            let claim = ClaimRef { session, seq };
            let Some(name) = table.held_lock(claim) else {
                continue;
            };
            match &operate.operation {
                Operation::ReturnDelegation(it) if table.is_turn(claim) && it.grant_count > 0 => {
                    self.locks.remove(name);
                }
                Operation::ReturnDelegation(it)
                    if table.is_turn(claim) && !it.retained.is_empty() =>
                {
                    self.record_useless_turn(now, name);
                }
                _ if paused.len() < LOCKS_IN_ENTRY_MAX && self.count_hand_over(name) => {
                    paused.push(name.as_str().into());
                }
                _ => {}
            }
        }
        paused
    }

    fn record_useless_turn(&mut self, now: Instant, name: &LockName) {
        if self.locks.len() >= LOCKS_MAX && !self.locks.contains_key(name) {
            self.locks.pop_first();
        }
        let pause = self.locks.entry(name.clone()).or_default();
        pause.length = (pause.length * 2).clamp(1, PAUSE_MAX);
        pause.left = pause.length;
        self.forget_at = now + FORGET_AFTER;
    }

    /// Returns whether the hand-over is part of a pause.
    fn count_hand_over(&mut self, name: &LockName) -> bool {
        let pause = self.locks.get_mut(name).filter(|it| it.left > 0);
        pause.map(|it| it.left -= 1).is_some() && !mutants::is_active(Mutant::UselessTurnsGoOn)
    }
}
