//! The commands that read and change keys.

use bytes::Bytes;

use super::strings;
use crate::keys::keyspace::{Condition, Keyspace};
use crate::keys::value::Value;
use crate::libraries::{python_redis_lock, redisson, symfony};
pub use crate::protocol::arguments::{parse_database, parse_integer, syntax_error};
use crate::protocol::reply::Reply;
use crate::protocol::request::Request;
use sidelock_table::durable::key_view::LONGEST_TTL_MS;

/// A command, and how many arguments it has, the name not included.
#[derive(Debug)]
pub struct Command {
    pub name: &'static str,
    arguments: (usize, usize),
    pub place: Place,
    pub action: Action,
}

/// What a command does. Each of these enums has a `match` that names all its variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    OnKeys(OnKeys),
    Keyless(Keyless),
    Alone(Alone),
    Watch,
    Multi,
    Exec,
    Discard,
    Quit,
    Eval(ScriptCall),
}

/// How a command calls a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScriptCall {
    pub is_by_checksum: bool,
    pub is_read_only: bool,
}

impl Action {
    /// Whether clients send the command to keep a connection alive, to poll, or before a renewal. It changes no key.
    pub fn is_routine(self) -> bool {
        use OnKeys::{Echo, Exists, Get, Hash, MGet, Ping, Time, Ttl};
        matches!(
            self,
            Self::OnKeys(Ping | Echo | Time | Get | MGet | Exists | Ttl(_) | Hash)
                | Self::Keyless(Keyless::Info | Keyless::Unwatch)
                | Self::Watch
                | Self::Multi
        )
    }

    /// Whether the reply has the whole values of the command's keys.
    pub fn returns_values(self) -> bool {
        matches!(self, Self::OnKeys(OnKeys::Get | OnKeys::MGet))
    }
}

impl Command {
    /// The arguments from the first key to the last, and the distance between two keys.
    pub fn keys<'a>(&self, arguments: &'a [Bytes]) -> (&'a [Bytes], usize) {
        use OnKeys::{Del, Echo, Exists, MGet, MSet, MSetNx, Ping, Time};
        match self.action {
            Action::OnKeys(MSet | MSetNx) => (arguments, 2),
            Action::OnKeys(Del | MGet | Exists) => (arguments, 1),
            Action::OnKeys(Ping | Echo | Time) => (&[], 1),
            _ => (&arguments[..1], 1),
        }
    }

    /// Whether Redis counts it as a write, which a read-only script must not call.
    fn is_write(&self) -> bool {
        use OnKeys::{
            CounterOrList, Del, DelEx, DelIfEq, Expire, GetDel, GetEx, GetSet, MSet, MSetNx,
            Persist, Set, SetEx, SetNx,
        };
        let writes_string = matches!(
            self.action,
            Action::OnKeys(
                Set | SetNx
                    | SetEx(_)
                    | GetSet
                    | MSet
                    | MSetNx
                    | Expire(_)
                    | GetEx
                    | Persist
                    | Del
                    | GetDel
                    | DelIfEq
                    | DelEx
                    | CounterOrList
            )
        );
        writes_string || ["HINCRBY", "ZADD", "ZREM", "ZREMRANGEBYSCORE"].contains(&self.name)
    }
}

