//! A simulated disk. A crash loses some of the writes that were not synced, always the last ones. The simulation
//! decides how long an fsync takes and whether it fails.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use rand::rngs::StdRng;
use sidelock::platform::storage_engine::{
    BackgroundJob, Engine, KeyReader, Keyspace, ScanVisitor, SnapshotJob, SyncCallback, Syncer,
    WriteBatch, WriteOp,
};

type Content = BTreeMap<(Keyspace, Vec<u8>), Vec<u8>>;

/// Clones share the disk. It survives the process that uses it.
#[derive(Clone, Default)]
pub struct Disk(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The content that the running process reads.
    current: Content,
    /// The content after a crash.
    durable: Content,
    /// Writes without an fsync, in order.
    unsynced: VecDeque<WriteBatch>,
    /// The number of writes, and how many of them are durable.
    written: u64,
    synced: u64,
    /// The running fsyncs. Each has the number of writes that it covers, its end, and its callback. The end is
    /// `u64::MAX` until `tick` sets it.
    syncs: VecDeque<(u64, u64, SyncCallback)>,
    failed: bool,
    /// If set, each fsync takes so many microseconds, and they run one after the other, as in a real node.
    sync_us: Option<u64>,
    /// Start and end of the last such fsync.
    last_sync: (u64, u64),
}

fn apply(content: &mut Content, batch: &WriteBatch) {
    for change in &batch.0 {
        match change {
            WriteOp::Put { space, key, value } => {
                content.insert((*space, key.clone()), value.clone());
            }
            WriteOp::Delete { space, key } => {
                content.remove(&(*space, key.clone()));
            }
            WriteOp::DeleteRange { space, from, to } => {
                content.retain(|(of, key), _| of != space || key < from || key >= to);
            }
        }
    }
}

impl Disk {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// With `None`, the simulation chooses the time of each fsync again, also of those that are running.
    pub fn set_sync_time(&self, time: Option<Duration>) {
        let mut state = self.state();
        if state.sync_us.is_some() {
            state
                .syncs
                .iter_mut()
                .for_each(|(_, due, _)| *due = u64::MAX);
        }
        state.sync_us = time.map(|time| time.as_micros() as u64);
    }

    pub fn has_sync_time(&self) -> bool {
        self.state().sync_us.is_some()
    }

    /// The value that a crash would leave at least.
    pub fn durable_value(&self, space: Keyspace, key: &[u8]) -> Option<Vec<u8>> {
        self.state().durable.get(&(space, key.to_vec())).cloned()
    }

    /// Ends the fsyncs that are due. New ones take `delay_us()` microseconds. With `fails`, the next fsync fails, and so
    /// do all later ones until a crash. Returns true if the disk has begun to fail.
    pub fn tick(&self, now_us: u64, mut delay_us: impl FnMut() -> u64, fails: bool) -> bool {
        let mut ended = Vec::new();
        let mut began_to_fail = false;
        {
            let mut state = self.state();
            for position in 0..state.syncs.len() {
                if state.syncs[position].1 == u64::MAX {
                    let due = state.end_of_slow_sync(now_us);
                    state.syncs[position].1 = due.unwrap_or_else(|| now_us + delay_us());
                }
            }
            while let Some((_, due, _)) = state.syncs.front()
                && *due <= now_us
                && let Some((covers, _, callback)) = state.syncs.pop_front()
            {
                if fails && !state.failed {
                    state.failed = true;
                    began_to_fail = true;
                }
                if !state.failed {
                    state.sync(covers);
                }
                ended.push((callback, state.failed));
            }
        }
        for (callback, failed) in ended {
            callback(match failed {
                false => Ok(()),
                true => Err(io::Error::other("a simulated fsync failed")),
            });
        }
        began_to_fail
    }

    /// Crashes the machine. Returns how many writes were lost.
    pub fn crash(&self, rng: &mut StdRng) -> u64 {
        let mut state = self.state();
        let kept = rng.random_range(0..=state.unsynced.len());
        let lost = state.unsynced.len() - kept;
        let survivors: Vec<_> = state.unsynced.drain(..kept).collect();
        for batch in survivors {
            apply(&mut state.durable, &batch);
        }
        state.unsynced.clear();
        state.current = state.durable.clone();
        state.written = 0;
        state.synced = 0;
        state.syncs.clear();
        state.failed = false;
        lost as u64
    }
}

