//! The newest log entries in memory, so that apply and replication rarely read from the disk.

use std::collections::VecDeque;

use crate::raft_types::LogEntry;

/// A follower that keeps up needs only the last few entries. One that was away reads from the disk.
const ENTRIES_MAX: usize = 1024;
/// Stored size of all cached entries; decoded, they take several times as much. The newest entry stays even if it is larger.
const BYTES_MAX: usize = 1 << 20;

/// The last entries of the log, without a gap.
#[derive(Default)]
pub(crate) struct EntryCache {
    /// Each with its stored size in bytes.
    entries: VecDeque<(LogEntry, usize)>,
    bytes: usize,
}

impl EntryCache {
    /// Index of the oldest cached entry.
    pub fn first_index(&self) -> Option<u64> {
        self.entries.front().map(|(entry, _)| entry.log_id.index)
    }

    /// Appends an entry. If it does not follow the last one, the cache is emptied first.
    pub fn push(&mut self, entry: LogEntry, bytes: usize) {
        let index = entry.log_id.index;
        let follows = |(last, _): &(LogEntry, usize)| last.log_id.index + 1 == index;
        if !self.entries.back().is_none_or(follows) {
            self.entries.clear();
            self.bytes = 0;
        }
        self.bytes += bytes;
        self.entries.push_back((entry, bytes));
        while self.entries.len() > ENTRIES_MAX || (self.bytes > BYTES_MAX && self.entries.len() > 1)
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
        let entries = self.entries.iter().skip(skip).take_while(|(entry, size)| {
            let more = entry.log_id.index < end && bytes < bytes_max;
            bytes += size;
            more
        });
        entries.map(|(entry, _)| entry.clone()).collect()
    }

    /// Removes all entries from index `from` on.
    pub fn truncate(&mut self, from: u64) {
        let newer = |(entry, _): &(LogEntry, usize)| entry.log_id.index >= from;
        while let Some((_, bytes)) = self.entries.pop_back_if(|last| newer(last)) {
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
        if let Some((_, bytes)) = self.entries.pop_front() {
            self.bytes -= bytes;
        }
    }
}
