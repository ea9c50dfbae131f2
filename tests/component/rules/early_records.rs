//! History records reach the disk before the table that they belong to (rule C3 of `docs/internals/protocol.md`).

use std::collections::BTreeMap;

use sidelock_table::Table;
use sidelock_table::command::Command;
use sidelock_table::id::Revision;
use sidelock_table::state::lock_table::{StoredKey, StoredObject};

use super::teams::two_teams;

/// Writes as the state machine of a node does. Both functions return the number of history records written.
#[derive(Clone, Default)]
struct Disk(BTreeMap<StoredKey, StoredObject>);

impl Disk {
    fn write_changes(&mut self, table: &mut Table) -> usize {
        let changes = table.take_changes();
        let dropped = changes.history_dropped;
        self.0
            .retain(|key, _| !matches!(key, StoredKey::History(at) if *at <= dropped));
        self.write(table, changes.keys)
    }

    fn write_early_records(&mut self, table: &mut Table) -> usize {
        let keys = table.take_early_records();
        self.write(table, keys)
    }

    fn write(&mut self, table: &Table, keys: Vec<StoredKey>) -> usize {
        let mut records = 0;
        for key in keys {
            let object = table.object(&key);
            records += usize::from(matches!(object, Some(StoredObject::History(_))));
            match object {
                Some(object) => self.0.insert(key, object),
                None => self.0.remove(&key),
            };
        }
        records
    }

    fn load(&self) -> Table {
        Table::load(self.0.clone()).expect("the stored objects form a table")
    }
}

fn limit_history(records: u32) -> Command {
    let up_to = Revision(0);
    Command::LimitHistory { records, up_to }
}

#[test]
fn a_busy_table_writes_its_history_in_small_parts_and_skips_most_of_it() {
    let (mut test, prod, _) = two_teams(4);
    test.apply(limit_history(500));
    let mut disk = Disk::default();
    let mut period = || {
        let mut writes = Vec::new();
        for _ in 0..200 {
            test.churn((prod, "prod/"), 10);
            writes.push(disk.write_early_records(&mut test.table));
        }
        writes.push(disk.write_changes(&mut test.table));
        assert!(disk.load() == test.table);
        writes
    };
    period();
    let writes = period();
    assert!(writes.iter().all(|records| *records < 100), "{writes:?}");
    assert!(writes.iter().sum::<usize>() < 600, "{writes:?}");
}

#[test]
fn a_loaded_table_writes_no_record_that_its_first_write_would_drop() {
    let (mut test, prod, _) = two_teams(4);
    test.apply(limit_history(500));
    let mut disk = Disk::default();
    disk.write_changes(&mut test.table);
    test.table = disk.load();
    test.churn((prod, "prod/"), 1_000);
    assert_eq!(disk.write_early_records(&mut test.table), 0);
    assert_eq!(disk.write_changes(&mut test.table), 500);
    assert!(disk.load() == test.table);
}

#[test]
fn a_crash_after_early_records_leaves_the_table_of_the_last_write() {
    let (mut test, prod, staging) = two_teams(4);
    test.apply(limit_history(100));
    // These records stay, so those of the busy team are not the oldest when they are dropped.
    test.churn((prod, "prod/"), 10);
    let mut disk = Disk::default();
    disk.write_changes(&mut test.table);
    let stored = test.table.clone();
    test.churn((staging, "staging/"), 40);
    assert!(disk.write_early_records(&mut test.table) > 0);
    assert!(disk.load() == stored);

    // With and without a restart, the table drops these records, and so must the disk.
    let running = test.table.clone();
    for table in [running, disk.load()] {
        let mut disk = disk.clone();
        test.table = table;
        test.churn((staging, "staging/"), 120);
        disk.write_changes(&mut test.table);
        assert_eq!(disk.0, test.table.objects().collect());
    }
}

#[test]
fn a_table_that_earlier_releases_can_load_has_no_early_records() {
    let (mut test, prod, _) = two_teams(3);
    test.churn((prod, "prod/"), 100);
    assert_eq!(test.table.take_early_records(), []);
}
