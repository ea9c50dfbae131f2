//! The last known state of locks, for the time in which no cluster node answers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use crate::service::{Page, ReadResult};
use sidelock_platform::clock::Instant;
use sidelock_platform::memory_budget::{MemoryBudget, MemoryUse, Reservation};
use sidelock_queries::locks::{GetLock, ListLocks};
use sidelock_queries::{AnyOutput, AnyQuery};
use sidelock_table::claim::Mode;
use sidelock_table::id::LockName;
use sidelock_table::views::locks::{LockStateFilter, LockView};

/// The cache has at most this many locks, which need some 2 MB. The one that was read longest ago is removed first.
pub const CACHED_LOCKS_MAX: usize = 4_096;

/// The cache also has at most this part of the memory budget.
const BUDGET_DIVISOR: usize = 16;
/// Holders of one lock are cached up to this size, but always at least one.
const HOLDERS_BYTES_MAX: usize = 16 << 10;

/// Locks by their names in the cluster.
#[derive(Debug)]
pub struct ReadCache {
    locks: BTreeMap<LockName, CachedLock>,
    by_age: BTreeSet<(Instant, LockName)>,
    memory: Reservation,
}

#[derive(Debug)]
struct CachedLock {
    read_at: Instant,
    view: LockView,
}

impl ReadCache {
    pub fn new(memory: &MemoryBudget) -> Self {
        Self {
            locks: BTreeMap::new(),
            by_age: BTreeSet::new(),
            memory: memory.charge(MemoryUse::Caches, 0),
        }
    }

    /// Stores the locks that a node's output shows.
    pub fn insert_output(&mut self, now: Instant, read: &ReadResult<AnyOutput>) {
        let read_at = Instant::from_boot(now.since_boot().saturating_sub(read.age));
        let page = read.value.get::<ListLocks>();
        let listed = page.into_iter().flat_map(|page| &page.items);
        for view in listed.chain(read.value.get::<GetLock>()) {
            self.insert(view, read_at);
        }
    }

    /// Answers a query for the state of locks. `own` returns what this sidecar knows of a lock that its claims hold.
    pub fn answer(
        &self,
        now: Instant,
        query: &AnyQuery,
        own: impl FnOnce(&LockName) -> Option<ReadResult<LockView>>,
    ) -> Option<ReadResult<AnyOutput>> {
        if let Some(list) = query.get::<ListLocks>() {
            let after = list.cursor.as_deref().unwrap_or_default();
            let page = self.locks(&list.prefix, list.state, list.limit, after, now)?;
            return Some(page.map(AnyOutput::new::<ListLocks>));
        }
        let name = &query.get::<GetLock>()?.name;
        let cached = self.lock(name, now);
        let read = match own(name) {
            Some(own) => merge_cached_view(own, cached),
            None => cached?,
        };
        Some(read.map(AnyOutput::new::<GetLock>))
    }

    /// Stores the state that a lock had at this time.
    pub fn insert(&mut self, view: &LockView, at: Instant) {
        if self
            .locks
            .get(&view.name)
            .is_some_and(|cached| cached.read_at > at)
        {
            return; // an older response that took longer
        }
        let mut bytes = 0;
        let fits = view.holders.iter().take_while(|holder| {
            let texts = holder.metadata.iter().map(|(k, v)| k.len() + v.len());
            let value = holder.value.as_ref().map_or(0, |value| value.len());
            bytes += texts.sum::<usize>() + value + 256;
            bytes <= HOLDERS_BYTES_MAX
        });
        let fits = fits.count().max(1);
        let cached = CachedLock {
            read_at: at,
            view: LockView {
                name: view.name.clone(),
                holders: view.holders.iter().take(fits).cloned().collect(),
                queue: view.queue.clone(),
                ..*view
            },
        };
        self.memory.grow(cached.view.footprint());
        if let Some(before) = self.locks.insert(view.name.clone(), cached) {
            self.by_age.remove(&(before.read_at, view.name.clone()));
            self.memory.shrink(before.view.footprint());
        }
        self.by_age.insert((at, view.name.clone()));
        let bytes_max = self.memory.budget().share(BUDGET_DIVISOR);
        while (self.locks.len() > CACHED_LOCKS_MAX || self.memory.bytes() > bytes_max)
            && let Some((_, oldest)) = self.by_age.pop_first()
            && let Some(removed) = self.locks.remove(&oldest)
        {
            self.memory.shrink(removed.view.footprint());
        }
    }

    /// The last known state of a lock.
    pub fn lock(&self, name: &LockName, now: Instant) -> Option<ReadResult<LockView>> {
        let cached = self.locks.get(name)?;
        Some(stale_result(cached.view.clone(), now.since(cached.read_at)))
    }

    /// The last known state of locks in use, by name. The age is that of the oldest.
    pub fn locks(
        &self,
        prefix: &str,
        state: Option<LockStateFilter>,
        limit: usize,
        after: &str,
        now: Instant,
    ) -> Option<ReadResult<Page<LockView>>> {
        let from = if after < prefix {
            Bound::Included(prefix)
        } else {
            Bound::Excluded(after)
        };
        let mut found = self
            .locks
            .range::<str, _>((from, Bound::Unbounded))
            .take_while(|(name, _)| name.as_str().starts_with(prefix))
            .filter(|(_, cached)| cached.view.matches_state(state));
        let mut items = Vec::new();
        let mut age = None;
        for (_, cached) in found.by_ref().take(limit) {
            age = age.max(Some(now.since(cached.read_at)));
            items.push(cached.view.clone());
        }
        let last = items.last().map(|view| view.name.to_string());
        let next_cursor = last.filter(|_| found.next().is_some());
        Some(stale_result(Page { items, next_cursor }, age?))
    }
}

/// Combines this sidecar's own claims, which are current, with the last known claims of others.
fn merge_cached_view(
    own: ReadResult<LockView>,
    cached: Option<ReadResult<LockView>>,
) -> ReadResult<LockView> {
    let Some(mut view) = cached else {
        return own;
    };
    let own_session = own.value.holders.first().map(|one| one.claim.session);
    let is_exclusive = own
        .value
        .holders
        .iter()
        .any(|one| one.mode == Mode::Exclusive);
    let others = view.value.holders.drain(..);
    let others = others.filter(|one| !is_exclusive && Some(one.claim.session) != own_session);
    let holders: Vec<_> = own.value.holders.into_iter().chain(others).collect();
    view.value.holder_count = u32::try_from(holders.len()).unwrap_or(u32::MAX);
    view.value.holders = holders;
    view.value.revision = view.value.revision.max(own.value.revision);
    view
}

fn stale_result<T>(value: T, age: Duration) -> ReadResult<T> {
    ReadResult {
        value,
        linearizable: false,
        age,
        missing_clusters: Vec::new(),
    }
}
