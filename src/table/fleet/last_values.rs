//! The values that Redis clients last had in the locks of a slot that moves.
//!
//! The locks themselves stay behind, because their names can take 5 MB. Without the values, the next cluster would give a
//! former holder the token of a later one with the same value.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::checksum::checksum;
use crate::id::{LockName, Revision};

/// How many values a slot keeps: as many as a table without moves ([`crate::views::verify_token::FREE_LOCKS_MAX`]).
pub const SLOT_VALUES_MAX: usize = 10_000;
/// How many values all slots of a cluster keep together, in 1 MiB. The slot that got its values first loses them first.
pub const MOVED_VALUES_MAX: usize = 131_072;

/// The checksum of a lock's name in the high half, and that of its last value in the low half.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LastValue(pub u64);

impl LastValue {
    pub(crate) fn new(lock: &LockName, value_checksum: u32) -> Self {
        Self(u64::from(checksum(lock.as_str())) << 32 | u64::from(value_checksum))
    }

    fn name_checksum(self) -> u64 {
        self.0 >> 32
    }
}

/// At most [`SLOT_VALUES_MAX`] values of one slot.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LastValues {
    /// Sorted. Shared, because each refused claim copies its slot.
    values: Arc<[LastValue]>,
    /// The revision at which values were last added.
    since: Revision,
}

impl LastValues {
    /// Keeps the first [`SLOT_VALUES_MAX`] values.
    pub fn new(values: impl IntoIterator<Item = LastValue>, since: Revision) -> Self {
        let sorted: BTreeSet<LastValue> = values.into_iter().take(SLOT_VALUES_MAX).collect();
        let values = sorted.into_iter().collect();
        Self { values, since }
    }

    pub fn values(&self) -> &[LastValue] {
        &self.values
    }

    pub fn since(&self) -> Revision {
        self.since
    }

    pub(crate) fn contains(&self, value: LastValue) -> bool {
        self.values.binary_search(&value).is_ok()
    }

    /// The newer values replace those of the same locks. Other values stay as far as there is room.
    pub(crate) fn with_newer(&self, newer: &[LastValue], since: Revision) -> Self {
        let names: BTreeSet<u64> = newer.iter().map(|it| it.name_checksum()).collect();
        let older = self.values.iter();
        let older = older.filter(|it| !names.contains(&it.name_checksum()));
        Self::new(newer.iter().chain(older).copied(), since)
    }
}
