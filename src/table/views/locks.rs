//! Copies of locks, queues and history for readers. Every read looks at a limited number of objects.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use super::name_filter::NameFilter;
use crate::claim::{ClaimInfo, Mode};
use crate::id::{ClaimRef, LockName, Revision, Token};
use crate::state::lock_table::{ClaimStage, HistoryEvent, HistoryRecord, Lock, Table};
use sidelock_mutants::{self as mutants, Mutant};

/// How many locks or records one page of a list has at most.
pub const PAGE_MAX: usize = 1_000;
/// How many waiters a [`LockView`] lists.
pub const QUEUE_SHOWN_MAX: usize = 100;
/// How many holders a [`LockView`] lists.
pub const HOLDERS_SHOWN_MAX: usize = 1_000;
/// How many locks or records one read passes before it returns a cursor.
pub const SCAN_MAX: usize = 10_000;

/// The age of an answer whose server has not heard from a leader since it started.
pub const UNKNOWN_AGE_MS: u32 = u32::MAX;

/// A page of locks ends with the one that reaches this size in memory.
const PAGE_BYTES_MAX: usize = 2 << 20;

/// The state of one lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockView {
    pub name: LockName,
    /// The first holders.
    pub holders: Vec<HolderView>,
    /// The number of all holders.
    pub holder_count: u32,
    /// The first waiters, in order.
    pub queue: Vec<WaiterView>,
    /// The number of all waiters.
    pub waiter_count: u32,
    /// The whole lock-delay in milliseconds, if the lock is closed because its holder died.
    pub lock_delay_ms: Option<u32>,
    /// The revision of the last visible change. For a forgotten lock, that of the whole table.
    pub revision: Revision,
}

impl LockView {
    /// An estimate of its memory.
    pub fn footprint(&self) -> usize {
        const VIEW_BYTES: usize = 160;
        const CLAIM_BYTES: usize = 320;
        const METADATA_ENTRY_BYTES: usize = 96;
        let holders = self.holders.iter().map(|holder| {
            let pairs = holder.metadata.iter();
            let pairs = pairs.map(|(key, text)| METADATA_ENTRY_BYTES + key.len() + text.len());
            let value = holder.value.as_deref().map_or(0, str::len);
            holder.info.text_bytes() + holder.identity.len() + pairs.sum::<usize>() + value
        });
        let waiters = self.queue.iter();
        let waiters = waiters.map(|waiter| waiter.info.text_bytes() + waiter.identity.len());
        let claims = holders.chain(waiters).map(|bytes| CLAIM_BYTES + bytes);
        VIEW_BYTES + self.name.as_str().len() + claims.sum::<usize>()
    }

    /// Whether the lock belongs to a list of locks in this state. `None` selects all locks in use.
    pub fn matches_state(&self, state: Option<LockStateFilter>) -> bool {
        let has_holders = !self.holders.is_empty();
        matches_filter(
            state,
            has_holders,
            self.waiter_count > 0,
            self.lock_delay_ms.is_some(),
        )
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HolderView {
    pub claim: ClaimRef,
    pub info: ClaimInfo,
    /// The identity of its sidecar: a host or pod name.
    pub identity: Arc<str>,
    pub mode: Mode,
    pub token: Token,
    /// Key-value pairs of the app, for people.
    pub metadata: BTreeMap<String, String>,
    /// The value that the claim publishes.
    pub value: Option<Arc<str>>,
    /// Whether an operator has requested the release of the claim.
    pub break_requested: bool,
    /// Whether this is the claim that got a delegation. It may have ended since.
    pub is_delegated: bool,
    /// The most that is left of the lease of a durable claim, in milliseconds. The table states `None`; the query adds it.
    pub lease_left_ms: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaiterView {
    pub claim: ClaimRef,
    pub info: ClaimInfo,
    /// The identity of its sidecar: a host or pod name.
    pub identity: Arc<str>,
    pub mode: Mode,
}

/// The states by which locks can be listed. Free locks are not listed, because any name is a free lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockStateFilter {
    Held,
    /// The lock has waiters, and may or may not have a holder.
    Contended,
    /// The lock is closed for a lock-delay.
    Closed,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryView {
    pub revision: Revision,
    pub record: HistoryRecord,
    /// How many more locks of the claim are not listed, because the reader has no right to them.
    pub hidden_lock_count: u32,
    /// When the event happened, in milliseconds since 1970, for people: the time in the record, or else when the node that
    /// answers applied it. `None` if that is unknown.
    pub unix_ms: Option<u64>,
}

impl HistoryView {
    /// A record as the table knows it.
    pub fn new(revision: Revision, record: HistoryRecord) -> Self {
        Self {
            revision,
            unix_ms: record.details.time.unix_ms(),
            record,
            hidden_lock_count: 0,
        }
    }

    pub fn event(&self) -> &HistoryEvent {
        &self.record.event
    }
}

/// Which state may answer a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Consistency {
    /// Linearizable if possible, otherwise the applied state of any replica. The reply names the one that was used.
    #[default]
    Available,
    /// Linearizable. If that is not possible, the read fails.
    Linearizable,
    /// The applied state of any replica.
    Cached,
}

/// The result of [`Table::verify_token`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenStatus {
    /// Whether no incompatible claim was granted later.
    pub is_current: bool,
    /// Whether the claim with this token still holds.
    pub is_held: bool,
    /// The newest token of this lock. `None` if the lock is forgotten.
    pub newest_token: Option<Token>,
}

/// The state of a lock after a break.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BreakAnswer {
    /// Nobody held the lock.
    NotHeld,
    /// The lock is free. With `force`, the old holder may still be working.
    Freed,
    /// The holder's sidecar has received the request to end the claim.
    Requested {
        /// What is left of the lease of a durable claim that holds the lock. Its renewals are refused.
        lease_left: Option<Duration>,
    },
}

