//! The deadlocks that were resolved, newest first.

use std::sync::Arc;

use super::name_prefix::NamePrefix;
use super::query::{LIST_BYTES_MAX, Query, QuerySource};
use crate::convert::error::{ConvertResult, decode_all, encode_all};
use crate::{truncate_to_bytes, v1};
use sidelock_table::views::diagnostics::{DEADLOCKS_SHOWN_MAX, DeadlockView};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListDeadlocks {
    pub limit: u32,
}

impl Query for ListDeadlocks {
    type Output = Vec<DeadlockView>;
    type Request = u32;
    type Reply = v1::Deadlocks;

    fn encode(&self) -> Self::Request {
        self.limit
    }

    fn decode(request: Self::Request) -> ConvertResult<Self> {
        Ok(Self { limit: request })
    }

    fn run(&self, source: &dyn QuerySource) -> Self::Output {
        let limit = DEADLOCKS_SHOWN_MAX.min(self.limit as usize);
        source.read(|table| table.newest_deadlocks(limit))
    }

    fn encode_output(output: &Self::Output) -> Self::Reply {
        let mut deadlocks = encode_all(output);
        truncate_to_bytes(&mut deadlocks, LIST_BYTES_MAX);
        v1::Deadlocks { deadlocks }
    }

    fn decode_output(reply: Self::Reply) -> ConvertResult<Self::Output> {
        decode_all(reply.deadlocks)
    }

    fn strip_prefix(output: &mut Self::Output, prefix: &NamePrefix) {
        for deadlock in output {
            prefix.strip_edges(Arc::make_mut(&mut deadlock.edges));
        }
    }

    fn merge(&self, mut one: Self::Output, other: Self::Output) -> Self::Output {
        one.extend(other);
        one.truncate(self.limit as usize);
        one
    }
}
