//! The state of a key as the cluster has reported it, and what refusals have shown since.

use std::collections::BTreeMap;

use sidelock_platform::clock::Instant;
use sidelock_table::durable::key_view::{KeyHolder, KeyView, LONGEST_TTL_MS};
use sidelock_table::duration::millis_u32;
use sidelock_table::id::{LockName, Revision};

const ENTRY_BYTES: usize = 320;

/// Keys and their state, as the cluster has reported it.
pub type KnownKeys = BTreeMap<LockName, KnownKey>;

/// What this sidecar knows about a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownKey {
    pub version: Revision,
    pub holder: Option<KeyHolder>,
    /// See [`KeyView::newest_token`].
    pub newest_token: u64,
    /// When the cluster has reported it.
    pub since: Instant,
    /// Whether the cluster has reported it since the client sent its command. Otherwise it may be outdated.
    pub is_fresh: bool,
    pub restriction: Option<Restriction>,
}

/// A refusal, in a form that commands and scripts can see. They run again with it, and so find their own answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restriction {
    /// Others wait for the lock, or it is closed. Once it is free, the key appears as somebody else's.
    NoTake,
    /// The key appears as somebody else's, whoever holds it.
    NoUse,
}

impl KnownKey {
    pub fn new(view: KeyView, since: Instant) -> Self {
        Self {
            version: view.version,
            holder: view.holder,
            newest_token: view.newest_token,
            since,
            is_fresh: true,
            restriction: None,
        }
    }

    /// What the cluster has reported for an earlier command.
    pub fn remembered(view: KeyView, since: Instant) -> Self {
        Self {
            is_fresh: false,
            ..Self::new(view, since)
        }
    }

    /// An estimate of its memory, as an entry of a map.
    pub(crate) fn memory_bytes(&self, lock: &LockName) -> usize {
        let value = self.holder.as_ref().and_then(|it| it.value.as_deref());
        ENTRY_BYTES + lock.as_str().len() + value.map_or(0, str::len)
    }

    /// A guess. If it is wrong, the cluster refuses the changes, and reports the key.
    pub(crate) fn absent(since: Instant) -> Self {
        Self {
            version: Revision(0),
            holder: None,
            newest_token: 0,
            since,
            is_fresh: false,
            restriction: None,
        }
    }

    /// How much is left of the lease. `None` if the client has asked for no lease, or if no Redis client holds the key.
    pub(crate) fn left_ms(&self, now: Instant) -> Option<u32> {
        let holder = self.holder.as_ref()?;
        let has_lease = holder.id.is_some() && holder.left_ms != LONGEST_TTL_MS;
        has_lease.then(|| holder.left_ms.saturating_sub(self.age_ms(now)))
    }

    /// Whether a lease of this length from now on would outlast the `max_hold_ms` of a policy.
    pub(crate) fn exceeds_hold(&self, ttl_ms: u32, now: Instant) -> bool {
        let left_ms = self.holder.as_ref().and_then(|it| it.hold_left_ms);
        let left_ms = left_ms.map(|ms| ms.saturating_sub(self.age_ms(now)));
        ttl_ms != LONGEST_TTL_MS && left_ms.is_some_and(|left_ms| ttl_ms > left_ms)
    }

    /// Records that the cluster has refused to take the lock.
    pub(crate) fn refuse_take(&mut self) {
        // The cluster compares the versions first.
        self.is_fresh = true;
        self.restriction = Some(match self.restriction {
            None => Restriction::NoTake,
            // Before table version 2, a new value needs a take too.
            Some(_) => Restriction::NoUse,
        });
    }

    fn age_ms(&self, now: Instant) -> u32 {
        millis_u32(now.since(self.since))
    }

    pub fn has_expired(&self, now: Instant) -> bool {
        self.left_ms(now) == Some(0)
    }
}
