//! The commands that set a key or its TTL, in all their spellings.

use bytes::Bytes;

use crate::keys::keyspace::{Condition, Keyspace};
use crate::protocol::arguments::{checked_ttl, parse_expiry, syntax_error};
use crate::protocol::reply::Reply;
use sidelock_table::durable::key_view::LONGEST_TTL_MS;

/// The options of `SET` or `GETEX`.
struct Options<'a> {
    condition: Condition,
    /// The option in capitals, and its time if it has one.
    expiry: Option<(Vec<u8>, Option<&'a Bytes>)>,
    returns_old: bool,
}

impl<'a> Options<'a> {
    /// `ttl_flag` is the TTL option without an argument: `KEEPTTL` for `SET`, `PERSIST` for `GETEX`.
    fn parse(options: &'a [Bytes], ttl_flag: &[u8]) -> Result<Self, Reply> {
        let (mut condition, mut returns_old) = (Condition::None, false);
        let mut expiry: Option<(Vec<u8>, _)> = None;
        let mut options = options.iter();
        while let Some(option) = options.next() {
            let name = option.to_ascii_uppercase();
            let is_only_expiry = expiry.as_ref().is_none_or(|(unit, _)| *unit == name);
            match (name.as_slice(), &condition) {
                (b"NX", Condition::None | Condition::Absent) => condition = Condition::Absent,
                (b"XX", Condition::None | Condition::Present) => condition = Condition::Present,
                (b"IFEQ", Condition::None) => {
                    let value = options.next().ok_or_else(syntax_error)?;
                    condition = Condition::Equals(value.clone());
                }
                (b"EX" | b"PX" | b"EXAT" | b"PXAT", _) if is_only_expiry => {
                    expiry = Some((name, Some(options.next().ok_or_else(syntax_error)?)));
                }
                (b"GET", _) => returns_old = true,
                _ if name == ttl_flag && is_only_expiry => expiry = Some((name, None)),
                _ => return Err(syntax_error()),
            }
        }
        Ok(Self {
            condition,
            expiry,
            returns_old,
        })
    }
}

pub fn set(keyspace: &mut Keyspace, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, value) = (&arguments[0], &arguments[1]);
    let options = Options::parse(&arguments[2..], b"KEEPTTL")?;
    let ttl_ms = match options.expiry {
        Some((unit, Some(time))) => positive_ttl(keyspace, "SET", time, &unit)?,
        // The rest of the lease starts again with the commit, so the key never ends earlier than in Redis.
        Some((_keep, None)) => u32::try_from(keyspace.ttl_ms(key)?).unwrap_or(LONGEST_TTL_MS),
        None => LONGEST_TTL_MS,
    };
    if options.returns_old {
        return exchange(keyspace, key, value, &options.condition, ttl_ms);
    }
    let is_set = keyspace.set(key, value, &options.condition, ttl_ms)?;
    Ok(if is_set { Reply::OK } else { Reply::Null })
}

/// `SETEX` and `PSETEX`.
pub fn set_with_ttl(
    keyspace: &mut Keyspace,
    command: &str,
    unit: &[u8],
    arguments: &[Bytes],
) -> Result<Reply, Reply> {
    let (key, ttl_ms) = (
        &arguments[0],
        positive_ttl(keyspace, command, &arguments[1], unit)?,
    );
    match keyspace.set(key, &arguments[2], &Condition::None, ttl_ms)? {
        true => Ok(Reply::OK),
        false => Err(not_renewable(key)),
    }
}

pub fn get_and_set(keyspace: &mut Keyspace, key: &[u8], value: &Bytes) -> Result<Reply, Reply> {
    exchange(keyspace, key, value, &Condition::None, LONGEST_TTL_MS)
}

/// Sets a key, and returns its old value. The client sees that value too late for a comparison, so it cannot steal a lock.
fn exchange(
    keyspace: &mut Keyspace,
    key: &[u8],
    value: &Bytes,
    condition: &Condition,
    ttl_ms: u32,
) -> Result<Reply, Reply> {
    let old = keyspace.peek(key)?;
    let is_set = keyspace.set(key, value, condition, ttl_ms)?;
    let holds = match condition {
        Condition::None => true,
        Condition::Absent => old.is_none(),
        Condition::Present => old.is_some(),
        Condition::Equals(expected) => old.as_ref() == Some(expected),
    };
    // The client would conclude from the old value that the key is set.
    match holds && !is_set {
        true => Err(not_renewable(key)),
        false => Ok(old.map_or(Reply::Null, Reply::Bulk)),
    }
}

