//! The wait-for graph.

use super::name_prefix::NamePrefix;
use super::query::{Access, LIST_BYTES_MAX, Query, QuerySource};
use crate::convert::error::ConvertResult;
use crate::{truncate_to_bytes, v1};
use sidelock_table::views::diagnostics::WaitGraphView;
use sidelock_table::views::name_filter::NameFilter;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetWaits;

impl Query for GetWaits {
    type Output = WaitGraphView;
    type Request = v1::WaitsQuery;
    type Reply = v1::WaitGraph;

    fn encode(&self) -> Self::Request {
        v1::WaitsQuery {}
    }

    fn decode(_request: Self::Request) -> ConvertResult<Self> {
        Ok(Self)
    }

    fn access(&self) -> Access<'_> {
        Access::Filtered("")
    }

    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> Self::Output {
        source.read(|table| table.wait_graph_view(visible))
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
