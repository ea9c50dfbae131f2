//! The locks with the longest total wait time.

use std::cmp::Reverse;

use crate::name_prefix::NamePrefix;
use crate::query::{LIST_BYTES_MAX, Profile, Query, QuerySource};
use sidelock_table::views::contention::{ContendedLock, ContentionView, TimeWindow};
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::{convert_struct, truncate_to_bytes, v1};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetContention {
    pub window: TimeWindow,
    pub limit: u32,
}

convert_struct!(GetContention <=> v1::ContentionQuery { window, limit });

impl Query for GetContention {
    type Output = ContentionView;
    type Reply = v1::Contention;

    fn profile(&self) -> Profile<'_> {
        Profile::of_prefix("")
    }

    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> Self::Output {
        source.contention(self.window, self.limit as usize, visible)
    }

    fn shorten(reply: &mut Self::Reply) {
        truncate_to_bytes(&mut reply.locks, LIST_BYTES_MAX);
    }

    fn strip_prefix(output: &mut Self::Output, prefix: &NamePrefix) {
        for lock in &mut output.locks {
            lock.name = prefix.strip(&lock.name);
            if let Some(queue) = &mut lock.local_queue {
                queue.lock.clone_from(&lock.name);
            }
        }
    }

    fn merge(&self, mut one: Self::Output, other: Self::Output) -> Self::Output {
        one.covers_ms = one.covers_ms.into_iter().chain(other.covers_ms).min();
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
    if other.wait_time > sum.wait_time {
        sum.blocker = other.blocker;
    }
    sum.local_queue = sum.local_queue.take().or(other.local_queue);
    sum.wait_time += other.wait_time;
    sum.overcount += other.overcount;
    sum.waits += other.waits;
    sum.longest_wait = sum.longest_wait.max(other.longest_wait);
    sum.waiters += other.waiters;
    sum.peak_waiters = sum.peak_waiters.max(other.peak_waiters);
    sum.holds += other.holds;
    sum.hold_time += other.hold_time;
    sum.handover_time += other.handover_time;
    sum.refused_tries += other.refused_tries;
    sum.recalls += other.recalls;
    let sample_count = sum.samples.len().max(other.samples.len());
    sum.samples.extend(other.samples);
    sum.samples.sort_by_key(|sample| sample.ended_ago);
    sum.samples.truncate(sample_count);
}
