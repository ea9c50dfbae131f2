//! Pauses the turns of locks that gain nothing from them: rule S24 of `docs/internals/protocol.md`.
//!
//! If each holder verifies its token, a turn ends before it has served anybody, and costs that holder a commit. And a turn for a
//! sidecar that has died would fail the reads of its lock until its session ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_table::Table;
use sidelock_table::command::{Command, DelegationReturn, Operation};
use sidelock_table::id::{ClaimRef, LockName, SessionId};
use sidelock_table::version::Feature;

/// Each useless turn in a row doubles the number of plain hand-overs that follow, up to this.
const PAUSE_MAX: u32 = 64;
/// With the longest names, they take 600 KiB.
const LOCKS_MAX: usize = 1_024;
const LOCKS_IN_ENTRY_MAX: usize = 64;
/// After this time without a useless turn, all pauses end.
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
        is_attached: impl Fn(SessionId) -> bool,
    ) -> Vec<Arc<str>> {
        if self.forget_at <= now {
            self.locks.clear();
        }
        let mut paused = Vec::new();
        for command in commands.iter().filter(|_| table.has(Feature::Turns)) {
            let Command::Operate(operate) = command else {
                continue;
            };
            let Some(seq) = operate.operation.released_claim() else {
                continue;
            };
            let session = operate.session;
            let claim = ClaimRef { session, seq };
            let Some((name, next)) = table.next_waiter_behind(claim) else {
                continue;
            };
            let is_paused = match &operate.operation {
                Operation::ReturnDelegation(it) if table.is_turn(claim) => {
                    self.record_return(now, name, it);
                    false
                }
                _ => self.count_hand_over(name),
            };
            let may_begin_turn = table.lock(name).is_some_and(|lock| lock.queue.len() > 1);
            let is_unwanted = may_begin_turn && (is_paused || !is_attached(next.session));
            if is_unwanted && paused.len() < LOCKS_IN_ENTRY_MAX {
                paused.push(name.as_str().into());
            }
        }
        paused
    }

    fn record_return(&mut self, now: Instant, name: &LockName, turn: &DelegationReturn) {
        if turn.grant_count > 0 {
            self.locks.remove(name);
        } else if !turn.retained.is_empty() {
            self.record_useless_turn(now, name);
        }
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
