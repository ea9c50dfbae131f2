//! The commands that read and change keys.

use bytes::Bytes;

use super::arguments::{checked_ttl, parse_expiry};
pub use super::arguments::{parse_database, parse_integer, syntax_error};
use super::keyspace::{Condition, Keyspace};
use super::libraries::{python_redis_lock, redisson, symfony};
use super::reply::Reply;
use super::request::Request;
use super::value::Value;
use sidelock_table::durable::key_view::LONGEST_TTL_MS;

/// A command, and how many arguments it has, the name not included.
#[derive(Debug)]
pub struct Command {
    pub name: &'static str,
    arguments: (usize, usize),
    pub place: Place,
}

/// Where a command can be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    Anywhere,
    Scripts,
    /// Not in scripts.
    Connections,
}

const MANY: usize = usize::MAX;

const fn command(name: &'static str, min: usize, max: usize, place: Place) -> Command {
    Command {
        name,
        arguments: (min, max),
        place,
    }
}

const fn key(name: &'static str, min: usize, max: usize) -> Command {
    command(name, min, max, Place::Anywhere)
}

const fn other(name: &'static str, min: usize, max: usize) -> Command {
    command(name, min, max, Place::Connections)
}

const fn scripted(name: &'static str, min: usize, max: usize) -> Command {
    command(name, min, max, Place::Scripts)
}

const COMMANDS: &[Command] = &[
    key("SET", 2, MANY),
    key("SETNX", 2, 2),
    key("MSET", 2, MANY),
    key("MSETNX", 2, MANY),
    key("EXPIRE", 2, MANY),
    key("PEXPIRE", 2, MANY),
    key("EXPIREAT", 2, MANY),
    key("PEXPIREAT", 2, MANY),
    key("DEL", 1, MANY),
    key("UNLINK", 1, MANY),
    key("DELIFEQ", 2, 2),
    key("DELEX", 1, 3),
    key("GET", 1, 1),
    key("MGET", 1, MANY),
    key("GETRANGE", 3, 3),
    key("EXISTS", 1, MANY),
    key("TYPE", 1, 1),
    key("TTL", 1, 1),
    key("PTTL", 1, 1),
    key("SIDELOCK.TOKEN", 2, 2),
    key("PING", 0, 1),
    key("ECHO", 1, 1),
    key("TIME", 0, 0),
    key("HEXISTS", 2, 2),
    key("HGET", 2, 2),
    scripted("HINCRBY", 3, 3),
    scripted("INCR", 1, 1),
    scripted("LPUSH", 2, 2),
    scripted("ZADD", 3, MANY),
    scripted("ZREM", 2, MANY),
    scripted("ZSCORE", 2, 2),
    scripted("ZCOUNT", 3, 3),
    scripted("ZREVRANGE", 3, 4),
    scripted("ZREMRANGEBYSCORE", 3, 3),
    scripted("PUBLISH", 2, 2),
    scripted("SELECT", 1, 1),
    other("EVAL", 2, MANY),
    other("EVALSHA", 2, MANY),
    other("SCRIPT", 1, MANY),
    other("WATCH", 1, MANY),
    other("UNWATCH", 0, 0),
    other("MULTI", 0, 0),
    other("EXEC", 0, 0),
    other("DISCARD", 0, 0),
    other("HELLO", 0, MANY),
    other("AUTH", 1, 2),
    other("SELECT", 1, 1),
    other("CLIENT", 1, MANY),
    other("COMMAND", 0, MANY),
    other("INFO", 0, MANY),
    other("QUIT", 0, MANY),
    other("SUBSCRIBE", 1, MANY),
    other("PSUBSCRIBE", 1, MANY),
    other("UNSUBSCRIBE", 0, MANY),
    other("PUNSUBSCRIBE", 0, MANY),
    other("BLPOP", 2, MANY),
    other("SCAN", 1, MANY),
    other("KEYS", 1, 1),
];

/// Finds the command of a request that a script or a connection has sent.
///
/// # Errors
/// There is no such command there, or it has another number of arguments.
pub fn find(request: &Request, from: Place) -> Result<&'static Command, Reply> {
    let name = &request[0];
    let mut commands = COMMANDS.iter();
    let command = commands.find(|it| {
        let is_allowed = it.place == Place::Anywhere || it.place == from;
        is_allowed && it.name.as_bytes().eq_ignore_ascii_case(name)
    });
    let Some(command) = command else {
        let name = String::from_utf8_lossy(name);
        // The words of Redis. After `ERR unknown command`, Redisson would repeat a script without end.
        let problem = match from {
            Place::Scripts => "Unknown Redis command called from script",
            Place::Anywhere | Place::Connections => "unknown command",
        };
        return Err(Reply::unsupported(format_args!("{problem} '{name}'")));
    };
    let (min, max) = command.arguments;
    match (min..=max).contains(&(request.len() - 1)) {
        true => Ok(command),
        false => {
            let name = command.name.to_lowercase();
            Err(Reply::error(format_args!(
                "wrong number of arguments for '{name}' command"
            )))
        }
    }
}

