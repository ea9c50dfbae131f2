//! The stored objects of a lock table, as a node writes them.

use std::collections::BTreeMap;

use sidelock::table::Table;
use sidelock::table::state::lock_table::{StoredKey, StoredObject};
use sidelock::table::state::stored_objects::LoadError;

#[derive(Default)]
pub struct Disk(BTreeMap<StoredKey, StoredObject>);

impl Disk {
    /// Writes what has changed since the last call.
    pub fn write_changes(&mut self, table: &mut Table) {
        for key in table.take_changes() {
            match table.object(&key) {
                Some(object) => self.0.insert(key, object),
                None => self.0.remove(&key),
            };
        }
    }

    pub fn load(&self) -> Result<Table, LoadError> {
        Table::load(self.0.clone())
    }
}
