//! Checks RocksDB's write-ahead log before RocksDB opens it: removes a half-written end, and refuses any other damage.
//! RocksDB's own recovery modes either refuse a half-written end too, or silently drop everything after the first bad
//! record, wherever it is (`docs/internals/decisions/0005-torn-tail-or-damage.md`).
//!
//! A record is bad if it is incomplete or its checksum does not match. A crash leaves bad records only among those that
//! were never synced. These records look torn: bytes are missing, or a disk sector is still zero. So a bad record is
//! damage if it is complete and none of its sectors is zero. It is also damage if a mark in a later record shows that
//! the bad record was synced.
//!
//! One case remains: damage in the length of the very last record can pass for a half-written end, unless its checksum
//! still matches the bytes up to the end of the file.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use super::error::StorageError;

/// A record that crosses the border of a block is split into fragments; from RocksDB's `db/log_format.h`.
const BLOCK_BYTES: usize = 32 * 1024;
/// Checksum (4 bytes), length (2) and type (1) of a fragment.
pub(super) const HEADER_BYTES: usize = 7;
/// A disk writes a sector completely or not at all.
const SECTOR_BYTES: usize = 512;
const FULL: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;
/// Start of the blob that contains a synced mark.
const SYNCED_MARK_PREFIX: &[u8; 8] = b"SLsynced";

/// The blob in every write. The storage has synced all writes up to the sequence number `synced`.
pub fn synced_mark(synced: u64) -> [u8; 16] {
    let mut mark = [0; 16];
    mark[..8].copy_from_slice(SYNCED_MARK_PREFIX);
    // Big-endian, so that a record does not end in zero bytes, which would look torn.
    mark[8..].copy_from_slice(&synced.to_be_bytes());
    mark
}

/// Removes a half-written end from the log files of `dir`.
///
/// # Errors
/// If anything else is damaged.
pub fn check_and_truncate(dir: &Path) -> Result<(), StorageError> {
    let mut scan = WalScan::default();
    for path in log_files(dir)?.into_values() {
        scan.scan_file(&path)
            .map_err(|source| StorageError::io(&path, source))?;
    }
    let Some(bad) = scan.first_bad else {
        return Ok(());
    };
    let place = format!(
        "the record at byte {} of {}",
        bad.offset,
        bad.path.display()
    );
    if let Some(detail) = bad.damage {
        return Err(StorageError::damaged(place, detail));
    }
    if scan.last_synced > bad.last_readable {
        let detail = format!(
            "it is unreadable. Writes up to number {} were synced, but only those up to {} are readable before it",
            scan.last_synced, bad.last_readable
        );
        return Err(StorageError::damaged(place, detail));
    }
    truncate_tail(dir, &bad)
}

/// The first bad record. Nothing after it counts as readable.
struct BadRecord {
    path: PathBuf,
    offset: u64,
    /// The last sequence number before the record.
    last_readable: u64,
    /// The reason why the record cannot be a half-written end; `None` if it can.
    damage: Option<&'static str>,
}

/// The state of a scan over all log files.
#[derive(Default)]
struct WalScan {
    /// The greatest sequence number before the first bad record.
    last_readable: u64,
    /// The greatest synced mark, before or after the first bad record.
    last_synced: u64,
    /// Records after it count only for `last_synced`.
    first_bad: Option<BadRecord>,
    /// The offset of the current record, and the fragments read so far.
    partial: Option<(u64, Vec<u8>)>,
}

