//! The lock table of a backup while its log is played, with the times that the backup knows.

use std::path::Path;
use std::time::Duration;

use super::error::BackupError;
use super::reader::BackupReader;
use super::revision_times::RevisionTimes;
use sidelock_platform::clock::unix_nanos;
use sidelock_table::Table;
use sidelock_table::id::{LockName, Revision};
use sidelock_table::state::record_details::RecordTime;
use sidelock_table::views::diagnostics::{DiagnosticQuery, DiagnosticResult};
use sidelock_table::views::locks::{HistoryPage, HistoryQuery, HistoryView};
use sidelock_views::freshness::Freshness;

/// Begins with the table before the first entry of the log.
pub struct ReplayedTable {
    reader: BackupReader,
    times: RevisionTimes,
}

impl ReplayedTable {
    /// # Errors
    /// If the file is not a backup that this version can read.
    pub fn open(path: &Path) -> Result<Self, BackupError> {
        let reader = BackupReader::open(path)?;
        let times = reader.times().collect();
        Ok(Self { reader, times })
    }

    /// Applies the next command of the log. `false` after the last one.
    ///
    /// # Errors
    /// If the file is damaged.
    pub fn apply_next(&mut self) -> Result<bool, BackupError> {
        self.reader.apply_next()
    }

    pub fn cluster_id(&self) -> &str {
        self.reader.cluster_id()
    }

    pub fn table(&self) -> &Table {
        self.reader.table()
    }

    pub fn revision(&self) -> Revision {
        self.table().counters().revision
    }

    pub(super) fn entry_unix_ms(&self) -> Option<u64> {
        self.reader.entry_unix_ms()
    }

    pub(super) fn times(&self) -> &RevisionTimes {
        &self.times
    }

    /// One page of a lock's history, newest first, and where the next one starts.
    pub fn lock_history(
        &self,
        name: &LockName,
        before: Option<Revision>,
        limit: usize,
    ) -> (Vec<HistoryView>, Option<Revision>) {
        let (mut records, next) = self.table().lock_history(name, before, limit);
        self.fill_times(&mut records);
        (records, next)
    }

    /// One page of the history of all locks, oldest first.
    pub fn history_after(&self, query: &HistoryQuery) -> HistoryPage {
        let mut page = self.table().history_after(query);
        self.fill_times(&mut page.records);
        page
    }

    /// Leaves out records that were certainly older than `age` at this revision.
    pub fn limit_age(&self, query: HistoryQuery, age: Option<Duration>) -> HistoryQuery {
        let older = age.and_then(|age| self.times.newest_older_than(self.revision(), age));
        HistoryQuery {
            after: query.after.max(older.unwrap_or_default()),
            ..query
        }
    }

    /// Ages are those at this revision. A backup does not contain the contention.
    pub fn diagnose(&self, query: &DiagnosticQuery) -> DiagnosticResult {
        let age = |revision| self.times.min_age(self.revision(), revision);
        let mut result = self.table().diagnose(query, age);
        if let DiagnosticResult::LockExplanation(explanation) = &mut result {
            self.fill_times(&mut explanation.history);
        }
        result
    }

    /// How old the table is now.
    pub fn freshness(&self) -> Freshness {
        let reached_at = self.times.earliest(self.revision());
        let age_ms = reached_at.map(|ms| (unix_nanos() / 1_000_000).saturating_sub(ms));
        Freshness {
            linearizable: false,
            age: Duration::from_millis(age_ms.unwrap_or(u32::MAX.into())),
            mode: "replay",
            missing_clusters: Vec::new(),
        }
    }

    fn fill_times(&self, records: &mut [HistoryView]) {
        for view in records {
            if view.record.details.time == RecordTime::Unlogged {
                view.unix_ms = self.times.latest_event(view.revision);
            }
        }
    }
}
