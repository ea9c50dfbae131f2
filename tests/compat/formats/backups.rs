//! Backups of releases, and of unknown formats.

use std::fs;

use sidelock::core::backup::reader::BackupReader;

use crate::fixture::{self, Fixture, assert_unknown_format};

#[test]
fn a_backup_of_each_release_has_its_whole_table() {
    for name in fixture::releases() {
        let fixture = Fixture::unpack(name);
        let (table, summary) = BackupReader::open(&fixture.path("backup"))
            .unwrap()
            .finish()
            .unwrap();
        fixture.assert_content(&table);
        assert_eq!(fixture.expected["cluster_id"], *summary.cluster_id);
    }
}

#[test]
fn a_backup_of_an_unknown_format_is_not_called_damaged() {
    let fixture = Fixture::unpack("da611dc");
    let path = fixture.path("backup");
    let bytes = fs::read(&path).unwrap();
    let header_end = 16 + u32::from_le_bytes(bytes[8..12].try_into().unwrap()) as usize;
    let unknown_record = [2, 0, 0, 0, 15 << 3, 1];
    let checksum = crc32c::crc32c(&unknown_record).to_le_bytes();
    for changed in [
        [b"SLBACK99", &bytes[8..]].concat(),
        [&bytes[..header_end], &unknown_record, &checksum].concat(),
    ] {
        fs::write(&path, changed).unwrap();
        assert_unknown_format(
            BackupReader::open(&path)
                .and_then(BackupReader::finish)
                .unwrap_err(),
        );
    }
}
