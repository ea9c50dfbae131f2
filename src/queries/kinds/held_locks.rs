//! The locks that are held now, searched and sorted at the node. No index has their order, so the table is scanned in parts.

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use crate::name_prefix::NamePrefix;
use crate::query::{LIST_BYTES_MAX, Profile, Query, QuerySource};
use sidelock_table::Table;
use sidelock_table::claim::{ClaimSummary, Mode};
use sidelock_table::id::{ClaimRef, LockName, OwnerId, Revision};
use sidelock_table::state::lock_table::Lock;
use sidelock_table::views::locks::{HOLDERS_SHOWN_MAX, PAGE_MAX};
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::convert::error::require;
use sidelock_wire::convert::micros;
use sidelock_wire::{convert_struct, fields, truncate_to_bytes, v1};

/// How many locks or holders one part of a scan reads. The node applies no command meanwhile.
pub const PART_LOCKS_MAX: usize = 2_500;
/// How many locks a scan reads in all. It must end before a sidecar gives up on the node.
const SCAN_LOCKS_MAX: usize = 250_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldLock {
    pub name: LockName,
    pub mode: Mode,
    /// The holder that was granted first, among the first [`HOLDERS_SHOWN_MAX`].
    pub holder: ClaimSummary,
    pub holder_count: u32,
    /// How long `holder` has held the lock, at least.
    pub held_for: Duration,
    pub waiter_count: u32,
    /// The holder is a delegation whose sidecar has not reported whether it is in use.
    pub is_delegated: bool,
    /// The most that is left of the lease of a durable `holder`, in milliseconds.
    pub lease_left_ms: Option<u32>,
}

