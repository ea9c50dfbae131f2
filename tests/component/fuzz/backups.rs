//! Damaged backups. Most have right checksums, so that the damage reaches the code behind them.

use prost::Message;
use sidelock::core::backup::error::BackupError;
use sidelock::core::backup::reader::BackupReader;
use sidelock::core::storage::keys;
use sidelock::table::{Command, Table};
use sidelock::wire::convert::disk as stored;
use sidelock::wire::disk::backup_record::Record;
use sidelock::wire::{disk, v1};

use crate::dice::Dice;
use crate::lock_table::random_commands;
use crate::{DIR, fuzz};

/// The first bytes of an input decide the damage, and the others the commands.
const DAMAGE_BYTES: usize = 48;

#[test]
fn a_whole_backup_is_read_and_a_damaged_one_never_panics() {
    fuzz!(500, |dice: Dice| {
        let (damage, commands) = dice.rest().split_at(DAMAGE_BYTES.min(dice.rest().len()));
        check(
            Dice::new(damage),
            &random_commands(&mut Dice::new(commands), false),
        );
    });
}

#[test]
fn a_backup_whose_counter_would_overflow_is_damaged() {
    let mut messages = 0;
    let (file, _) = write_backup(&[], &[Command::ServeQueues], &mut |message| {
        messages += 1;
        if messages == 2 {
            let mut meta = disk::SnapshotMeta::decode(&message[..]).expect("it follows the header");
            meta.last_log_id.as_mut().expect("an id").index = u64::MAX;
            *message = meta.encode_to_vec();
        }
    });
    let error = read(&file)
        .map(drop)
        .expect_err("it is damaged")
        .to_string();
    assert!(error.contains("impossible value"), "{error}");
}

fn check(mut dice: Dice, commands: &[Command]) {
    let (in_snapshot, in_log) = commands.split_at(dice.below(commands.len() + 1));
    let (chosen, mut messages) = (dice.below(48), 0);
    let (mut file, table) = write_backup(in_snapshot, in_log, &mut |message| {
        if messages == chosen {
            match dice.once_in(2) {
                true => dice.damage(message),
                false => dice.mangle(message),
            }
        }
        messages += 1;
    });
    let result = read(&file);
    if messages <= chosen {
        assert!(result.expect("the backup is whole") == table);
        let whole = file.clone();
        dice.mangle(&mut file);
        assert!(
            file == whole || read(&file).is_err(),
            "damage is not noticed"
        );
    }
}

fn read(file: &[u8]) -> Result<Table, BackupError> {
    let path = DIR.with(|dir| dir.path().join("backup"));
    std::fs::write(&path, file).expect("the backup is written");
    Ok(BackupReader::open(&path)?.finish()?.0)
}

/// Returns the file and its table. `edit` gets each message before its checksums are computed.
fn write_backup(
    in_snapshot: &[Command],
    in_log: &[Command],
    edit: &mut dyn FnMut(&mut Vec<u8>),
) -> (Vec<u8>, Table) {
    let mut edited = |mut message| {
        edit(&mut message);
        message
    };
    let (mut file, mut table, mut index) = (b"SLBACK01".to_vec(), Table::default(), 0);
    let log_id = |index| {
        Some(v1::LogId {
            term: 1,
            node: 0,
            index,
        })
    };
    for command in in_snapshot {
        index += 1;
        table.apply(index, command);
    }
    let header = disk::BackupHeader {
        has_snapshot: true,
        ..Default::default()
    };
    append_frame(&mut file, &edited(header.encode_to_vec()));
    file.extend(b"SLSNAP01");
    let meta = disk::SnapshotMeta {
        last_log_id: log_id(index),
        membership_log_id: None,
        membership: Some(Default::default()),
    };
    append_frame(&mut file, &edited(meta.encode_to_vec()));
    let mut last = disk::SnapshotRecord::default();
    for (key, object) in table.objects() {
        let (name, message) = (
            keys::object(&key),
            edited(stored::encode_object(&key, &object)),
        );
        let value = keys::encode_object_value(&name, &object, &message);
        let record = disk::SnapshotRecord {
            key: name[4..].to_vec(),
            value,
            records: 0,
        };
        append_frame(&mut file, &record.encode_to_vec());
        last.records += 1;
    }
    append_frame(&mut file, &last.encode_to_vec());
    let mut append = |record| {
        let record = disk::BackupRecord {
            record: Some(record),
        };
        append_frame(&mut file, &edited(record.encode_to_vec()));
    };
    for batch in in_log.chunks(1) {
        index += 1;
        table.apply(index, &batch[0]);
        append(Record::Entry(disk::Entry {
            format: stored::entry_format(batch),
            log_id: log_id(index),
            payload: Some(disk::entry::Payload::Normal(
                stored::encode_batch(batch).encode_to_vec().into(),
            )),
        }));
    }
    let sizes = table.sizes();
    append(Record::End(disk::BackupEnd {
        entries: in_log.len() as u64,
        index,
        revision: table.counters().revision.0,
        locks: (sizes.locks - sizes.free_locks) as u64,
        sessions: sizes.sessions as u64,
    }));
    (file, table)
}

fn append_frame(file: &mut Vec<u8>, message: &[u8]) {
    let start = file.len();
    file.extend((message.len() as u32).to_le_bytes());
    file.extend_from_slice(message);
    file.extend(crc32c::crc32c(&file[start..]).to_le_bytes());
}
