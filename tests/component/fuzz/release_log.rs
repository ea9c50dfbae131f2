//! The log of the release before must give the same table as it did there. Otherwise, two nodes differ during an upgrade.
//!
//! If this test fails, the new behaviour needs a `Feature` in `src/table/version.rs`. For a new release, record its log:
//! `SIDELOCK_RECORD=$PWD/tests/component/fuzz/release.log cargo test --test fuzz release_log`.

use std::path::Path;
use std::{env, fs};

use prost::Message;
use sidelock::core::storage::keys;
use sidelock::table::Table;
use sidelock::table::command::Command;
use sidelock::wire::convert::disk as stored;
use sidelock::wire::disk;

use crate::dice::Dice;
use crate::lock_table;

const RUNS: u64 = 100;
const INPUT_BYTES: usize = 800;

/// One run of the release before.
#[derive(Clone, PartialEq, prost::Message)]
struct Run {
    #[prost(message, optional, tag = "1")]
    commands: Option<disk::Batch>,
    /// See [`checksums`].
    #[prost(fixed32, repeated, tag = "2")]
    checksums: Vec<u32>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Recording {
    #[prost(message, repeated, tag = "1")]
    runs: Vec<Run>,
}

#[test]
fn the_log_of_the_release_before_gives_the_same_table() {
    if let Ok(path) = env::var("SIDELOCK_RECORD") {
        fs::write(path, record().encode_to_vec()).expect("can be written");
        return;
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/component/fuzz/release.log");
    let recording = fs::read(path).expect("is there");
    let recording = Recording::decode(&*recording).expect("is valid");
    assert!(!recording.runs.is_empty());
    for run in recording.runs {
        let commands = run.commands.unwrap_or_default();
        let commands = stored::decode_batch(commands).expect("old commands stay valid");
        let now = checksums(&commands);
        let first = now.iter().zip(&run.checksums).position(|(a, b)| a != b);
        if let Some(first) = first {
            panic!(
                "command {first} has another effect: {:#?}",
                &commands[..=first]
            );
        }
    }
}

/// A checksum of the whole table after each command.
fn checksums(commands: &[Command]) -> Vec<u32> {
    let mut table = Table::default();
    let commands = commands.iter().zip(1..);
    let after_each = commands.map(|(command, index)| {
        table.apply(index, command);
        table.objects().fold(0, |sum, (key, object)| {
            let sum = crc32c::crc32c_append(sum, &keys::object(&key));
            crc32c::crc32c_append(sum, &stored::encode_object(&key, &object))
        })
    });
    after_each.collect()
}

fn record() -> Recording {
    let runs = (1..=RUNS).map(|seed| {
        let input = random_bytes(seed);
        let commands = lock_table::random_commands(&mut Dice::new(&input), true);
        Run {
            checksums: checksums(&commands),
            commands: Some(stored::encode_batch(&commands)),
        }
    });
    Recording {
        runs: runs.collect(),
    }
}

/// Bytes of a xorshift generator.
fn random_bytes(seed: u64) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state >> 32) as u8
    };
    std::iter::repeat_with(next).take(INPUT_BYTES).collect()
}
