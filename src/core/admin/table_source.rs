//! The lock table that answers reads: that of this node, or that of a backup which is being replayed.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;

use crate::auth::access::Rights;
use crate::backup::replayed_table::ReplayedTable;
use crate::sessions::table_reader::{TableReader, copy_closures, copy_policies};
use sidelock_table::Table;
use sidelock_table::command::{Closure, PolicySet};
use sidelock_table::id::{LockName, Revision};
use sidelock_table::views::diagnostics::{DiagnosticQuery, DiagnosticResult};
use sidelock_table::views::locks::{HistoryPage, HistoryQuery, HistoryView, ListQuery, LockView};

/// Every client of a replay may read all of it, so only a node needs the rights of the caller.
pub(super) enum TableSource {
    Node(TableReader),
    /// The replay does not move until this is dropped.
    Replay(OwnedMutexGuard<ReplayedTable>),
}

impl TableSource {
    pub(super) fn read<R>(&self, read: impl FnOnce(&Table) -> R) -> R {
        match self {
            Self::Node(reader) => reader.read(read),
            Self::Replay(replayed) => read(replayed.table()),
        }
    }

    pub(super) fn lock_view(&self, name: &LockName) -> LockView {
        self.read(|table| table.lock_view(name))
    }

    pub(super) fn list_locks(&self, query: &ListQuery) -> (Vec<LockView>, Option<LockName>) {
        self.read(|table| table.list_locks(query))
    }

    pub(super) fn policies(&self) -> PolicySet {
        self.read(copy_policies)
    }

    pub(super) fn closures(&self) -> Vec<(Arc<str>, Closure)> {
        self.read(copy_closures)
    }

    pub(super) fn history(
        &self,
        rights: &Rights,
        name: &LockName,
        before: Option<Revision>,
        limit: usize,
    ) -> (Vec<HistoryView>, Option<Revision>) {
        match self {
            Self::Node(reader) => reader.history(rights, name, before, limit),
            Self::Replay(replayed) => replayed.lock_history(name, before, limit),
        }
    }

    pub(super) async fn history_after(
        &self,
        rights: &Rights,
        query: HistoryQuery,
        wait: Duration,
    ) -> HistoryPage {
        match self {
            Self::Node(reader) => reader.history_after(rights, query, wait).await,
            Self::Replay(replayed) => replayed.history_after(&query),
        }
    }

    /// See [`TableReader::limit_age`].
    pub(super) fn limit_age(&self, query: HistoryQuery, age: Option<Duration>) -> HistoryQuery {
        match self {
            Self::Node(reader) => reader.limit_age(query, age),
            Self::Replay(replayed) => replayed.limit_age(query, age),
        }
    }

    pub(super) fn run_diagnostic(
        &self,
        rights: &Rights,
        query: &DiagnosticQuery,
    ) -> DiagnosticResult {
        match self {
            Self::Node(reader) => reader.run_diagnostic(rights, query),
            Self::Replay(replayed) => replayed.diagnose(query),
        }
    }
}
