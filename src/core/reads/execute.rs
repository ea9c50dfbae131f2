//! Executes a query with its caller's rights and consistency, for sidecars, operators and replays.

use std::time::Duration;

use super::failure::ReadFailure;
use super::resolved_read::read_resolved;
use super::scanner::read_rest;
use super::table_reader::{TableReader, moved_lock};
use crate::auth::access::Rights;
use crate::backup::replayed_table::ReplayedTable;
use sidelock_queries::{Access, AnyOutput, AnyQuery, Scope};
use sidelock_table::Table;
use sidelock_table::id::LockName;
use sidelock_table::views::locks::Consistency;

#[derive(Clone, Copy)]
pub enum TableSource<'a> {
    Node(&'a TableReader),
    Replay(&'a ReplayedTable),
}

/// Returns the output, and by how much it may be stale: `None` if it is linearizable. Only a node lets a long poll wait.
pub async fn execute(
    source: TableSource<'_>,
    query: &AnyQuery,
    rights: &Rights,
    consistency: Consistency,
) -> Result<(AnyOutput, Option<Duration>), ReadFailure> {
    let is_confirmed = source.admit(query.access(), rights, consistency).await?;
    source.check_served(query)?;
    let resolved = match source {
        TableSource::Node(reader) if is_confirmed => match read_resolved(reader, query, rights)
            .await
        {
            Err(ReadFailure::UnresolvedDelegation) if consistency == Consistency::Available => None,
            result => Some(result?),
        },
        _ => None,
    };
    let is_stale = resolved.is_none();
    let output = match (resolved, source) {
        (Some(output), _) => output,
        (None, TableSource::Node(reader)) => reader.poll_query(query, rights).await?,
        (None, TableSource::Replay(table)) => {
            let visible = rights.readable();
            let first = query.run(table, &visible);
            read_rest(
                query.clone(),
                first,
                table,
                &visible,
                tokio::task::yield_now,
            )
            .await
        }
    };
    // The lock may have left during a wait.
    source.check_served(query)?;
    let age = is_stale.then(|| source.age(&query.shown_locks(&output)));
    Ok((output, age))
}

impl TableSource<'_> {
    /// The first step of every read. Checks the caller's right, and returns whether the table is confirmed to contain all
    /// acknowledged changes.
    pub(crate) async fn admit(
        self,
        access: Access<'_>,
        rights: &Rights,
        consistency: Consistency,
    ) -> Result<bool, ReadFailure> {
        if !rights.allows_access(access) {
            return Err(ReadFailure::Forbidden);
        }
        let confirmed = match self {
            _ if consistency == Consistency::Cached => return Ok(false),
            Self::Node(reader) => reader
                .ensure_linearizable()
                .await
                .map_err(ReadFailure::Unconfirmed),
            Self::Replay(_) => Err(ReadFailure::Replayed),
        };
        match confirmed {
            Err(failure) if consistency == Consistency::Linearizable => Err(failure),
            confirmed => Ok(confirmed.is_ok()),
        }
    }

    pub(crate) fn read<R>(self, read: impl FnOnce(&Table) -> R) -> R {
        match self {
            Self::Node(reader) => reader.read(read),
            Self::Replay(replayed) => read(replayed.table()),
        }
    }

    /// By how much an unconfirmed read that shows these locks may be stale.
    pub(crate) fn age(self, locks: &[LockName]) -> Duration {
        match self {
            Self::Node(reader) => Duration::from_millis(reader.lock_age_ms(locks).into()),
            Self::Replay(replayed) => replayed.freshness().age,
        }
    }

    /// After a restore, a table can have claims over locks that have moved. Only a replay shows them.
    fn check_served(self, query: &AnyQuery) -> Result<(), ReadFailure> {
        if let Scope::Lock(name) = query.scope()
            && let Some(moved) = self.read(|table| moved_lock(table, name))
            && !matches!(self, Self::Replay(it) if it.table().lock(name).is_some())
        {
            return Err(ReadFailure::Moved(moved));
        }
        Ok(())
    }
}