pub fn get_and_expire(keyspace: &mut Keyspace, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, options) = (&arguments[0], Options::parse(&arguments[1..], b"PERSIST")?);
    if options.returns_old || options.condition != Condition::None {
        return Err(syntax_error());
    }
    let Some(value) = keyspace.get(key)? else {
        return Ok(Reply::Null);
    };
    let ttl_ms = match options.expiry {
        None => return Ok(Reply::Bulk(value)),
        Some((_persist, None)) => Some(LONGEST_TTL_MS),
        Some((unit, Some(time))) if parse_expiry(time, &unit, 0)? > 0 => {
            checked_ttl(parse_expiry(time, &unit, keyspace.unix_ms())?)?
        }
        Some(_) => return Err(invalid_expire_time("GETEX")),
    };
    match renew_or_delete(keyspace, key, ttl_ms)? {
        true => Ok(Reply::Bulk(value)),
        false => Err(not_renewable(key)),
    }
}

/// Sets all keys. With `if_absent`, sets none if one of them exists.
pub fn set_many(
    keyspace: &mut Keyspace,
    if_absent: bool,
    arguments: &[Bytes],
) -> Result<Reply, Reply> {
    let (pairs, rest) = arguments.as_chunks::<2>();
    if !rest.is_empty() {
        return Err(syntax_error());
    }
    for [key, _] in pairs.iter().filter(|_| if_absent) {
        if keyspace.exists(key)? {
            return Ok(Reply::Integer(0));
        }
    }
    for [key, value] in pairs {
        if !keyspace.set(key, value, &Condition::None, LONGEST_TTL_MS)? {
            return Err(not_renewable(key));
        }
    }
    Ok(if if_absent {
        Reply::Integer(1)
    } else {
        Reply::OK
    })
}

/// A time in the past deletes the key.
pub fn expire(keyspace: &mut Keyspace, unit: &[u8], arguments: &[Bytes]) -> Result<Reply, Reply> {
    let (key, options) = (&arguments[0], &arguments[2..]);
    let counts = [b"NX", b"XX", b"GT", b"LT"].map(|name| {
        options
            .iter()
            .filter(|it| it.eq_ignore_ascii_case(name))
            .count()
    });
    let [nx, xx, gt, lt] = counts.map(|count| count > 0);
    if counts.iter().sum::<usize>() < options.len() || (nx && (xx || gt || lt)) || (gt && lt) {
        return Err(Reply::error(
            "the options are NX alone, or XX and one of GT and LT",
        ));
    }
    let ttl_ms = parse_expiry(&arguments[1], unit, keyspace.unix_ms())?;
    if !options.is_empty() {
        let is_skipped = match keyspace.ttl_ms(key)? {
            ..0 => xx || gt,
            left_ms => nx || (gt && ttl_ms <= left_ms) || (lt && ttl_ms >= left_ms),
        };
        if is_skipped {
            return Ok(Reply::Integer(0));
        }
    }
    let has_changed = renew_or_delete(keyspace, key, checked_ttl(ttl_ms)?)?;
    Ok(Reply::Integer(has_changed.into()))
}

/// `TTL`, `PTTL`, `EXPIRETIME` and `PEXPIRETIME`, for the units `EX`, `PX`, `EXAT` and `PXAT`.
pub fn time_left(keyspace: &mut Keyspace, key: &[u8], unit: &[u8]) -> Result<Reply, Reply> {
    let ms = match keyspace.ttl_ms(key)? {
        none @ ..0 => return Ok(Reply::Integer(none)),
        ms if unit.ends_with(b"AT") => keyspace.unix_ms() + ms,
        ms => ms,
    };
    Ok(Reply::Integer(match unit.starts_with(b"EX") {
        // Rounded, as in Redis.
        true => (ms + 500) / 1_000,
        false => ms,
    }))
}

fn renew_or_delete(
    keyspace: &mut Keyspace,
    key: &[u8],
    ttl_ms: Option<u32>,
) -> Result<bool, Reply> {
    match ttl_ms {
        Some(ttl_ms) => keyspace.renew(key, ttl_ms),
        None => keyspace.delete(key),
    }
}

fn positive_ttl(
    keyspace: &Keyspace,
    command: &str,
    time: &[u8],
    unit: &[u8],
) -> Result<u32, Reply> {
    let ttl_ms = checked_ttl(parse_expiry(time, unit, keyspace.unix_ms())?)?;
    ttl_ms.ok_or_else(|| invalid_expire_time(command))
}

fn invalid_expire_time(command: &str) -> Reply {
    let command = command.to_lowercase();
    Reply::error(format_args!("invalid expire time in '{command}' command"))
}

fn not_renewable(key: &[u8]) -> Reply {
    let key = String::from_utf8_lossy(key);
    Reply::error(format_args!("{key} cannot be renewed any more"))
}