enum Fragment<'a> {
    Intact { kind: u8, data: &'a [u8] },
    Torn,
    Damaged(&'static str),
}

impl WalScan {
    fn scan_file(&mut self, path: &Path) -> io::Result<()> {
        let mut file = File::open(path)?;
        let mut start = 0;
        loop {
            let mut block = Vec::with_capacity(BLOCK_BYTES);
            let read = (&mut file)
                .take(BLOCK_BYTES as u64)
                .read_to_end(&mut block)?;
            self.scan_block(path, start, &block);
            if read < BLOCK_BYTES {
                break;
            }
            start += BLOCK_BYTES as u64;
        }
        if let Some((from, _)) = self.partial {
            self.record_bad(path, from, None);
        }
        Ok(())
    }

    fn scan_block(&mut self, path: &Path, start: u64, block: &[u8]) {
        let mut at = 0;
        while at < block.len() {
            if block.len() == BLOCK_BYTES && BLOCK_BYTES - at < HEADER_BYTES {
                break; // padding before the next block
            }
            match parse_fragment(block, at) {
                Fragment::Intact { kind, data } => {
                    self.add_fragment(path, start + at as u64, kind, data);
                    at += HEADER_BYTES + data.len();
                }
                Fragment::Torn => {
                    self.record_bad(path, start + at as u64, None);
                    at = find_next_fragment(block, at + 1);
                }
                Fragment::Damaged(detail) => {
                    self.record_bad(path, start + at as u64, Some(detail));
                    at = find_next_fragment(block, at + 1);
                }
            }
        }
    }

    fn add_fragment(&mut self, path: &Path, offset: u64, kind: u8, data: &[u8]) {
        let gap = Some("a part of it is missing, but the next record is intact");
        match (kind, self.partial.take()) {
            (FULL, None) => self.add_record(data),
            (FIRST, None) => self.partial = Some((offset, data.to_vec())),
            (MIDDLE, Some((from, mut record))) => {
                record.extend_from_slice(data);
                self.partial = Some((from, record));
            }
            (LAST, Some((_, mut record))) => {
                record.extend_from_slice(data);
                self.add_record(&record);
            }
            (FULL | FIRST, Some((from, _))) => {
                self.record_bad(path, from, gap);
                self.add_fragment(path, offset, kind, data);
            }
            (MIDDLE | LAST, None) => self.record_bad(path, offset, gap),
            // Other kinds contain metadata of RocksDB, not writes.
            (_, partial) => self.partial = partial,
        }
    }

    fn add_record(&mut self, record: &[u8]) {
        let (last, synced) = sequence_numbers(record);
        if self.first_bad.is_none() {
            self.last_readable = self.last_readable.max(last);
        }
        self.last_synced = self.last_synced.max(synced);
    }

    /// Remembers the first bad record with the offset of its first fragment.
    fn record_bad(&mut self, path: &Path, offset: u64, damage: Option<&'static str>) {
        let offset = self.partial.take().map_or(offset, |(from, _)| from);
        if self.first_bad.is_none() {
            self.first_bad = Some(BadRecord {
                path: path.to_owned(),
                offset,
                last_readable: self.last_readable,
                damage,
            });
        }
    }
}

/// Parses the fragment at `at`. A block that is not full is the last one of its file.
fn parse_fragment(block: &[u8], at: usize) -> Fragment<'_> {
    let left = &block[at..];
    if left.len() < HEADER_BYTES {
        return Fragment::Torn;
    }
    let kind = left[6];
    let end = HEADER_BYTES + usize::from(u16::from_le_bytes([left[4], left[5]]));
    if end > left.len() {
        return if block.len() < BLOCK_BYTES {
            match checksum_matches(left, left.len()) {
                true => Fragment::Damaged("its length has changed"),
                false => Fragment::Torn,
            }
        } else {
            torn_or_damaged(block, at, block.len(), "its length is impossible")
        };
    }
    if kind != 0 && checksum_matches(left, end) {
        let data = &left[HEADER_BYTES..end];
        return Fragment::Intact { kind, data };
    }
    torn_or_damaged(block, at, at + end, "its checksum does not match")
}

/// The fragment is torn if a sector of `block[from..to]` is all zeros: that sector never reached the disk.
fn torn_or_damaged(
    block: &[u8],
    from: usize,
    to: usize,
    damage: &'static str,
) -> Fragment<'static> {
    let mut at = from;
    while at < to {
        let sector_end = to.min((at / SECTOR_BYTES + 1) * SECTOR_BYTES);
        if block[at..sector_end].iter().all(|byte| *byte == 0) {
            return Fragment::Torn;
        }
        at = sector_end;
    }
    Fragment::Damaged(damage)
}

/// Whether the checksum in the header matches a fragment of `end` bytes, header included.
fn checksum_matches(fragment: &[u8], end: usize) -> bool {
    let stored = u32::from_le_bytes([fragment[0], fragment[1], fragment[2], fragment[3]]);
    let crc = crc32c::crc32c(&fragment[6..end]);
    // RocksDB masks its checksums, because the checksum of data that contains checksums is weak.
    stored == crc.rotate_right(15).wrapping_add(0xa282_ead8)
}