/// Runs a command on the copy of the keys.
pub fn run(keyspace: &mut Keyspace, command: &Command, request: &Request) -> Reply {
    let arguments = &request[1..];
    // Libraries have keys beside their locks, which must not become locks.
    let emulated = redisson::emulate(keyspace, command.name, arguments)
        .or_else(|| python_redis_lock::emulate(keyspace, command.name, arguments).map(Ok))
        .or_else(|| symfony::emulate(command.name, arguments).map(Ok));
    if let Some(result) = emulated {
        return result.unwrap_or_else(|error| error);
    }
    let result = match command.name {
        // These can fail at a later key.
        "MSET" | "MSETNX" | "DEL" | "UNLINK" => {
            keyspace.all_or_nothing(|keyspace| run_checked(keyspace, command, arguments))
        }
        _ => run_checked(keyspace, command, arguments),
    };
    result.unwrap_or_else(|error| error)
}

fn run_checked(
    keyspace: &mut Keyspace,
    command: &Command,
    arguments: &[Bytes],
) -> Result<Reply, Reply> {
    let first = arguments.first().cloned().unwrap_or_default();
    Ok(match command.name {
        "SET" => set(keyspace, arguments)?,
        "SETNX" => {
            let is_set = keyspace.set(&first, &arguments[1], &Condition::Absent, LONGEST_TTL_MS)?;
            Reply::Integer(is_set.into())
        }
        "MSET" | "MSETNX" => set_many(keyspace, command.name == "MSETNX", arguments)?,
        "EXPIRE" => expire(keyspace, b"EX", arguments)?,
        "PEXPIRE" => expire(keyspace, b"PX", arguments)?,
        "EXPIREAT" => expire(keyspace, b"EXAT", arguments)?,
        "PEXPIREAT" => expire(keyspace, b"PXAT", arguments)?,
        "DEL" | "UNLINK" => count(arguments, |key| keyspace.delete(key))?,
        "DELIFEQ" => delete_if_equal(keyspace, &first, &arguments[1])?,
        "DELEX" => match arguments {
            [key] => Reply::Integer(keyspace.delete(key)?.into()),
            [key, condition, value] if condition.eq_ignore_ascii_case(b"IFEQ") => {
                delete_if_equal(keyspace, key, value)?
            }
            _ => return Err(syntax_error()),
        },
        "GET" => keyspace.get(&first)?.map_or(Reply::Null, Reply::Bulk),
        "MGET" => {
            let values = arguments.iter().map(|key| keyspace.get(key));
            let values = values.map(|value| match value {
                Err(error) if error == Reply::wrong_type() => Ok(Reply::Null),
                value => Ok(value?.map_or(Reply::Null, Reply::Bulk)),
            });
            Reply::Array(values.collect::<Result<_, Reply>>()?)
        }
        "GETRANGE" => {
            let value = keyspace.get(&first)?.unwrap_or_default();
            let (start, end) = (parse_integer(&arguments[1])?, parse_integer(&arguments[2])?);
            Reply::Bulk(range(&value, start, end))
        }
        "EXISTS" => count(arguments, |key| keyspace.exists(key))?,
        "TYPE" => Reply::status(
            keyspace
                .read(&first)?
                .value
                .as_ref()
                .map_or("none", Value::type_name),
        ),
        "PTTL" => Reply::Integer(keyspace.ttl_ms(&first)?),
        "TTL" => match keyspace.ttl_ms(&first)? {
            ms @ ..0 => Reply::Integer(ms),
            // Rounded, as in Redis.
            ms => Reply::Integer((ms + 500) / 1_000),
        },
        "SIDELOCK.TOKEN" => {
            let token = keyspace.token(&first, &arguments[1])?;
            Reply::count(token)
        }
        "PING" if arguments.is_empty() => Reply::status("PONG"),
        "PING" | "ECHO" => Reply::Bulk(first),
        "TIME" => {
            let ms = keyspace.unix_ms();
            Reply::Array(
                [ms / 1_000, ms % 1_000 * 1_000]
                    .map(|it| Reply::text(it.to_string()))
                    .into(),
            )
        }
        "SELECT" => {
            keyspace.select(parse_database(&first)?);
            Reply::OK
        }
        "HEXISTS" | "HGET" | "HINCRBY" => redisson::run_on_hash(keyspace, command.name, arguments)?,
        name if name.starts_with('Z') => symfony::run_on_sorted_set(keyspace, name, arguments)?,
        "INCR" | "LPUSH" => Reply::unsupported("a key cannot be a counter or a list"),
        // Subscribers get their messages from the state of the lock.
        "PUBLISH" => Reply::Integer(0),
        name => unreachable!("{name} needs a connection"),
    })
}