/// The value of a [`SortKey`] for one lock.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum SortValue<'a> {
    Age(Duration),
    Waiters(usize),
    Name(&'a LockName),
    Holder(Arc<str>, OwnerId),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SortKey {
    Age,
    Waiters,
    Name,
    /// The sidecar, then the owner.
    Holder,
}

impl SortKey {
    /// The name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Age => "age",
            Self::Waiters => "waiters",
            Self::Name => "name",
            Self::Holder => "holder",
        }
    }

    pub fn parse(word: &str) -> Option<Self> {
        let all = [Self::Age, Self::Waiters, Self::Name, Self::Holder];
        all.into_iter().find(|key| key.as_str() == word)
    }

    fn value_of(self, lock: &HeldLock) -> SortValue<'_> {
        let ClaimSummary { identity, info, .. } = &lock.holder;
        match self {
            Self::Age => SortValue::Age(lock.held_for),
            Self::Waiters => SortValue::Waiters(lock.waiter_count as usize),
            Self::Name => SortValue::Name(&lock.name),
            Self::Holder => SortValue::Holder(identity.clone(), info.owner.clone()),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldLocksView {
    pub locks: Vec<HeldLock>,
    /// The number of all locks that match, including those that are not listed.
    pub total: u64,
    /// Whether the scan has ended before the last lock, or has missed local waiters.
    pub truncated: bool,
    /// Where the node continues its scan.
    pub next_part: Option<LockName>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListHeldLocks {
    search: String,
    sort: SortKey,
    is_descending: bool,
    limit: u32,
    /// The last lock that earlier parts have read.
    after: Option<LockName>,
    /// Not including this one.
    parts_read: usize,
    /// Whether the node has left delegations unresolved that may hide waiters.
    is_incomplete: bool,
}

impl ListHeldLocks {
    pub fn new(search: String, sort: SortKey, is_descending: bool, limit: u32) -> Self {
        Self {
            search,
            sort,
            is_descending,
            limit,
            after: None,
            parts_read: 0,
            is_incomplete: false,
        }
    }

    fn rows_max(&self) -> usize {
        PAGE_MAX.min(self.limit as usize)
    }

    fn compare(&self, one: (&SortValue, &LockName), other: (&SortValue, &LockName)) -> Ordering {
        let order = match self.is_descending {
            true => other.0.cmp(one.0),
            false => one.0.cmp(other.0),
        };
        order.then_with(|| one.1.cmp(other.1))
    }

    fn keep_first(&self, locks: &mut Vec<HeldLock>) {
        // The stable sort merges two sorted lists in linear time.
        locks.sort_by(|one, other| {
            let (a, b) = (self.sort.value_of(one), self.sort.value_of(other));
            self.compare((&a, &one.name), (&b, &other.name))
        });
        locks.truncate(self.rows_max());
        locks.shrink_to_fit();
    }

    /// Builds only the rows that can be shown, in no order. In a large table, each row costs a dozen cache misses.
    fn read_part(
        &self,
        table: &Table,
        visible: &NameFilter,
        age: RevisionAge<'_>,
    ) -> HeldLocksView {
        let (mut found, next) = scan_part(table, visible, self.after.as_ref());
        if !self.search.is_empty() || matches!(self.sort, SortKey::Age | SortKey::Holder) {
            // In this order, one lookup of a claim finds most of its path in the CPU's cache.
            found.sort_unstable_by_key(|lock| lock.first_holder);
        }
        found.retain(|lock| lock.matches(table, &self.search));
        let ranked = found
            .iter()
            .map(|it| (it.sort_value(table, self.sort, age), it));
        let mut ranked = Vec::from_iter(ranked);
        if ranked.len() > self.rows_max() {
            ranked.select_nth_unstable_by(self.rows_max(), |(a, one), (b, other)| {
                self.compare((a, one.name), (b, other.name))
            });
        }
        let first = ranked.iter().take(self.rows_max());
        let is_last = self.parts_read + 1 == SCAN_LOCKS_MAX / PART_LOCKS_MAX;
        HeldLocksView {
            locks: first.filter_map(|(_, it)| it.row(table, age)).collect(),
            total: found.len() as u64,
            truncated: is_last && next.is_some() || self.is_incomplete,
            next_part: next.filter(|_| !is_last),
        }
    }
}

fields! {
    SortKey as String: |key| key.as_str().to_owned(), |field, word| require(field, SortKey::parse(&word));
}

convert_struct!(ListHeldLocks <=> v1::HeldLocksQuery {
    search,
    sort,
    is_descending: descending,
    limit;
    unsent after, parts_read, is_incomplete
});

convert_struct!(HeldLocksView <=> v1::HeldLocks { locks, total, truncated; unsent next_part });

convert_struct!(HeldLock <=> v1::HeldLock {
    name,
    mode: mode + permits + limit,
    holder,
    holder_count,
    held_for: held_us as micros,
    waiter_count,
    is_delegated,
    lease_left_ms,
});

impl Query for ListHeldLocks {
    type Output = HeldLocksView;
    type Reply = v1::HeldLocks;

    fn profile(&self) -> Profile<'_> {
        Profile {
            items_max: Some(self.limit as usize),
            ..Profile::of_prefix("")
        }
    }

    /// Any delegated lock may have the most waiters.
    fn locks_to_resolve(
        &mut self,
        table: &Table,
        visible: &NameFilter,
        _count_max: usize,
    ) -> Vec<LockName> {
        if self.sort != SortKey::Waiters || !self.is_descending {
            return Vec::new();
        }
        let (locks, is_incomplete) = table.delegated_locks(visible, PAGE_MAX);
        self.is_incomplete = is_incomplete;
        locks
    }

    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> Self::Output {
        let age = |revision| source.min_age(revision);
        let mut part = source.read(|table| {
            let mut part = self.read_part(table, visible, &age);
            for lock in &mut part.locks {
                lock.lease_left_ms =
                    table.lease_left_ms(lock.holder.claim, |at| source.lease_age(at));
            }
            part
        });
        self.keep_first(&mut part.locks);
        part
    }

    fn next_part(&self, output: &Self::Output) -> Option<Self> {
        Some(Self {
            after: Some(output.next_part.clone()?),
            parts_read: self.parts_read + 1,
            ..self.clone()
        })
    }

    fn shown_locks(&self, output: &Self::Output) -> Vec<LockName> {
        output.locks.iter().map(|lock| lock.name.clone()).collect()
    }

    fn shorten(reply: &mut Self::Reply) {
        truncate_to_bytes(&mut reply.locks, LIST_BYTES_MAX);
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

/// A lower bound for the time since a revision.
type RevisionAge<'a> = &'a dyn Fn(Revision) -> Duration;

/// What a scan knows of a held lock before it looks up the holder.
struct ScannedLock<'a> {
    name: &'a LockName,
    lock: &'a Lock,
    first_holder: ClaimRef,
}

/// The held locks of one part, and the cursor of the next part.
fn scan_part<'a>(
    table: &'a Table,
    visible: &'a NameFilter,
    after: Option<&'a LockName>,
) -> (Vec<ScannedLock<'a>>, Option<LockName>) {
    let (mut held, mut last, mut read) = (Vec::new(), None::<&LockName>, 0);
    for (name, lock) in table.visible_locks(visible, after) {
        if read >= PART_LOCKS_MAX {
            return (held, last.cloned());
        }
        read += lock.holders.len().clamp(1, HOLDERS_SHOWN_MAX);
        let holders = lock.holders.entries().take(HOLDERS_SHOWN_MAX);
        if let Some(first) = holders.min_by_key(|holder| holder.token) {
            held.push(ScannedLock {
                name,
                lock,
                first_holder: first.claim,
            });
        }
        last = Some(name);
    }
    (held, None)
}

impl ScannedLock<'_> {
    fn holder(&self, table: &Table) -> ClaimSummary {
        let local_holder = table.local_holder(self.first_holder);
        local_holder.unwrap_or_else(|| table.claim_summary(self.first_holder))
    }

    /// Whether the name or a text about the holder contains `text`.
    fn matches(&self, table: &Table, text: &str) -> bool {
        if text.is_empty() || self.name.as_str().contains(text) {
            return true;
        }
        let ClaimSummary { info, identity, .. } = &self.holder(table);
        let own = [info.owner.as_str(), info.claim_id.as_str(), identity];
        let apps = info.app.iter();
        let of_app = apps.flat_map(|app| [&*app.service, &*app.program, &*app.call_site]);
        own.into_iter().chain(of_app).any(|it| it.contains(text))
    }

    fn sort_value(&self, table: &Table, key: SortKey, age: RevisionAge<'_>) -> SortValue<'_> {
        match key {
            SortKey::Age => SortValue::Age(table.hold_time(self.first_holder, age)),
            SortKey::Waiters => SortValue::Waiters(self.lock.queue.len()),
            SortKey::Name => SortValue::Name(self.name),
            SortKey::Holder => {
                let holder = self.holder(table);
                SortValue::Holder(holder.identity, holder.info.owner)
            }
        }
    }

    fn row(&self, table: &Table, age: RevisionAge<'_>) -> Option<HeldLock> {
        let claim = self.first_holder;
        Some(HeldLock {
            name: self.name.clone(),
            mode: table.mode_of(claim, self.name)?,
            is_delegated: table.is_delegated(claim) && table.local_holder(claim).is_none(),
            holder: self.holder(table),
            lease_left_ms: None,
            holder_count: u32::try_from(self.lock.holders.len()).unwrap_or(u32::MAX),
            held_for: table.hold_time(claim, age),
            waiter_count: u32::try_from(self.lock.queue.len()).unwrap_or(u32::MAX),
        })
    }
}
