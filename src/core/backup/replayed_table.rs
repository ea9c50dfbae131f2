//! The lock table of a backup while its log is played, with the times that the backup knows.

use std::path::Path;
use std::time::Duration;

use super::error::BackupError;
use super::reader::BackupReader;
use super::revision_times::RevisionTimes;
use sidelock_platform::clock::unix_nanos;
use sidelock_queries::QuerySource;
use sidelock_table::Table;
use sidelock_table::id::Revision;
use sidelock_table::state::record_details::RecordTime;
use sidelock_table::views::contention::{ContentionTotals, ContentionView, TimeWindow};
use sidelock_table::views::locks::{HistoryPage, HistoryQuery, HistorySource, HistoryView};
use sidelock_table::views::name_filter::NameFilter;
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

    /// One page of the history of all locks, oldest first.
    pub fn history_after(&self, query: &HistoryQuery) -> HistoryPage {
        let mut page = self.table().history_after(query);
        self.fill_times(&mut page.records);
        page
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
}

/// Ages are those at this revision. A backup contains neither failed attempts nor the contention.
impl QuerySource for ReplayedTable {
    fn with_table(&self, read: &mut dyn FnMut(&Table)) {
        read(self.table());
    }

    fn min_age(&self, revision: Revision) -> Duration {
        self.times.min_age(self.revision(), revision)
    }

    fn newest_older_than(&self, _source: HistorySource, age: Duration) -> Option<Revision> {
        self.times.newest_older_than(self.revision(), age)
    }

    fn attempts_after(&self, query: &HistoryQuery) -> HistoryPage {
        self.table().history_after(query)
    }

    fn contention(
        &self,
        window: TimeWindow,
        _limit: usize,
        _visible: &NameFilter,
    ) -> ContentionView {
        ContentionView {
            window,
            covers_ms: Some(0),
            totals: ContentionTotals::default(),
            locks: Vec::new(),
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
