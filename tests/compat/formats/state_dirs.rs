//! State directories of sidecars.

use std::fs;
use std::path::Path;

use prost::Message;
use sidelock::sidecar::recovery::record::SavedPhase;
use sidelock::sidecar::recovery::state_dir::StateDir;
use sidelock::table::id::ClaimId;
use sidelock::wire::state;

use crate::fixture::{self, Fixture, TRACE_ID, assert_unknown_format};

fn frame(body: &[u8]) -> Vec<u8> {
    let length = (body.len() as u32).to_le_bytes();
    let checksums = [&length, body].map(|bytes| crc32c::crc32c(bytes).to_le_bytes());
    [&length, checksums.as_flattened(), body].concat()
}

fn split_origin(file: &[u8]) -> (state::Origin, &[u8]) {
    let length = u32::from_le_bytes(file[..4].try_into().expect("has a header"));
    let (first, rest) = file[12..].split_at(length as usize);
    match state::Record::decode(first).expect("is a record").record {
        Some(state::record::Record::Origin(origin)) => (origin, rest),
        other => panic!("the file begins with {other:?}"),
    }
}

/// A sidecar ignores a copy of a file. This gives the file the origin that it would have if it had been written here.
fn adopt(dir: &Path, format: Option<u32>, appended: &[u8]) {
    let path = dir.join("claims");
    let old = fs::read(&path).expect("is there");
    let (old_origin, records) = split_origin(&old);
    StateDir::open(dir)
        .expect("opens")
        .0
        .create_file(&[])
        .expect("is written");
    let (mut origin, _) = split_origin(&fs::read(&path).expect("is there"));
    origin.format = format.unwrap_or(old_origin.format);
    let record = Some(state::record::Record::Origin(origin));
    let first = frame(
        &state::Record {
            record,
            newer: None,
        }
        .encode_to_vec(),
    );
    fs::write(path, [&first, records, appended].concat()).expect("is written");
}

#[test]
fn state_directories_of_all_releases_keep_their_claims() {
    for name in fixture::all() {
        let fixture = Fixture::unpack(name);
        adopt(&fixture.path("state-a"), None, &[]);
        let saved = StateDir::open(&fixture.path("state-a"))
            .unwrap()
            .1
            .expect(name);
        assert!(saved.session.unwrap().id.is_some());
        let claim = |id| &saved.claims[&ClaimId::parse(id).unwrap()];
        let token = |id| match &claim(id).phase {
            SavedPhase::Held { tokens, .. } => tokens[0].get(),
            other => panic!("{name}: {id} is {other:?}"),
        };
        let request = &claim("late-holder").request;
        assert_eq!(request.locks[0].name.as_str(), "late/queue");
        assert_eq!(request.owner.as_ref().unwrap().as_str(), "late-owner");
        assert_eq!(
            (request.priority, request.value.as_deref()),
            (3, Some("v1"))
        );
        assert_eq!(request.metadata["job"], "größe");
        assert_eq!(&*claim("late-holder").trace_id, TRACE_ID);
        assert_eq!(
            fixture.expected["answers"]["/v1/locks/late%2Fqueue"]["token"],
            token("late-holder")
        );
        assert_eq!(claim("late-waiter").phase, SavedPhase::Queued);
        assert!(matches!(claim("late-broken").phase, SavedPhase::Ended(_)));
        assert_eq!(token("late-local"), fixture.last_token());
        let latest = saved.latest_tokens[&claim("late-local").delegation_seq.unwrap()];
        assert_eq!(latest.any.unwrap().get(), fixture.last_token());
        if fixture.has_version_5() {
            assert!(claim("late-candidate-a").request.is_candidate());
        }
    }
}

#[test]
fn a_state_file_of_an_unknown_format_is_kept_and_not_called_damaged() {
    for (format, appended) in [(Some(99), Vec::new()), (None, frame(&[15 << 3, 1]))] {
        let fixture = Fixture::unpack("da611dc");
        let dir = fixture.path("state-a");
        adopt(&dir, format, &appended);
        let before = fs::read(dir.join("claims")).unwrap();
        assert_unknown_format(StateDir::open(&dir).unwrap_err());
        assert_eq!(fs::read(dir.join("claims")).unwrap(), before);
    }
}
