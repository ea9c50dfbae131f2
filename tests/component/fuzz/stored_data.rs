//! Random and damaged data of the kinds that a node reads from its disk and from other nodes.

use prost::Message;
use sidelock::core::raft::messages;
use sidelock::core::raft_codec;
use sidelock::core::storage::keys;
use sidelock::table::Table;
use sidelock::wire::convert::disk as stored;
use sidelock::wire::{disk, v1};

use crate::dice::Dice;
use crate::durable;
use crate::fuzz;
use crate::lock_table::Leader;
use crate::sidecar_frames::{self, KnownState};

#[test]
fn a_damaged_log_entry_is_read_or_refused() {
    fuzz!(30_000, |mut dice: Dice| {
        read_entry(dice.rest());
        let mut bytes = entry(&mut dice).encode_to_vec();
        read_entry(&bytes);
        dice.mangle(&mut bytes);
        read_entry(&bytes);
    });
}

#[test]
fn stored_objects_stay_the_same_and_damaged_ones_never_panic() {
    fuzz!(1_000, |mut dice: Dice| {
        let mut leader = Leader::new(&mut dice, false);
        leader.run(&mut dice);
        let mut mangler = dice;
        let objects: Vec<_> = leader.table.objects().collect();
        let chosen = mangler.below(objects.len());
        let mut read = Vec::new();
        for (place, (key, object)) in objects.into_iter().enumerate() {
            let name = keys::object(&key);
            assert_eq!(keys::parse_object(&name).as_ref(), Some(&key));
            let mut bytes = stored::encode_object(&key, &object);
            assert_eq!(stored::decode_object(&key, &bytes), Ok(object.clone()));
            check_checksum(&mut mangler, &name, &bytes);
            if place != chosen {
                read.push((key, object));
                continue;
            }
            mangler.mangle(&mut bytes);
            if let Ok(mangled) = stored::decode_object(&key, &bytes) {
                let again = stored::encode_object(&key, &mangled);
                assert_eq!(stored::decode_object(&key, &again), Ok(mangled.clone()));
                read.push((key, mangled));
            }
        }
        drop(Table::load(read));
    });
}

#[test]
fn keys_stay_the_same_when_they_are_read_and_written() {
    fuzz!(100_000, |mut dice: Dice| {
        let mut key = vec![0, 0, 0, 0, dice.byte() % 21];
        key.extend_from_slice(&dice.rest()[..dice.rest().len().min(dice.below(24))]);
        if let Some(parsed) = keys::parse_object(&key) {
            assert_eq!(keys::object(&parsed), key, "{parsed:?}");
        }
        assert_eq!(keys::entry_index(&key).is_some(), key.len() == 12);
    });
}

/// Random bytes rarely form the texts with zero bytes that some kinds of keys have.
#[test]
fn no_two_short_keys_name_the_same_object() {
    let mut texts = vec![Vec::new()];
    for at in 0..121 {
        let longer = b"\0a/".map(|byte| [&texts[at][..], &[byte]].concat());
        texts.extend(longer);
    }
    for (kind, text) in (0..=u8::MAX).flat_map(|kind| texts.iter().map(move |it| (kind, it))) {
        let key = [&[0, 0, 0, 0, kind][..], text].concat();
        if let Some(parsed) = keys::parse_object(&key) {
            assert_eq!(keys::object(&parsed), key, "{parsed:?}");
        }
    }
}

#[test]
fn damaged_raft_messages_are_read_or_refused() {
    fuzz!(10_000, |mut dice: Dice| {
        read_messages(dice.rest());
        let request = v1::AppendRequest {
            route: None,
            vote: Some(v1::Vote {
                term: dice.usual_or_any(&[1]),
                node: dice.usual_or_any(&[65_537]),
                committed: true,
            }),
            prev: Some(log_id(&mut dice)),
            entries: vec![entry(&mut dice).encode_to_vec().into()],
            commit: Some(log_id(&mut dice)),
        };
        let mut bytes = request.encode_to_vec();
        dice.mangle(&mut bytes);
        read_messages(&bytes);
        let mut meta = disk::SnapshotMeta {
            last_log_id: Some(log_id(&mut dice)),
            membership_log_id: Some(log_id(&mut dice)),
            membership: Some(membership(&mut dice)),
        }
        .encode_to_vec();
        if dice.once_in(2) {
            dice.mangle(&mut meta);
        }
        if let Ok(read) = messages::snapshot_meta_from_bytes(&meta) {
            let again =
                messages::snapshot_meta_from_bytes(&messages::snapshot_meta_to_bytes(&read));
            assert_eq!(again.ok(), Some(read));
        }
    });
}

fn read_entry(bytes: &[u8]) {
    if let Ok(entry) = raft_codec::entry_from_bytes(bytes) {
        let again = raft_codec::entry_from_bytes(raft_codec::entry_to_bytes(&entry).as_slice());
        assert_eq!(again.ok(), Some(entry));
    }
}

