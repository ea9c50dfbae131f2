//! The keys on disk, their values, and the checksum that every value carries.
//!
//! | keyspace | key | value (`log.proto`) | lifetime |
//! |---|---|---|---|
//! | log | 0, index | Entry | until purged or truncated |
//! | meta | 0, 1 | sidelock.v1.Vote | permanent, overwritten |
//! | meta | 0, 2 | sidelock.v1.LogId: last entry known to be committed | permanent, overwritten |
//! | meta | 0, 3 | sidelock.v1.LogId: last purged entry | permanent, overwritten |
//! | meta | 0xffffffff, 1 | Identity | permanent, overwritten |
//! | meta | 0xffffffff, 2 | MigrationMark | permanent, overwritten |
//! | meta | 0xffffffff, 3 | VoterSettings | permanent, overwritten |
//! | meta | 0xffffffff, 4 | none | only deleted, to probe the disk |
//! | state | 0, 0 | Applied | permanent, overwritten by each write of state |
//! | state | 0, 1 | Counters | as in the lock table |
//! | state | 0, 2, session | Session | as in the lock table |
//! | state | 0, 3, session, seq | sidelock.v1.OperationReply | as in the lock table |
//! | state | 0, 4, session, seq | Claim | as in the lock table |
//! | state | 0, 5, name | Lock | as in the lock table |
//! | state | 0, 6, prefix | Policy | as in the lock table |
//! | state | 0, 7, revision | sidelock.v1.HistoryRecord | as in the lock table |
//! | state | 0, 8, session, seq | DelegationState | as in the lock table |
//! | state | 0, 9, class, 0, class | sidelock.v1.LockOrderEdge | as in the lock table |
//! | state | 0, 10, session, seq | Lease | as in the lock table |
//! | state | 0, 11, id; with a team: 0, 11, id, 0, team | EndedId | as in the lock table |
//! | state | 0, 12, prefix | PolicyReview | as in the lock table |
//! | state | 0, 13, prefix | Closure | as in the lock table |
//! | state | 0, 14, session, seq | sidelock.v1.PendingConsent | as in the lock table |
//! | state | 0, 15 | Origin | permanent, overwritten |
//! | state | 0, 16 | sidelock.v1.Fleet | permanent, overwritten |
//! | state | 0, 17, hash slot | Slot | as in the lock table |
//! | state | 0, 18, hash slot, hash slot | JointClaim | as in the lock table |
//! | state | 0, 19, team or class | HistoryGap | as in the lock table |
//! | state | 0, 20, revision, class, 0, team; above the lowest tier also 0, tier | HistoryChunk | as in the lock table |
//! | state | 0, 21, number | FreeLocks | as in the lock table |
//! | state | 0, 255 | empty | while a large snapshot is installed |
//!
//! Numbers are big-endian, so that keys sort by what they name: the first number is a u32, the second (the kind) a u8,
//! all others are u64. Kinds are only ever added, never reused. A value is a format byte, the message, and the CRC-32C
//! of key, format and message. Lock classes and ids contain no control characters, so a zero byte can end them.

use sidelock_table::fleet::hash_slot::HashSlot;
use sidelock_table::id::{ClaimId, ClaimRef, LockName, Revision, Seq, SessionId};
use sidelock_table::lock_class::LockClass;
use sidelock_table::state::history_rings::ChunkKey;
use sidelock_table::state::history_tier::HistoryTier;
use sidelock_table::state::lock_table::{StoredKey, StoredObject};
use sidelock_table::team::{Team, TeamClaimId};
use sidelock_wire::RAFT_GROUP;

/// The format of most values.
const VALUE_FORMAT: u8 = 1;
/// The format of the counters of a table whose version is not 0, and the newest that this version reads. It differs from
/// format 1 only by its number, which makes release 0.1.0 refuse the table.
const NEWEST_VALUE_FORMAT: u8 = 2;
/// Length of the number that each key begins with.
pub const PREFIX_BYTES: usize = 4;
/// First number of the keys that do not belong to the Raft group.
const NODE_PREFIX: u32 = u32::MAX;
const CHECKSUM_BYTES: usize = 4;

pub fn vote() -> Vec<u8> {
    kind_key(1)
}

/// The last entry that is known to be committed.
pub fn committed() -> Vec<u8> {
    kind_key(2)
}

/// The last purged entry.
pub fn purged() -> Vec<u8> {
    kind_key(3)
}

/// The identity of the disk.
pub fn identity() -> Vec<u8> {
    let mut key = NODE_PREFIX.to_be_bytes().to_vec();
    key.push(1);
    key
}

/// The progress of the migration from the first format.
pub(super) fn migration() -> Vec<u8> {
    [&NODE_PREFIX.to_be_bytes()[..], &[2]].concat()
}

/// The last known settings of the voters.
pub(super) fn voter_settings() -> Vec<u8> {
    [&NODE_PREFIX.to_be_bytes()[..], &[3]].concat()
}

/// A key without a value. A probe of the disk deletes it.
pub(super) fn probe() -> Vec<u8> {
    [&NODE_PREFIX.to_be_bytes()[..], &[4]].concat()
}

