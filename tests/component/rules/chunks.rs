//! History and free locks are stored in chunks (rule C3 of `docs/internals/protocol.md`).

use std::collections::BTreeMap;

use sidelock_table::Table;
use sidelock_table::command::Command;
use sidelock_table::id::Revision;
use sidelock_table::invariants::checker;
use sidelock_table::state::lock_table::{StoredKey, StoredObject};
use sidelock_table::state::stored_objects::LoadError;
use sidelock_table::version::NEWEST;
use sidelock_table::views::verify_token::FREE_LOCKS_MAX;

use super::durable_claims::request;
use super::fleets::update;
use super::large_table::{LargeTable, locks, waits};
use super::teams::two_teams;
use super::test_table::X;

/// Writes as the state machine of a node does.
#[derive(Clone, Default)]
struct Disk(BTreeMap<StoredKey, StoredObject>);

impl Disk {
    fn write_changes(&mut self, table: &mut Table) {
        for key in table.take_changes() {
            match table.object(&key) {
                Some(object) => self.0.insert(key, object),
                None => self.0.remove(&key),
            };
        }
        assert!(self.0.clone().into_iter().eq(table.objects()));
    }

    fn load(&self) -> Table {
        Table::load(self.0.clone()).expect("the stored objects form a table")
    }

    /// Whether it has single records or locks, and whether it has chunks.
    fn forms(&self) -> (bool, bool) {
        let is_single = |key| matches!(key, &StoredKey::History(_) | &StoredKey::Lock(_));
        let is_chunk = |key| matches!(key, &StoredKey::HistoryChunk(_) | &StoredKey::FreeLocks(_));
        (self.0.keys().any(is_single), self.0.keys().any(is_chunk))
    }
}

pub fn limit_history(records: u32) -> Command {
    let up_to = Revision(0);
    Command::LimitHistory { records, up_to }
}

#[test]
fn names_that_are_used_once_cause_few_writes_with_few_keys() {
    let (mut test, sessions) = LargeTable::with_sessions(1);
    let mut writes = Vec::new();
    for lock in locks("orders", 7 * FREE_LOCKS_MAX, X) {
        let claim = test.granted(sessions[0], waits(&[lock]));
        test.release(claim);
        // At 100, `LargeTable` would take them.
        if test.table.unstored_percent() >= 99 {
            writes.push(test.table.take_changes().len());
        }
    }
    assert!(matches!(writes[..], [..500, ..1_000]), "{writes:?}");
    assert_eq!(test.table.sizes().free_locks, FREE_LOCKS_MAX);
}

#[test]
fn an_upgrade_to_chunks_survives_a_crash_after_any_write() {
    for version in [3, 4] {
        // The second replica restarts after each write.
        let mut replicas = [(); 2].map(|()| (two_teams(version), Disk::default()));
        let mut forms = Vec::new();
        for round in 0..30 {
            for ((test, prod, _), disk) in &mut replicas {
                test.apply(limit_history(300));
                for step in 13 * round..13 * (round + 1) {
                    if step == 150 {
                        test.apply(Command::SetTableVersion(NEWEST));
                    }
                    let class = ["a/", "b:", "c"][step % 3];
                    let (id, lock) = (format!("id-{step}"), format!("prod/{class}{}", step % 120));
                    assert!(test.take_unchecked(request(*prod, &id, &lock, 1)));
                    test.release_as("prod/", &id);
                }
                if round == 29 {
                    let up_to = Revision(test.table.counters().revision.0 - 200);
                    test.apply(Command::TrimHistory { up_to });
                }
                disk.write_changes(&mut test.table);
            }
            let [((running, ..), _), ((restarted, ..), disk)] = &mut replicas;
            restarted.table = disk.load();
            assert!(restarted.table == running.table, "round {round}");
            assert_eq!(disk.forms().1, round >= 150 / 13, "round {round}");
            forms.push(disk.forms());
        }
        forms.dedup();
        assert_eq!(forms, [(true, false), (true, true), (false, true)]);
    }
}

