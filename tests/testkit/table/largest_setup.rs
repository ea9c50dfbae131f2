//! The tables and the result type that the cases of the largest commands share.

use std::sync::LazyLock;

use sidelock_table::Table;
use sidelock_table::claim::Mode;
use sidelock_table::command::Command;
use sidelock_table::effect::Effect;
use sidelock_table::id::SessionId;
use sidelock_table::reply::Reply;

use super::large_table::*;

/// A command, and the table that it is applied to.
pub struct LargestCommand {
    pub table: Table,
    pub command: Command,
}

impl LargestCommand {
    pub(super) fn new(mut test: LargeTable, command: Command) -> Self {
        test.table.take_changes();
        Self {
            table: test.table,
            command,
        }
    }

    /// Applies the command to a copy of its table.
    pub fn apply(&self, table: &mut Table) -> (Reply, Vec<Effect>) {
        table.apply(u64::MAX, &self.command)
    }
}

/// A table with two sessions of its own, where 90,000 claims of another session wait.
pub(super) fn crowded_table() -> (LargeTable, [SessionId; 2]) {
    static TABLE: LazyLock<(LargeTable, [SessionId; 2])> = LazyLock::new(build_crowded_table);
    TABLE.clone()
}

fn build_crowded_table() -> (LargeTable, [SessionId; 2]) {
    let (mut test, s) = LargeTable::with_sessions(3);
    for lock in locks("single", 9, Mode::Exclusive) {
        let lock = [lock];
        test.granted(s[2], waits(&lock));
        (0..WAITERS).for_each(|_| _ = test.queued(s[2], waits(&lock)));
    }
    (test, [s[0], s[1]])
}

/// Spreads a hundred thousand readers over a thousand locks.
pub(super) fn read_by_many(test: &mut LargeTable, session: SessionId, prefix: &str) {
    for lock in locks(prefix, 1_000, Mode::Shared).chunks(1) {
        (0..100).for_each(|_| _ = test.granted(session, waits(lock)));
    }
}
