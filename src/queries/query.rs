//! The trait that each query implements, and what a query can read.

use std::fmt::Debug;
use std::time::Duration;

use crate::name_prefix::NamePrefix;
use sidelock_table::Table;
use sidelock_table::id::{LockName, Revision};
use sidelock_table::views::contention::{ContentionView, TimeWindow};
use sidelock_table::views::locks::{
    Consistency, HistoryPage, HistoryQuery, HistorySource, HistoryView, PAGE_MAX,
};
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::ITEM_BYTES_MAX;
use sidelock_wire::convert::ConvertError;

/// Bytes of a list in a reply, unless its first item alone is larger.
pub(crate) const LIST_BYTES_MAX: usize = ITEM_BYTES_MAX / 2;

/// A read of the lock table. The methods are in the order of its path from a sidecar to a node and back. The defaults fit a
/// query about all locks that does not wait.
pub trait Query: Debug + Clone + Eq + Send + Sync + 'static {
    type Output: Debug + Clone + Eq + Send + Sync + 'static;
    /// The protobuf form of the query.
    type Request;
    /// The protobuf form of the output. Queries that share a field of the reply have the same output.
    type Reply;

    fn scope(&self) -> Scope<'_> {
        Scope::AllClusters
    }

    /// The consistency with which a sidecar reads if its caller has requested this one.
    fn consistency(&self, requested: Consistency) -> Consistency {
        requested
    }

    /// How long a long poll waits for an output that [is news](Self::is_news).
    fn wait(&self) -> Duration {
        Duration::ZERO
    }

    fn set_wait(&mut self, _wait: Duration) {}

    /// For how many items a sidecar reserves memory until the reply arrives. `None` if the output is not a list.
    fn items_max(&self) -> Option<usize> {
        Some(PAGE_MAX)
    }

    /// Changes an app's names to those of the cluster. `None` if a name becomes too long.
    fn add_prefix(self, _prefix: &NamePrefix) -> Option<Self> {
        Some(self)
    }

    /// For a list that is sorted by the app's names: one more query for each shared prefix that it covers. The sidecar
    /// [merges](Self::merge) the outputs.
    fn shared_parts(&self, _prefix: &NamePrefix) -> Vec<Self> {
        Vec::new()
    }

    fn encode(&self) -> Self::Request;

    fn decode(request: Self::Request) -> Result<Self, ConvertError>;

    fn access(&self) -> Access<'_> {
        Access::All(self.scope().lock().map_or("", LockName::as_str))
    }

    /// Before a linearizable read, sidecars with a delegation for one of these locks report their local claims. Then the
    /// returned query runs instead of this one. A list looks for up to `count_max` delegations, and its query ends where the
    /// search has ended.
    fn locks_to_resolve(
        &self,
        _source: &dyn QuerySource,
        _visible: &NameFilter,
        _count_max: usize,
    ) -> (Vec<LockName>, Self) {
        (Vec::from_iter(self.scope().lock().cloned()), self.clone())
    }

    /// Must look at a limited number of objects, because a node applies no command while its table is read.
    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> Self::Output;

    /// Continues a scan after this output. The node [merges](Self::merge) the parts.
    fn next_part(&self, _output: &Self::Output) -> Option<Self> {
        None
    }

    /// Removes what the caller may not read, if [`Self::run`] has not left it out.
    fn redact(&self, _output: &mut Self::Output, _visible: &NameFilter) {}

    /// If one of these locks is delegated, the output may be older than the table.
    fn shown_locks(&self, _output: &Self::Output) -> Vec<LockName> {
        Vec::from_iter(self.scope().lock().cloned())
    }

    /// Shortens lists so that the reply fits into a frame. A shortened reply has the total number, or where the next page
    /// starts.
    fn encode_output(output: &Self::Output) -> Self::Reply;

    fn decode_output(reply: Self::Reply) -> Result<Self::Output, ConvertError>;

    /// Whether a sidecar saves its local grants before it returns the output, which may show them.
    fn shows_local_grants(&self) -> bool {
        false
    }

    /// Whether the output ends a long poll.
    fn is_news(&self, _output: &Self::Output) -> bool {
        true
    }

    /// Changes the cluster's names to those of an app.
    fn strip_prefix(output: &mut Self::Output, prefix: &NamePrefix);

    /// Combines the outputs of two clusters of a fleet. Not called if the [`Scope`] is one cluster.
    fn merge(&self, one: Self::Output, other: Self::Output) -> Self::Output;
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

    /// The newest revision that is certainly older than `age`.
    fn newest_older_than(&self, source: HistorySource, age: Duration) -> Option<Revision>;

    /// Adds the times that records lack.
    fn fill_times(&self, records: &mut [HistoryView]);

    /// The records of [`HistorySource::Attempts`].
    fn attempts_after(&self, query: &HistoryQuery) -> HistoryPage;

    fn contention(&self, window: TimeWindow, limit: usize, visible: &NameFilter) -> ContentionView;
}

impl dyn QuerySource + '_ {
    pub(crate) fn read<R>(&self, read: impl Fn(&Table) -> R) -> R {
        let mut result = None;
        self.with_table(&mut |table| result = Some(read(table)));
        result.expect("a source passes its table")
    }
}