/// A log entry.
pub fn entry(index: u64) -> Vec<u8> {
    let mut key = prefix();
    key.extend_from_slice(&index.to_be_bytes());
    key
}

/// The index in the key of a log entry.
pub fn entry_index(key: &[u8]) -> Option<u64> {
    let index = key.get(PREFIX_BYTES..)?;
    Some(u64::from_be_bytes(index.try_into().ok()?))
}

/// The last applied entry.
pub fn applied() -> Vec<u8> {
    kind_key(0)
}

/// Marks the state as incomplete. It lies among the objects, so that earlier releases refuse such a state.
pub fn installing() -> Vec<u8> {
    kind_key(u8::MAX)
}

/// All keys of the Raft group in a keyspace: the first key, and the first key after them.
pub fn group_range() -> (Vec<u8>, Vec<u8>) {
    (prefix(), (RAFT_GROUP + 1).to_be_bytes().into())
}

/// All objects of the lock table, without [`applied`].
pub fn object_range() -> (Vec<u8>, Vec<u8>) {
    (kind_key(1), group_range().1)
}

/// An object of the lock table.
pub fn object(key: &StoredKey) -> Vec<u8> {
    match key {
        StoredKey::Counters => kind_key(1),
        StoredKey::Session(session) => numeric_key(2, &[session.0]),
        StoredKey::Reply(session, seq) => numeric_key(3, &[session.0, seq.0]),
        StoredKey::Claim(claim) => numeric_key(4, &[claim.session.0, claim.seq.0]),
        StoredKey::Lock(name) => text_key(5, name.as_str()),
        StoredKey::Policy(prefix) => text_key(6, prefix),
        StoredKey::History(revision) => numeric_key(7, &[revision.0]),
        StoredKey::Delegation(claim) => numeric_key(8, &[claim.session.0, claim.seq.0]),
        StoredKey::LockOrder(before, after) => text_key(9, &format!("{before}\0{after}")),
        StoredKey::Lease(claim) => numeric_key(10, &[claim.session.0, claim.seq.0]),
        StoredKey::EndedId(TeamClaimId { id, team }) => match team.has_prefix() {
            true => text_key(11, &format!("{id}\0{}", team.0)),
            false => text_key(11, id.as_str()),
        },
        StoredKey::PolicyReview(prefix) => text_key(12, prefix),
        StoredKey::Closure(prefix) => text_key(13, prefix),
        StoredKey::PendingConsent(claim) => numeric_key(14, &[claim.session.0, claim.seq.0]),
        StoredKey::Origin => kind_key(15),
        StoredKey::Fleet => kind_key(16),
        StoredKey::Slot(slot) => numeric_key(17, &[slot.number().into()]),
        StoredKey::JointClaim((first, second)) => {
            numeric_key(18, &[first.number().into(), second.number().into()])
        }
        StoredKey::HistoryGap(team) => text_key(19, &team.0),
        StoredKey::HistoryChunk(ChunkKey {
            start,
            class,
            team,
            tier,
        }) => {
            let mut key = numeric_key(20, &[start.0]);
            key.extend_from_slice(format!("{class}\0{}", team.0).as_bytes());
            if *tier != HistoryTier::Routine {
                key.extend_from_slice(&[0, *tier as u8]);
            }
            key
        }
        StoredKey::FreeLocks(number) => numeric_key(21, &[*number]),
    }
}

