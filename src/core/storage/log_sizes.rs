//! How many bytes of the log lie between two entries, to within a mark.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

/// Bytes between two marks.
const MARK_BYTES: u64 = 64 << 10;

/// Clones share the sizes.
#[derive(Debug, Clone, Default)]
pub struct LogSizes(Arc<Mutex<Marks>>);

/// Offsets count the bytes of all entries since the start of this process, with those that it has loaded.
#[derive(Debug, Default)]
struct Marks {
    /// An index, and the offset of the end of its entry. Oldest first.
    marks: VecDeque<(u64, u64)>,
    start: u64,
    end: u64,
}

impl LogSizes {
    pub(super) fn append(&self, index: u64, bytes: usize) {
        let mut log = self.0.lock();
        log.end += bytes as u64;
        let end = log.end;
        if end - log.offset_of(u64::MAX) >= MARK_BYTES {
            log.marks.push_back((index, end));
        }
    }

    /// The entries from this index on are gone.
    pub(super) fn truncate(&self, from: u64) {
        let mut log = self.0.lock();
        log.marks.retain(|(index, _)| *index < from);
        log.end = log.offset_of(u64::MAX);
    }

    /// The entries up to and including this index are gone.
    pub(super) fn purge(&self, up_to: u64) {
        let mut log = self.0.lock();
        log.start = log.offset_of(up_to);
        log.marks.retain(|(index, _)| *index > up_to);
    }

    pub fn bytes_after(&self, index: u64) -> u64 {
        let log = self.0.lock();
        log.end - log.offset_of(index)
    }

    /// The newest index after which at least `bytes` follow up to `last`.
    pub fn index_before(&self, last: u64, bytes: u64) -> Option<u64> {
        let log = self.0.lock();
        let offset = log.offset_of(last).checked_sub(bytes)?;
        let mut marks = log.marks.iter().rev();
        marks.find(|(_, at)| *at <= offset).map(|(index, _)| *index)
    }
}

impl Marks {
    /// That of the newest mark at or before this index.
    fn offset_of(&self, index: u64) -> u64 {
        let mark = self.marks.iter().rev().find(|(at, _)| *at <= index);
        mark.map_or(self.start, |(_, offset)| *offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_follow_appends_purges_and_truncations() {
        let sizes = LogSizes::default();
        (1..=20).for_each(|index| sizes.append(index, 32 << 10));
        assert_eq!(sizes.bytes_after(0), 10 * MARK_BYTES);
        assert_eq!(sizes.bytes_after(16), 2 * MARK_BYTES);
        assert_eq!(sizes.index_before(16, 3 * MARK_BYTES), Some(10));
        sizes.purge(10);
        assert_eq!(sizes.index_before(16, 3 * MARK_BYTES), None);
        sizes.truncate(17);
        assert_eq!(sizes.bytes_after(0), 3 * MARK_BYTES);
    }
}
