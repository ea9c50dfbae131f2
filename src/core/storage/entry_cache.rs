//! The newest log entries in memory, so that apply and replication rarely read from the disk. Entries that the
//! disk thread has not written yet exist only here.

use std::collections::VecDeque;

use crate::raft_types::LogEntry;

/// A follower that keeps up needs only the last few entries. One that was away reads from the disk.
const ENTRIES_MAX: usize = 1024;
/// Stored size of all cached entries; decoded, they take several times as much. The newest entry stays even if it is larger.
const BYTES_MAX: usize = 1 << 20;

/// The last entries of the log, without a gap.
#[derive(Default)]
pub(crate) struct EntryCache {
    entries: VecDeque<CachedEntry>,
    bytes: usize,
}

struct CachedEntry {
    entry: LogEntry,
    /// The stored size.
    bytes: usize,
    /// The number of the append that writes the entry. An index would not do, because a truncation uses it again.
    append: u64,
}

impl EntryCache {
    /// Index of the oldest cached entry.
    pub fn first_index(&self) -> Option<u64> {
        self.entries.front().map(|first| first.entry.log_id.index)
    }

    /// Appends an entry. If it does not follow the last one, the cache is emptied first, and the result is false.
    pub fn push(&mut self, entry: LogEntry, bytes: usize, append: u64) -> bool {
        let last = self.entries.back();
        let follows = last.is_none_or(|last| last.entry.log_id.index + 1 == entry.log_id.index);
        if !follows {
            self.entries.clear();
            self.bytes = 0;
        }
        self.bytes += bytes;
        self.entries.push_back(CachedEntry {
            entry,
            bytes,
            append,
        });
        follows
    }

    /// Removes the oldest entries beyond the limits, but only those of appends up to `written`.
    pub fn evict(&mut self, written: u64) {
        while (self.entries.len() > ENTRIES_MAX
            || (self.bytes > BYTES_MAX && self.entries.len() > 1))
            && self.entries.front().is_some_and(|it| it.append <= written)
        {
            self.pop_front();
        }
    }

    /// Returns the entries of `start..end`, up to the one that reaches `bytes_max`. Empty if `start` is not cached.
    pub fn range(&self, start: u64, end: u64, bytes_max: usize) -> Vec<LogEntry> {
        let Some(first) = self.first_index().filter(|first| *first <= start) else {
            return Vec::new();
        };
        let skip = usize::try_from(start - first).unwrap_or(usize::MAX);
        let mut bytes = 0;
        let entries = self.entries.iter().skip(skip).take_while(|cached| {
            let more = cached.entry.log_id.index < end && bytes < bytes_max;
            bytes += cached.bytes;
            more
        });
        entries.map(|cached| cached.entry.clone()).collect()
    }

    /// Removes all entries from index `from` on.
    pub fn truncate(&mut self, from: u64) {
        let newer = |cached: &CachedEntry| cached.entry.log_id.index >= from;
        while let Some(CachedEntry { bytes, .. }) = self.entries.pop_back_if(|last| newer(last)) {
            self.bytes -= bytes;
        }
    }

    /// Removes all entries up to index `upto`.
    pub fn purge(&mut self, upto: u64) {
        while self.first_index().is_some_and(|first| first <= upto) {
            self.pop_front();
        }
    }

    fn pop_front(&mut self) {
        if let Some(CachedEntry { bytes, .. }) = self.entries.pop_front() {
            self.bytes -= bytes;
        }
    }
}
