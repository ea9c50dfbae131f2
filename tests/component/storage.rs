//! The storage on a real disk: openraft's own test suite, restarts, snapshots, and failing fsyncs.

use sidelock_testkit::cluster::storage as support;
use sidelock_testkit::cluster::wait::in_time;

use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use openraft::storage::{RaftLogReader, RaftLogStorage, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt;
use openraft::{RaftSnapshotBuilder, StorageError as RaftStorageError};
use parking_lot::Mutex;
use sidelock::core::raft_types::{LogEntry, TypeConfig};
use sidelock::core::storage::data_dir::Storage;
use sidelock::core::storage::error::StorageError;
use sidelock::core::storage::log_store::LogStore;
use sidelock::core::storage::rocksdb_engine::RocksDbEngine;
use sidelock::core::storage::snapshot_file::{Snapshot, SnapshotFile};
use sidelock::core::storage::state_machine::StateMachine;
use sidelock::platform::clock::BootClock;
use sidelock::platform::storage_engine::{
    BackgroundJob, Engine, KeyReader, Keyspace, ScanVisitor, SnapshotJob, SyncCallback, Syncer,
    WriteBatch,
};
use sidelock::table::command::{Command, Operation, SequencedOperation};
use sidelock::table::id::Revision;
use sidelock::table::state::lock_table::StoredKey;
use sidelock::table::version::NEWEST;
use support::{Workload, append, apply, bytes, entry, log_id, open, opened, read_all, run, vote};
use tempfile::TempDir;

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for Builder {
    async fn build(
        &self,
    ) -> Result<(TempDir, LogStore, StateMachine), RaftStorageError<TypeConfig>> {
        let dir = temporary();
        let opened = open(dir.path()).expect("an empty directory opens");
        // The suite moves a snapshot file of one node to another node, which has not written any.
        std::fs::create_dir_all(dir.path().join("snapshots/0")).expect("a directory");
        Ok((dir, opened.log, opened.machine))
    }
}

fn temporary() -> TempDir {
    TempDir::new().expect("a temporary directory can be made")
}

#[test]
fn openraft_suite_passes() {
    TypeConfig::run(async { Suite::test_all(Builder).await }).expect("the suite passes");
}

#[tokio::test]
async fn a_restart_loads_the_state_and_replays_only_the_rest_of_the_log() {
    let dir = temporary();
    let mut workload = Workload::default();
    {
        let mut node = open(dir.path()).expect("opens");
        run(&mut node, &mut workload, 60).await;
        // A snapshot is read from the disk, so this writes the state.
        snapshot_of(&mut node.machine).await;
        node.log.save_vote(&vote(3)).await.expect("is saved");
        let tail = (60..80).map(|index| entry(3, index, workload.next()));
        append(&mut node.log, tail.collect())
            .await
            .expect("durable");
    }
    let mut node = open(dir.path()).expect("opens again");
    let (table, index) = node.view.read(|table, index| (table.clone(), index));
    assert_eq!(index, 59);
    assert_eq!(table, Workload::after(60).table);
    let entries = read_all(&mut node.log).await;
    assert_eq!(entries.len(), 80);
    assert_eq!(node.log.read_vote().await.expect("readable"), Some(vote(3)));
    apply(&mut node.machine, entries[60..].to_vec())
        .await
        .expect("applies");
    assert_eq!(
        node.view.read(|table, _| bytes(table)),
        bytes(&workload.table)
    );
}

/// The first entry finalizes an upgrade, and starts a write of several parts. `idle` empty entries follow.
fn upgrade_entries(idle: u64) -> Vec<LogEntry> {
    let mut workload = Workload::default();
    let mut commands = vec![
        Command::SetTableVersion(4),
        Command::LimitHistory {
            records: 16_000,
            up_to: Revision(0),
        },
    ];
    commands.extend((0..7_000).flat_map(|_| workload.next()));
    commands.push(Command::SetTableVersion(NEWEST));
    commands.extend((0..200).flat_map(|_| workload.next()));
    let rest = (1..=idle).map(|index| entry(1, index, Vec::new()));
    [entry(1, 0, commands)].into_iter().chain(rest).collect()
}

#[tokio::test]
async fn a_write_that_is_encoded_in_parts_is_stored_whole_or_not_at_all() {
    for (idle, is_stored) in [(1, false), (60, true)] {
        let dir = temporary();
        let mut node = open(dir.path()).expect("opens");
        let entries = upgrade_entries(idle);
        append(&mut node.log, entries.clone())
            .await
            .expect("durable");
        apply(&mut node.machine, entries).await.expect("applies");
        let table = node.view.read(|table, _| table.clone());
        let keys = || table.objects().map(|(key, _)| key);
        assert!(keys().any(|key| matches!(key, StoredKey::History(_))));
        assert!(keys().any(|key| matches!(key, StoredKey::HistoryChunk(_))));
        assert!(keys().any(|key| matches!(key, StoredKey::FreeLocks(_))));
        drop(node);

        let mut node = open(dir.path()).expect("opens again");
        let stored = node.view.read(|table, _| bytes(table));
        assert!(stored == if is_stored { bytes(&table) } else { Vec::new() });
        support::replay(&mut node).await;
        assert!(node.view.read(|replayed, _| *replayed == table));
    }
}

#[tokio::test]
async fn an_unfinished_write_spoils_no_snapshot() {
    let (from, to) = (temporary(), temporary());
    let [mut leader, mut follower] = [&from, &to].map(|dir| open(dir.path()).expect("opens"));
    for node in [&mut leader, &mut follower] {
        apply(&mut node.machine, upgrade_entries(0))
            .await
            .expect("applies");
    }
    let up_to = leader.view.read(|table, _| table.counters().revision);
    let trim = vec![entry(1, 1, vec![Command::TrimHistory { up_to }])];
    apply(&mut leader.machine, trim).await.expect("applies");
    let snapshot = snapshot_of(&mut leader.machine).await;
    let file = transfer(&snapshot, &follower.storage);
    let installed = follower.machine.install_snapshot(&snapshot.meta, file);
    installed.await.expect("installs");
    let idle = upgrade_entries(60).split_off(2);
    apply(&mut follower.machine, idle).await.expect("applies");
    drop(follower);

    let follower = open(to.path()).expect("opens again");
    let table = leader.view.read(|table, _| table.clone());
    assert!(follower.view.read(|stored, _| *stored == table));
}

#[tokio::test]
async fn truncated_and_purged_entries_stay_removed_after_a_restart() {
    let dir = temporary();
    {
        let mut node = open(dir.path()).expect("opens");
        run(&mut node, &mut Workload::default(), 30).await;
        let last = Some(log_id(1, 24));
        node.log.truncate_after(last).await.expect("truncates");
        let other = entry(2, 25, Vec::new());
        append(&mut node.log, vec![other]).await.expect("durable");
        node.log.purge(log_id(1, 9)).await.expect("purges");
    }
    let mut node = open(dir.path()).expect("opens again");
    let ids: Vec<_> = read_all(&mut node.log).await;
    let ids: Vec<_> = ids.iter().map(|entry| entry.log_id).collect();
    let mut expected: Vec<_> = (10..25).map(|index| log_id(1, index)).collect();
    expected.push(log_id(2, 25));
    assert_eq!(ids, expected);
    let state = node.log.get_log_state().await.expect("readable");
    assert_eq!(state.last_purged_log_id, Some(log_id(1, 9)));
    assert_eq!(state.last_log_id, Some(log_id(2, 25)));
}

#[tokio::test]
async fn reads_of_a_long_log_are_whole_and_bounded() {
    let dir = temporary();
    let mut node = open(dir.path()).expect("opens");
    // More entries than the cache has room for, so that reads need both the disk and the cache.
    for start in (0..10_000).step_by(500) {
        let entries = (start..start + 500).map(|index| entry(1, index, Vec::new()));
        append(&mut node.log, entries.collect())
            .await
            .expect("durable");
    }
    let all = read_all(&mut node.log).await;
    let indexes = all.iter().map(|entry| entry.log_id.index);
    assert!(indexes.eq(0..10_000));
    let some = node.log.limited_get_log_entries(1_700, 1_900).await;
    let some = some.expect("readable");
    assert_eq!(some.first().map(|entry| entry.log_id.index), Some(1_700));
    assert!(some.len() <= 200);
}

async fn snapshot_of(machine: &mut StateMachine) -> Snapshot {
    let mut builder = machine
        .try_create_snapshot_builder(true)
        .await
        .expect("there is always a builder");
    in_time(builder.build_snapshot())
        .await
        .expect("the disk takes it")
}

fn transfer(snapshot: &Snapshot, storage: &Storage) -> SnapshotFile {
    let mut incoming = storage.receive_snapshot().expect("a file");
    let mut chunk = [0; 1000];
    let mut offset = 0;
    loop {
        let read = snapshot
            .snapshot
            .read_at(offset, &mut chunk)
            .expect("readable");
        if read == 0 {
            break;
        }
        incoming.write(&chunk[..read]).expect("the disk takes it");
        offset += read as u64;
    }
    incoming.finish().expect("it is whole")
}

#[tokio::test]
async fn a_replayed_log_and_a_snapshot_give_the_same_state() {
    let (from, to) = (temporary(), temporary());
    let mut workload = Workload::default();
    let mut leader = open(from.path()).expect("opens");
    run(&mut leader, &mut workload, 100).await;

    // The snapshot ends with entry 99. Later entries are not part of it.
    let mut builder = leader
        .machine
        .try_create_snapshot_builder(true)
        .await
        .expect("there is always a builder");
    run(&mut leader, &mut workload, 150).await;
    let snapshot = in_time(builder.build_snapshot()).await.expect("builds");
    assert_eq!(snapshot.meta.last_log_id, Some(log_id(1, 99)));

    let follower = open(to.path()).expect("opens");
    let mut machine = follower.machine;
    let file = transfer(&snapshot, &follower.storage);
    machine
        .install_snapshot(&snapshot.meta, file)
        .await
        .expect("installs");
    let (table, index) = follower.view.read(|table, index| (table.clone(), index));
    assert_eq!((&table, index), (&Workload::after(100).table, 99));

    let tail = read_all(&mut leader.log).await;
    apply(&mut machine, tail[100..].to_vec())
        .await
        .expect("applies");
    let replayed = leader.view.read(|table, _| bytes(table));
    assert_eq!(follower.view.read(|table, _| bytes(table)), replayed);
    assert_eq!(bytes(&workload.table), replayed);

    // The same after a restart.
    drop((machine, follower.view, follower.log, follower.storage));
    let mut follower = open(to.path()).expect("opens again");
    let installed = bytes(&Workload::after(100).table);
    assert_eq!(follower.view.read(|table, _| bytes(table)), installed);
    apply(&mut follower.machine, tail[100..].to_vec())
        .await
        .expect("applies");
    assert_eq!(follower.view.read(|table, _| bytes(table)), replayed);
    let current = follower.machine.get_current_snapshot().await;
    let current = current.expect("readable").expect("it is kept");
    assert_eq!(current.meta, snapshot.meta);
}

#[tokio::test]
async fn only_the_newest_snapshot_is_kept() {
    let dir = temporary();
    let mut workload = Workload::default();
    let mut node = open(dir.path()).expect("opens");
    run(&mut node, &mut workload, 20).await;
    let first = snapshot_of(&mut node.machine).await;
    run(&mut node, &mut workload, 40).await;
    let second = snapshot_of(&mut node.machine).await;
    assert!(!first.snapshot.path().exists());
    assert!(second.snapshot.path().exists());
    let mut begin = [0; 8];
    assert_eq!(
        first.snapshot.read_at(0, &mut begin).expect("still open"),
        8
    );
    assert_eq!(
        std::fs::read_dir(dir.path().join("snapshots/0"))
            .expect("there")
            .count(),
        1
    );
}

#[tokio::test]
async fn an_incomplete_snapshot_is_refused_and_leaves_no_file() {
    let dir = temporary();
    let mut node = open(dir.path()).expect("opens");
    run(&mut node, &mut Workload::default(), 50).await;
    let snapshot = snapshot_of(&mut node.machine).await;
    let mut whole = vec![0; snapshot.snapshot.size() as usize];
    snapshot.snapshot.read_at(0, &mut whole).expect("readable");
    for cut in [0, 7, 20, whole.len() / 2, whole.len() - 1] {
        let mut incoming = node.storage.receive_snapshot().expect("a file");
        incoming.write(&whole[..cut]).expect("the disk takes it");
        let error = incoming.finish().expect_err("it is cut");
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{error}");
    }
    assert_eq!(
        std::fs::read_dir(dir.path().join("snapshots/0"))
            .expect("there")
            .count(),
        1
    );
}

#[tokio::test]
async fn a_data_directory_is_one_disk_of_one_process() {
    let dir = temporary();
    let node = Storage::open(dir.path()).expect("opens");
    let other = Storage::open(dir.path())
        .map(|_| ())
        .expect_err("it is in use");
    assert!(matches!(other, StorageError::InUse { .. }), "{other}");
    // Deleting the lock files does not unlock the directory.
    let database = dir.path().join("db");
    for lock in ["SIDELOCK", "LOCK"] {
        std::fs::remove_file(database.join(lock)).expect("it is there");
    }
    let other = Storage::open(dir.path()).map(|_| ());
    assert!(
        matches!(other, Err(StorageError::InUse { .. })),
        "{other:?}"
    );
    // The database contains all session keys.
    let mode = std::fs::metadata(&database).expect("it is there").mode();
    assert_eq!(mode & 0o077, 0, "{mode:o}");

    let mut identity = node.identity();
    assert_eq!(identity.raft_id, None);
    identity.node_id = Some(7);
    identity.cluster_id = Some("cluster".into());
    identity.raft_id = Some(7 << 16 | 1);
    node.set_identity(identity.clone()).await.expect("is saved");
    let mut forged = identity.clone();
    forged.disk_id.0 ^= 1;
    node.set_identity(forged)
        .await
        .expect_err("the disk id stays");
    drop(node);
    assert_eq!(
        Storage::open(dir.path()).expect("opens").identity(),
        identity
    );
    assert_ne!(
        Storage::open(temporary().path())
            .expect("opens")
            .identity()
            .disk_id,
        identity.disk_id
    );
}

/// An engine whose fsync can fail, and whose writes can stall or fail.
struct FaultyEngine {
    inner: RocksDbEngine,
    broken: AtomicBool,
    syncs: AtomicU64,
    /// Writes wait while this is locked.
    write_gate: tokio::sync::Mutex<()>,
    next_write_fails: AtomicBool,
    /// All later writes fail.
    writes_left: AtomicI64,
}

impl FaultyEngine {
    fn open(dir: &TempDir) -> Arc<Self> {
        Arc::new(Self {
            inner: RocksDbEngine::open(&dir.path().join("db")).expect("opens"),
            broken: AtomicBool::new(false),
            syncs: AtomicU64::new(0),
            write_gate: tokio::sync::Mutex::default(),
            next_write_fails: AtomicBool::new(false),
            writes_left: AtomicI64::new(i64::MAX),
        })
    }

    fn node(self: &Arc<Self>, dir: &TempDir) -> support::Opened {
        let storage = Storage::open_with_engine(dir.path(), Arc::clone(self) as Arc<dyn Engine>);
        opened(storage.expect("opens")).expect("opens")
    }
}

impl KeyReader for FaultyEngine {
    fn get(&self, space: Keyspace, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.inner.get(space, key)
    }

    fn scan(
        &self,
        space: Keyspace,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanVisitor<'_>,
    ) -> io::Result<()> {
        self.inner.scan(space, from, to, visit)
    }
}

impl Engine for FaultyEngine {
    fn write(&self, batch: &WriteBatch) -> io::Result<()> {
        drop(futures::executor::block_on(self.write_gate.lock()));
        let is_over = self.writes_left.fetch_sub(1, Ordering::SeqCst) <= 0;
        match self.next_write_fails.swap(false, Ordering::SeqCst) || is_over {
            true => Err(io::Error::other("a write of a test failed")),
            false => self.inner.write(batch),
        }
    }

    fn sync(&self) -> io::Result<()> {
        self.syncs.fetch_add(1, Ordering::SeqCst);
        match self.broken.load(Ordering::SeqCst) {
            true => Err(io::Error::other("no space left on a device of a test")),
            false => self.inner.sync(),
        }
    }

    fn spawn_with_snapshot(&self, work: SnapshotJob) -> io::Result<()> {
        self.inner.spawn_with_snapshot(work)
    }

    fn spawn_background(&self, work: BackgroundJob) -> io::Result<()> {
        self.inner.spawn_background(work)
    }
}

#[tokio::test]
async fn a_failed_fsync_fails_what_waits_and_is_never_retried() {
    let dir = temporary();
    let engine = FaultyEngine::open(&dir);
    let storage = Storage::open_with_engine(dir.path(), Arc::clone(&engine) as Arc<dyn Engine>);
    let mut node = opened(storage.expect("opens")).expect("opens");
    run(&mut node, &mut Workload::default(), 5).await;
    let failed = node.storage.watch_failure();
    assert_eq!(*failed.borrow(), None);

    engine.broken.store(true, Ordering::SeqCst);
    let before = engine.syncs.load(Ordering::SeqCst);
    let error = append(&mut node.log, vec![entry(1, 5, Vec::new())]).await;
    assert!(
        error
            .expect_err("not durable")
            .to_string()
            .contains("fsync failed")
    );
    assert!(failed.borrow().is_some());

    // The disk works again, but nobody knows what it has lost.
    engine.broken.store(false, Ordering::SeqCst);
    append(&mut node.log, vec![entry(1, 6, Vec::new())])
        .await
        .expect_err("failed for good");
    node.log
        .save_vote(&vote(9))
        .await
        .expect_err("failed for good");
    apply(&mut node.machine, vec![entry(1, 5, Vec::new())])
        .await
        .expect_err("failed for good");
    assert_eq!(engine.syncs.load(Ordering::SeqCst), before + 1);
    assert_eq!(node.log.read_vote().await.expect("readable"), None);
}

/// The test decides when an fsync ends.
#[derive(Default)]
struct ManualSyncer(Mutex<Vec<SyncCallback>>);

impl Syncer for ManualSyncer {
    fn when_durable(&self, waiter: SyncCallback) {
        self.0.lock().push(waiter);
    }
}

#[tokio::test]
async fn a_vote_and_an_entry_wait_until_they_are_durable() {
    let dir = temporary();
    let engine = Arc::new(RocksDbEngine::open(&dir.path().join("db")).expect("opens"));
    let syncer = Arc::new(ManualSyncer::default());
    let storage =
        Storage::open_with_syncer(dir.path(), engine, syncer.clone(), Arc::new(BootClock));
    let mut node = opened(storage.expect("opens")).expect("opens");
    let mut log = node.log.clone();
    let given = vote(3);
    let mut voted = Box::pin(log.save_vote(&given));
    assert!(futures::poll!(&mut voted).is_pending());
    let mut appended = Box::pin(append(&mut node.log, vec![entry(1, 0, Vec::new())]));
    assert!(futures::poll!(&mut appended).is_pending());
    for waiter in syncer.0.lock().drain(..) {
        waiter(Ok(()));
    }
    in_time(voted).await.expect("durable");
    in_time(appended).await.expect("durable");
}

#[tokio::test]
async fn one_fsync_serves_all_that_gathered() {
    let dir = temporary();
    let engine = FaultyEngine::open(&dir);
    let storage = Storage::open_with_engine(dir.path(), Arc::clone(&engine) as Arc<dyn Engine>);
    let node = opened(storage.expect("opens")).expect("opens");
    let before = engine.syncs.load(Ordering::SeqCst);
    let (sender, first) = TypeConfig::oneshot();
    let mut log = node.log;
    let callback = openraft::storage::IOFlushed::signal(sender);
    log.append([entry(1, 0, Vec::new())], callback)
        .await
        .expect("written");
    let mut waiting = vec![first];
    for index in 1..400 {
        let (sender, durable) = TypeConfig::oneshot();
        let callback = openraft::storage::IOFlushed::signal(sender);
        log.append([entry(1, index, Vec::new())], callback)
            .await
            .expect("written");
        waiting.push(durable);
    }
    for durable in waiting {
        in_time(durable).await.expect("called").expect("durable");
    }
    let syncs = engine.syncs.load(Ordering::SeqCst) - before;
    assert!(syncs < 400, "{syncs} syncs for 400 appends");
    let mut count = 0;
    let scanned = engine.scan(Keyspace::Log, &[], &[0xff], &mut |_, _| {
        count += 1;
        ControlFlow::Continue(())
    });
    scanned.expect("readable");
    assert_eq!(count, 400);
}

fn blank_entries(term: u64, indexes: std::ops::Range<u64>) -> Vec<LogEntry> {
    indexes
        .map(|index| entry(term, index, Vec::new()))
        .collect()
}

/// Appends without waiting until the entries are durable.
async fn queue(log: &mut LogStore, entries: Vec<LogEntry>) {
    let callback = openraft::storage::IOFlushed::noop();
    log.append(entries, callback).await.expect("queued");
}

#[tokio::test]
async fn entries_are_read_and_applied_while_their_writes_stall() {
    let dir = temporary();
    let engine = FaultyEngine::open(&dir);
    let mut node = engine.node(&dir);
    let stall = engine.write_gate.lock().await;
    // More than the cache keeps of written entries.
    let entries = blank_entries(1, 0..3_000);
    for chunk in entries.chunks(100) {
        queue(&mut node.log, chunk.to_vec()).await;
    }
    assert_eq!(read_all(&mut node.log).await.len(), 3_000);
    apply(&mut node.machine, entries).await.expect("applied");
    let mut builder = node.machine.get_snapshot_builder().await;
    assert!(!node.storage.disk_delay().pending.is_zero());

    drop(stall);
    let snapshot = in_time(builder.build_snapshot()).await.expect("built");
    assert_eq!(snapshot.meta.last_log_id, Some(log_id(1, 2_999)));
}

#[tokio::test]
async fn truncated_entries_are_gone_before_the_disk_has_removed_them() {
    let dir = temporary();
    let engine = FaultyEngine::open(&dir);
    let mut log = engine.node(&dir).log;
    append(&mut log, blank_entries(1, 0..3_000))
        .await
        .expect("durable");
    // This append evicts the older entries from the cache.
    append(&mut log, blank_entries(1, 3_000..3_001))
        .await
        .expect("durable");
    let _stall = engine.write_gate.lock().await;
    log.truncate_after(Some(log_id(1, 9)))
        .await
        .expect("queued");
    assert_eq!(read_all(&mut log).await.len(), 10);

    log.purge(log_id(1, 7)).await.expect("queued");
    queue(&mut log, blank_entries(2, 10..11)).await;
    let ids: Vec<_> = read_all(&mut log)
        .await
        .iter()
        .map(|it| it.log_id)
        .collect();
    assert_eq!(ids, [log_id(1, 8), log_id(1, 9), log_id(2, 10)]);
}

#[tokio::test]
async fn appends_wait_without_blocking_when_too_much_is_unwritten() {
    let dir = temporary();
    let engine = FaultyEngine::open(&dir);
    let mut log = engine.node(&dir).log;
    let stall = engine.write_gate.lock().await;
    queue(&mut log, blank_entries(1, 0..40_000)).await;
    let mut more = Box::pin(queue(&mut log, blank_entries(1, 40_000..80_000)));
    assert!(futures::poll!(&mut more).is_pending());
    drop(stall);
    in_time(more).await;
}

#[tokio::test]
async fn no_write_follows_a_failed_one() {
    let dir = temporary();
    let engine = FaultyEngine::open(&dir);
    let mut log = engine.node(&dir).log;
    let stall = engine.write_gate.lock().await;
    engine.next_write_fails.store(true, Ordering::SeqCst);
    queue(&mut log, blank_entries(1, 0..1)).await;
    let mut second = Box::pin(append(&mut log, blank_entries(1, 1..2)));
    assert!(futures::poll!(&mut second).is_pending());
    drop(stall);
    let error = in_time(second).await.expect_err("not durable");
    assert!(error.to_string().contains("write failed"), "{error}");
    let key = sidelock::core::storage::keys::entry(1);
    assert_eq!(engine.get(Keyspace::Log, &key).expect("readable"), None);
}

/// Enlarges the values of new claims, so that the state takes several writes.
fn with_large_value(mut command: Command) -> Command {
    if let Command::Operate(SequencedOperation {
        operation: Operation::Acquire(acquire),
        ..
    }) = &mut command
    {
        acquire.value = Some("v".repeat(1 << 20).into());
    }
    command
}

#[tokio::test]
async fn a_crash_during_the_install_of_a_large_snapshot_loses_nothing() {
    let from = temporary();
    let mut leader = open(from.path()).unwrap();
    let mut workload = Workload::default();
    let commands = |index| {
        entry(
            1,
            index,
            workload.next().into_iter().map(with_large_value).collect(),
        )
    };
    apply(&mut leader.machine, (0..20).map(commands).collect())
        .await
        .unwrap();
    let snapshot = snapshot_of(&mut leader.machine).await;
    let state = |node: &support::Opened| node.view.read(|table, index| (bytes(table), index));

    for writes in 0.. {
        let dir = temporary();
        let engine = FaultyEngine::open(&dir);
        let mut follower = engine.node(&dir);
        let before = state(&follower);
        let file = transfer(&snapshot, &follower.storage);
        engine.writes_left.store(writes, Ordering::SeqCst);
        let installed = follower
            .machine
            .install_snapshot(&snapshot.meta, file)
            .await;
        drop(follower);
        engine.writes_left.store(i64::MAX, Ordering::SeqCst);
        let storage = support::open_when_closed(|| {
            Storage::open_with_engine(dir.path(), Arc::clone(&engine) as Arc<dyn Engine>)
        });
        let reopened = opened(storage.unwrap()).unwrap();
        let expected = if writes == 0 { before } else { state(&leader) };
        assert!(state(&reopened) == expected, "after {writes} writes");
        assert!(!dir.path().join("snapshots/installing").exists());
        if installed.is_ok() {
            assert!(writes >= 3, "the install had {writes} writes");
            return;
        }
    }
}
