//! The sessions, with the number of their claims.

use crate::name_prefix::NamePrefix;
use crate::query::{Access, LIST_BYTES_MAX, Query, QuerySource};
use sidelock_table::views::diagnostics::SessionsView;
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::convert::error::ConvertResult;
use sidelock_wire::{truncate_to_bytes, v1};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListSessions;

impl Query for ListSessions {
    type Output = SessionsView;
    type Request = v1::SessionsQuery;
    type Reply = v1::Sessions;

    fn encode(&self) -> Self::Request {
        v1::SessionsQuery {}
    }

    fn decode(_request: Self::Request) -> ConvertResult<Self> {
        Ok(Self)
    }

    fn access(&self) -> Access<'_> {
        Access::Filtered("")
    }

    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> Self::Output {
        source.read(|table| table.sessions_view(visible))
    }

    fn encode_output(output: &Self::Output) -> Self::Reply {
        let mut reply = v1::Sessions::from(output);
        reply.truncated |= truncate_to_bytes(&mut reply.sessions, LIST_BYTES_MAX);
        reply
    }

    fn decode_output(reply: Self::Reply) -> ConvertResult<Self::Output> {
        reply.try_into()
    }

    fn strip_prefix(_output: &mut Self::Output, _prefix: &NamePrefix) {}

    fn merge(&self, mut one: Self::Output, other: Self::Output) -> Self::Output {
        one.sessions.extend(other.sessions);
        one.truncated |= other.truncated;
        one
    }
}
