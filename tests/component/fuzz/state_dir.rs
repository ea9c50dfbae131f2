//! The state file of a sidecar with a damaged or a half-written end.

use std::fs::OpenOptions;
use std::io::Write;
use std::path::Path;

use sidelock::sidecar::recovery::record::{SavedRecord, SavedState};
use sidelock::sidecar::recovery::state_dir::StateDir;

use crate::dice::Dice;
use crate::{DIR, fuzz, saved_records};

#[test]
fn a_cut_off_state_file_is_read_up_to_the_last_whole_record_and_a_damaged_one_is_refused() {
    fuzz!(700, |mut dice: Dice| DIR
        .with(|dir| damaged(&mut dice, dir.path())));
}

fn damaged(dice: &mut Dice, dir: &Path) {
    let written: Vec<SavedRecord> = (0..dice.below(8))
        .map(|_| saved_records::record(dice))
        .collect();
    let (first, second) = written.split_at(written.len() / 2);
    let (state_dir, _) = StateDir::open(dir).expect("opens");
    let mut file_writer = state_dir.create_file(first).expect("is written");
    file_writer.append(second).expect("is written");
    drop(file_writer);
    let path = dir.join("claims");
    let whole = std::fs::read(&path).expect("is there");
    let mut bytes = whole.clone();
    match dice.below(4) {
        0 => {}
        1 => bytes.truncate(dice.below(whole.len() + 1)),
        2 => bytes.extend((0..dice.below(20)).map(|_| dice.byte())),
        _ => dice.damage(&mut bytes),
    }
    let mut file = OpenOptions::new()
        .write(true)
        .truncate(true)
        .open(&path)
        .expect("is there");
    file.write_all(&bytes).expect("is written");
    let (_, read) = StateDir::open(dir).expect("opens all the same");
    let mut so_far = SavedState::default();
    let mut known = vec![so_far.clone()];
    for record in written {
        so_far.apply(record);
        known.push(so_far.clone());
    }
    match read {
        Some(read) if bytes == whole => assert_eq!(read, so_far),
        // A file of the right length with other bytes is damaged, not cut off. Nothing in it can be trusted.
        Some(read) if bytes.len() == whole.len() => panic!("{read:?} out of a damaged file"),
        Some(read) => assert!(known.contains(&read), "{read:?} of {known:?}"),
        None => assert_ne!(bytes, whole, "a whole file is not read"),
    }
}
