//! Step 7 of a claim: the Raft log on disk. One fsync makes all entries durable that arrived during the previous one.
//!
//! Every change takes effect in memory at once, and the disk thread writes it later. No method blocks its thread.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, ControlFlow, RangeBounds};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;

use super::durable_writer::WriteBudget;
use super::entry_cache::EntryCache;
use super::error::StorageError;
use super::keys;
use super::log_sizes::LogSizes;
use super::open_disk::OpenDisk;
use super::stored_messages::{decode_message, put_message, read_message};
use super::vote_sync::VoteSync;
use crate::raft_codec;
use crate::raft_types::{LocalProposal, LogEntry, LogId, TypeConfig, Vote};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::storage_engine::{Keyspace, SyncCallback, WriteBatch};
use sidelock_wire::{disk, v1};

/// Bytes that one read returns, as stored: one append to a lagging follower carries no more.
const READ_BYTES_MAX: usize = 1 << 20;

/// The Raft log. Clones share the cache and serve as readers.
#[derive(Clone)]
pub struct LogStore(Arc<LogStoreInner>);

struct LogStoreInner {
    disk: Arc<OpenDisk>,
    /// Never locked across an await or a read of the disk.
    state: Mutex<LogStoreState>,
    budget: WriteBudget,
    /// The number of the last append that can be read from the disk.
    written_appends: Arc<AtomicU64>,
    vote_sync: VoteSync,
}

/// The part of the log that is kept in memory.
#[derive(Default)]
struct LogStoreState {
    vote: Option<Vote>,
    purged: Option<LogId>,
    /// The last entry; if there is none, the last purged one.
    last_log_id: Option<LogId>,
    committed: Option<LogId>,
    /// `committed` is newer than on disk. The next append writes it. It costs no write of its own, because it only saves
    /// a restarted node some waiting.
    committed_is_unsaved: bool,
    cache: EntryCache,
    sizes: LogSizes,
    appends: u64,
    /// Lets a reader notice that entries were replaced while it waited for the disk.
    truncations: u64,
}

impl LogStore {
    /// Reads the whole log, and checks that every entry exists and is intact.
    pub(super) fn open(disk: Arc<OpenDisk>) -> Result<Self, StorageError> {
        let log_id = |key: Vec<u8>, part: &str| {
            let what = disk.describe(part);
            let stored = read_message::<v1::LogId>(disk.engine(), Keyspace::Meta, &key, &what)?;
            Ok::<_, StorageError>(stored.as_ref().map(raft_codec::log_id_from_proto))
        };
        let purged = log_id(keys::purged(), "purge mark")?;
        let committed = log_id(keys::committed(), "commit mark")?;
        let what = disk.describe("vote");
        let vote = read_message(disk.engine(), Keyspace::Meta, &keys::vote(), &what)?;
        let mut state = LogStoreState {
            vote: vote.as_ref().map(raft_codec::vote_from_proto),
            purged,
            last_log_id: purged,
            committed,
            ..LogStoreState::default()
        };
        load_entries(&disk, &mut state)?;
        Ok(Self(Arc::new(LogStoreInner {
            disk,
            state: Mutex::new(state),
            budget: WriteBudget::new(),
            written_appends: Arc::default(),
            vote_sync: VoteSync::default(),
        })))
    }

    /// Returns entries of `start..end`: all of them, or as many as reach `bytes_max`, but at least one.
    async fn read_entries(
        &self,
        start: u64,
        end: u64,
        bytes_max: usize,
    ) -> io::Result<Vec<LogEntry>> {
        let mut entries: Vec<LogEntry> = Vec::new();
        let mut bytes = 0;
        let mut next = start;
        let mut truncations = self.0.state.lock().truncations;
        while bytes < bytes_max {
            let (from, to) = {
                let state = self.0.state.lock();
                if state.truncations != truncations {
                    entries.clear();
                    (bytes, next, truncations) = (0, start, state.truncations);
                }
                let from = next.max(next_index(state.purged));
                let purged_meanwhile = from > next && !entries.is_empty();
                if from >= end || purged_meanwhile {
                    break;
                }
                let cached_from = state.cache.first_index().unwrap_or(u64::MAX);
                if from >= cached_from {
                    entries.extend(state.cache.range(from, end, bytes_max - bytes));
                    break;
                }
                let to = end.min(cached_from).min(state.readable_end());
                if from >= to {
                    break;
                }
                (from, to)
            };
            let (disk, bytes_left) = (Arc::clone(&self.0.disk), bytes_max - bytes);
            let read = move || read_from_disk(&disk, from, to, bytes_left);
            let (read, size) = self.0.disk.run_blocking(read).await?;
            if self.0.state.lock().truncations != truncations {
                continue;
            }
            next = match read.last() {
                Some(last) => last.log_id.index + 1,
                // The log begins after `to`.
                None if entries.is_empty() => to,
                None => break,
            };
            bytes += size;
            entries.extend(read);
        }
        Ok(entries)
    }

