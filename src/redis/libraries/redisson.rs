//! Redisson's `RLock` is a hash with one field, which names a thread and counts how often it has entered. The names of its
//! channel and of its other keys have the lock's name in braces, unless that has a brace itself.

use bytes::Bytes;

use crate::keys::keyspace::Keyspace;
use crate::keys::value::{HashField, Value};
use crate::lua::script_cache::Script;
use crate::protocol::arguments::parse_integer;
use crate::protocol::reply::Reply;

pub const UNLOCK_MESSAGE: &str = "0";
const CHANNEL: &str = "redisson_lock__channel:";
/// The counter of an `RFencedLock`. As a key, it would end after a day and start again at 1.
const TOKEN: &[u8] = b"redisson_lock_token:";
/// Each unlock sets such a key, which ends with a random id, so that a repeat does not lower the count twice.
const LATCH: &[u8] = b"redisson_unlock_latch:";
const UNLOCK_ID_BYTES_MAX: usize = 64;
/// An `RFencedLock` tries again after this time at the latest, if the lock has no known end.
const UNKNOWN_TTL_MS: i64 = 30_000;
/// The script that renews many locks. Its arguments are the TTL and a field for each key.
const WATCHDOG_SHA1: &str = "6a3d31570dc6f4b0bd32bcdc8e75667747c6f635";
const SEMAPHORE_PARTS: [&[u8]; 2] = [b"tonumber(value) >= tonumber(ARGV[1])", b"'decrby'"];
const UNSUPPORTED_OBJECT: &str = "of Redisson's objects, only exclusive locks work";

pub fn channel_of(key: &str) -> String {
    match key.contains('{') {
        true => format!("{CHANNEL}{key}"),
        false => format!("{CHANNEL}{{{key}}}"),
    }
}

/// The keys `a` and `{a}` share a channel. This returns the first.
pub fn key_of_channel(channel: &str) -> Option<&[u8]> {
    Some(without_braces(channel.strip_prefix(CHANNEL)?.as_bytes()))
}

fn without_braces(name: &[u8]) -> &[u8] {
    let inner = name.strip_prefix(b"{").and_then(|it| it.strip_suffix(b"}"));
    inner.filter(|it| !it.contains(&b'{')).unwrap_or(name)
}

/// If this is a call of the watchdog, the key and the arguments of one call for each lock. Together, the locks could be in
/// several clusters, and one that changes all the time would keep the others from being renewed.
pub fn split_renewals(
    script: &Script,
    keys: &[Bytes],
    arguments: &[Bytes],
) -> Option<Vec<(Bytes, Vec<Bytes>)>> {
    let (ttl, fields) = arguments.split_first()?;
    let calls = keys
        .iter()
        .zip(fields)
        .map(|(key, field)| (key.clone(), vec![ttl.clone(), field.clone()]));
    (script.sha1 == WATCHDOG_SHA1 && keys.len() == fields.len()).then(|| calls.collect())
}

/// Refuses the script of `RSemaphore.tryAcquire`. It would find no permits, and report that without an error.
pub fn check_script(script: &Script) -> Result<(), Reply> {
    let contains = |part: &[u8]| script.text.windows(part.len()).any(|it| it == part);
    match SEMAPHORE_PARTS.into_iter().all(contains) {
        true => Err(Reply::unsupported(UNSUPPORTED_OBJECT)),
        false => Ok(()),
    }
}

pub fn run_on_hash(
    keyspace: &mut Keyspace,
    command: &str,
    arguments: &[Bytes],
) -> Result<Reply, Reply> {
    let (key, holder) = (&arguments[0], &arguments[1]);
    let field = field_of(keyspace, key)?;
    let count = field
        .as_ref()
        .filter(|it| it.holder == *holder)
        .map(|it| it.count);
    match command {
        "HEXISTS" => Ok(Reply::Integer(count.is_some().into())),
        "HGET" => Ok(count.map_or(Reply::Null, |it| Reply::text(it.to_string()))),
        _ if field.is_some() && count.is_none() => Err(Reply::unsupported(
            "a hash is a lock with one holder, so it has one field",
        )),
        _ => {
            let count = count
                .unwrap_or(0)
                .checked_add(parse_integer(&arguments[2])?);
            let count =
                count.ok_or_else(|| Reply::error("increment or decrement would overflow"))?;
            let unlock_id = field.map(|it| it.unlock_id).unwrap_or_default();
            keyspace.edit(
                key,
                Value::Hash(HashField {
                    holder: holder.clone(),
                    count,
                    unlock_id,
                }),
            )?;
            Ok(Reply::Integer(count))
        }
    }
}