/// Searches for the next intact fragment after a bad one. Returns the length of the block if there is none.
fn find_next_fragment(block: &[u8], from: usize) -> usize {
    (from..block.len())
        .find(|at| {
            let left = &block[*at..];
            // The type comes first, because it rules out most offsets without computing a checksum.
            left.len() >= HEADER_BYTES
                && (FULL..=LAST).contains(&left[6])
                && matches!(parse_fragment(block, *at), Fragment::Intact { .. })
        })
        .unwrap_or(block.len())
}

/// Returns the last sequence number of a record, and its greatest synced mark (0 if it has none).
fn sequence_numbers(record: &[u8]) -> (u64, u64) {
    let mut reader = WriteBatchReader(record);
    let (Some(first), Some(count)) = (reader.take(8), reader.take(4)) else {
        return (0, 0);
    };
    let first = u64::from_le_bytes(first.try_into().expect("8 bytes were taken"));
    let count = u32::from_le_bytes(count.try_into().expect("4 bytes were taken"));
    let mut synced = 0;
    while let Some(blob) = reader.next_change() {
        if let Some(mark) = blob.strip_prefix(SYNCED_MARK_PREFIX)
            && let Ok(mark) = mark.try_into()
        {
            synced = synced.max(u64::from_be_bytes(mark));
        }
    }
    (first.saturating_add(count.into()).saturating_sub(1), synced)
}

/// Reads the changes of a record. The tags are from RocksDB's `db/write_batch.cc` and `db/dbformat.h`.
struct WriteBatchReader<'a>(&'a [u8]);

impl<'a> WriteBatchReader<'a> {
    /// Returns the next blob, an empty slice for any other change, or `None` at the end.
    fn next_change(&mut self) -> Option<&'a [u8]> {
        let (family, strings) = match self.take(1)?[0] {
            0x00 => (false, 1),        // delete
            0x01 | 0x0f => (false, 2), // put, delete range
            0x03 => return self.read_string(),
            0x04 => (true, 1),        // delete in a column family
            0x05 | 0x0e => (true, 2), // put, delete range in a column family
            0x0d => (false, 0),       // no-op
            _ => return None,
        };
        if family {
            self.read_varint()?;
        }
        for _ in 0..strings {
            self.read_string()?;
        }
        Some(&[])
    }

    fn read_string(&mut self) -> Option<&'a [u8]> {
        let length = self.read_varint()?;
        self.take(length as usize)
    }

    fn read_varint(&mut self) -> Option<u32> {
        let mut value = 0;
        for shift in (0..35).step_by(7) {
            let byte = self.take(1)?[0];
            value |= u32::from(byte & 0x7f).checked_shl(shift)?;
            if byte & 0x80 == 0 {
                return Some(value);
            }
        }
        None
    }

    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }
}

/// Removes the bad record and everything after it, also in later files: none of it was ever synced. The last file comes
/// first. If this is interrupted, the next start finds the bad record again.
fn truncate_tail(dir: &Path, bad: &BadRecord) -> Result<(), StorageError> {
    for path in log_files(dir)?.values().rev() {
        let first = *path == bad.path;
        let length = if first { bad.offset } else { 0 };
        let lost = truncate_file(path, length).map_err(|source| StorageError::io(path, source))?;
        tracing::warn!(
            file = %path.display(),
            bytes = lost,
            "removed the half-written end of the write-ahead log"
        );
        if first {
            break;
        }
    }
    Ok(())
}

/// Truncates a file durably, and returns how many bytes were removed.
fn truncate_file(path: &Path, length: u64) -> io::Result<u64> {
    let file = OpenOptions::new().write(true).open(path)?;
    let lost = file.metadata()?.len().saturating_sub(length);
    file.set_len(length)?;
    file.sync_all()?;
    Ok(lost)
}

/// The log files by their numbers, so the oldest comes first.
pub(super) fn log_files(dir: &Path) -> Result<BTreeMap<u64, PathBuf>, StorageError> {
    let mut files = BTreeMap::new();
    let entries = fs::read_dir(dir).map_err(|source| StorageError::io(dir, source))?;
    for entry in entries {
        let path = entry
            .map_err(|source| StorageError::io(dir, source))?
            .path();
        let number = path
            .file_stem()
            .and_then(|stem| stem.to_str()?.parse::<u64>().ok());
        if let (Some(number), Some("log")) = (number, path.extension().and_then(|e| e.to_str())) {
            files.insert(number, path);
        }
    }
    Ok(files)
}
