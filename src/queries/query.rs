//! The trait that each query implements, and what a query can read.

use std::fmt::Debug;
use std::time::Duration;

use crate::name_prefix::NamePrefix;
use sidelock_table::Table;
use sidelock_table::id::{LockName, Revision, SessionId};
use sidelock_table::views::contention::{ContentionView, TimeWindow};
use sidelock_table::views::locks::{
    Consistency, HistoryPage, HistoryQuery, HistorySource, HistoryView, HolderView, PAGE_MAX,
};
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::ITEM_BYTES_MAX;
use sidelock_wire::convert::Field;

/// Bytes of a list in a reply, unless its first item alone is larger.
pub(crate) const LIST_BYTES_MAX: usize = ITEM_BYTES_MAX / 2;

/// A read of the lock table. The methods are in the order of its path from a sidecar to a node and back. The query and its
/// output become protobuf messages as a [`Field`].
pub trait Query: Debug + Clone + Eq + Send + Sync + 'static {
    type Output: Field<Self::Reply> + Debug + Clone + Eq + Send + Sync + 'static;
    /// The protobuf form of the output. Queries that share a field of the reply have the same output.
    type Reply;

    fn profile(&self) -> Profile<'_>;

    /// Changes an app's names to those of the cluster. `None` if a name becomes too long.
    fn add_prefix(self, _prefix: &NamePrefix) -> Option<Self> {
        Some(self)
    }

    /// Before a linearizable read, sidecars with a delegation for one of these locks report their local claims. A list looks
    /// for up to `count_max` delegations, and then ends where that search has ended.
    fn locks_to_resolve(
        &mut self,
        _table: &Table,
        _visible: &NameFilter,
        _count_max: usize,
    ) -> Vec<LockName> {
        Vec::from_iter(self.profile().scope.lock().cloned())
    }

    /// The output names no lock outside of `visible`, except that of the query. Must look at a limited number of objects,
    /// because a node applies no command while its table is read.
    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> Self::Output;

    /// Continues a scan after this output. The node [merges](Self::merge) the parts.
    fn next_part(&self, _output: &Self::Output) -> Option<Self> {
        None
    }

    /// If one of these locks is delegated, the output may be older than the table.
    fn shown_locks(&self, _output: &Self::Output) -> Vec<LockName> {
        Vec::from_iter(self.profile().scope.lock().cloned())
    }

    /// Shortens lists so that the reply fits into a frame. A shortened reply has the total number, or where the next page
    /// starts.
    fn shorten(reply: &mut Self::Reply);

    /// Changes the cluster's names to those of an app.
    fn strip_prefix(output: &mut Self::Output, prefix: &NamePrefix);

    /// Combines the outputs of two clusters of a fleet, or of two parts of a scan.
    fn merge(&self, one: Self::Output, other: Self::Output) -> Self::Output;
}

/// What sidecars and nodes need to know of a query before it runs.
#[derive(Debug, Clone, Copy)]
pub struct Profile<'a> {
    pub scope: Scope<'a>,
    pub access: Access<'a>,
    /// The consistency with which a sidecar reads, whatever its caller has requested.
    pub consistency: Option<Consistency>,
    /// For how many items a sidecar reserves memory until the reply arrives. `None` if the output is not a list.
    pub items_max: Option<usize>,
    /// Whether a sidecar saves its local grants before it returns the output, which may show them.
    pub shows_local_grants: bool,
}

impl<'a> Profile<'a> {
    /// For a list about those locks with this prefix that the caller may read.
    pub(crate) fn of_prefix(prefix: &'a str) -> Self {
        Self {
            scope: Scope::AllClusters,
            access: Access::Filtered(prefix),
            consistency: None,
            items_max: Some(PAGE_MAX),
            shows_local_grants: false,
        }
    }

    pub(crate) fn of_lock(name: &'a LockName) -> Self {
        Self {
            scope: Scope::Lock(name),
            access: Access::All(name.as_str()),
            consistency: None,
            items_max: None,
            shows_local_grants: true,
        }
    }
}

/// Which clusters of a fleet answer a query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope<'a> {
    /// The cluster that serves this lock.
    Lock(&'a LockName),
    /// All clusters, because the history of a lock stays where it was made.
    HistoryOf(&'a LockName),
    AllClusters,
    /// One cluster, because outputs cannot be merged. The result names the others as missing.
    OneCluster,
}

impl<'a> Scope<'a> {
    pub fn lock(self) -> Option<&'a LockName> {
        match self {
            Self::Lock(name) | Self::HistoryOf(name) => Some(name),
            Self::AllClusters | Self::OneCluster => None,
        }
    }
}

/// The right that the caller of a query needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access<'a> {
    /// To read the lock with this name, or all locks with this prefix.
    All(&'a str),
    /// To read some locks with this prefix. The query leaves out the others.
    Filtered(&'a str),
    /// To read or to claim this lock.
    ReadOrClaim(&'a str),
}

/// The table of a node or of a replay, and the times and measurements that a table does not have.
pub trait QuerySource {
    /// Calls `read` once.
    fn with_table(&self, read: &mut dyn FnMut(&Table));

    /// A lower bound for the time since a revision.
    fn min_age(&self, revision: Revision) -> Duration;

    /// As [`Self::min_age`], by the ages with which the node times leases. These survive a restart.
    fn lease_age(&self, revision: Revision) -> Duration {
        self.min_age(revision)
    }

    /// The newest revision that is certainly older than `age`.
    fn newest_older_than(&self, source: HistorySource, age: Duration) -> Option<Revision>;

    /// Adds the times that records lack.
    fn fill_times(&self, records: &mut [HistoryView]);

    /// The records of [`HistorySource::Attempts`].
    fn attempts_after(&self, query: &HistoryQuery) -> HistoryPage;

    fn contention(&self, window: TimeWindow, limit: usize, visible: &NameFilter) -> ContentionView;

    /// Only a leader knows the version, while the sidecar is connected to it.
    fn sidecar_version(&self, _session: SessionId) -> Option<String> {
        None
    }
}

impl dyn QuerySource + '_ {
    pub(crate) fn fill_leases<'a>(
        &self,
        table: &Table,
        holders: impl Iterator<Item = &'a mut HolderView>,
    ) {
        for holder in holders {
            holder.lease_left_ms = table.lease_left_ms(holder.claim, |at| self.lease_age(at));
        }
    }

    pub(crate) fn read<R>(&self, read: impl Fn(&Table) -> R) -> R {
        let mut result = None;
        self.with_table(&mut |table| result = Some(read(table)));
        result.expect("a source passes its table")
    }
}