/// The inverse of [`object`]; `None` if no object has this key.
pub fn parse_object(key: &[u8]) -> Option<StoredKey> {
    let (kind, rest) = key.get(PREFIX_BYTES..)?.split_first()?;
    let mut words = rest.chunks(8).map(|word| word.try_into().ok());
    let mut number = || words.next()?.map(u64::from_be_bytes);
    let text = || std::str::from_utf8(rest).ok();
    let (key, length) = match kind {
        1 => (StoredKey::Counters, 0),
        2 => (StoredKey::Session(SessionId(number()?)), 8),
        3 => (StoredKey::Reply(SessionId(number()?), Seq(number()?)), 16),
        4 => {
            let (session, seq) = (SessionId(number()?), Seq(number()?));
            (StoredKey::Claim(ClaimRef { session, seq }), 16)
        }
        5 => (StoredKey::Lock(LockName::parse(text()?).ok()?), rest.len()),
        6 => (StoredKey::Policy(text()?.into()), rest.len()),
        7 => (StoredKey::History(Revision(number()?)), 8),
        8 => {
            let (session, seq) = (SessionId(number()?), Seq(number()?));
            (StoredKey::Delegation(ClaimRef { session, seq }), 16)
        }
        9 => {
            let (before, after) = text()?.split_once('\0')?;
            let classes = (LockClass::parse(before)?, LockClass::parse(after)?);
            (StoredKey::LockOrder(classes.0, classes.1), rest.len())
        }
        10 => {
            let (session, seq) = (SessionId(number()?), Seq(number()?));
            (StoredKey::Lease(ClaimRef { session, seq }), 16)
        }
        11 => {
            let parts = text()?.split_once('\0');
            // Without a team, the key has no zero byte.
            let parts = parts.filter(|(_, team)| !team.is_empty());
            let (id, team) = parts.unwrap_or((text()?, ""));
            let id = TeamClaimId::new(&Team(team.into()), &ClaimId::parse(id).ok()?);
            (StoredKey::EndedId(id), rest.len())
        }
        12 => (StoredKey::PolicyReview(text()?.into()), rest.len()),
        13 => (StoredKey::Closure(text()?.into()), rest.len()),
        14 => {
            let (session, seq) = (SessionId(number()?), Seq(number()?));
            (StoredKey::PendingConsent(ClaimRef { session, seq }), 16)
        }
        15 => (StoredKey::Origin, 0),
        16 => (StoredKey::Fleet, 0),
        17 => (StoredKey::Slot(slot(number()?)?), 8),
        18 => {
            let pair = (slot(number()?)?, slot(number()?)?);
            (StoredKey::JointClaim(pair), 16)
        }
        19 => (StoredKey::HistoryGap(Team(text()?.into())), rest.len()),
        20 => {
            let (class, team) = std::str::from_utf8(rest.get(8..)?).ok()?.split_once('\0')?;
            let (team, tier) = match team.split_once('\0') {
                None => (team, HistoryTier::Routine),
                Some((team, "\u{1}")) => (team, HistoryTier::Notable),
                Some((team, "\u{2}")) => (team, HistoryTier::Incident),
                Some(_) => return None,
            };
            let key = ChunkKey {
                tier,
                start: Revision(number()?),
                class: class.into(),
                team: Team(team.into()),
            };
            (StoredKey::HistoryChunk(key), rest.len())
        }
        21 => (StoredKey::FreeLocks(number()?), 8),
        _ => return None,
    };
    (rest.len() == length).then_some(key)
}

fn slot(number: u64) -> Option<HashSlot> {
    HashSlot::new(u16::try_from(number).ok()?)
}

/// Why a stored value cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    #[error("its checksum does not match")]
    Checksum,
    #[error("it has the unknown format {0}")]
    Format(u8),
}

impl ValueError {
    /// Whether a newer version of Sidelock has written the value.
    pub fn is_newer(self) -> bool {
        matches!(self, Self::Format(_))
    }
}

/// The value to store under `key` for an encoded message.
pub fn encode_value(key: &[u8], message: &[u8]) -> Vec<u8> {
    encode_as(VALUE_FORMAT, key, message)
}

/// Like [`encode_value`], for a value that release 0.1.0 must refuse.
pub(super) fn encode_newest_value(key: &[u8], message: &[u8]) -> Vec<u8> {
    encode_as(NEWEST_VALUE_FORMAT, key, message)
}

/// The value to store under `key` for an encoded object of the lock table.
pub fn encode_object_value(key: &[u8], object: &StoredObject, message: &[u8]) -> Vec<u8> {
    let needs_newest =
        matches!(object, StoredObject::Counters(counters) if counters.table_version > 0);
    let format = match needs_newest {
        true => NEWEST_VALUE_FORMAT,
        false => VALUE_FORMAT,
    };
    encode_as(format, key, message)
}

fn encode_as(format: u8, key: &[u8], message: &[u8]) -> Vec<u8> {
    let mut value = Vec::with_capacity(1 + message.len() + CHECKSUM_BYTES);
    value.push(format);
    value.extend_from_slice(message);
    let checksum = checksum(key, &value);
    value.extend_from_slice(&checksum.to_le_bytes());
    value
}

/// The message bytes of a value stored under `key`.
pub fn decode_value<'a>(key: &[u8], value: &'a [u8]) -> Result<&'a [u8], ValueError> {
    let (body, stored) = value
        .split_last_chunk::<CHECKSUM_BYTES>()
        .ok_or(ValueError::Checksum)?;
    if u32::from_le_bytes(*stored) != checksum(key, body) {
        return Err(ValueError::Checksum);
    }
    match body.split_first() {
        Some((&(VALUE_FORMAT | NEWEST_VALUE_FORMAT), message)) => Ok(message),
        Some((&format, _)) => Err(ValueError::Format(format)),
        None => Err(ValueError::Checksum),
    }
}

fn checksum(key: &[u8], body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(key), body)
}

/// Adds the first number, which snapshots leave out.
pub(crate) fn with_prefix(key: &[u8]) -> Vec<u8> {
    [&prefix(), key].concat()
}

fn prefix() -> Vec<u8> {
    RAFT_GROUP.to_be_bytes().into()
}

fn kind_key(kind: u8) -> Vec<u8> {
    let mut key = prefix();
    key.push(kind);
    key
}

fn numeric_key(kind: u8, numbers: &[u64]) -> Vec<u8> {
    let mut key = kind_key(kind);
    for number in numbers {
        key.extend_from_slice(&number.to_be_bytes());
    }
    key
}

fn text_key(kind: u8, text: &str) -> Vec<u8> {
    let mut key = kind_key(kind);
    key.extend_from_slice(text.as_bytes());
    key
}