/// Where records come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum HistorySource {
    /// The replicated history.
    #[default]
    Table,
    /// The [`super::contention::FailedAttempts`] in the memory of a node. They have numbers of their own as revisions.
    Attempts,
}

/// Selects history records of all locks, oldest first.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HistoryQuery {
    pub source: HistorySource,
    /// Selects records with a lock whose name starts with this text, which may be empty.
    pub prefix: String,
    /// The same for the locks that a sidecar shares with other teams.
    pub shared_prefixes: Vec<String>,
    /// Selects newer records.
    pub after: Revision,
    pub limit: usize,
}

impl HistoryQuery {
    pub fn prefixes(&self) -> impl Iterator<Item = &str> {
        let prefixes = std::iter::once(&self.prefix).chain(&self.shared_prefixes);
        prefixes.map(String::as_str)
    }

    pub fn selects(&self, record: &HistoryRecord) -> bool {
        let mut names = record.locks.iter().map(|request| request.name.as_str());
        names.any(|name| self.prefixes().any(|prefix| name.starts_with(prefix)))
    }
}

/// A page of history records, oldest first or newest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryPage {
    pub records: Vec<HistoryView>,
    /// The page has all kept records from its start to this revision.
    pub up_to: Revision,
    /// Records up to this revision that the query selects may have been dropped to make room. 0 if none was.
    pub dropped_up_to: Revision,
    /// Whether the next page may have more records.
    pub has_more: bool,
}

impl HistoryPage {
    /// `next` is the cursor of the next page.
    pub fn new(records: Vec<HistoryView>, next: Option<Revision>, dropped_up_to: Revision) -> Self {
        let last = records.last().map(|record| record.revision);
        Self {
            up_to: next.or(last).unwrap_or_default(),
            dropped_up_to,
            has_more: next.is_some(),
            records,
        }
    }

