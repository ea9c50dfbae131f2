//! How much history is kept. The leader's settings count: it proposes the commands that drop old records.

use std::time::Duration;

use sidelock_platform::clock::Instant;
use sidelock_table::Table;
use sidelock_table::command::Command;
use sidelock_table::id::Revision;
use sidelock_table::state::history::HISTORY_DEFAULT;
use sidelock_table::version::Feature;

/// How often records are dropped because of their age.
const TRIM_INTERVAL: Duration = Duration::from_mins(1);
/// How often a new limit is proposed until the table has it and has dropped the records beyond it.
const LIMIT_INTERVAL: Duration = Duration::from_secs(2);
/// The ids of ended durable claims are remembered at least this long, so that a repeated request gets the same answer.
const ENDED_IDS_RETENTION: Duration = Duration::from_hours(24);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HistoryRetention {
    /// 1 to [`sidelock_table::state::history::HISTORY_MAX`].
    pub records: u32,
    /// Up to [`sidelock_config::limits::HISTORY_AGE_MAX`].
    pub age: Duration,
}

impl Default for HistoryRetention {
    fn default() -> Self {
        Self {
            records: HISTORY_DEFAULT,
            age: Duration::from_hours(24),
        }
    }
}

/// Decides when the leader proposes to drop history.
#[derive(Debug, Default)]
pub struct HistoryTrimmer {
    retention: HistoryRetention,
    /// The limit that the table has, and the number of its records.
    table_limit: u32,
    table_len: usize,
    /// Whether all nodes know [`Command::LimitHistory`].
    knows_limit: bool,
    last_trim: Option<Instant>,
    last_limit: Option<Instant>,
}

impl HistoryTrimmer {
    pub fn set_retention(&mut self, retention: HistoryRetention) {
        self.retention = retention;
    }

    /// Call it after each entry.
    pub fn record_table(&mut self, table: &Table) {
        self.table_limit = table.history_limit();
        self.table_len = table.history_len();
        self.knows_limit = table.has(Feature::HistoryLimit);
    }

    /// The commands that are due now. `newest_older_than` returns the newest revision of at least this age.
    pub fn due_commands(
        &mut self,
        now: Instant,
        newest_older_than: impl Fn(Duration) -> Option<Revision>,
    ) -> Vec<Command> {
        let is_due =
            |last: Option<Instant>, interval| last.is_none_or(|at| now.since(at) >= interval);
        let age = self.retention.age;
        let mut due = Vec::new();
        let trims = is_due(self.last_trim, TRIM_INTERVAL);
        if trims {
            self.last_trim = Some(now);
            let up_to = newest_older_than(age.max(ENDED_IDS_RETENTION));
            due.extend(up_to.map(|up_to| Command::TrimHistory { up_to }));
        }
        let trims_early = trims && age < ENDED_IDS_RETENTION;
        let records = self.retention.records;
        let differs = self.table_limit != records || self.table_len > records as usize;
        let limits = differs && is_due(self.last_limit, LIMIT_INTERVAL);
        if self.knows_limit && (trims_early || limits) {
            self.last_limit = Some(now);
            due.push(Command::LimitHistory {
                records,
                up_to: newest_older_than(age).unwrap_or_default(),
            });
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use std::slice;

    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_boot(Duration::from_millis(ms))
    }

    fn trimmer(records: u32, hours: u64) -> HistoryTrimmer {
        let mut trimmer = HistoryTrimmer::default();
        trimmer.set_retention(HistoryRetention {
            records,
            age: Duration::from_hours(hours),
        });
        trimmer
    }

    /// A table of this version.
    fn table(table_version: u32) -> Table {
        use sidelock_table::state::lock_table::{Counters, StoredKey, StoredObject};
        let counters = Counters {
            table_version,
            ..Counters::default()
        };
        let object = (StoredKey::Counters, StoredObject::Counters(counters));
        Table::load([object]).expect("a table")
    }

    /// Revision 1 is 12 hours old, and revision 2 two days.
    fn ages(age: Duration) -> Option<Revision> {
        match age.as_secs() / 3_600 {
            0..12 => Some(Revision(2)),
            12..48 => Some(Revision(1)),
            _ => None,
        }
    }

    #[test]
    fn a_table_gets_the_leaders_limit_only_if_all_nodes_know_the_command() {
        let mut trimmer = trimmer(5, 24);
        let trim = Command::TrimHistory { up_to: Revision(1) };
        trimmer.record_table(&table(0));
        assert_eq!(trimmer.due_commands(at(0), ages), slice::from_ref(&trim));
        let mut new = table(1);
        trimmer.record_table(&new);
        let limit = Command::LimitHistory {
            records: 5,
            up_to: Revision(1),
        };
        assert_eq!(trimmer.due_commands(at(50), ages), slice::from_ref(&limit));
        assert_eq!(trimmer.due_commands(at(100), ages), []);
        assert_eq!(
            trimmer.due_commands(at(2_050), ages),
            slice::from_ref(&limit)
        );
        new.apply(1, &limit);
        trimmer.record_table(&new);
        assert_eq!(trimmer.due_commands(at(9_000), ages), []);
        assert_eq!(trimmer.due_commands(at(60_000), ages), [trim]);
    }

    #[test]
    fn a_short_history_does_not_forget_ended_claims_early() {
        let mut trimmer = trimmer(HISTORY_DEFAULT, 1);
        trimmer.record_table(&table(1));
        let expected = [
            Command::TrimHistory { up_to: Revision(1) },
            Command::LimitHistory {
                records: HISTORY_DEFAULT,
                up_to: Revision(2),
            },
        ];
        assert_eq!(trimmer.due_commands(at(0), ages), expected);
        let mut long = self::trimmer(HISTORY_DEFAULT, 100);
        long.record_table(&table(1));
        assert_eq!(long.due_commands(at(0), ages), []);
    }
}
