//! The wait-for graph.

use crate::name_prefix::NamePrefix;
use crate::query::{LIST_BYTES_MAX, Profile, Query, QuerySource};
use sidelock_table::Table;
use sidelock_table::id::LockName;
use sidelock_table::views::diagnostics::WaitGraphView;
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::{convert_struct, truncate_to_bytes, v1};

/// By default, the graph lacks the claims that wait for a delegated lock within its sidecar.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GetWaits {
    has_local_waiters: bool,
    /// Whether the node has left delegations unresolved. Not part of the request.
    is_incomplete: bool,
}

impl GetWaits {
    /// A linearizable read of this query takes back the delegations of all visible locks.
    pub fn with_local_waiters() -> Self {
        Self {
            has_local_waiters: true,
            is_incomplete: false,
        }
    }
}

convert_struct!(GetWaits <=> v1::WaitsQuery { has_local_waiters: local_waiters; unsent is_incomplete });

impl Query for GetWaits {
    type Output = WaitGraphView;
    type Reply = v1::WaitGraph;

    fn profile(&self) -> Profile<'_> {
        Profile::of_prefix("")
    }

    fn locks_to_resolve(
        &mut self,
        table: &Table,
        visible: &NameFilter,
        count_max: usize,
    ) -> Vec<LockName> {
        if !self.has_local_waiters {
            return Vec::new();
        }
        let (locks, is_incomplete) = table.delegated_locks(visible, count_max);
        self.is_incomplete = is_incomplete;
        locks
    }

    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> Self::Output {
        let mut graph = source.read(|table| table.wait_graph_view(visible));
        graph.truncated |= self.is_incomplete;
        graph
    }

    fn shorten(reply: &mut Self::Reply) {
        reply.truncated |= truncate_to_bytes(&mut reply.edges, LIST_BYTES_MAX);
    }

    fn strip_prefix(output: &mut Self::Output, prefix: &NamePrefix) {
        prefix.strip_edges(&mut output.edges);
    }

    fn merge(&self, mut one: Self::Output, other: Self::Output) -> Self::Output {
        one.edges.extend(other.edges);
        one.truncated |= other.truncated;
        one
    }
}