/// A command that runs on the copy of the keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnKeys {
    Set,
    SetNx,
    /// With the option of `SET` that has the same unit, as have `Expire` and `Ttl`.
    SetEx(&'static [u8]),
    GetSet,
    MSet,
    MSetNx,
    Expire(&'static [u8]),
    GetEx,
    Persist,
    Del,
    GetDel,
    DelIfEq,
    DelEx,
    Get,
    MGet,
    GetRange,
    StrLen,
    Exists,
    Type,
    Ttl(&'static [u8]),
    Token,
    Ping,
    Echo,
    Time,
    Hash,
    CounterOrList,
    SortedSet,
    Publish,
    Select,
}

/// A command about the connection or the server. In a transaction, it runs after those on keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Keyless {
    Auth,
    Hello,
    Select,
    Client,
    Command,
    Info,
    Script,
    Unwatch,
}

/// A command that cannot be part of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Alone {
    Subscribe,
    Unsubscribe,
    BlPop,
    Scan,
    Keys,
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

const fn command(
    name: &'static str,
    min: usize,
    max: usize,
    place: Place,
    action: Action,
) -> Command {
    Command {
        name,
        arguments: (min, max),
        place,
        action,
    }
}

const fn key(name: &'static str, min: usize, max: usize, action: OnKeys) -> Command {
    command(name, min, max, Place::Anywhere, Action::OnKeys(action))
}

const fn other(name: &'static str, min: usize, max: usize, action: Action) -> Command {
    command(name, min, max, Place::Connections, action)
}

const fn scripted(name: &'static str, min: usize, max: usize, action: OnKeys) -> Command {
    command(name, min, max, Place::Scripts, Action::OnKeys(action))
}

const fn eval(name: &'static str, is_by_checksum: bool, is_read_only: bool) -> Command {
    let call = ScriptCall {
        is_by_checksum,
        is_read_only,
    };
    other(name, 2, MANY, Action::Eval(call))
}

const COMMANDS: &[Command] = &[
    key("SET", 2, MANY, OnKeys::Set),
    key("SETNX", 2, 2, OnKeys::SetNx),
    key("SETEX", 3, 3, OnKeys::SetEx(b"EX")),
    key("PSETEX", 3, 3, OnKeys::SetEx(b"PX")),
    key("GETSET", 2, 2, OnKeys::GetSet),
    key("MSET", 2, MANY, OnKeys::MSet),
    key("MSETNX", 2, MANY, OnKeys::MSetNx),
    key("EXPIRE", 2, MANY, OnKeys::Expire(b"EX")),
    key("PEXPIRE", 2, MANY, OnKeys::Expire(b"PX")),
    key("EXPIREAT", 2, MANY, OnKeys::Expire(b"EXAT")),
    key("PEXPIREAT", 2, MANY, OnKeys::Expire(b"PXAT")),
    key("GETEX", 1, MANY, OnKeys::GetEx),
    key("PERSIST", 1, 1, OnKeys::Persist),
    key("DEL", 1, MANY, OnKeys::Del),
    key("UNLINK", 1, MANY, OnKeys::Del),
    key("GETDEL", 1, 1, OnKeys::GetDel),
    key("DELIFEQ", 2, 2, OnKeys::DelIfEq),
    key("DELEX", 1, 3, OnKeys::DelEx),
    key("GET", 1, 1, OnKeys::Get),
    key("MGET", 1, MANY, OnKeys::MGet),
    key("GETRANGE", 3, 3, OnKeys::GetRange),
    key("SUBSTR", 3, 3, OnKeys::GetRange),
    key("STRLEN", 1, 1, OnKeys::StrLen),
    key("EXISTS", 1, MANY, OnKeys::Exists),
    key("TOUCH", 1, MANY, OnKeys::Exists),
    key("TYPE", 1, 1, OnKeys::Type),
    key("TTL", 1, 1, OnKeys::Ttl(b"EX")),
    key("PTTL", 1, 1, OnKeys::Ttl(b"PX")),
    key("EXPIRETIME", 1, 1, OnKeys::Ttl(b"EXAT")),
    key("PEXPIRETIME", 1, 1, OnKeys::Ttl(b"PXAT")),
    key("SIDELOCK.TOKEN", 2, 2, OnKeys::Token),
    key("PING", 0, 1, OnKeys::Ping),
    key("ECHO", 1, 1, OnKeys::Echo),
    key("TIME", 0, 0, OnKeys::Time),
    key("HEXISTS", 2, 2, OnKeys::Hash),
    key("HGET", 2, 2, OnKeys::Hash),
    scripted("HINCRBY", 3, 3, OnKeys::Hash),
    scripted("INCR", 1, 1, OnKeys::CounterOrList),
    scripted("LPUSH", 2, 2, OnKeys::CounterOrList),
    scripted("ZADD", 3, MANY, OnKeys::SortedSet),
    scripted("ZREM", 2, MANY, OnKeys::SortedSet),
    scripted("ZSCORE", 2, 2, OnKeys::SortedSet),
    scripted("ZCOUNT", 3, 3, OnKeys::SortedSet),
    scripted("ZREVRANGE", 3, 4, OnKeys::SortedSet),
    scripted("ZREMRANGEBYSCORE", 3, 3, OnKeys::SortedSet),
    scripted("PUBLISH", 2, 2, OnKeys::Publish),
    scripted("SELECT", 1, 1, OnKeys::Select),
    eval("EVAL", false, false),
    eval("EVALSHA", true, false),
    eval("EVAL_RO", false, true),
    eval("EVALSHA_RO", true, true),
    other("SCRIPT", 1, MANY, Action::Keyless(Keyless::Script)),
    other("WATCH", 1, MANY, Action::Watch),
    other("UNWATCH", 0, 0, Action::Keyless(Keyless::Unwatch)),
    other("MULTI", 0, 0, Action::Multi),
    other("EXEC", 0, 0, Action::Exec),
    other("DISCARD", 0, 0, Action::Discard),
    other("HELLO", 0, MANY, Action::Keyless(Keyless::Hello)),
    other("AUTH", 1, 2, Action::Keyless(Keyless::Auth)),
    other("SELECT", 1, 1, Action::Keyless(Keyless::Select)),
    other("CLIENT", 1, MANY, Action::Keyless(Keyless::Client)),
    other("COMMAND", 0, MANY, Action::Keyless(Keyless::Command)),
    other("INFO", 0, MANY, Action::Keyless(Keyless::Info)),
    other("QUIT", 0, MANY, Action::Quit),
    other("SUBSCRIBE", 1, MANY, Action::Alone(Alone::Subscribe)),
    other("PSUBSCRIBE", 1, MANY, Action::Alone(Alone::Subscribe)),
    other("UNSUBSCRIBE", 0, MANY, Action::Alone(Alone::Unsubscribe)),
    other("PUNSUBSCRIBE", 0, MANY, Action::Alone(Alone::Unsubscribe)),
    other("BLPOP", 2, MANY, Action::Alone(Alone::BlPop)),
    other("SCAN", 1, MANY, Action::Alone(Alone::Scan)),
    other("KEYS", 1, 1, Action::Alone(Alone::Keys)),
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
    let Action::OnKeys(action) = command.action else {
        unreachable!("{} needs a connection", command.name);
    };
    let arguments = &request[1..];
    if keyspace.is_read_only && command.is_write() {
        return Reply::error("Write commands are not allowed from read-only scripts.");
    }
    // Libraries have keys beside their locks, which must not become locks.
    let emulated = redisson::emulate(keyspace, command.name, arguments)
        .or_else(|| python_redis_lock::emulate(keyspace, command.name, arguments).map(Ok))
        .or_else(|| symfony::emulate(command.name, arguments).map(Ok));
    if let Some(result) = emulated {
        return result.unwrap_or_else(|error| error);
    }
    let result = match action {
        // These can fail at a later key.
        OnKeys::MSet | OnKeys::MSetNx | OnKeys::Del => keyspace
            .all_or_nothing(|keyspace| run_checked(keyspace, action, command.name, arguments)),
        _ => run_checked(keyspace, action, command.name, arguments),
    };
    result.unwrap_or_else(|error| error)
}

fn run_checked(
    keyspace: &mut Keyspace,
    action: OnKeys,
    name: &str,
    arguments: &[Bytes],
) -> Result<Reply, Reply> {
    let first = arguments.first().cloned().unwrap_or_default();
    Ok(match action {
        OnKeys::Set => strings::set(keyspace, arguments)?,
        OnKeys::SetNx => {
            let is_set = keyspace.set(&first, &arguments[1], &Condition::Absent, LONGEST_TTL_MS)?;
            Reply::Integer(is_set.into())
        }
        OnKeys::SetEx(unit) => strings::set_with_ttl(keyspace, name, unit, arguments)?,
        OnKeys::GetSet => strings::get_and_set(keyspace, &first, &arguments[1])?,
        OnKeys::MSet | OnKeys::MSetNx => {
            strings::set_many(keyspace, action == OnKeys::MSetNx, arguments)?
        }
        OnKeys::Expire(unit) => strings::expire(keyspace, unit, arguments)?,
        OnKeys::GetEx => strings::get_and_expire(keyspace, arguments)?,
        OnKeys::Persist => {
            let has_changed =
                keyspace.ttl_ms(&first)? >= 0 && keyspace.renew(&first, LONGEST_TTL_MS)?;
            Reply::Integer(has_changed.into())
        }
        OnKeys::GetDel => {
            let value = keyspace.get(&first)?;
            keyspace.delete(&first)?;
            value.map_or(Reply::Null, Reply::Bulk)
        }
        OnKeys::Del => count(arguments, |key| keyspace.delete(key))?,
        OnKeys::DelIfEq => delete_if_equal(keyspace, &first, &arguments[1])?,
        OnKeys::DelEx => match arguments {
            [key] => Reply::Integer(keyspace.delete(key)?.into()),
            [key, condition, value] if condition.eq_ignore_ascii_case(b"IFEQ") => {
                delete_if_equal(keyspace, key, value)?
            }
            _ => return Err(syntax_error()),
        },
        OnKeys::Get => keyspace.get(&first)?.map_or(Reply::Null, Reply::Bulk),
        OnKeys::MGet => {
            let values = arguments.iter().map(|key| keyspace.get(key));
            let values = values.map(|value| match value {
                Err(error) if error == Reply::wrong_type() => Ok(Reply::Null),
                value => Ok(value?.map_or(Reply::Null, Reply::Bulk)),
            });
            Reply::Array(values.collect::<Result<_, Reply>>()?)
        }
        OnKeys::GetRange => {
            let value = keyspace.get(&first)?.unwrap_or_default();
            let (start, end) = (parse_integer(&arguments[1])?, parse_integer(&arguments[2])?);
            Reply::Bulk(range(&value, start, end))
        }
        OnKeys::StrLen => Reply::count(keyspace.peek(&first)?.map_or(0, |value| value.len())),
        OnKeys::Exists => count(arguments, |key| keyspace.exists(key))?,
        OnKeys::Type => Reply::status(
            keyspace
                .read(&first)?
                .value
                .as_ref()
                .map_or("none", Value::type_name),
        ),
        OnKeys::Ttl(unit) => strings::time_left(keyspace, &first, unit)?,
        OnKeys::Token => {
            let token = keyspace.token(&first, &arguments[1])?;
            Reply::count(token)
        }
        OnKeys::Ping if arguments.is_empty() => Reply::status("PONG"),
        OnKeys::Ping | OnKeys::Echo => Reply::Bulk(first),
        OnKeys::Time => {
            let ms = keyspace.unix_ms();
            Reply::Array(
                [ms / 1_000, ms % 1_000 * 1_000]
                    .map(|it| Reply::text(it.to_string()))
                    .into(),
            )
        }
        OnKeys::Select => {
            keyspace.select(parse_database(&first)?);
            Reply::OK
        }
        OnKeys::Hash => redisson::run_on_hash(keyspace, name, arguments)?,
        OnKeys::SortedSet => symfony::run_on_sorted_set(keyspace, name, arguments)?,
        OnKeys::CounterOrList => Reply::unsupported("a key cannot be a counter or a list"),
        // Subscribers get their messages from the state of the lock.
        OnKeys::Publish => Reply::Integer(0),
    })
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
