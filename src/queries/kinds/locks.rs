//! The state of one lock, and the list of the locks in use.

use std::time::Duration;

use crate::name_prefix::NamePrefix;
use crate::page::Page;
use crate::query::{LIST_BYTES_MAX, Profile, Query, QuerySource};
use sidelock_table::Table;
use sidelock_table::duration::millis_u32;
use sidelock_table::id::{LockName, Revision};
use sidelock_table::views::locks::{ListQuery, LockStateFilter, LockView};
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::convert::error::{ConvertResult, parse_lock_name};
use sidelock_wire::convert::{Field, page_limit, zero_if_none};
use sidelock_wire::{convert_struct, truncate_to_bytes, v1};

/// Reads a lock. With `after`, waits up to `wait` for a greater revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetLock {
    pub name: LockName,
    pub after: Option<Revision>,
    pub wait: Duration,
}

impl GetLock {
    /// Reads the lock without waiting.
    pub fn now(name: LockName) -> Self {
        Self {
            name,
            after: None,
            wait: Duration::ZERO,
        }
    }

    pub(crate) fn wait(&self) -> Duration {
        self.after.map_or(Duration::ZERO, |_| self.wait)
    }

    pub fn is_news(&self, output: &LockView) -> bool {
        self.after.is_none_or(|after| output.revision > after)
    }

    /// `None` unless this is a long poll.
    pub fn waits_after(&self) -> Option<Revision> {
        self.after.filter(|_| !self.wait.is_zero())
    }
}

impl Field<v1::GetLock> for GetLock {
    fn encode(&self) -> v1::GetLock {
        v1::GetLock {
            name: self.name.to_string(),
            after_revision: self.waits_after().unwrap_or_default().0,
            wait_ms: millis_u32(self.wait()),
        }
    }

    fn decode(_: &'static str, request: v1::GetLock) -> ConvertResult<Self> {
        Ok(Self {
            name: parse_lock_name("GetLock.name", &request.name)?,
            after: (request.wait_ms > 0).then_some(Revision(request.after_revision)),
            wait: Duration::from_millis(request.wait_ms.into()),
        })
    }
}

impl Query for GetLock {
    type Output = LockView;
    type Reply = v1::Lock;

    fn profile(&self) -> Profile<'_> {
        Profile::of_lock(&self.name)
    }

    fn add_prefix(mut self, prefix: &NamePrefix) -> Option<Self> {
        self.name = prefix.add(&self.name).ok()?;
        Some(self)
    }

    fn run(&self, source: &dyn QuerySource, _visible: &NameFilter) -> Self::Output {
        source.read(|table| {
            let mut lock = table.lock_view(&self.name);
            source.fill_leases(table, lock.holders.iter_mut());
            lock
        })
    }

    fn shorten(reply: &mut Self::Reply) {
        truncate_to_bytes(&mut reply.holders, LIST_BYTES_MAX / 2);
        truncate_to_bytes(&mut reply.queue, LIST_BYTES_MAX / 2);
    }

    fn strip_prefix(output: &mut Self::Output, prefix: &NamePrefix) {
        output.name = prefix.strip(&output.name);
    }

    fn merge(&self, one: Self::Output, _other: Self::Output) -> Self::Output {
        one
    }
}

/// A page of the locks in use, by name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListLocks {
    /// Only names that start with this.
    pub prefix: String,
    pub state: Option<LockStateFilter>,
    pub limit: usize,
    /// From an earlier page. Without the sidecar's prefix, it need not be a valid name.
    pub cursor: Option<String>,
    /// The page ends at this name at the latest. Only a node sets it, so it is not part of the request.
    pub last: Option<LockName>,
}

impl ListLocks {
    fn table_query(&self) -> ListQuery {
        let cursor = self.cursor.as_deref();
        ListQuery {
            prefix: self.prefix.clone(),
            state: self.state,
            limit: self.limit,
            after: cursor.and_then(|name| LockName::parse(name).ok()),
        }
    }
}

impl From<ListQuery> for ListLocks {
    fn from(query: ListQuery) -> Self {
        Self {
            prefix: query.prefix,
            state: query.state,
            limit: query.limit,
            cursor: query.after.as_ref().map(LockName::to_string),
            last: None,
        }
    }
}

convert_struct!(ListLocks <=> v1::ListLocks, before_decode = check_cursor {
    prefix,
    state as zero_if_none,
    limit as page_limit,
    cursor: after as zero_if_none;
    unsent last
});

fn check_cursor(request: &v1::ListLocks) -> ConvertResult<()> {
    match request.after.as_str() {
        "" => Ok(()),
        name => parse_lock_name("ListLocks.after", name).map(drop),
    }
}

type LockPage = Page<LockView>;

convert_struct!(LockPage <=> v1::Locks { items: locks, next_cursor: next_after as zero_if_none });

impl Query for ListLocks {
    type Output = Page<LockView>;
    type Reply = v1::Locks;

    fn profile(&self) -> Profile<'_> {
        Profile {
            items_max: Some(self.limit),
            shows_local_grants: true,
            ..Profile::of_prefix(&self.prefix)
        }
    }

    fn add_prefix(mut self, prefix: &NamePrefix) -> Option<Self> {
        let prefix = prefix.before(&self.prefix);
        self.prefix.insert_str(0, prefix);
        if let Some(cursor) = &mut self.cursor {
            cursor.insert_str(0, prefix);
            LockName::parse(cursor).ok()?;
        }
        Some(self)
    }

    fn locks_to_resolve(
        &mut self,
        table: &Table,
        visible: &NameFilter,
        count_max: usize,
    ) -> Vec<LockName> {
        let (locks, last) = table.delegations_in_page(&self.table_query(), visible, count_max);
        self.last = last;
        locks
    }

    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> Self::Output {
        let (query, last) = (self.table_query(), self.last.as_ref());
        source.read(|table| {
            let (mut items, next) = table.list_visible_locks(&query, visible, last);
            source.fill_leases(table, items.iter_mut().flat_map(|it| &mut it.holders));
            let next_cursor = next.map(|name| name.to_string());
            Page { items, next_cursor }
        })
    }

    fn shown_locks(&self, output: &Self::Output) -> Vec<LockName> {
        output.items.iter().map(|lock| lock.name.clone()).collect()
    }

    fn shorten(reply: &mut Self::Reply) {
        reply.locks.iter_mut().for_each(GetLock::shorten);
        if truncate_to_bytes(&mut reply.locks, LIST_BYTES_MAX)
            && let Some(last) = reply.locks.last()
        {
            reply.next_after = last.name.clone();
        }
    }

    fn strip_prefix(output: &mut Self::Output, prefix: &NamePrefix) {
        for lock in &mut output.items {
            GetLock::strip_prefix(lock, prefix);
        }
        if let Some(cursor) = &mut output.next_cursor
            && let Some(rest) = cursor.strip_prefix(&**prefix.own())
        {
            *cursor = rest.to_owned();
        }
    }

    fn merge(&self, one: Self::Output, other: Self::Output) -> Self::Output {
        one.merge(other, self.limit, |lock| lock.name.clone())
    }
}
