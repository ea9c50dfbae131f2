//! Damaged write-ahead logs. The check may only cut off an end, and never a record that a later one reports as synced.

use std::fs;

use sidelock::core::storage::wal_check::{check_and_truncate, synced_mark};

use crate::dice::Dice;
use crate::{DIR, fuzz};

/// From RocksDB's `db/log_format.h`.
const BLOCK_BYTES: usize = 32 * 1024;
const HEADER_BYTES: usize = 7;

#[test]
fn a_damaged_wal_is_refused_or_loses_only_its_unsynced_end() {
    fuzz!(1_000, |mut dice: Dice| match dice.once_in(2) {
        true => check_damaged_records(&mut dice),
        false => check_any_fragments(&mut dice),
    });
}

#[test]
fn a_record_with_the_greatest_sequence_number_is_read() {
    let mut log = Vec::new();
    append_record(&mut log, &write_batch(u64::MAX, 0));
    assert_eq!(check(&log), Some(log.len()));
}

/// Each record reports that all earlier ones were synced.
fn check_damaged_records(dice: &mut Dice) {
    let (mut log, mut ends) = (Vec::new(), vec![0]);
    for sequence in 1..2 + dice.below(5) as u64 {
        let mut record = write_batch(sequence, sequence - 1);
        let padding = dice.pick(&[0, 0, 400, BLOCK_BYTES - 200, 2 * BLOCK_BYTES]) + dice.below(256);
        record.resize(record.len() + padding, 0xff);
        append_record(&mut log, &record);
        ends.push(log.len());
    }
    let last_start = ends[ends.len() - 2];
    if dice.once_in(2) {
        log.truncate(dice.number() as usize % (log.len() + 1));
        let whole = ends.into_iter().rfind(|end| *end <= log.len());
        assert!(check(&log) >= whole, "a cut log loses a whole record");
    } else {
        dice.damage(&mut log[..last_start]);
        assert!(
            check(&log).is_none_or(|kept| kept == log.len()),
            "a synced record is dropped"
        );
    }
}

/// Fragments with right checksums, of any kind and content.
fn check_any_fragments(dice: &mut Dice) {
    let mut log = Vec::new();
    for _ in 0..dice.below(6) {
        let mut data = write_batch(dice.usual_or_any(&[1, 2]), dice.usual_or_any(&[0, 1, 2]));
        if dice.once_in(2) {
            dice.mangle(&mut data);
        }
        append_fragment(&mut log, dice.pick(&[1, 1, 2, 3, 4, 0, 9]), &data);
    }
    if dice.once_in(2) {
        dice.mangle(&mut log);
    }
    check(&log);
}

/// Returns how many bytes stay, or `None` if the log is refused.
fn check(log: &[u8]) -> Option<usize> {
    DIR.with(|dir| {
        let path = dir.path().join("000001.log");
        fs::write(&path, log).expect("the log is written");
        let run = || {
            (
                check_and_truncate(dir.path()).is_ok(),
                fs::read(&path).expect("the log stays"),
            )
        };
        let (is_accepted, kept) = run();
        assert!(log.starts_with(&kept) && (is_accepted || kept == log));
        assert!(
            run() == (is_accepted, kept.clone()),
            "a second start differs"
        );
        is_accepted.then_some(kept.len())
    })
}

/// One put, and the synced mark.
fn write_batch(sequence: u64, synced: u64) -> Vec<u8> {
    let (count, put, blob) = (1_u32.to_le_bytes(), [1, 1, b'k', 1, b'v'], [3, 16]);
    [
        &sequence.to_le_bytes()[..],
        &count,
        &put,
        &blob,
        &synced_mark(synced),
    ]
    .concat()
}

fn append_record(log: &mut Vec<u8>, mut record: &[u8]) {
    let mut is_first = true;
    while !record.is_empty() {
        let Some(room) = (BLOCK_BYTES - log.len() % BLOCK_BYTES).checked_sub(HEADER_BYTES) else {
            log.resize(log.len().next_multiple_of(BLOCK_BYTES), 0);
            continue;
        };
        let (data, rest) = record.split_at(room.min(record.len()));
        let kind = match (is_first, rest.is_empty()) {
            (true, true) => 1,
            (true, false) => 2,
            (false, false) => 3,
            (false, true) => 4,
        };
        append_fragment(log, kind, data);
        (record, is_first) = (rest, false);
    }
}

fn append_fragment(log: &mut Vec<u8>, kind: u8, data: &[u8]) {
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&[kind]), data);
    log.extend(
        checksum
            .rotate_right(15)
            .wrapping_add(0xa282_ead8)
            .to_le_bytes(),
    );
    log.extend((data.len() as u16).to_le_bytes());
    log.push(kind);
    log.extend_from_slice(data);
}
