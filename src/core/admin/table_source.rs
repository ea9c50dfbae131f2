//! The lock table that answers reads: that of this node, or that of a backup which is being replayed.

use std::sync::Arc;

use tokio::sync::OwnedMutexGuard;

use super::problem::unavailable;
use crate::auth::access::Rights;
use crate::backup::replayed_table::ReplayedTable;
use crate::reads::scanner::read_rest;
use crate::reads::table_reader::{TableReader, copy_closures, copy_policies};
use sidelock_queries::{AnyOutput, AnyQuery};
use sidelock_table::Table;
use sidelock_table::command::{Closure, PolicySet};
use sidelock_table::views::name_filter::NameFilter;
use sidelock_views::problem::{Problem, ProblemCode};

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

    pub(super) fn policies(&self) -> PolicySet {
        self.read(copy_policies)
    }

    pub(super) fn closures(&self) -> Vec<(Arc<str>, Closure)> {
        self.read(copy_closures)
    }

    /// Only a node lets a long poll wait.
    pub(super) async fn answer(
        &self,
        query: &AnyQuery,
        rights: &Rights,
    ) -> Result<AnyOutput, Problem> {
        match self {
            Self::Node(reader) => {
                let output = reader.poll_query(query, rights).await;
                output.map_err(|busy| unavailable(ProblemCode::NotReady, busy))
            }
            Self::Replay(replayed) => {
                let (table, all) = (&**replayed, NameFilter::all());
                Ok(read_rest(query.clone(), query.run(table, &all), table, &all).await)
            }
        }
    }
}