    /// The cursor of the next page, or `None` after the last one.
    pub fn next(&self) -> Option<Revision> {
        self.has_more.then_some(self.up_to)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListQuery {
    /// Selects names that start with this text, which may be empty.
    pub prefix: String,
    /// `None` selects all locks in use.
    pub state: Option<LockStateFilter>,
    pub limit: usize,
    /// Selects names greater than this one.
    pub after: Option<LockName>,
}

impl Table {
    /// The state of one lock. A free and forgotten lock has the revision of the whole table.
    pub fn lock_view(&self, name: &LockName) -> LockView {
        match self.lock(name) {
            Some(lock) => self.build_lock_view(name, lock),
            None => LockView {
                name: name.clone(),
                holders: Vec::new(),
                holder_count: 0,
                queue: Vec::new(),
                waiter_count: 0,
                lock_delay_ms: None,
                revision: self.counters().revision,
            },
        }
    }

    /// Whether the lock may have changed visibly after a revision. The result is exact unless the lock is forgotten.
    /// For a forgotten lock, it is true if the change may be forgotten as well.
    pub fn has_changed_since(&self, name: &LockName, after: Revision) -> bool {
        match self.lock(name) {
            Some(lock) => lock.revision > after,
            None => {
                let oldest = self.free_locks.teams().filter_map(|(_, it)| it.first());
                oldest.min().is_some_and(|(oldest, _)| *oldest > after)
                    || self.counters.newest_forgotten_revision > after
            }
        }
    }

    /// The locks in use whose names are visible and greater than `after`, by name. Free locks may be among them.
    pub fn visible_locks<'a>(
        &'a self,
        visible: &'a NameFilter,
        after: Option<&'a LockName>,
    ) -> impl Iterator<Item = (&'a LockName, &'a Lock)> {
        visible.entries(&self.locks, after)
    }

    /// Locks in use, by name. The second value is the cursor for the next call, or `None` after the last lock.
    pub fn list_locks(&self, query: &ListQuery) -> (Vec<LockView>, Option<LockName>) {
        self.list_visible_locks(query, &NameFilter::all(), None)
    }

    /// As [`Self::list_locks`]. The cursor is a visible name too. The page ends at `last` at the latest.
    pub fn list_visible_locks(
        &self,
        query: &ListQuery,
        visible: &NameFilter,
        last: Option<&LockName>,
    ) -> (Vec<LockView>, Option<LockName>) {
        let visible = visible.under(&query.prefix);
        let mut found = Vec::new();
        let mut shown = 0; // one lock can list a hundred waiters and a thousand holders
        let mut bytes = 0;
        let locks = visible.entries(&self.locks, query.after.as_ref());
        for (walked, (name, lock)) in locks.enumerate() {
            if last.is_some_and(|last| name > last) {
                return (found, last.cloned());
            }
            if is_listed(lock, query.state) {
                let view = self.build_lock_view(name, lock);
                bytes += view.footprint();
                found.push(view);
                shown += lock.holders.len() + lock.queue.len().min(QUEUE_SHOWN_MAX);
            }
            let is_full = found.len() >= query.limit || bytes >= PAGE_BYTES_MAX;
            if is_full || (walked + 1).max(shown) >= SCAN_MAX {
                return (found, Some(name.clone()));
            }
        }
        (found, None)
    }

    /// Up to `count_max` delegated locks whose local claims can change a page of the list, and the last name that was
    /// examined: `None` at the end of the list. A delegated lock may be unused, so it does not count towards the limit.
    pub fn delegations_in_page(
        &self,
        query: &ListQuery,
        visible: &NameFilter,
        count_max: usize,
    ) -> (Vec<LockName>, Option<LockName>) {
        let visible = visible.under(&query.prefix);
        let may_be_hidden = query.state == Some(LockStateFilter::Contended)
            && !mutants::is_active(Mutant::ListMissesLocalWaiters);
        let mut delegated = Vec::new();
        let (mut listed, mut read) = (0, 0);
        for (name, lock) in visible.entries(&self.locks, query.after.as_ref()) {
            let is_listed = is_listed(lock, query.state);
            if (is_listed || may_be_hidden) && !self.delegations_of(name).is_empty() {
                delegated.push(name.clone());
            } else if is_listed {
                listed += 1;
            }
            read += lock.holders.len().max(1);
            if listed >= query.limit || delegated.len() >= count_max || read >= SCAN_MAX {
                return (delegated, Some(name.clone()));
            }
        }
        (delegated, None)
    }

    /// Up to `count_max` delegated locks, and whether there are more. A shared lock appears once for each delegation.
    pub fn delegated_locks(&self, visible: &NameFilter, count_max: usize) -> (Vec<LockName>, bool) {
        if mutants::is_active(Mutant::GraphMissesLocalWaiters) {
            return (Vec::new(), false);
        }
        let mut names = visible
            .prefixes()
            .flat_map(|it| self.delegated_names.under(it));
        let found = names.by_ref().take(count_max).cloned().collect();
        (found, names.next().is_some())
    }

    /// Records of one lock, newest first. The second value is the cursor for the next call, or `None` after the last
    /// record.
    pub fn lock_history(
        &self,
        name: &LockName,
        before: Option<Revision>,
        limit: usize,
    ) -> (Vec<HistoryView>, Option<Revision>) {
        let mut found = Vec::new();
        let mut compared = 0; // a record can name 64 locks
        let records = match before {
            Some(before) => self.history.range(..before),
            None => self.history.range(..),
        };
        for (walked, (revision, record)) in records.rev().enumerate() {
            if record.locks.iter().any(|request| request.name == *name) {
                found.push(HistoryView::new(*revision, HistoryRecord::clone(record)));
            }
            compared += record.locks.len();
            if found.len() >= limit || (walked + 1).max(compared / 8) >= SCAN_MAX {
                return (found, Some(*revision));
            }
        }
        (found, None)
    }

    /// [`HistoryPage::dropped_up_to`] for the history of one lock.
    pub fn lock_history_gap(&self, name: &LockName) -> Revision {
        self.newest_evicted_record(|team| team.covers(name.as_str()))
    }

    /// Records of all locks, oldest first.
    pub fn history_after(&self, query: &HistoryQuery) -> HistoryPage {
        let mut page = HistoryPage {
            records: Vec::new(),
            up_to: query.after.max(self.counters().revision),
            dropped_up_to: Revision(0),
            has_more: false,
        };
        if query.source != HistorySource::Table {
            return page;
        }
        let gap = self.newest_evicted_record(|team| query.prefixes().any(|it| team.overlaps(it)));
        if gap > query.after {
            page.dropped_up_to = gap;
        }
        let mut compared = 0; // a record can name 64 locks
        let newer = (Bound::Excluded(query.after), Bound::Unbounded);
        for (walked, (revision, record)) in self.history.range(newer).enumerate() {
            if query.selects(record) {
                page.records
                    .push(HistoryView::new(*revision, HistoryRecord::clone(record)));
            }
            compared += record.locks.len();
            if page.records.len() >= query.limit || (walked + 1).max(compared / 8) >= SCAN_MAX {
                page.up_to = *revision;
                page.has_more = true;
                return page;
            }
        }
        page
    }

    fn build_lock_view(&self, name: &LockName, lock: &Lock) -> LockView {
        LockView {
            name: name.clone(),
            holders: lock
                .holders
                .claims()
                .take(HOLDERS_SHOWN_MAX)
                .filter_map(|claim| self.holder_view(*claim, name))
                .collect(),
            holder_count: u32::try_from(lock.holders.len()).unwrap_or(u32::MAX),
            queue: lock
                .queue
                .claims()
                .take(QUEUE_SHOWN_MAX)
                .filter_map(|claim| self.waiter_view(*claim, name))
                .collect(),
            waiter_count: u32::try_from(lock.queue.len()).unwrap_or(u32::MAX),
            lock_delay_ms: lock.delay.map(|delay| delay.duration_ms),
            revision: lock.revision,
        }
    }

    fn holder_view(&self, claim_ref: ClaimRef, lock: &LockName) -> Option<HolderView> {
        let claim = self.claim(claim_ref)?;
        let ClaimStage::Holding {
            break_requested, ..
        } = &claim.stage
        else {
            return None;
        };
        Some(HolderView {
            claim: claim_ref,
            info: claim.info.clone(),
            identity: self.identity_of(claim_ref),
            mode: self.mode_of(claim_ref, lock)?,
            token: self.token_of(claim_ref, lock)?,
            metadata: claim.extras.metadata.clone(),
            value: claim.extras.value.clone(),
            break_requested: *break_requested,
            is_delegated: self.is_delegated(claim_ref),
            lease_left_ms: None,
        })
    }

    fn waiter_view(&self, claim_ref: ClaimRef, lock: &LockName) -> Option<WaiterView> {
        let claim = self.claim(claim_ref)?;
        Some(WaiterView {
            claim: claim_ref,
            info: claim.info.clone(),
            identity: self.identity_of(claim_ref),
            mode: self.mode_of(claim_ref, lock)?,
        })
    }

    /// The token with which a claim holds a lock.
    fn token_of(&self, claim: ClaimRef, lock: &LockName) -> Option<Token> {
        let claim = self.claim(claim)?;
        let ClaimStage::Holding { tokens, .. } = &claim.stage else {
            return None;
        };
        let index = claim
            .locks
            .iter()
            .position(|request| request.name == *lock)?;
        tokens.get(index).copied()
    }
}

/// Whether a lock belongs to a list of locks in this state. Free locks never do.
fn is_listed(lock: &Lock, state: Option<LockStateFilter>) -> bool {
    let has_holders = !lock.holders.is_empty();
    let has_waiters = !lock.queue.is_empty();
    matches_filter(state, has_holders, has_waiters, lock.delay.is_some())
}

fn matches_filter(
    state: Option<LockStateFilter>,
    has_holders: bool,
    has_waiters: bool,
    has_delay: bool,
) -> bool {
    match state {
        None => has_holders || has_waiters || has_delay,
        Some(LockStateFilter::Held) => has_holders,
        Some(LockStateFilter::Contended) => has_waiters,
        Some(LockStateFilter::Closed) => has_delay,
    }
}