#[test]
fn free_locks_from_before_the_upgrade_are_forgotten_first() {
    let (mut test, prod, _) = two_teams(4);
    let mut disk = Disk::default();
    test.churn((prod, "prod/"), 10);
    test.apply(Command::SetTableVersion(NEWEST));
    for (count, left) in [(FREE_LOCKS_MAX - 10, 10), (4, 6), (100, 0)] {
        test.churn((prod, "prod/"), count);
        disk.write_changes(&mut test.table);
        let singles = disk.0.keys().filter(|it| matches!(it, StoredKey::Lock(_)));
        assert_eq!(singles.count(), left);
    }
    assert!(disk.load() == test.table);
}

#[test]
fn a_cluster_that_founds_a_fleet_knows_the_slots_of_its_free_locks() {
    let (mut test, prod, _) = two_teams(NEWEST);
    test.churn((prod, "prod/"), 100);
    test.apply(Command::Fleet(Box::new(update("one", false, &[]))));
    assert!(test.table.placement().fleet().is_some());
    test.check_whole();
}

#[test]
fn a_lock_that_becomes_free_during_the_first_review_of_a_fleet_gets_its_slot() {
    let (mut test, sessions) = LargeTable::with_sessions(1);
    for lock in locks("a", 1_100, X) {
        test.granted(sessions[0], waits(&[lock]));
    }
    let last = test.granted(sessions[0], waits(&locks("z", 1, X)));
    test.apply(&Command::Fleet(Box::new(update("one", false, &[]))));
    test.release(last);
    assert!(test.table.has_deferred_queues(), "the review has ended");
    test.serve_deferred_queues();
    assert!(checker::check(&test.table).is_ok());
    assert!(Table::load(test.table.objects()).unwrap() == test.table);
}

#[test]
fn single_records_cause_no_write_before_most_of_them_are_dropped() {
    let mut test = LargeTable::default();
    test.apply(&Command::SetTableVersion(4));
    let session = test.open(1);
    for _ in 0..20_000 {
        let claim = test.granted(session, waits(&locks("a", 1, X)));
        test.release(claim);
        assert!(test.table.unstored_percent() < 90);
    }
}

/// Release 0.4.0 writes such records.
#[test]
fn records_that_are_ahead_of_the_stored_table_are_ignored_and_deleted() {
    let (mut test, prod, _) = two_teams(4);
    test.apply(limit_history(100));
    test.churn((prod, "prod/"), 10);
    let mut disk = Disk::default();
    disk.write_changes(&mut test.table);
    let stored = test.table.clone();
    test.churn((prod, "prod/"), 40);
    let objects = test.table.objects();
    disk.0
        .extend(objects.filter(|(key, _)| matches!(key, StoredKey::History(_))));
    test.table = disk.load();
    assert!(test.table == stored);
    test.churn((prod, "prod/"), 60);
    disk.write_changes(&mut test.table);
}

#[test]
fn chunks_that_do_not_fit_together_are_refused() {
    let (mut test, prod, _) = two_teams(NEWEST);
    assert!(test.take_unchecked(request(prod, "id", "prod/a/1", 1)));
    test.release_as("prod/", "id");
    let objects = Vec::from_iter(test.table.objects());
    let [
        rest @ ..,
        (StoredKey::HistoryChunk(key), records),
        (_, free),
    ] = &objects[..]
    else {
        panic!("no chunks in {objects:?}");
    };
    let twice = objects
        .iter()
        .cloned()
        .chain([(StoredKey::FreeLocks(7), free.clone())]);
    assert!(matches!(
        Table::load(twice),
        Err(LoadError::DuplicateKey(_))
    ));

    let mut other = key.clone();
    other.class = "prod/b/".into();
    let misplaced = rest
        .iter()
        .cloned()
        .chain([(StoredKey::HistoryChunk(other), records.clone())]);
    assert!(matches!(
        Table::load(misplaced),
        Err(LoadError::InvalidChunk(_))
    ));
}
