//! The locks by name, and which of them the storage lacks.
//!
//! A lock is either *listed* or *retired*. Listed locks are sorted by name, and each is stored under its name. Retired locks are
//! free. They form a ring of chunks in the order in which they became free, and each chunk is stored as one object. So ten
//! thousand names that were used once neither slow the search for locks in use nor need a key each.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;

use super::dirty_keys::DirtyKeys;
use crate::checksum::checksum;
use crate::id::LockName;
use sidelock_mutants::{self as mutants, Mutant};

/// A lock that is used again makes the storage rewrite its chunk. A change needs a new table version.
const CHUNK_LOCKS_MAX: usize = 32;
const CELL_IS_FILLED: &str = "the maps name only cells that have a lock";

#[derive(Clone, Copy)]
struct Place {
    cell: u32,
    /// `None` for a listed lock.
    chunk: Option<u64>,
}

/// The cell of a lock differs between replicas, so no result depends on it.
#[derive(Clone, Default)]
pub(crate) struct LockMap<L> {
    cells: Vec<Option<Box<L>>>,
    empty_cells: Vec<u32>,
    listed: BTreeMap<LockName, u32>,
    retired: BTreeMap<(u32, LockName), Place>,
    /// No chunk is empty.
    chunks: BTreeMap<u64, Vec<(LockName, u32)>>,
    /// The result of the last [`Self::select`]. A command asks for its lock a dozen times.
    selected: Option<(LockName, Option<Place>)>,
    dirty_names: DirtyKeys<LockName>,
    dirty_chunks: DirtyKeys<u64>,
}

impl<L> LockMap<L> {
    pub(crate) fn len(&self) -> usize {
        self.listed.len() + self.retired.len()
    }

    /// Looks a name up, so that the next calls with this name need not. Returns whether the lock exists.
    pub(crate) fn select(&mut self, name: &LockName) -> bool {
        self.select_place(name).is_some()
    }

    pub(crate) fn get(&self, name: &LockName) -> Option<&L> {
        let place = self.selected_place(name);
        Some(self.lock(place.unwrap_or_else(|| self.search(name))?.cell))
    }

    /// Lists the lock if it is retired.
    pub(crate) fn get_mut(&mut self, name: &LockName) -> Option<&mut L> {
        let place = self.select_place(name)?;
        if place.chunk.is_some() {
            self.unlink(name, place);
            self.link(name, place.cell, None);
        }
        self.cells[place.cell as usize].as_deref_mut()
    }

    pub(crate) fn get_or_insert(&mut self, name: &LockName) -> &mut L
    where
        L: Default,
    {
        if !self.select(name) {
            let cell = self.fill_cell(L::default());
            self.link(name, cell, None);
        }
        self.get_mut(name).expect(CELL_IS_FILLED)
    }

    pub(crate) fn remove(&mut self, name: &LockName) -> Option<Box<L>> {
        let place = self.select_place(name)?;
        self.unlink(name, place);
        self.selected = None;
        self.empty_cells.push(place.cell);
        self.cells[place.cell as usize].take()
    }

    /// Moves a lock to the end of the ring.
    pub(crate) fn retire(&mut self, name: &LockName) {
        let Some(place) = self.select_place(name) else {
            return;
        };
        self.unlink(name, place);
        let chunk = match self.chunks.last_key_value() {
            Some((last, locks)) if locks.len() < CHUNK_LOCKS_MAX => *last,
            Some((last, _)) => last.saturating_add(1),
            None => 0,
        };
        self.link(name, place.cell, Some(chunk));
    }

    /// Adds a lock that the storage has. Returns false if the name is taken.
    pub(crate) fn load(&mut self, name: &LockName, lock: L, chunk: Option<u64>) -> bool {
        let is_new = self.search(name).is_none();
        if is_new {
            let cell = self.fill_cell(lock);
            self.insert(name, Place { cell, chunk });
        }
        is_new
    }

    pub(crate) fn get_listed(&self, name: &LockName) -> Option<(&LockName, &L)> {
        let (name, cell) = self.listed.get_key_value(name)?;
        Some((name, self.lock(*cell)))
    }