/// A lock that Redis clients cannot change has no field, so that they wait for it.
fn field_of(keyspace: &mut Keyspace, key: &[u8]) -> Result<Option<HashField>, Reply> {
    let key = keyspace.read(key)?;
    match &key.value {
        Some(Value::Hash(field)) => Ok(Some(field.clone())),
        Some(_) if !key.is_foreign() => Err(Reply::wrong_type()),
        _ => Ok(None),
    }
}

/// Answers the commands on the keys and channels beside a lock. `None` for all other commands.
pub fn emulate(
    keyspace: &mut Keyspace,
    command: &str,
    arguments: &[Bytes],
) -> Option<Result<Reply, Reply>> {
    let key = arguments.first()?;
    let is_fenced = keyspace
        .script_keys()
        .get(1)
        .is_some_and(|it| it.starts_with(TOKEN));
    let lock = keyspace.script_keys().first().cloned();
    Some(match (command, lock) {
        // For an `RFencedLock`, -1 means that it has got the lock.
        ("PTTL", _) if is_fenced => keyspace
            .ttl_ms(key)
            .map(|ms| Reply::Integer(if ms == -1 { UNKNOWN_TTL_MS } else { ms })),
        ("INCR", Some(lock)) if is_fenced && key.starts_with(TOKEN) => {
            keyspace.coming_token(&lock).map(Reply::count)
        }
        ("GET", _) if key.starts_with(TOKEN) => newest_token(keyspace, &key[TOKEN.len()..]),
        ("GET", Some(lock)) => read_latch(keyspace, &lock, unlock_id(key)?),
        ("SET", Some(lock)) => set_latch(keyspace, &lock, unlock_id(key)?),
        ("DEL", _) if arguments.len() == 1 && key.starts_with(LATCH) => Ok(Reply::Integer(1)),
        // A semaphore or a latch would first set its counter as if it were a lock.
        ("PUBLISH", _) if key.starts_with(b"redisson_") && !key.starts_with(CHANNEL.as_bytes()) => {
            Err(Reply::unsupported(UNSUPPORTED_OBJECT))
        }
        _ => return None,
    })
}

fn newest_token(keyspace: &mut Keyspace, name: &[u8]) -> Result<Reply, Reply> {
    let known = &keyspace.read(without_braces(name))?.before;
    let token = match (known.newest_token, known.is_fresh) {
        (0, true) => keyspace.read(name)?.before.newest_token,
        (token, _) => token,
    };
    Ok(match token {
        0 => Reply::Null,
        token => Reply::text(token.to_string()),
    })
}

fn unlock_id(key: &[u8]) -> Option<&str> {
    let (_, id) = std::str::from_utf8(key.strip_prefix(LATCH)?)
        .ok()?
        .rsplit_once(':')?;
    (1..=UNLOCK_ID_BYTES_MAX).contains(&id.len()).then_some(id)
}

/// 1 if this unlock has released the lock, 0 if it has lowered the count.
fn read_latch(keyspace: &mut Keyspace, lock: &[u8], id: &str) -> Result<Reply, Reply> {
    if keyspace.is_unlock_finished(id) {
        return Ok(Reply::text("1"));
    }
    let field = field_of(keyspace, lock)?.filter(|it| it.unlock_id == id);
    Ok(field.map_or(Reply::Null, |_| Reply::text("0")))
}

/// While the lock holds, the id is part of its value, because a repeat could release it. Afterwards a repeat changes nothing,
/// so the sidecar's memory suffices. A key of its own would cost a log entry, and need exceptions from rights and policies.
fn set_latch(keyspace: &mut Keyspace, lock: &[u8], id: &str) -> Result<Reply, Reply> {
    let unlock_id = id.to_owned();
    match field_of(keyspace, lock)? {
        Some(field) => keyspace.edit(lock, Value::Hash(HashField { unlock_id, ..field }))?,
        None => keyspace.finish_unlock(id),
    }
    Ok(Reply::OK)
}
