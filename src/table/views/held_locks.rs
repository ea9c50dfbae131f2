//! Searches and sorts the locks that are held. No index has their order, so a reader scans the table in parts.

use std::cmp::Ordering;
use std::time::Duration;

use super::locks::HOLDERS_SHOWN_MAX;
use super::name_filter::NameFilter;
use crate::claim::{ClaimSummary, Mode};
use crate::id::{LockName, Revision};
use crate::state::lock_table::{ClaimStage, Lock, Table};

/// How many locks or holders one part of a scan reads. The node applies no command meanwhile.
pub const PART_LOCKS_MAX: usize = 2_500;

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
    pub fn matches(&self, text: &str) -> bool {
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

    pub fn compare(self, one: &HeldLock, other: &HeldLock) -> Ordering {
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

impl Table {
    /// The held locks of one part, and the cursor of the next part. `age` returns a lower bound for
    /// the time since a revision.
    pub fn held_locks(
        &self,
        visible: &NameFilter,
        after: Option<&LockName>,
        age: &dyn Fn(Revision) -> Duration,
    ) -> (Vec<HeldLock>, Option<LockName>) {
        let (mut held, mut last, mut read) = (Vec::new(), None::<&LockName>, 0);
        for (name, lock) in visible.entries(&self.locks, after) {
            if read >= PART_LOCKS_MAX {
                return (held, last.cloned());
            }
            read += lock.holders.len().clamp(1, HOLDERS_SHOWN_MAX);
            held.extend(self.held_lock(name, lock, age));
            last = Some(name);
        }
        (held, None)
    }

    fn held_lock(
        &self,
        name: &LockName,
        lock: &Lock,
        age: &dyn Fn(Revision) -> Duration,
    ) -> Option<HeldLock> {
        let holders = lock.holders.claims().take(HOLDERS_SHOWN_MAX);
        let claim = *holders.min_by_key(|claim| match &self.claim(**claim)?.stage {
            ClaimStage::Holding { tokens, .. } => tokens.first().copied(),
            ClaimStage::Waiting { .. } => None,
        })?;
        let local_holder = self.local_holder(claim);
        Some(HeldLock {
            name: name.clone(),
            mode: self.mode_of(claim, name)?,
            is_delegated: local_holder.is_none() && self.is_delegated(claim),
            holder: local_holder.unwrap_or_else(|| self.claim_summary(claim)),
            holder_count: u32::try_from(lock.holders.len()).unwrap_or(u32::MAX),
            held_for: self.hold_time(claim, age),
            waiter_count: u32::try_from(lock.queue.len()).unwrap_or(u32::MAX),
        })
    }
}
