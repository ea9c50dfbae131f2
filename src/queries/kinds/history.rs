//! The history of one lock, and of all locks.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use crate::name_prefix::{NamePrefix, SHARED_PREFIXES_MAX};
use crate::query::{Access, LIST_BYTES_MAX, Query, QuerySource, Scope};
use sidelock_table::duration::{millis, millis_u32};
use sidelock_table::id::{LockName, Revision};
use sidelock_table::state::lock_table::HistoryEvent;
use sidelock_table::views::locks::{
    Consistency, HistoryPage, HistoryQuery, HistorySource, HistoryView, ListQuery, PAGE_MAX,
};
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::convert::error::{
    ConvertResult, FieldProblem, decode_all, encode_all, invalid, parse_lock_name,
};
use sidelock_wire::{truncate_to_bytes, v1};

/// A page of a lock's history, newest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetHistory {
    pub name: LockName,
    pub before: Option<Revision>,
    pub limit: usize,
}

impl Query for GetHistory {
    type Output = HistoryPage;
    type Request = v1::GetHistory;
    type Reply = v1::History;

    fn scope(&self) -> Scope<'_> {
        Scope::HistoryOf(&self.name)
    }

    /// A sidecar has no cache of the history: it always reads the most current one that it can get.
    fn consistency(&self, _requested: Consistency) -> Consistency {
        Consistency::Available
    }

    fn items_max(&self) -> Option<usize> {
        Some(self.limit)
    }

    fn add_prefix(mut self, prefix: &NamePrefix) -> Option<Self> {
        self.name = prefix.add(&self.name).ok()?;
        Some(self)
    }

    fn encode(&self) -> Self::Request {
        v1::GetHistory {
            name: self.name.to_string(),
            limit: u32::try_from(self.limit).unwrap_or(u32::MAX),
            before: self.before.unwrap_or_default().0,
        }
    }

    fn decode(request: Self::Request) -> ConvertResult<Self> {
        Ok(Self {
            name: parse_lock_name("GetHistory.name", &request.name)?,
            before: (request.before > 0).then_some(Revision(request.before)),
            limit: (request.limit as usize).clamp(1, PAGE_MAX),
        })
    }

    fn run(&self, source: &dyn QuerySource, _visible: &NameFilter) -> Self::Output {
        let ((mut records, next), dropped_up_to) = source.read(|table| {
            let page = table.lock_history(&self.name, self.before, self.limit);
            (page, table.lock_history_gap(&self.name))
        });
        source.fill_times(&mut records);
        page_of(records, next, dropped_up_to)
    }

    fn redact(&self, output: &mut Self::Output, visible: &NameFilter) {
        redact_records(&mut output.records, visible);
    }

    fn encode_output(output: &Self::Output) -> Self::Reply {
        let mut records: Vec<v1::HistoryRecord> = encode_all(&output.records);
        let next_before = match truncate_to_bytes(&mut records, LIST_BYTES_MAX) {
            true => records.last().map_or(0, |record| record.revision),
            false => output.next().unwrap_or_default().0,
        };
        v1::History {
            records,
            next_before,
            dropped_up_to: output.dropped_up_to.0,
        }
    }

    fn decode_output(reply: Self::Reply) -> ConvertResult<Self::Output> {
        let next = (reply.next_before > 0).then_some(Revision(reply.next_before));
        let dropped_up_to = Revision(reply.dropped_up_to);
        Ok(page_of(decode_all(reply.records)?, next, dropped_up_to))
    }

    fn shows_local_grants(&self) -> bool {
        true
    }

    fn strip_prefix(output: &mut Self::Output, prefix: &NamePrefix) {
        strip_records(&mut output.records, prefix);
    }

    /// Revisions of a lock increase across moves, so one cursor fits all clusters.
    fn merge(&self, one: Self::Output, other: Self::Output) -> Self::Output {
        let dropped_up_to = one.dropped_up_to.max(other.dropped_up_to);
        // A cluster may have ended its search early, even without a record. Older records belong to the next page.
        let searched_to = one.next().max(other.next());
        let mut records = one.records;
        records.extend(other.records);
        records.retain(|view| Some(view.revision) >= searched_to);
        records.sort_by_key(|view| Reverse(view.revision));
        let is_cut = records.len() > self.limit;
        records.truncate(self.limit);
        let last = records.last().filter(|_| is_cut).map(|it| it.revision);
        let next = last.or(searched_to);
        page_of(records, next, dropped_up_to)
    }
}

/// A page of the history of all locks, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListHistory {
    pub query: HistoryQuery,
    /// Leaves out records that are certainly older than this.
    pub since: Option<Duration>,
    /// How long to wait for the first record.
    pub wait: Duration,
}

impl Query for ListHistory {
    type Output = HistoryPage;
    type Request = v1::ListHistory;
    type Reply = v1::History;