    pub fn sizes(&self) -> LogSizes {
        self.0.state.lock().sizes.clone()
    }

    /// The votes of this node, which has this Raft id.
    pub fn vote_sync(&self, raft_id: u64) -> VoteSync {
        self.0.vote_sync.set_own_id(raft_id);
        self.0.vote_sync.clone()
    }

    /// Hands an append to the disk thread, and returns its number. Waits while too much of the log is unwritten.
    async fn queue_append(
        &self,
        batch: WriteBatch,
        waiter: Option<SyncCallback>,
    ) -> io::Result<u64> {
        let reserved = self.0.budget.reserve(&batch).await;
        let number = {
            let mut state = self.0.state.lock();
            state.appends += 1;
            state.appends
        };
        let written_appends = Arc::clone(&self.0.written_appends);
        let on_written = move || {
            written_appends.store(number, Ordering::Release);
            drop(reserved);
        };
        self.0.disk.writer.write_then(batch, on_written, waiter)?;
        Ok(number)
    }
}

/// An entry is acknowledged only after its fsync.
fn acknowledge_when_durable(
    callback: IOFlushed<TypeConfig>,
    proposal: Option<Weak<LocalProposal>>,
) -> Option<SyncCallback> {
    if mutants::is_active(Mutant::EntryUnsynced) {
        callback.io_completed(Ok(()));
        return None;
    }
    Some(Box::new(move |result| {
        let proposal = proposal.filter(|_| result.is_ok());
        callback.io_completed(result);
        if let Some(proposal) = proposal.and_then(|it| it.upgrade())
            && let Some(report) = &proposal.on_synced
        {
            report();
        }
    }))
}

/// The proposer waits for the sync of at most one entry.
fn proposal_awaiting_sync(entry: &LogEntry) -> Option<Weak<LocalProposal>> {
    let EntryPayload::Normal(batch) = &entry.payload else {
        return None;
    };
    let proposal = batch.local().filter(|it| it.on_synced.is_some())?;
    Some(Arc::downgrade(&proposal))
}

impl LogStoreState {
    /// The index after the last entry. The disk may still have truncated entries beyond it.
    fn readable_end(&self) -> u64 {
        if mutants::is_active(Mutant::TruncatedStayReadable) {
            return u64::MAX;
        }
        next_index(self.last_log_id)
    }