/// The checksum finds every damaged value.
fn check_checksum(dice: &mut Dice, key: &[u8], message: &[u8]) {
    let whole = keys::encode_value(key, message);
    assert_eq!(keys::decode_value(key, &whole), Ok(message));
    let mut value = whole.clone();
    dice.damage(&mut value);
    if value != whole {
        assert!(
            keys::decode_value(key, &value).is_err(),
            "{value:?} for {whole:?}"
        );
    }
}

fn read_messages(bytes: &[u8]) {
    fn read<M: Message + Default>(bytes: &[u8]) -> M {
        M::decode(bytes).unwrap_or_default()
    }
    drop(messages::append_from_proto(&read(bytes)));
    drop(messages::snapshot_meta_from_bytes(bytes));
    drop(messages::stream_reply_from_proto(&read(bytes)));
    drop(messages::heartbeat_reply_from_proto(&read(bytes), None));
    drop(messages::vote_request_from_proto(
        &read(bytes),
        sidelock::core::raft_types::Vote::new(1, 1),
    ));
    drop(messages::vote_reply_from_proto(&read(bytes)));
    drop(messages::transfer_from_proto(&read(bytes)));
    drop(raft_codec::member_from_proto(read(bytes)));
}

fn log_id(dice: &mut Dice) -> v1::LogId {
    v1::LogId {
        term: dice.usual_or_any(&[1, 2]),
        node: 0,
        index: dice.usual_or_any(&[1, 2]),
    }
}

fn entry(dice: &mut Dice) -> disk::Entry {
    use disk::entry::Payload;
    let payload = match dice.below(8) {
        0 => Payload::Blank(disk::Blank {}),
        1 => Payload::Membership(membership(dice)),
        _ => Payload::Normal(batch(dice).encode_to_vec().into()),
    };
    disk::Entry {
        format: dice.usual_or_any32(&[1]),
        log_id: Some(log_id(dice)),
        payload: Some(payload),
    }
}

fn batch(dice: &mut Dice) -> disk::Batch {
    disk::Batch {
        commands: (0..dice.below(4)).map(|_| command(dice)).collect(),
        unix_ms: 0,
    }
}

fn command(dice: &mut Dice) -> disk::Command {
    use disk::command::Command as Wire;
    let known = KnownState::default();
    let command = match dice.below(12) {
        0 => Wire::OpenSession(sidecar_frames::open(dice, 1, 1)),
        1 => Wire::Renew(disk::Renewals {
            renewals: (0..dice.below(3))
                .map(|_| sidecar_frames::renewal(dice, &known))
                .collect(),
        }),
        2 => Wire::Expire(disk::Expire {
            session: dice.usual_or_any(&[1]),
            renewal: dice.usual_or_any(&[1]),
        }),
        3 => Wire::EndLockDelay(disk::EndLockDelay {
            lock: dice.text(&sidecar_frames::LOCKS),
            number: dice.usual_or_any(&[1]),
        }),
        4 => Wire::BreakLock(disk::BreakLock {
            lock: dice.text(&sidecar_frames::LOCKS),
            reason: dice.text(&["why"]),
            force: dice.once_in(2),
            operator: String::new(),
        }),
        5 => Wire::SetPolicy(disk::SetPolicy {
            prefix: dice.text(&sidecar_frames::LOCKS),
            policy: dice.once_in(2).then(|| v1::Policy {
                lock_delay_ms: dice.usual_or_any32(&[0]),
                semaphore_limit: dice.once_in(2).then_some(3),
                waiters_max: None,
                claims_max: dice.once_in(2).then_some(0),
                after: vec![dice.text(&sidecar_frames::LOCKS)],
                ..v1::Policy::default()
            }),
        }),
        6 if dice.once_in(2) => Wire::LimitHistory(disk::LimitHistory {
            records: dice.usual_or_any32(&[0, 1]),
            up_to: dice.usual_or_any(&[1]),
        }),
        6 => Wire::TrimHistoryUpTo(dice.usual_or_any(&[1])),
        7..=8 => durable::stored_command(dice),
        _ => Wire::Operate(sidecar_frames::operation(dice, &known)),
    };
    disk::Command {
        command: Some(command),
    }
}

fn membership(dice: &mut Dice) -> disk::Membership {
    let ids = [65_537, 131_073, 196_609];
    let nodes = ids.iter().map(|id| {
        let member = v1::Member {
            node_id: dice.usual_or_any32(&[(id >> 16) as u32]),
            incarnation: dice.usual_or_any32(&[1]),
            disk_id: vec![7; if dice.once_in(32) { 3 } else { 16 }],
            grpc_address: dice.text(&["10.0.0.1:5626"]),
            http_address: String::new(),
            retired: std::iter::once((dice.usual_or_any32(&[4]), dice.usual_or_any32(&[1])))
                .collect(),
        };
        (*id, member)
    });
    let nodes = nodes.collect();
    disk::Membership {
        configs: (0..dice.below(3))
            .map(|_| disk::VoterSet {
                ids: (0..dice.below(4))
                    .map(|_| dice.usual_or_any(&ids))
                    .collect(),
            })
            .collect(),
        nodes,
    }
}
