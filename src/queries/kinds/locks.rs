//! The state of one lock, and the list of the locks in use.

use std::time::Duration;

use crate::name_prefix::NamePrefix;
use crate::page::Page;
use crate::query::{Access, LIST_BYTES_MAX, Query, QuerySource, Scope};
use sidelock_table::duration::millis_u32;
use sidelock_table::id::{LockName, Revision};
use sidelock_table::views::locks::{ListQuery, LockStateFilter, LockView, PAGE_MAX};
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::convert::error::{
    ConvertResult, FieldProblem, decode_all, invalid, parse_lock_name,
};
use sidelock_wire::{truncate_to_bytes, v1};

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

    /// `None` unless this is a long poll.
    pub fn waits_after(&self) -> Option<Revision> {
        self.after.filter(|_| !self.wait.is_zero())
    }
}

impl Query for GetLock {
    type Output = LockView;
    type Request = v1::GetLock;
    type Reply = v1::Lock;

    fn scope(&self) -> Scope<'_> {
        Scope::Lock(&self.name)
    }

    fn wait(&self) -> Duration {
        self.after.map_or(Duration::ZERO, |_| self.wait)
    }

    fn set_wait(&mut self, wait: Duration) {
        self.wait = wait;
    }

    fn items_max(&self) -> Option<usize> {
        None
    }

    fn add_prefix(mut self, prefix: &NamePrefix) -> Option<Self> {
        self.name = prefix.add(&self.name).ok()?;
        Some(self)
    }

    fn encode(&self) -> Self::Request {
        v1::GetLock {
            name: self.name.to_string(),
            after_revision: self.waits_after().unwrap_or_default().0,
            wait_ms: millis_u32(self.wait()),
        }
    }

    fn decode(request: Self::Request) -> ConvertResult<Self> {
        Ok(Self {
            name: parse_lock_name("GetLock.name", &request.name)?,
            after: (request.wait_ms > 0).then_some(Revision(request.after_revision)),
            wait: Duration::from_millis(request.wait_ms.into()),
        })
    }

    fn run(&self, source: &dyn QuerySource, _visible: &NameFilter) -> Self::Output {
        source.read(|table| table.lock_view(&self.name))
    }

    fn encode_output(output: &Self::Output) -> Self::Reply {
        let mut lock = v1::Lock::from(output);
        truncate_to_bytes(&mut lock.holders, LIST_BYTES_MAX / 2);
        truncate_to_bytes(&mut lock.queue, LIST_BYTES_MAX / 2);
        lock
    }

    fn decode_output(reply: Self::Reply) -> ConvertResult<Self::Output> {
        reply.try_into()
    }

    fn shows_local_grants(&self) -> bool {
        true
    }

    fn is_news(&self, output: &Self::Output) -> bool {
        self.after.is_none_or(|after| output.revision > after)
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

impl Query for ListLocks {
    type Output = Page<LockView>;
    type Request = v1::ListLocks;
    type Reply = v1::Locks;

    fn items_max(&self) -> Option<usize> {
        Some(self.limit)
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

    fn shared_parts(&self, prefix: &NamePrefix) -> Vec<Self> {
        let shared = prefix.shared_under(&self.prefix).into_iter();
        shared
            .map(|prefix| Self {
                prefix,
                ..self.clone()
            })
            .collect()
    }

    fn encode(&self) -> Self::Request {
        let state = match self.state {
            None => v1::LockState::Unspecified,
            Some(LockStateFilter::Held) => v1::LockState::Held,
            Some(LockStateFilter::Contended) => v1::LockState::Contended,
            Some(LockStateFilter::Closed) => v1::LockState::Closed,
        };
        v1::ListLocks {
            prefix: self.prefix.clone(),
            state: state.into(),
            limit: u32::try_from(self.limit).unwrap_or(u32::MAX),
            after: self.cursor.clone().unwrap_or_default(),
        }
    }

    fn decode(request: Self::Request) -> ConvertResult<Self> {
        let state = match v1::LockState::try_from(request.state) {
            Ok(v1::LockState::Unspecified) => None,
            Ok(v1::LockState::Held) => Some(LockStateFilter::Held),
            Ok(v1::LockState::Contended) => Some(LockStateFilter::Contended),
            Ok(v1::LockState::Closed) => Some(LockStateFilter::Closed),
            Err(_) => return invalid("ListLocks.state", FieldProblem::Missing),
        };
        let cursor = match request.after.as_str() {
            "" => None,
            name => Some(parse_lock_name("ListLocks.after", name)?.to_string()),
        };
        Ok(Self {
            prefix: request.prefix,
            state,
            limit: (request.limit as usize).clamp(1, PAGE_MAX),
            cursor,
            last: None,
        })
    }

    fn access(&self) -> Access<'_> {
        Access::Filtered(&self.prefix)
    }

    fn locks_to_resolve(
        &self,
        source: &dyn QuerySource,
        visible: &NameFilter,
        count_max: usize,
    ) -> (Vec<LockName>, Self) {
        let query = self.table_query();
        let (locks, last) =
            source.read(|table| table.delegations_in_page(&query, visible, count_max));
        (
            locks,
            Self {
                last,
                ..self.clone()
            },
        )
    }

    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> Self::Output {
        let (query, last) = (self.table_query(), self.last.as_ref());
        let (items, next) = source.read(|table| table.list_visible_locks(&query, visible, last));
        let next_cursor = next.map(|name| name.to_string());
        Page { items, next_cursor }
    }

    fn shown_locks(&self, output: &Self::Output) -> Vec<LockName> {
        output.items.iter().map(|lock| lock.name.clone()).collect()
    }

    fn encode_output(output: &Self::Output) -> Self::Reply {
        let mut locks: Vec<v1::Lock> = output.items.iter().map(GetLock::encode_output).collect();
        let next = match truncate_to_bytes(&mut locks, LIST_BYTES_MAX) {
            true => locks.last().map(|lock| lock.name.clone()),
            false => output.next_cursor.clone(),
        };
        let next_after = next.unwrap_or_default();
        v1::Locks { locks, next_after }
    }

    fn decode_output(reply: Self::Reply) -> ConvertResult<Self::Output> {
        Ok(Page {
            items: decode_all(reply.locks)?,
            next_cursor: Some(reply.next_after).filter(|after| !after.is_empty()),
        })
    }

    fn shows_local_grants(&self) -> bool {
        true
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
