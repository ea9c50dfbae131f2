//! Data directories: their content, crashes during the migration, and unknown formats.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, Ordering};
use std::{fs, io};

use openraft::storage::RaftStateMachine;
use sidelock::core::storage::data_dir::Storage;
use sidelock::core::storage::keys;
use sidelock::core::storage::rocksdb_engine::RocksDbEngine;
use sidelock::platform::storage_engine::{
    BackgroundJob, Engine, KeyReader, Keyspace, ScanVisitor, SnapshotJob, WriteBatch,
};
use sidelock::table::id::Revision;
use sidelock::table::state::lock_table::StoredKey;
use sidelock_testkit::cluster::storage::{Opened, append, bytes, open, read_all, replay};

use crate::fixture::{self, Fixture, NODES, assert_unknown_format};

fn engine(dir: &Path) -> RocksDbEngine {
    RocksDbEngine::open(&dir.join("db")).expect("opens")
}

fn snapshot_files(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir.join("snapshots/0")).into_iter().flatten();
    files.map(|file| file.expect("is there").path()).collect()
}

/// All keys, values and snapshots.
fn dump(dir: &Path) -> Vec<Vec<u8>> {
    let snapshots = snapshot_files(dir).into_iter();
    let mut all: Vec<_> = snapshots
        .map(|path| fs::read(path).expect("is there"))
        .collect();
    let engine = engine(dir);
    for space in [Keyspace::Log, Keyspace::Meta, Keyspace::State] {
        let scanned = engine.scan(space, &[], &[0xff; 5], &mut |key, value| {
            all.extend([key.to_vec(), value.to_vec()]);
            ControlFlow::Continue(())
        });
        scanned.expect("is readable");
    }
    all
}

fn table_bytes(node: &Opened) -> Vec<(StoredKey, Vec<u8>)> {
    node.view.read(|table, _| bytes(table))
}

/// Node 4 computes from the log what the old release has computed for the other nodes.
#[tokio::test]
async fn nodes_that_stopped_at_different_entries_get_equal_tables() {
    for name in fixture::all() {
        let fixture = Fixture::unpack(name);
        let [mut leader, follower, lagging] =
            NODES.map(|node| open(&fixture.data_dir(node)).unwrap());
        let stored_index = |node: &Opened| node.view.read(|_, index| index);
        assert!(stored_index(&lagging) < stored_index(&leader), "{name}");
        let log = read_all(&mut leader.log).await;
        replay(&mut leader).await;
        leader.view.read(|table, _| fixture.assert_content(table));
        for mut node in [follower, lagging] {
            let last = read_all(&mut node.log).await.pop().unwrap().log_id;
            let missing: Vec<_> = log
                .iter()
                .filter(|entry| entry.log_id > last)
                .cloned()
                .collect();
            assert!(!missing.is_empty(), "{name}");
            append(&mut node.log, missing).await.unwrap();
            replay(&mut node).await;
            assert!(table_bytes(&node) == table_bytes(&leader), "{name}");
        }
    }
}

#[tokio::test]
async fn a_new_node_can_install_the_migrated_snapshot() {
    let fixture = Fixture::unpack("30decd0-snapshot");
    let mut old = open(&fixture.data_dir(4)).unwrap();
    let snapshot = old.machine.get_current_snapshot().await.unwrap().unwrap();
    let mut new = open(&fixture.data_dir(5)).unwrap();
    let mut incoming = new.storage.receive_snapshot().unwrap();
    incoming
        .write(&fs::read(snapshot.snapshot.path()).unwrap())
        .unwrap();
    new.machine
        .install_snapshot(&snapshot.meta, incoming.finish().unwrap())
        .await
        .unwrap();
    assert!(new.view.read(|table, _| table.sizes().claims) > 10);
    assert!(table_bytes(&new) == table_bytes(&old));
}

/// An operator can go back to these releases.
#[test]
fn directories_of_later_releases_are_not_rewritten() {
    for name in fixture::releases().chain(["7d63024"]) {
        let fixture = Fixture::unpack(name);
        for dir in NODES.map(|node| fixture.data_dir(node)) {
            let before = dump(&dir);
            assert!(!open(&dir).unwrap().storage.is_migrated());
            assert!(dump(&dir) == before, "{name}");
        }
    }
}