    /// The listed locks by name. They include all locks in use.
    pub(crate) fn listed_from<'a>(
        &'a self,
        from: Bound<&str>,
    ) -> impl Iterator<Item = (&'a LockName, &'a L)> + use<'a, L> {
        let listed = self.listed.range::<str, _>((from, Bound::Unbounded));
        listed.map(|(name, cell)| (name, self.lock(*cell)))
    }

    pub(crate) fn chunk_numbers(&self) -> impl Iterator<Item = u64> {
        self.chunks.keys().copied()
    }

    /// Empty if the chunk does not exist.
    pub(crate) fn chunk(&self, number: u64) -> impl Iterator<Item = (&LockName, &L)> {
        let locks = self.chunks.get(&number).map_or(&[][..], Vec::as_slice);
        locks.iter().map(|(name, cell)| (name, self.lock(*cell)))
    }

    pub(crate) fn retired(&self) -> impl Iterator<Item = (&LockName, &L)> {
        self.chunk_numbers().flat_map(|number| self.chunk(number))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&LockName, &L)> {
        self.listed_from(Bound::Unbounded).chain(self.retired())
    }

    /// In an order that differs between replicas.
    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut L> {
        self.cells.iter_mut().filter_map(Option::as_deref_mut)
    }

    /// Records that a stored field of a listed lock has changed.
    pub(crate) fn mark_dirty(&mut self, name: &LockName) {
        self.dirty_names.insert(name.clone());
    }

    pub(crate) fn dirty_count(&self) -> usize {
        self.dirty_names.len() + self.dirty_chunks.len()
    }

    /// The listed locks and the chunks that have changed or gone since the last call.
    pub(crate) fn take_dirty(&mut self) -> (Vec<LockName>, Vec<u64>) {
        (self.dirty_names.take(), self.dirty_chunks.take())
    }

    fn lock(&self, cell: u32) -> &L {
        self.cells[cell as usize].as_deref().expect(CELL_IS_FILLED)
    }

    fn fill_cell(&mut self, lock: L) -> u32 {
        let cell = self.empty_cells.pop().unwrap_or_else(|| {
            self.cells.push(None);
            u32::try_from(self.cells.len() - 1).expect("2^32 locks do not fit into memory")
        });
        self.cells[cell as usize] = Some(Box::new(lock));
        cell
    }

    fn search(&self, name: &LockName) -> Option<Place> {
        match self.listed.get(name) {
            Some(&cell) => Some(Place { cell, chunk: None }),
            None => self.retired.get(&retired_key(name)).copied(),
        }
    }

    /// `None` if another name is selected.
    fn selected_place(&self, name: &LockName) -> Option<Option<Place>> {
        let (selected, place) = self.selected.as_ref()?;
        (std::ptr::eq(selected.as_str(), name.as_str()) || selected == name).then_some(*place)
    }

    fn select_place(&mut self, name: &LockName) -> Option<Place> {
        self.selected_place(name).unwrap_or_else(|| {
            let place = self.search(name);
            self.selected = Some((name.clone(), place));
            place
        })
    }

    fn insert(&mut self, name: &LockName, place: Place) {
        if let Some(number) = place.chunk {
            let locks = self.chunks.entry(number).or_default();
            locks.push((name.clone(), place.cell));
            self.retired.insert(retired_key(name), place);
        } else {
            self.listed.insert(name.clone(), place.cell);
        }
        self.selected = Some((name.clone(), Some(place)));
    }

    fn link(&mut self, name: &LockName, cell: u32, chunk: Option<u64>) {
        if let Some(number) = chunk {
            let is_new = !self.chunks.contains_key(&number);
            self.dirty_chunks.record_put(number, is_new);
        } else {
            self.dirty_names.record_put(name.clone(), true);
        }
        self.insert(name, Place { cell, chunk });
    }

    fn unlink(&mut self, name: &LockName, place: Place) {
        let Some(number) = place.chunk else {
            self.listed.remove(name);
            self.dirty_names.record_removal(name.clone());
            return;
        };
        self.retired.remove(&retired_key(name));
        let locks = self.chunks.entry(number).or_default();
        locks.retain(|(_, cell)| *cell != place.cell);
        if locks.is_empty() {
            self.chunks.remove(&number);
            self.dirty_chunks.record_removal(number);
            return;
        }
        if locks.len() < locks.capacity() / 4 {
            locks.shrink_to_fit();
        }
        if !mutants::is_active(Mutant::LockStaysInChunk) {
            self.dirty_chunks.insert(number);
        }
    }

    fn chunk_sizes(&self) -> impl Iterator<Item = (u64, usize)> {
        self.chunks.iter().map(|(number, it)| (*number, it.len()))
    }
}

/// The checksum comes first, so that a search reads no other names.
fn retired_key(name: &LockName) -> (u32, LockName) {
    (checksum(name.as_str()), name.clone())
}

impl<L: PartialEq> PartialEq for LockMap<L> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter()) && self.chunk_sizes().eq(other.chunk_sizes())
    }
}

impl<L: fmt::Debug> fmt::Debug for LockMap<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}