fn set(keyspace: &mut Keyspace, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let mut condition = Condition::None;
    let mut expiry: Option<(Vec<u8>, &Bytes)> = None;
    let mut options = arguments[2..].iter();
    while let Some(option) = options.next() {
        let name = option.to_ascii_uppercase();
        match (name.as_slice(), &condition) {
            (b"NX", Condition::None | Condition::Absent) => condition = Condition::Absent,
            (b"XX", Condition::None | Condition::Present) => condition = Condition::Present,
            (b"IFEQ", Condition::None) => {
                let value = options.next().ok_or_else(syntax_error)?;
                condition = Condition::Equals(value.clone());
            }
            (b"EX" | b"PX" | b"EXAT" | b"PXAT", _)
                if expiry.as_ref().is_none_or(|(unit, _)| *unit == name) =>
            {
                expiry = Some((name.clone(), options.next().ok_or_else(syntax_error)?));
            }
            (b"GET" | b"KEEPTTL", _) => {
                return Err(Reply::unsupported("SET has no option GET or KEEPTTL"));
            }
            _ => return Err(syntax_error()),
        }
    }
    let ttl_ms = match expiry {
        Some((unit, time)) => checked_ttl(parse_expiry(time, &unit, keyspace.unix_ms())?)?
            .ok_or_else(|| Reply::error("invalid expire time in 'set' command"))?,
        None => LONGEST_TTL_MS,
    };
    let is_set = keyspace.set(&arguments[0], &arguments[1], &condition, ttl_ms)?;
    Ok(if is_set { Reply::OK } else { Reply::Null })
}

/// Sets all keys. With `if_absent`, sets none if one of them exists.
fn set_many(keyspace: &mut Keyspace, if_absent: bool, arguments: &[Bytes]) -> Result<Reply, Reply> {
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
            let key = String::from_utf8_lossy(key);
            return Err(Reply::error(format_args!(
                "{key} cannot be renewed any more"
            )));
        }
    }
    Ok(if if_absent {
        Reply::Integer(1)
    } else {
        Reply::OK
    })
}

/// If the time is over, the key ends now.
fn expire(keyspace: &mut Keyspace, unit: &[u8], arguments: &[Bytes]) -> Result<Reply, Reply> {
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
    let has_changed = match checked_ttl(ttl_ms)? {
        Some(ttl_ms) => keyspace.renew(key, ttl_ms)?,
        None => keyspace.delete(key)?,
    };
    Ok(Reply::Integer(has_changed.into()))
}

fn delete_if_equal(keyspace: &mut Keyspace, key: &[u8], value: &Bytes) -> Result<Reply, Reply> {
    let is_equal = keyspace.get(key)?.as_ref() == Some(value);
    Ok(Reply::Integer((is_equal && keyspace.delete(key)?).into()))
}

fn count(
    keys: &[Bytes],
    mut is_counted: impl FnMut(&[u8]) -> Result<bool, Reply>,
) -> Result<Reply, Reply> {
    let mut total = 0;
    for key in keys {
        total += i64::from(is_counted(key)?);
    }
    Ok(Reply::Integer(total))
}

/// The bytes from `start` to `end`, both included. Negative positions count from the end.
fn range(value: &Bytes, start: i64, end: i64) -> Bytes {
    let length = i64::try_from(value.len()).unwrap_or(i64::MAX);
    let position = |at: i64| {
        if at < 0 {
            at.saturating_add(length)
        } else {
            at
        }
    };
    let is_reversed = start < 0 && end < start;
    let start = position(start).max(0);
    let end = position(end).max(0).min(length - 1);
    if is_reversed || start > end {
        return Bytes::new();
    }
    let index = |at: i64| usize::try_from(at).unwrap_or(0);
    value.slice(index(start)..=index(end))
}
