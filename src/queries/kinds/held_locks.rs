//! The locks that are held now, searched and sorted at the node.

use crate::name_prefix::NamePrefix;
use crate::query::{Access, LIST_BYTES_MAX, Query, QuerySource};
use sidelock_table::id::LockName;
use sidelock_table::views::held_locks::{HeldLock, HeldLocksView, PART_LOCKS_MAX, SortKey};
use sidelock_table::views::locks::PAGE_MAX;
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::convert::error::{ConvertResult, decode_all, encode_all, require};
use sidelock_wire::convert::micros;
use sidelock_wire::{convert_struct, truncate_to_bytes, v1};

/// How many locks a scan reads in all. It must end before a sidecar gives up on the node.
const SCAN_LOCKS_MAX: usize = 250_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListHeldLocks {
    search: String,
    sort: SortKey,
    is_descending: bool,
    limit: u32,
    /// The last lock that earlier parts have read.
    after: Option<LockName>,
    /// Including this one.
    parts_left: usize,
}

convert_struct!(HeldLock <=> v1::HeldLock {
    name,
    mode: mode + permits + limit,
    holder,
    holder_count,
    held_for: held_us as micros,
    waiter_count,
    is_delegated,
});

impl ListHeldLocks {
    pub fn new(search: String, sort: SortKey, is_descending: bool, limit: u32) -> Self {
        Self {
            search,
            sort,
            is_descending,
            limit,
            after: None,
            parts_left: SCAN_LOCKS_MAX / PART_LOCKS_MAX,
        }
    }

    fn keep_first(&self, locks: &mut Vec<HeldLock>) {
        locks.sort_unstable_by(|one, other| {
            let order = match self.is_descending {
                true => self.sort.compare(other, one),
                false => self.sort.compare(one, other),
            };
            order.then_with(|| one.name.cmp(&other.name))
        });
        locks.truncate(PAGE_MAX.min(self.limit as usize));
        locks.shrink_to_fit();
    }
}

impl Query for ListHeldLocks {
    type Output = HeldLocksView;
    type Request = v1::HeldLocksQuery;
    type Reply = v1::HeldLocks;

    fn items_max(&self) -> Option<usize> {
        Some(self.limit as usize)
    }

    fn encode(&self) -> Self::Request {
        v1::HeldLocksQuery {
            search: self.search.clone(),
            sort: self.sort.as_str().to_owned(),
            descending: self.is_descending,
            limit: self.limit,
        }
    }

    fn decode(request: Self::Request) -> ConvertResult<Self> {
        let sort = require("HeldLocksQuery.sort", SortKey::parse(&request.sort))?;
        Ok(Self::new(
            request.search,
            sort,
            request.descending,
            request.limit,
        ))
    }

    fn access(&self) -> Access<'_> {
        Access::Filtered("")
    }

    /// Any delegated lock may have the most waiters.
    fn locks_to_resolve(
        &self,
        source: &dyn QuerySource,
        visible: &NameFilter,
        _count_max: usize,
    ) -> (Vec<LockName>, Self) {
        let locks = match self.sort == SortKey::Waiters && self.is_descending {
            true => source.read(|table| table.delegated_locks(visible, PAGE_MAX).0),
            false => Vec::new(),
        };
        (locks, self.clone())
    }

    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> Self::Output {
        let age = |revision| source.min_age(revision);
        let after = self.after.as_ref();
        let (mut locks, next) = source.read(|table| table.held_locks(visible, after, &age));
        locks.retain(|lock| lock.matches(&self.search));
        let total = locks.len() as u64;
        self.keep_first(&mut locks);
        let is_last = self.parts_left == 1;
        HeldLocksView {
            locks,
            total,
            truncated: is_last && next.is_some(),
            next_part: next.filter(|_| !is_last),
        }
    }

    fn next_part(&self, output: &Self::Output) -> Option<Self> {
        Some(Self {
            after: Some(output.next_part.clone()?),
            parts_left: self.parts_left - 1,
            ..self.clone()
        })
    }

    fn shown_locks(&self, output: &Self::Output) -> Vec<LockName> {
        output.locks.iter().map(|lock| lock.name.clone()).collect()
    }

    fn encode_output(output: &Self::Output) -> Self::Reply {
        let mut locks = encode_all(&output.locks);
        truncate_to_bytes(&mut locks, LIST_BYTES_MAX);
        v1::HeldLocks {
            locks,
            total: output.total,
            truncated: output.truncated,
        }
    }

    fn decode_output(reply: Self::Reply) -> ConvertResult<Self::Output> {
        Ok(HeldLocksView {
            locks: decode_all(reply.locks)?,
            total: reply.total,
            truncated: reply.truncated,
            next_part: None,
        })
    }

    fn strip_prefix(output: &mut Self::Output, prefix: &NamePrefix) {
        for lock in &mut output.locks {
            lock.name = prefix.strip(&lock.name);
        }
    }

    fn merge(&self, mut one: Self::Output, other: Self::Output) -> Self::Output {
        one.locks.extend(other.locks);
        self.keep_first(&mut one.locks);
        one.total += other.total;
        one.truncated |= other.truncated;
        one.next_part = other.next_part;
        one
    }
}
