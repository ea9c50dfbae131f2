//! The locks with the longest total wait time.

use std::cmp::Reverse;

use crate::name_prefix::NamePrefix;
use crate::query::{Access, LIST_BYTES_MAX, Query, QuerySource};
use sidelock_table::views::contention::{ContendedLock, ContentionView, TimeWindow};
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::convert::error::{ConvertResult, require};
use sidelock_wire::{truncate_to_bytes, v1};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetContention {
    pub window: TimeWindow,
    pub limit: u32,
}

impl Query for GetContention {
    type Output = ContentionView;
    type Request = v1::ContentionQuery;
    type Reply = v1::Contention;

    fn encode(&self) -> Self::Request {
        v1::ContentionQuery {
            window: self.window.as_str().to_owned(),
            limit: self.limit,
        }
    }

    fn decode(request: Self::Request) -> ConvertResult<Self> {
        Ok(Self {
            window: require("ContentionQuery.window", TimeWindow::parse(&request.window))?,
            limit: request.limit,
        })
    }

    fn access(&self) -> Access<'_> {
        Access::Filtered("")
    }

    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> Self::Output {
        source.contention(self.window, self.limit as usize, visible)
    }

    fn encode_output(output: &Self::Output) -> Self::Reply {
        let mut reply = v1::Contention::from(output);
        truncate_to_bytes(&mut reply.locks, LIST_BYTES_MAX);
        reply
    }

    fn decode_output(reply: Self::Reply) -> ConvertResult<Self::Output> {
        reply.try_into()
    }

    fn strip_prefix(output: &mut Self::Output, prefix: &NamePrefix) {
        for lock in &mut output.locks {
            lock.name = prefix.strip(&lock.name);
        }
    }

    fn merge(&self, mut one: Self::Output, other: Self::Output) -> Self::Output {
        let ContentionView { totals, locks, .. } = &mut one;
        totals.wait_time += other.totals.wait_time;
        totals.waits += other.totals.waits;
        totals.holds += other.totals.holds;
        totals.recalls += other.totals.recalls;
        totals.refused_tries += other.totals.refused_tries;
        for lock in other.locks {
            match locks.iter_mut().find(|known| known.name == lock.name) {
                Some(known) => add_contention(known, lock),
                None => locks.push(lock),
            }
        }
        locks.sort_by_key(|lock| Reverse((lock.wait_time, lock.refused_tries)));
        locks.truncate(self.limit as usize);
        one
    }
}

/// A lock that has moved has contention in two clusters.
fn add_contention(sum: &mut ContendedLock, other: ContendedLock) {
    sum.wait_time += other.wait_time;
    sum.overcount += other.overcount;
    sum.waits += other.waits;
    sum.longest_wait = sum.longest_wait.max(other.longest_wait);
    sum.waiters += other.waiters;
    sum.peak_waiters = sum.peak_waiters.max(other.peak_waiters);
    sum.holds += other.holds;
    sum.hold_time += other.hold_time;
    sum.refused_tries += other.refused_tries;
    sum.recalls += other.recalls;
    let sample_count = sum.samples.len().max(other.samples.len());
    sum.samples.extend(other.samples);
    sum.samples.sort_by_key(|sample| sample.ended_ago);
    sum.samples.truncate(sample_count);
}
