//! The wait-for graph.

use crate::name_prefix::NamePrefix;
use crate::query::{Access, LIST_BYTES_MAX, Query, QuerySource};
use sidelock_table::id::LockName;
use sidelock_table::views::diagnostics::WaitGraphView;
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::convert::error::ConvertResult;
use sidelock_wire::{truncate_to_bytes, v1};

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

impl Query for GetWaits {
    type Output = WaitGraphView;
    type Request = v1::WaitsQuery;
    type Reply = v1::WaitGraph;

    fn encode(&self) -> Self::Request {
        v1::WaitsQuery {
            local_waiters: self.has_local_waiters,
        }
    }

    fn decode(request: Self::Request) -> ConvertResult<Self> {
        Ok(Self {
            has_local_waiters: request.local_waiters,
            is_incomplete: false,
        })
    }

    fn access(&self) -> Access<'_> {
        Access::Filtered("")
    }

    fn locks_to_resolve(
        &self,
        source: &dyn QuerySource,
        visible: &NameFilter,
        count_max: usize,
    ) -> (Vec<LockName>, Self) {
        let (locks, is_incomplete) = match self.has_local_waiters {
            true => source.read(|table| table.delegated_locks(visible, count_max)),
            false => (Vec::new(), false),
        };
        (
            locks,
            Self {
                is_incomplete,
                ..*self
            },
        )
    }

    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> Self::Output {
        let mut graph = source.read(|table| table.wait_graph_view(visible));
        graph.truncated |= self.is_incomplete;
        graph
    }

    fn encode_output(output: &Self::Output) -> Self::Reply {
        let mut reply = v1::WaitGraph::from(output);
        reply.truncated |= truncate_to_bytes(&mut reply.edges, LIST_BYTES_MAX);
        reply
    }

    fn decode_output(reply: Self::Reply) -> ConvertResult<Self::Output> {
        reply.try_into()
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
