//! The locks that are held now, searched and sorted at the node. No index has their order, so the table is scanned in parts.

use std::cmp::Ordering;
use std::time::Duration;

use crate::name_prefix::NamePrefix;
use crate::query::{LIST_BYTES_MAX, Profile, Query, QuerySource};
use sidelock_table::Table;
use sidelock_table::claim::{ClaimSummary, Mode};
use sidelock_table::id::{LockName, Revision};
use sidelock_table::state::lock_table::{ClaimStage, Lock};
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
}

impl HeldLock {
    /// Whether the name or a text about the holder contains `text`.
    fn matches(&self, text: &str) -> bool {
        let ClaimSummary { info, identity, .. } = &self.holder;
        let own = [
            self.name.as_str(),
            info.owner.as_str(),
            info.claim_id.as_str(),
            identity,
        ];
        let apps = info.app.iter();
        let of_app = apps.flat_map(|app| [&*app.service, &*app.program, &*app.call_site]);
        own.into_iter().chain(of_app).any(|it| it.contains(text))
    }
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

    fn compare(self, one: &HeldLock, other: &HeldLock) -> Ordering {
        let (a, b) = (&one.holder, &other.holder);
        match self {
            Self::Age => one.held_for.cmp(&other.held_for),
            Self::Waiters => one.waiter_count.cmp(&other.waiter_count),
            Self::Name => one.name.cmp(&other.name),
            Self::Holder => (&a.identity, &a.info.owner).cmp(&(&b.identity, &b.info.owner)),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeldLocksView {
    pub locks: Vec<HeldLock>,
    /// The number of all locks that match, including those that are not listed.
    pub total: u64,
    /// Whether the scan has ended before the last lock.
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

fields! {
    SortKey as String: |key| key.as_str().to_owned(), |field, word| require(field, SortKey::parse(&word));
}

convert_struct!(ListHeldLocks <=> v1::HeldLocksQuery {
    search,
    sort,
    is_descending: descending,
    limit;
    unsent after, parts_read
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
        match self.sort == SortKey::Waiters && self.is_descending {
            true => table.delegated_locks(visible, PAGE_MAX).0,
            false => Vec::new(),
        }
    }

    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> Self::Output {
        let age = |revision| source.min_age(revision);
        let after = self.after.as_ref();
        let (mut locks, next) = source.read(|table| held_locks(table, visible, after, &age));
        locks.retain(|lock| lock.matches(&self.search));
        let total = locks.len() as u64;
        self.keep_first(&mut locks);
        let is_last = self.parts_read + 1 == SCAN_LOCKS_MAX / PART_LOCKS_MAX;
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

/// The held locks of one part, and the cursor of the next part. `age` returns a lower bound for
/// the time since a revision.
fn held_locks(
    table: &Table,
    visible: &NameFilter,
    after: Option<&LockName>,
    age: &dyn Fn(Revision) -> Duration,
) -> (Vec<HeldLock>, Option<LockName>) {
    let (mut held, mut last, mut read) = (Vec::new(), None::<&LockName>, 0);
    for (name, lock) in table.visible_locks(visible, after) {
        if read >= PART_LOCKS_MAX {
            return (held, last.cloned());
        }
        read += lock.holders.len().clamp(1, HOLDERS_SHOWN_MAX);
        held.extend(held_lock(table, name, lock, age));
        last = Some(name);
    }
    (held, None)
}

fn held_lock(
    table: &Table,
    name: &LockName,
    lock: &Lock,
    age: &dyn Fn(Revision) -> Duration,
) -> Option<HeldLock> {
    let holders = lock.holders.claims().take(HOLDERS_SHOWN_MAX);
    let claim = *holders.min_by_key(|claim| match &table.claim(**claim)?.stage {
        ClaimStage::Holding { tokens, .. } => tokens.first().copied(),
        ClaimStage::Waiting { .. } => None,
    })?;
    let local_holder = table.local_holder(claim);
    Some(HeldLock {
        name: name.clone(),
        mode: table.mode_of(claim, name)?,
        is_delegated: local_holder.is_none() && table.is_delegated(claim),
        holder: local_holder.unwrap_or_else(|| table.claim_summary(claim)),
        holder_count: u32::try_from(lock.holders.len()).unwrap_or(u32::MAX),
        held_for: table.hold_time(claim, age),
        waiter_count: u32::try_from(lock.queue.len()).unwrap_or(u32::MAX),
    })
}