impl State {
    /// A request joins the fsync that has not begun yet, or starts the next one.
    fn end_of_slow_sync(&mut self, now_us: u64) -> Option<u64> {
        let (sync_us, (start, end)) = (self.sync_us?, self.last_sync);
        if now_us > start {
            self.last_sync = (now_us.max(end), now_us.max(end) + sync_us);
        }
        Some(self.last_sync.1)
    }

    /// Makes the first `covers` writes durable.
    fn sync(&mut self, covers: u64) {
        while self.synced < covers {
            let batch = self.unsynced.pop_front().expect("an unsynced write");
            apply(&mut self.durable, &batch);
            self.synced += 1;
        }
    }
}

fn scan(content: &Content, space: Keyspace, from: &[u8], to: &[u8], visit: &mut ScanVisitor<'_>) {
    let range = content.range((space, from.to_vec())..(space, to.to_vec()));
    for ((_, key), value) in range {
        if visit(key, value) == ControlFlow::Break(()) {
            break;
        }
    }
}

/// The content at one moment.
struct Snapshot(Content);

impl KeyReader for Snapshot {
    fn get(&self, space: Keyspace, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.get(&(space, key.to_vec())).cloned())
    }

    fn scan(
        &self,
        space: Keyspace,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanVisitor<'_>,
    ) -> io::Result<()> {
        scan(&self.0, space, from, to, visit);
        Ok(())
    }
}

impl KeyReader for Disk {
    fn get(&self, space: Keyspace, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.state().current.get(&(space, key.to_vec())).cloned())
    }

    fn scan(
        &self,
        space: Keyspace,
        from: &[u8],
        to: &[u8],
        visit: &mut ScanVisitor<'_>,
    ) -> io::Result<()> {
        scan(&self.state().current, space, from, to, visit);
        Ok(())
    }
}

impl Engine for Disk {
    fn write(&self, batch: &WriteBatch) -> io::Result<()> {
        let mut state = self.state();
        apply(&mut state.current, batch);
        state.unsynced.push_back(batch.clone());
        state.written += 1;
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.state();
        let all = state.written;
        state.sync(all);
        Ok(())
    }

    /// Runs the job at once, because the simulation has only one thread.
    fn spawn_with_snapshot(&self, job: SnapshotJob) -> io::Result<()> {
        let snapshot = Snapshot(self.state().current.clone());
        job(&snapshot);
        Ok(())
    }

    fn spawn_background(&self, job: BackgroundJob) -> io::Result<()> {
        job();
        Ok(())
    }
}

impl Syncer for Disk {
    fn when_durable(&self, callback: SyncCallback) {
        let mut state = self.state();
        let covers = state.written;
        state.syncs.push_back((covers, u64::MAX, callback));
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    fn put(disk: &Disk, key: u8) {
        let mut batch = WriteBatch::default();
        batch.put(Keyspace::Log, vec![key], vec![key]);
        disk.write(&batch).expect("written");
    }

    fn has(disk: &Disk, key: u8) -> bool {
        disk.get(Keyspace::Log, &[key]).expect("readable").is_some()
    }

    #[test]
    fn a_crash_keeps_synced_writes_and_loses_only_the_last_others() {
        let mut rng = StdRng::seed_from_u64(1);
        let (mut kept, mut lost) = (0, 0);
        for _ in 0..100 {
            let disk = Disk::default();
            put(&disk, 1);
            disk.when_durable(Box::new(|synced| synced.expect("synced")));
            put(&disk, 2);
            put(&disk, 3);
            disk.tick(0, || 5, false);
            assert!(!disk.tick(5, || 5, false));
            disk.crash(&mut rng);
            assert!(has(&disk, 1), "a synced write was lost");
            assert!(
                has(&disk, 2) || !has(&disk, 3),
                "a write was lost, but not the later one"
            );
            kept += u32::from(has(&disk, 3));
            lost += u32::from(!has(&disk, 2));
        }
        assert!(kept > 0 && lost > 0, "{kept} {lost}");
    }

    #[test]
    fn after_a_failed_sync_all_syncs_fail_until_a_crash() {
        let disk = Disk::default();
        let results = Arc::new(Mutex::new(Vec::new()));
        let sync = |disk: &Disk| {
            let results = Arc::clone(&results);
            disk.when_durable(Box::new(move |synced| {
                results.lock().push(synced.is_ok());
            }));
        };
        put(&disk, 1);
        sync(&disk);
        disk.tick(0, || 0, true);
        sync(&disk);
        disk.tick(1, || 0, false);
        disk.crash(&mut StdRng::seed_from_u64(1));
        sync(&disk);
        disk.tick(2, || 0, false);
        assert_eq!(*results.lock(), [false, false, true]);
    }
}
