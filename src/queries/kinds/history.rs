//! The history of one lock, and of all locks.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use crate::name_prefix::{NamePrefix, SHARED_PREFIXES_MAX};
use crate::query::{LIST_BYTES_MAX, Profile, Query, QuerySource, Scope};
use sidelock_table::Table;
use sidelock_table::duration::{millis, millis_u32};
use sidelock_table::id::{LockName, Revision};
use sidelock_table::state::lock_table::HistoryEvent;
use sidelock_table::views::locks::{
    Consistency, HistoryPage, HistoryQuery, HistorySource, HistoryView, ListQuery, PAGE_MAX,
};
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::convert::error::{ConvertResult, FieldProblem, invalid};
use sidelock_wire::convert::{Field, page_limit, zero_if_none};
use sidelock_wire::{convert_struct, truncate_to_bytes, v1};

/// A page of a lock's history, newest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetHistory {
    pub name: LockName,
    pub before: Option<Revision>,
    pub limit: usize,
}

convert_struct!(GetHistory <=> v1::GetHistory { name, before as zero_if_none, limit as page_limit });

impl Query for GetHistory {
    type Output = HistoryPage;
    type Reply = v1::History;

    fn profile(&self) -> Profile<'_> {
        Profile {
            scope: Scope::HistoryOf(&self.name),
            items_max: Some(self.limit),
            ..Profile::of_lock(&self.name)
        }
    }

    fn add_prefix(mut self, prefix: &NamePrefix) -> Option<Self> {
        self.name = prefix.add(&self.name).ok()?;
        Some(self)
    }

    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> Self::Output {
        let ((mut records, next), dropped_up_to) = source.read(|table| {
            let page = table.lock_history(&self.name, self.before, self.limit);
            (page, table.lock_history_gap(&self.name))
        });
        source.fill_times(&mut records);
        redact_records(&mut records, visible);
        HistoryPage::new(records, next, dropped_up_to)
    }

    fn shorten(reply: &mut Self::Reply) {
        if truncate_to_bytes(&mut reply.records, LIST_BYTES_MAX) {
            reply.next_before = reply.records.last().map_or(0, |record| record.revision);
        }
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
        HistoryPage::new(records, next, dropped_up_to)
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

impl ListHistory {
    pub(crate) fn wait(&self) -> Duration {
        match self.query.source {
            HistorySource::Table => self.wait,
            HistorySource::Attempts => Duration::ZERO,
        }
    }

    pub fn is_news(&self, output: &HistoryPage) -> bool {
        !output.records.is_empty() || output.has_more
    }
}

impl Field<v1::ListHistory> for ListHistory {
    fn encode(&self) -> v1::ListHistory {
        v1::ListHistory {
            prefix: self.query.prefix.clone(),
            shared_prefixes: self.query.shared_prefixes.clone(),
            limit: page_limit::encode(&self.query.limit),
            after: self.query.after.0,
            attempts: self.query.source == HistorySource::Attempts,
            since_ms: self.since.map_or(0, |since| millis(since).max(1)),
            wait_ms: millis_u32(self.wait),
        }
    }

    fn decode(_: &'static str, request: v1::ListHistory) -> ConvertResult<Self> {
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
            limit: page_limit::decode("ListHistory.limit", request.limit)?,
        };
        Ok(Self {
            query,
            since: (request.since_ms > 0).then(|| Duration::from_millis(request.since_ms)),
            wait: Duration::from_millis(request.wait_ms.into()),
        })
    }
}

impl Query for ListHistory {
    type Output = HistoryPage;
    type Reply = v1::History;

    fn profile(&self) -> Profile<'_> {
        Profile {
            // Each cluster numbers its records by itself, so a reader can follow only one of them.
            scope: Scope::OneCluster,
            // A sidecar has no cache of the history: it always reads the most current one that it can get.
            consistency: Some(Consistency::Available),
            items_max: Some(self.query.limit),
            ..Profile::of_prefix(&self.query.prefix)
        }
    }

    fn add_prefix(mut self, prefix: &NamePrefix) -> Option<Self> {
        let query = &mut self.query;
        query.shared_prefixes = prefix.shared_under(&query.prefix);
        query.prefix.insert_str(0, prefix.before(&query.prefix));
        Some(self)
    }

    /// The first page gets the local claims of some locks under the prefix.
    fn locks_to_resolve(
        &mut self,
        table: &Table,
        visible: &NameFilter,
        _count_max: usize,
    ) -> Vec<LockName> {
        if self.query.after != Revision(0) || self.query.source != HistorySource::Table {
            return Vec::new();
        }
        let visible = &visible.intersection(&NameFilter::new(self.query.prefixes()));
        let list = ListQuery {
            prefix: String::new(),
            state: None,
            limit: PAGE_MAX,
            after: None,
        };
        table.delegations_in_page(&list, visible, PAGE_MAX).0
    }

    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> Self::Output {
        let mut query = self.query.clone();
        if let Some(age) = self.since {
            let older = source.newest_older_than(query.source, age);
            query.after = query.after.max(older.unwrap_or_default());
        }
        let mut page = match query.source {
            HistorySource::Attempts => source.attempts_after(&query),
            HistorySource::Table => {
                let mut page = source.read(|table| table.history_after(&query));
                source.fill_times(&mut page.records);
                page
            }
        };
        redact_records(&mut page.records, visible);
        // A record may have no readable lock under the prefix.
        page.records.retain(|view| query.selects(&view.record));
        page
    }

    fn shorten(reply: &mut Self::Reply) {
        GetHistory::shorten(reply);
    }

    fn strip_prefix(output: &mut Self::Output, prefix: &NamePrefix) {
        strip_records(&mut output.records, prefix);
    }

    fn merge(&self, one: Self::Output, _other: Self::Output) -> Self::Output {
        one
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