    /// Truncated entries must leave the cache too.
    fn truncate_cache(&mut self, from: u64) {
        if !mutants::is_active(Mutant::TruncatedStayCached) {
            self.cache.truncate(from);
        }
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<LogEntry>, io::Error> {
        let (start, end) = range_bounds(&range);
        self.read_entries(start, end, usize::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<LogEntry>> {
        self.read_entries(start, end, READ_BYTES_MAX).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.0.state.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.0.state.lock();
        Ok(LogState {
            last_purged_log_id: state.purged,
            last_log_id: state.last_log_id,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let mut batch = WriteBatch::default();
        let message = raft_codec::vote_to_proto(vote);
        put_message(&mut batch, Keyspace::Meta, keys::vote(), &message);
        self.0.disk.writer.write(&batch)?;
        // Before the fsync, so that streams that replicate for an older leader end at once.
        self.0.state.lock().vote = Some(*vote);
        self.0.vote_sync.sync(*vote, &self.0.disk.writer).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let mut state = self.0.state.lock();
        if committed.is_some() {
            state.committed = committed;
            state.committed_is_unsaved = true;
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.0.state.lock().committed)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut batch = WriteBatch::default();
        let mut written = Vec::new();
        for entry in entries {
            let key = keys::entry(entry.log_id.index);
            let value = keys::encode_value(&key, &raft_codec::entry_to_bytes(&entry));
            written.push((entry, value.len()));
            batch.put(Keyspace::Log, key, value);
        }
        {
            let mut state = self.0.state.lock();
            if let (true, Some(committed)) = (state.committed_is_unsaved, state.committed) {
                let committed = raft_codec::log_id_to_proto(&committed);
                put_message(&mut batch, Keyspace::Meta, keys::committed(), &committed);
                state.committed_is_unsaved = false;
            }
        }
        let proposal = written.iter().find_map(|it| proposal_awaiting_sync(&it.0));
        let waiter = acknowledge_when_durable(callback, proposal);
        // Queued before the entries can be read and applied, so that state follows its entries on the disk.
        let number = self.queue_append(batch, waiter).await?;
        let mut has_gap = false;
        {
            let mut state = self.0.state.lock();
            for (entry, bytes) in written {
                state.last_log_id = Some(entry.log_id);
                state.sizes.append(entry.log_id.index, bytes);
                has_gap |= !state.cache.push(entry, bytes, number);
            }
            state
                .cache
                .evict(self.0.written_appends.load(Ordering::Acquire));
        }
        if has_gap {
            // Only openraft's test suite leaves gaps. The entries before one must be read from the disk.
            self.0.disk.writer.wait_until_durable().await?;
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let from = next_index(last);
        let mut batch = WriteBatch::default();
        let end = keys::group_range().1;
        batch.delete_range(Keyspace::Log, keys::entry(from), end);
        // No fsync here: the entries that replace these come later in the same write-ahead log.
        self.0.disk.writer.write(&batch)?;
        let mut state = self.0.state.lock();
        state.truncate_cache(from);
        state.sizes.truncate(from);
        state.truncations += 1;
        state.last_log_id = state.last_log_id.min(last).max(state.purged);
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        let from = next_index(self.0.state.lock().purged);
        let mut batch = WriteBatch::default();
        let mark = raft_codec::log_id_to_proto(&upto);
        put_message(&mut batch, Keyspace::Meta, keys::purged(), &mark);
        let (from, to) = (keys::entry(from), keys::entry(upto.index + 1));
        batch.delete_range(Keyspace::Log, from, to);
        // No fsync here: the snapshot that replaces these entries was durable before it was announced.
        self.0.disk.writer.write(&batch)?;
        let mut state = self.0.state.lock();
        state.purged = Some(upto);
        state.last_log_id = state.last_log_id.max(Some(upto));
        state.cache.purge(upto.index);
        state.sizes.purge(upto.index);
        Ok(())
    }
}

/// Checks the log from the purge mark to its end, and caches the newest entries.
fn load_entries(disk: &OpenDisk, state: &mut LogStoreState) -> Result<(), StorageError> {
    scan_entries(disk, 0, u64::MAX, |entry, bytes| {
        let log_id = entry.log_id;
        let term_decreases = state
            .last_log_id
            .is_some_and(|last| last.leader_id > log_id.leader_id);
        if log_id.index != next_index(state.last_log_id) || term_decreases {
            return Err(gap_error(disk, &log_id));
        }
        state.last_log_id = Some(log_id);
        state.sizes.append(log_id.index, bytes);
        state.cache.push(entry, bytes, 0);
        state.cache.evict(0);
        Ok(ControlFlow::Continue(()))
    })
}

/// Returns entries of `from..to` with their size in bytes.
fn read_from_disk(
    disk: &OpenDisk,
    from: u64,
    to: u64,
    bytes_max: usize,
) -> io::Result<(Vec<LogEntry>, usize)> {
    let mut entries: Vec<LogEntry> = Vec::new();
    let mut bytes = 0;
    scan_entries(disk, from, to, |entry, length| {
        let has_gap = entries
            .last()
            .is_some_and(|last| last.log_id.index + 1 != entry.log_id.index);
        if has_gap {
            return Err(gap_error(disk, &entry.log_id));
        }
        bytes += length;
        entries.push(entry);
        Ok(if bytes < bytes_max {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        })
    })?;
    Ok((entries, bytes))
}

/// Visits the entries of `from..to`, each with its stored size in bytes.
fn scan_entries(
    disk: &OpenDisk,
    from: u64,
    to: u64,
    mut visit: impl FnMut(LogEntry, usize) -> Result<ControlFlow<()>, StorageError>,
) -> Result<(), StorageError> {
    let mut outcome = Ok(());
    let mut step = |key: &[u8], value: &[u8]| {
        let entry = parse_entry(disk, key, value);
        match entry.and_then(|entry| visit(entry, value.len())) {
            Ok(flow) => flow,
            Err(error) => {
                outcome = Err(error);
                ControlFlow::Break(())
            }
        }
    };
    let to = match to {
        u64::MAX => keys::group_range().1,
        to => keys::entry(to),
    };
    let scanned = disk
        .engine()
        .scan(Keyspace::Log, &keys::entry(from), &to, &mut step);
    let scanned = scanned.map_err(|error| StorageError::from_read(&disk.describe("log"), error));
    outcome.and(scanned)
}

fn parse_entry(disk: &OpenDisk, key: &[u8], value: &[u8]) -> Result<LogEntry, StorageError> {
    let index = keys::entry_index(key);
    let what = match index {
        Some(index) => format!("log entry {index} in {}", disk.dir.display()),
        None => disk.describe("log"),
    };
    let entry = decode_message::<disk::Entry>(key, value, &what)?;
    let entry = raft_codec::entry_from_proto(entry)
        .map_err(|error| StorageError::unknown_format(&what, error))?;
    if index != Some(entry.log_id.index) {
        let detail = format!("it contains entry {}", entry.log_id.index);
        return Err(StorageError::damaged(what, detail));
    }
    Ok(entry)
}

fn gap_error(disk: &OpenDisk, log_id: &LogId) -> StorageError {
    let detail = format!("entry {log_id} does not follow the entry before it");
    StorageError::damaged(disk.describe("log"), detail)
}

fn next_index(last: Option<LogId>) -> u64 {
    last.map_or(0, |id| id.index + 1)
}

/// Converts a range to its start and exclusive end.
fn range_bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}
