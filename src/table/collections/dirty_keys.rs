//! The keys of the objects that have changed since the storage last wrote them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use sidelock_mutants::{self as mutants, Mutant};

#[derive(Debug, Clone)]
pub(crate) struct DirtyKeys<K>(BTreeMap<K, OnDisk>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OnDisk {
    Maybe,
    No,
}

impl<K> Default for DirtyKeys<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> DirtyKeys<K> {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn take(&mut self) -> Vec<K> {
        std::mem::take(&mut self.0).into_keys().collect()
    }

    /// Records any change of an object. Always correct, but [`Self::record_put`] and [`Self::record_removal`] can save a
    /// delete.
    pub(crate) fn insert(&mut self, key: K) {
        self.0.entry(key).or_insert(OnDisk::Maybe);
    }

    /// Records that an object was put into the table. `is_new` if it has replaced none.
    pub(crate) fn record_put(&mut self, key: K, is_new: bool) {
        let on_disk = if is_new { OnDisk::No } else { OnDisk::Maybe };
        self.0.entry(key).or_insert(on_disk);
    }

    /// Records a removal. An object that was created since the last write needs no delete.
    pub(crate) fn record_removal(&mut self, key: K) {
        match self.0.entry(key) {
            Entry::Occupied(entry) if is_unwritten(*entry.get()) => _ = entry.remove(),
            entry => _ = entry.or_insert(OnDisk::Maybe),
        }
    }
}

fn is_unwritten(on_disk: OnDisk) -> bool {
    on_disk == OnDisk::No || mutants::is_active(Mutant::StoredObjectNotDeleted)
}