/// Refuses all writes and syncs after some number of them. A write is atomic, so that leaves what a crash would leave.
struct CrashingEngine {
    engine: RocksDbEngine,
    steps_left: AtomicIsize,
}

impl CrashingEngine {
    fn step(&self) -> io::Result<&RocksDbEngine> {
        let is_alive = self.steps_left.fetch_sub(1, Ordering::Relaxed) > 0;
        is_alive
            .then_some(&self.engine)
            .ok_or_else(|| io::Error::other("crashed"))
    }
}

impl KeyReader for CrashingEngine {
    fn get(&self, space: Keyspace, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.engine.get(space, key)
    }

    fn scan(
        &self,
        space: Keyspace,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanVisitor<'_>,
    ) -> io::Result<()> {
        self.engine.scan(space, from, to, visit)
    }
}

impl Engine for CrashingEngine {
    fn write(&self, batch: &WriteBatch) -> io::Result<()> {
        self.step()?.write(batch)
    }

    fn sync(&self) -> io::Result<()> {
        self.step()?.sync()
    }

    fn spawn_with_snapshot(&self, work: SnapshotJob) -> io::Result<()> {
        self.engine.spawn_with_snapshot(work)
    }

    fn spawn_background(&self, work: BackgroundJob) -> io::Result<()> {
        self.engine.spawn_background(work)
    }
}

#[test]
fn the_migration_survives_a_crash_at_every_step() {
    for (name, node) in [("30decd0", 4), ("30decd0-snapshot", 2)] {
        let undisturbed = Fixture::unpack(name);
        open(&undisturbed.data_dir(node)).unwrap();
        let expected = dump(&undisturbed.data_dir(node));
        for steps in 0.. {
            let fixture = Fixture::unpack(name);
            let dir = fixture.data_dir(node);
            let engine = CrashingEngine {
                engine: engine(&dir),
                steps_left: steps.into(),
            };
            let has_finished = Storage::open_with_engine(&dir, Arc::new(engine)).is_ok();
            for snapshot in snapshot_files(&dir) {
                fs::write(snapshot.with_file_name("0.tmp"), "half a snapshot").unwrap();
            }
            assert!(open(&dir).unwrap().storage.is_migrated());
            assert!(dump(&dir) == expected, "{name}: crash after {steps} steps");
            if has_finished {
                assert!(steps >= 5, "{name}: only {steps} steps");
                break;
            }
        }
    }
}

#[test]
fn intact_data_that_cannot_be_decoded_is_kept_and_not_called_damaged() {
    let places = [
        (Keyspace::Log, keys::entry(100)),
        (Keyspace::Meta, keys::identity()),
        (
            Keyspace::State,
            keys::object(&StoredKey::History(Revision(5))),
        ),
    ];
    for name in ["30decd0", "da611dc"] {
        for (space, key) in &places {
            let fixture = Fixture::unpack(name);
            let dir = fixture.data_dir(2);
            let mut batch = WriteBatch::default();
            batch.put(
                *space,
                key.clone(),
                keys::encode_value(key, b"another encoding"),
            );
            engine(&dir).write(&batch).unwrap();
            let before = dump(&dir);
            assert_unknown_format(open(&dir).err().unwrap());
            assert!(dump(&dir) == before, "{name}: {space:?}");
        }
    }
}

#[test]
fn files_of_an_unknown_format_are_kept_and_not_called_damaged() {
    let fixture = Fixture::unpack("30decd0-snapshot");
    let dir = fixture.data_dir(2);
    open(&dir).unwrap();
    let database = fs::read_dir(dir.join("db"))
        .unwrap()
        .map(|file| file.unwrap().path());
    let table_file = database
        .filter(|path| path.extension().is_some_and(|it| it == "sst"))
        .max()
        .unwrap();
    // A table file of RocksDB ends with its format version (4 bytes) and a magic number (8 bytes).
    let version_at = fs::read(&table_file).unwrap().len() - 12;
    for (path, at) in [
        (table_file, version_at),
        (snapshot_files(&dir).remove(0), 7),
    ] {
        let original = fs::read(&path).unwrap();
        let mut changed = original.clone();
        changed[at] = b'9';
        fs::write(&path, &changed).unwrap();
        assert_unknown_format(open(&dir).err().unwrap());
        assert!(fs::read(&path).unwrap() == changed);
        fs::write(&path, original).unwrap();
    }
}