    /// Each cluster numbers its records by itself, so a reader can follow only one of them.
    fn scope(&self) -> Scope<'_> {
        Scope::OneCluster
    }

    /// As for [`GetHistory`].
    fn consistency(&self, _requested: Consistency) -> Consistency {
        Consistency::Available
    }

    fn wait(&self) -> Duration {
        match self.query.source {
            HistorySource::Table => self.wait,
            HistorySource::Attempts => Duration::ZERO,
        }
    }

    fn set_wait(&mut self, wait: Duration) {
        self.wait = wait;
    }

    fn items_max(&self) -> Option<usize> {
        Some(self.query.limit)
    }

    fn add_prefix(mut self, prefix: &NamePrefix) -> Option<Self> {
        let query = &mut self.query;
        query.shared_prefixes = prefix.shared_under(&query.prefix);
        query.prefix.insert_str(0, prefix.before(&query.prefix));
        Some(self)
    }

    fn encode(&self) -> Self::Request {
        v1::ListHistory {
            prefix: self.query.prefix.clone(),
            shared_prefixes: self.query.shared_prefixes.clone(),
            limit: u32::try_from(self.query.limit).unwrap_or(u32::MAX),
            after: self.query.after.0,
            attempts: self.query.source == HistorySource::Attempts,
            since_ms: self.since.map_or(0, |since| millis(since).max(1)),
            wait_ms: millis_u32(self.wait),
        }
    }

    fn decode(request: Self::Request) -> ConvertResult<Self> {
        if request.shared_prefixes.len() > SHARED_PREFIXES_MAX {
            return invalid("ListHistory.shared_prefixes", FieldProblem::Length);
        }
        let query = HistoryQuery {
            source: match request.attempts {
                true => HistorySource::Attempts,
                false => HistorySource::Table,
            },
            prefix: request.prefix,
            shared_prefixes: request.shared_prefixes,
            after: Revision(request.after),
            limit: (request.limit as usize).clamp(1, PAGE_MAX),
        };
        Ok(Self {
            query,
            since: (request.since_ms > 0).then(|| Duration::from_millis(request.since_ms)),
            wait: Duration::from_millis(request.wait_ms.into()),
        })
    }

    fn access(&self) -> Access<'_> {
        Access::Filtered(&self.query.prefix)
    }

    /// The first page gets the local claims of some locks under the prefix.
    fn locks_to_resolve(
        &self,
        source: &dyn QuerySource,
        visible: &NameFilter,
        _count_max: usize,
    ) -> (Vec<LockName>, Self) {
        if self.query.after != Revision(0) || self.query.source != HistorySource::Table {
            return (Vec::new(), self.clone());
        }
        let visible = &visible.intersection(&NameFilter::new(self.query.prefixes()));
        let list = ListQuery {
            prefix: String::new(),
            state: None,
            limit: PAGE_MAX,
            after: None,
        };
        let (locks, _) = source.read(|table| table.delegations_in_page(&list, visible, PAGE_MAX));
        (locks, self.clone())
    }

    fn run(&self, source: &dyn QuerySource, _visible: &NameFilter) -> Self::Output {
        let mut query = self.query.clone();
        if let Some(age) = self.since {
            let older = source.newest_older_than(query.source, age);
            query.after = query.after.max(older.unwrap_or_default());
        }
        if query.source == HistorySource::Attempts {
            return source.attempts_after(&query);
        }
        let mut page = source.read(|table| table.history_after(&query));
        source.fill_times(&mut page.records);
        page
    }

    /// Also removes the records without a readable lock under the prefix.
    fn redact(&self, output: &mut Self::Output, visible: &NameFilter) {
        redact_records(&mut output.records, visible);
        output
            .records
            .retain(|view| self.query.selects(&view.record));
    }

    fn encode_output(output: &Self::Output) -> Self::Reply {
        GetHistory::encode_output(output)
    }

    fn decode_output(reply: Self::Reply) -> ConvertResult<Self::Output> {
        GetHistory::decode_output(reply)
    }

    fn is_news(&self, output: &Self::Output) -> bool {
        !output.records.is_empty() || output.has_more
    }

    fn strip_prefix(output: &mut Self::Output, prefix: &NamePrefix) {
        strip_records(&mut output.records, prefix);
    }

    fn merge(&self, one: Self::Output, _other: Self::Output) -> Self::Output {
        one
    }
}

fn page_of(
    records: Vec<HistoryView>,
    next: Option<Revision>,
    dropped_up_to: Revision,
) -> HistoryPage {
    let last = records.last().map(|record| record.revision);
    HistoryPage {
        up_to: next.or(last).unwrap_or_default(),
        dropped_up_to,
        has_more: next.is_some(),
        records,
    }
}

pub(super) fn strip_records(records: &mut [HistoryView], prefix: &NamePrefix) {
    for view in records {
        for lock in Arc::make_mut(&mut view.record.locks) {
            lock.name = prefix.strip(&lock.name);
        }
    }
}

/// Removes the names that the caller may not read. They appear because one claim can cover several locks.
pub(super) fn redact_records(records: &mut [HistoryView], visible: &NameFilter) {
    for view in records {
        let record = &mut view.record;
        let names = record.locks.iter().map(|lock| &lock.name);
        let is_shown: Vec<bool> = names.map(|name| visible.contains(name)).collect();
        let hidden = is_shown.iter().filter(|visible| !**visible).count();
        if hidden > 0 {
            view.hidden_lock_count = u32::try_from(hidden).unwrap_or(u32::MAX);
            record.locks = filter_visible(&record.locks, &is_shown);
        }
        match &mut record.event {
            HistoryEvent::Granted { tokens } | HistoryEvent::Ended { tokens, .. } => {
                if hidden > 0 {
                    *tokens = filter_visible(tokens, &is_shown);
                }
            }
            HistoryEvent::LeftQueue { cycle, .. } | HistoryEvent::Deadlocked { cycle } => {
                let edges = cycle.iter();
                let edges = edges.filter(|edge| visible.contains(&edge.lock));
                *cycle = edges.cloned().collect();
            }
            HistoryEvent::Queued | HistoryEvent::BreakRequested { .. } => {}
        }
    }
}

fn filter_visible<T: Clone>(items: &Arc<[T]>, visible: &[bool]) -> Arc<[T]> {
    let items = items.iter().zip(visible);
    items
        .filter(|(_, visible)| **visible)
        .map(|(item, _)| item.clone())
        .collect()
}
